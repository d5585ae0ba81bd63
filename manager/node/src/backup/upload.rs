//! Has restic back up a view. It never leaves a backup that lacks a piece.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use palisade_metadata::scrub::Digest;
use palisade_os::child::{Output, Running};
use palisade_os::{Deadline, human};
use serde::{Deserialize, Serialize};

use super::catalog::{Backup, Catalog, HOST, State, short_id};
use super::fuse::Mounted;
use super::ledger::Moment;
use super::locks::{self, Claim};
use super::repository::Repository;
use super::restic::{self, Purpose};
use super::source::{Checked, Source, Wanted};
use super::{damage, manifest, runtime_dir};

pub const STEP_DURATION: Duration = Duration::from_millis(100);

/// How long to wait for a restic that has the repository for itself, as `prune` does.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
/// A target that hangs must not hold up the schedule for ever.
const STALL_TIMEOUT: Duration = Duration::from_secs(1800);
/// For each step of stopping restic.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    pub repository: Repository,
    /// The ID of the schedule that asks for it.
    pub schedule: Option<String>,
    pub volume_id: String,
    pub state: State,
    /// No node has the volume mounted, so nothing shows whether it is [`State::Partial`].
    #[serde(default)]
    pub is_unmounted: bool,
    /// An encoded `palisade_commands::backup::manifest::Manifest`.
    #[serde(default)]
    pub manifest: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Progress {
    /// restic has come to this byte of the volume. It may be retrying after an error.
    At {
        position: u64,
        warning: Option<String>,
    },
    /// This node's copy of a piece is wrong. restic waits for [`Upload::supply`].
    Needs {
        piece: u64,
        digest: Digest,
    },
    Done(Created),
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Created {
    #[serde(flatten)]
    pub backup: Backup,
    /// Bytes that were read from the volume.
    pub read: u64,
    /// Bytes that were new to the repository, before compression.
    pub added: u64,
}

/// Dropping it stops restic.
pub struct Upload {
    repository: Repository,
    /// Without its ID.
    backup: Backup,
    is_unmounted: bool,
    /// `None` while it waits for the repository's lock.
    restic: Option<Running>,
    /// `None` once restic has removed its lock.
    claim: Option<Claim>,
    /// Why it waits.
    locked: Option<String>,
    source: Arc<Source>,
    mounted: Mounted,
    requests: Receiver<Wanted>,
    /// With the data that has arrived.
    wanted: Option<(Wanted, Vec<u8>)>,
    lock_deadline: Deadline,
    retry: Deadline,
    /// The bytes that were read, and until when that may stay so.
    stall: (u64, Deadline),
}

/// The last line of `restic backup --json`.
#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
    files_new: u64,
    files_changed: u64,
    files_unmodified: u64,
    total_bytes_processed: u64,
    data_added: u64,
}

impl Upload {
    pub fn start(source: &Arc<Source>, moment: Moment, digests: Vec<Digest>, order: Order) -> Result<Self> {
        manifest::stage(&parent(&source.name), order.manifest.as_deref())?;
        let backup = Backup {
            volume: source.name.clone(),
            volume_id: Some(order.volume_id),
            time_ms: moment / 1_000_000,
            size: source.pieces.bytes,
            node: palisade_os::hostname(),
            schedule: order.schedule,
            state: order.state,
            has_manifest: order.manifest.is_some(),
            ..Backup::default()
        };
        let (data, requests) = Checked::new(Arc::clone(source), digests);
        Ok(Self {
            repository: order.repository,
            backup,
            is_unmounted: order.is_unmounted,
            restic: None,
            claim: None,
            locked: None,
            source: Arc::clone(source),
            mounted: Mounted::new(&parent(&source.name).join(&source.name), source.pieces, data)?,
            requests,
            wanted: None,
            lock_deadline: Deadline::after(LOCK_TIMEOUT),
            retry: Deadline::after(Duration::ZERO),
            stall: (0, Deadline::after(STALL_TIMEOUT)),
        })
    }

    /// Returns after a moment, so that the session can end.
    pub fn wait(&mut self) -> Result<Progress> {
        if self.restic.is_none() {
            self.retry.sleep(restic::LOCK_RETRY_INTERVAL);
            self.restic = Some(self.spawn()?);
        }
        if let Ok(wanted @ Wanted { piece, digest, .. }) = self.requests.try_recv() {
            self.wanted = Some((wanted, Vec::new()));
            return Ok(Progress::Needs { piece, digest });
        }
        let finished = self.restic.take_if(|restic| restic.has_finished(STEP_DURATION));
        if let Some(why) = self.mounted.state.failure.get() {
            bail!("{why}");
        }
        if let Some(output) = finished.map(|restic| restic.finish(Duration::ZERO)).transpose()? {
            if !restic::is_locked(&output) || self.lock_deadline.is_over() {
                return self.finish(&output).map(Progress::Done);
            }
            self.claim.take().into_iter().for_each(Claim::release);
            locks::remove_abandoned(&self.repository)?;
            self.locked = Some(format!(
                "{} is locked by another restic; waiting up to {}",
                self.repository.location,
                human::duration(LOCK_TIMEOUT)
            ));
            self.retry = Deadline::after(restic::LOCK_RETRY_INTERVAL);
        }
        self.progress()
    }

