//! The state file with the roster's records of all resources, and the thread that writes it.

use crate::sources::VoterId;
use mio::Waker;
use palisade_control::Settings;
use palisade_core::io::{IoId, Ledger};
use palisade_metadata::vote_file::VoteFile;
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};

type Write = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// The records, and which resources have one.
pub struct Votes {
    settings: Settings,
    file: VoteFile<(VoterId, IoId)>,
    writes: Sender<Write>,
    results: Receiver<io::Result<()>>,
    /// `None` if the directory cannot be used.
    lock: Option<File>,
}

/// Two processes would replace each other's records with old ones.
fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    File::open(directory.join(".."))?.sync_all()?;
    let file = palisade_control::open_lock_file(&directory.join("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("locked by another palisade-tiebreaker")),
        Err(TryLockError::Error(e)) => Err(e),
    }
}

impl Votes {
    /// Reads the file in `directory`. `waker` is woken when a write has ended.
    pub fn open(directory: &Path, settings: Settings, waker: Waker) -> io::Result<Self> {
        let lock = lock(directory).inspect_err(|e| {
            tracing::warn!(
                "cannot use {}: {e}; this node will not vote for resources that have a roster, and no \
                 roster can be created for the others. Fix the problem or specify another directory with \
                 --state, then restart",
                directory.display()
            );
        });
        let lock = lock.ok();
        let (file, error) = VoteFile::open(directory.join("votes"));
        if let Some(e) = error.filter(|_| lock.is_some()) {
            let path = file.path().display();
            tracing::warn!("cannot read {path}: {e}; this node will not vote until it is readmitted");
        }
        let ((writes, queue), (done, results)) = (mpsc::channel::<Write>(), mpsc::channel());
        std::thread::Builder::new().name("votes".to_owned()).spawn(move || {
            for write in queue {
                // Either fails only when the process ends.
                let _ = (done.send(write()), waker.wake());
            }
        })?;
        Ok(Self { settings, file, writes, results, lock })
    }

    /// Whether the settings enable the roster for a resource.
    pub fn has_roster(&self, resource: &str) -> bool {
        self.settings.has_roster(resource)
    }

    /// Whether this process may read and write the file.
    pub fn is_usable(&self) -> bool {
        self.lock.is_some()
    }

    pub fn get(&self, resource: &str, volume: u16) -> Option<Ledger> {
        self.file.get(resource, volume)
    }

    pub fn set(&mut self, resource: &str, volume: u16, ledger: Option<Ledger>, waiter: (VoterId, IoId)) {
        self.file.set(resource, volume, ledger, waiter);
    }

    pub fn forget(&mut self, resource: &str, volume: u16) {
        self.file.forget(resource, volume);
    }

    /// Starts one write for all changes since the last one.
    pub fn write(&mut self) {
        if let Some(write) = self.file.begin_write() {
            // The thread lives as long as the sender.
            let _ = self.writes.send(Box::new(write));
        }
    }

    /// If a write has ended, returns who waited for it and whether it succeeded.
    pub fn written(&mut self) -> Option<(Vec<(VoterId, IoId)>, bool)> {
        let result = self.results.try_recv().ok()?;
        if let Err(e) = &result {
            tracing::warn!("cannot write {}: {e}", self.file.path().display());
        }
        Some((self.file.finish_write(result.is_ok()), result.is_ok()))
    }
}
