//! Reads the pieces of backups through `restic mount`, which checks the hash of everything that it returns.
//!
//! It bypasses restic's cache, which would hide damage, and takes no lock, which a full repository would refuse. A prune may
//! therefore move the data. So a failed read counts as damage only if it fails again with an index that stays current.
//!
//! The mount is detached as soon as it is open, so it ends with this process, however that ends.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use palisade_os::child::Running;
use palisade_os::file::failed;
use palisade_os::{Deadline, human};

use super::catalog::Backup;
use super::damage::{self, Stage};
use super::pieces::{self, PER_DIRECTORY, Pieces};
use super::repository::Repository;
use super::restic::{self, Purpose};
use super::{fuse, manifest};
use crate::filesystem::is_mount_point;

/// Ubuntu's AppArmor profile for fusermount3 denies mounts below `/run/palisade`, also to root.
const MOUNT_POINTS: &str = "/tmp";

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// For loading the index, and for each read.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// While the index keeps changing.
const ATTEMPTS_MAX: usize = 5;

pub struct Mount {
    repository: Repository,
    /// It keeps the mount alive.
    root: Arc<File>,
    restic: Running,
    /// The index files, once a read has failed.
    index: Option<BTreeSet<String>>,
}

/// Bytes within one piece of a backup. If there are none, only the presence of the piece's data is checked.
#[derive(Clone)]
pub struct Part {
    id: String,
    /// Or the directory of the manifest.
    volume: String,
    pieces: Pieces,
    bytes: Range<u64>,
}

/// A read that is in progress.
pub struct Pending(Part, Receiver<Result<Vec<u8>, Fault>>);

pub enum Outcome {
    Data(Vec<u8>),
    /// The bytes of the image that are lost with the part.
    Damaged(Range<u64>),
}

/// What cannot be read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Backup,
    Directory,
    /// The index lacks data of the piece.
    Index,
    Data,
}

impl Part {
    pub fn new(backup: &Backup, pieces: Pieces, bytes: Range<u64>) -> Self {
        Self { id: backup.id.clone(), volume: backup.volume.clone(), pieces, bytes }
    }

    fn piece(&self) -> u64 {
        self.bytes.start / self.pieces.piece_bytes
    }

    fn read(&self, root: &File) -> Result<Vec<u8>, Fault> {
        let (top, range) = (directory(root, &self.id, &self.volume), self.pieces.range(self.piece()));
        let is_listed = |path: &Path| fs::read_dir(path).is_ok_and(|mut all| all.all(|entry| entry.is_ok()));
        if self.volume == manifest::DIRECTORY {
            // Its links are stored in the directory itself.
            return if is_listed(&top) { Ok(Vec::new()) } else { Err(Fault::Backup) };
        }
        let path = top.join(pieces::path(self.piece()));
        match fs::metadata(&path) {
            Ok(found) if found.len() == range.end - range.start => {}
            _ if !is_listed(&top) => return Err(Fault::Backup),
            _ if !path.parent().is_some_and(is_listed) => return Err(Fault::Directory),
            _ => return Err(Fault::Data),
        }
        let is_refused = |error: &std::io::Error| error.raw_os_error() == Some(nix::libc::EIO);
        let file =
            File::open(path).map_err(|error| if is_refused(&error) { Fault::Index } else { Fault::Data })?;
        let mut data = vec![0; (self.bytes.end - self.bytes.start) as usize];
        file.read_exact_at(&mut data, self.bytes.start - range.start).map(|()| data).map_err(|_| Fault::Data)
    }

    fn lost(&self, fault: Fault) -> Outcome {
        let first = self.piece() / PER_DIRECTORY * PER_DIRECTORY;
        Outcome::Damaged(match fault {
            Fault::Backup => 0..self.pieces.bytes,
            Fault::Directory => {
                self.pieces.range(first).start..self.pieces.range(first + PER_DIRECTORY - 1).end
            }
            Fault::Index => self.pieces.range(self.piece()),
            Fault::Data => self.bytes.clone(),
        })
    }
}

impl Mount {
    pub fn open(repository: &Repository) -> Result<Self> {
        let at = Path::new(MOUNT_POINTS).join(format!("palisade-restic-{}", palisade_os::random_hex()?));
        fs::DirBuilder::new().mode(0o700).create(&at).map_err(failed("create", &at))?;
        let mounted = start(repository, &at)
            .and_then(|restic| Ok((File::open(&at).map_err(failed("open", &at))?, restic)));
        fuse::detach(&at);
        let (root, restic) = mounted?;
        Ok(Self { repository: repository.clone(), root: Arc::new(root), restic, index: None })
    }

    /// How a backup is divided. Another release may have chosen another size.
    pub fn pieces(&mut self, backup: &Backup) -> Result<Pieces> {
        let (usual, id, volume) = (Pieces::of(backup.size), backup.id.clone(), backup.volume.clone());
        let first =
            self.spawn(move |root| fs::metadata(directory(root, &id, &volume).join(pieces::path(0))).ok())?;
        let found =
            self.receive(&first)?.flatten().and_then(|first| first.len().max(1).checked_next_power_of_two());
        Ok(Pieces { piece_bytes: found.unwrap_or(usual.piece_bytes), ..usual })
    }