    /// Accepts the next part of the piece that is needed.
    pub fn supply(&mut self, part: &[u8]) -> Result<()> {
        let (wanted, data) = self.wanted.as_mut().context("no piece is needed")?;
        let range = self.source.pieces.range(wanted.piece);
        data.extend_from_slice(part);
        if let Some((wanted, data)) =
            self.wanted.take_if(|(_, data)| data.len() as u64 >= range.end - range.start)
        {
            // If the read is gone, so is restic.
            let _ = wanted.reply.send(data);
        }
        Ok(())
    }

    /// Fails if restic will not finish.
    fn progress(&mut self) -> Result<Progress> {
        let (state, stderr) = (&self.mounted.state, self.restic.as_ref().map_or_default(Running::stderr));
        let failure = || restic::failure(&self.repository, &stderr);
        ensure!(!restic::is_saving_in_vain(&stderr), failure());
        let read = state.bytes_read.load(Relaxed);
        if read != self.stall.0 {
            self.stall = (read, Deadline::after(STALL_TIMEOUT));
        }
        ensure!(
            !self.stall.1.is_over(),
            "{} has accepted nothing for {}",
            self.repository.location,
            human::duration(STALL_TIMEOUT)
        );
        let retried = stderr.contains(restic::RETRYING).then(|| failure().to_string());
        Ok(Progress::At { position: state.position.load(Relaxed), warning: retried.or(self.locked.take()) })
    }

    fn finish(&mut self, output: &Output) -> Result<Created> {
        let summary = output.stdout.lines().rev().find_map(|line| serde_json::from_str::<Summary>(line).ok());
        let summary = summary.ok_or_else(|| restic::failure(&self.repository, &output.stderr))?;
        self.claim.take().into_iter().for_each(Claim::release);
        let backup = Backup { id: short_id(&summary.snapshot_id), ..self.backup.clone() };
        // Not by its exit status, which also reports pieces that it has stored again because the repository had lost them.
        let files = [summary.files_new, summary.files_changed, summary.files_unmodified]
            .into_iter()
            .fold(0, u64::saturating_add);
        if files != self.source.pieces.count() || summary.total_bytes_processed != backup.size {
            damage::update(&self.repository, |damage| damage.enter(&backup, false))?;
            let incomplete = || format!("backup {} is incomplete; delete it", backup.id);
            restic::forget(&self.repository, &[&backup.id], CLEANUP_TIMEOUT).with_context(incomplete)?;
            bail!("restic has not read the whole volume: {}", output.stderr_line());
        }
        Ok(Created { backup, read: self.source.bytes_read(), added: summary.data_added })
    }

    fn spawn(&mut self) -> Result<Running> {
        let catalog = Catalog::read(&self.repository)?;
        let earlier = catalog.named(&self.backup.volume);
        self.backup.sequence =
            Some(earlier.last().and_then(|last| last.sequence).unwrap_or(0).saturating_add(1));
        let last = earlier.iter().rfind(|backup| backup.volume_id == self.backup.volume_id);
        if self.is_unmounted && last.is_some_and(|last| last.initial_state == State::Partial) {
            self.backup.state = self.backup.state.max(State::Partial);
        }
        let Backup { volume, volume_id, time_ms, .. } = &self.backup;
        let time = jiff::Timestamp::from_millisecond(time_ms.cast_signed()).context("the clock is wrong")?;
        let (time, tags) = (time.strftime("%Y-%m-%d %H:%M:%S").to_string(), self.backup.tags());
        let mut args = vec!["backup", "--json", "--quiet", "--host", HOST, "--time", &time, "--tag", &tags];
        // restic itself would choose by name and date.
        match earlier.iter().rfind(|backup| backup.volume_id == *volume_id && backup.state < State::Unchecked)
        {
            Some(previous) => args.extend(["--parent", &previous.id]),
            None => args.push("--force"),
        }
        args.extend(["--", volume]);
        args.extend(self.backup.has_manifest.then_some(manifest::DIRECTORY));
        let purpose = Purpose::Upload(self.claim.insert(Claim::new()?));
        Ok(restic::command(&self.repository, purpose, &args)?.current_dir(&parent(volume)).start()?)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if let Some(mut restic) = self.restic.take() {
            restic.kill();
            // It cannot exit while a read waits.
            (self.wanted, self.requests) = (None, std::sync::mpsc::channel().1);
            self.mounted.state.release_reads();
            restic.has_finished(CLEANUP_TIMEOUT);
        }
        if self.claim.take().is_some() {
            let _ = locks::remove_abandoned(&self.repository);
        }
    }
}

/// Of the mount point, which has the name of the volume.
fn parent(name: &str) -> PathBuf {
    runtime_dir().join(name).join("pieces")
}