    /// Checks that the index has all data of a backup, and reads the pieces for which `must_read` is true.
    pub fn is_intact(&mut self, backup: &Backup, must_read: impl Fn(u64) -> bool) -> Result<bool> {
        let pieces = self.pieces(backup)?;
        for piece in 0..pieces.count() {
            let Range { start, end } = pieces.range(piece);
            let pending =
                self.request(Part::new(backup, pieces, start..if must_read(piece) { end } else { start }))?;
            if let Outcome::Damaged(_) = self.finish(pending, || ())? {
                return Ok(false);
            }
        }
        self.is_manifest_intact(backup)
    }

    /// Also true if the backup has none.
    pub fn is_manifest_intact(&mut self, backup: &Backup) -> Result<bool> {
        if !backup.has_manifest {
            return Ok(true);
        }
        let part = Part {
            volume: manifest::DIRECTORY.to_owned(),
            ..Part::new(backup, Pieces::of(backup.size), 0..0)
        };
        Ok(matches!(self.finish(self.request(part)?, || ())?, Outcome::Data(_)))
    }

    pub fn request(&self, part: Part) -> Result<Pending> {
        Ok(Pending(part.clone(), self.spawn(move |root| part.read(root))?))
    }

    /// Waits for a read. Calls `cancelled` if the other pending reads are lost. An error means that the repository is
    /// unreachable, and says nothing about the backup.
    pub fn finish(&mut self, Pending(part, result): Pending, cancelled: impl FnOnce()) -> Result<Outcome> {
        match self.receive(&result)? {
            Some(Ok(data)) => Ok(Outcome::Data(data)),
            Some(Err(Fault::Index)) if self.index.is_some() => Ok(part.lost(Fault::Index)),
            _ => {
                cancelled();
                self.retry(&part)
            }
        }
    }

    fn retry(&mut self, part: &Part) -> Result<Outcome> {
        let repository = self.repository.clone();
        for _ in 0..ATTEMPTS_MAX {
            let before = self.index.take().map_or_else(|| restic::list(&repository, "index"), Ok)?;
            *self = Self::open(&repository)?;
            let Pending(_, result) = self.request(part.clone())?;
            let fault = match self.receive(&result)?.unwrap_or(Err(Fault::Data)) {
                Ok(data) => return Ok(Outcome::Data(data)),
                Err(fault) => fault,
            };
            if self.restic.has_finished(Duration::ZERO) || restic::is_unreachable(&self.restic.stderr()) {
                return Err(restic::failure(&repository, &self.restic.stderr()));
            }
            if fault == Fault::Backup {
                let exists =
                    restic::list(&repository, "snapshots")?.iter().any(|id| id.starts_with(&part.id));
                ensure!(exists, "backup {} was deleted while it was being read", part.id);
            }
            if before.is_subset(self.index.insert(restic::list(&repository, "index")?)) {
                return Ok(part.lost(fault));
            }
        }
        bail!("{} keeps changing; retry when no prune is running", repository.location)
    }

    /// A call into the mount can hang, so each has a thread.
    fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> T + Send + 'static,
    ) -> Result<Receiver<T>> {
        let (root, (sender, result)) = (Arc::clone(&self.root), mpsc::channel());
        std::thread::Builder::new()
            .spawn(move || sender.send(work(&root)))
            .context("cannot start a thread")?;
        Ok(result)
    }

    /// Returns `None` if restic keeps retrying a file that is gone.
    fn receive<T>(&mut self, result: &Receiver<T>) -> Result<Option<T>> {
        let deadline = Deadline::after(TIMEOUT);
        loop {
            match result.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => check_in_time(&self.repository, &deadline)?,
                result => return Ok(result.ok()),
            }
            // This also drains the pipe, on which restic would block.
            if self.restic.has_finished(Duration::ZERO) || restic::is_loading_in_vain(&self.restic.stderr()) {
                return Ok(None);
            }
        }
    }
}

fn start(repository: &Repository, at: &Path) -> Result<Running> {
    let args = ["mount", "--no-cache", "--quiet", &at.to_string_lossy()];
    let spawn = || anyhow::Ok(restic::command(repository, Purpose::Read, &args)?.start()?);
    let (mut restic, deadline, mut attempts) = (spawn()?, Deadline::after(TIMEOUT), 1);
    while !is_mount_point(at) {
        check_in_time(repository, &deadline)?;
        let (has_exited, stderr) = (restic.has_finished(POLL_INTERVAL), restic.stderr());
        if !has_exited && !restic::is_loading_in_vain(&stderr) {
            continue;
        }
        if restic::is_index_damaged(&stderr) {
            damage::update(repository, |damage| damage.begin(Some(Stage::Found)))?;
        } else if stderr.contains("<index/") && attempts < ATTEMPTS_MAX {
            // A prune has replaced the file.
            (restic, attempts) = (spawn()?, attempts + 1);
            continue;
        }
        return Err(restic::failure(repository, &stderr));
    }
    Ok(restic)
}

fn check_in_time(repository: &Repository, deadline: &Deadline) -> Result<()> {
    ensure!(
        !deadline.is_over(),
        "{} did not answer within {}",
        repository.location,
        human::duration(TIMEOUT)
    );
    Ok(())
}

/// Of a backup's pieces.
fn directory(root: &File, id: &str, volume: &str) -> PathBuf {
    format!("/proc/self/fd/{}/ids/{id}/{volume}", root.as_raw_fd()).into()
}
