//! One replica's part in a backup: a view and a checkpoint of the same moment. The view ends with the session.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use palisade_control::{Command, NewView, Payload, ViewList};
use palisade_metadata::scrub::Digest;
use palisade_os::lock::{Lock, LockError};
use palisade_volume::engines::reply::call;
use palisade_volume::store::{Damaged, Store};

use super::ledger::{Known, Ledger, Moment};
use super::proof::Verdict;
use super::runtime_dir;
use super::source::Source;
use super::upload::{Order, Upload};
use crate::state::volume_bytes;
use crate::{digest, tool};

/// A file of an earlier release has no digests, and counts as none: what it vouches for was never compared.
const LEDGERS: Store = Store("/var/lib/palisade/backups/stamps");

/// The view and the checkpoint are named by this and their moment.
const PREFIX: &str = "palisade-backup-";

pub struct Job {
    pub source: Arc<Source>,
    moment: Moment,
    /// That of the previous backup, until the changes since then are marked in it.
    ledger: Ledger,
    /// The moment of the previous checkpoint.
    previous: Option<Moment>,
    /// Of the pieces that are decided.
    digests: Vec<Digest>,
    upload: Option<Upload>,
    _lock: Lock,
}

impl Job {
    pub fn begin(name: String, moment: Moment, scratch: Option<PathBuf>) -> Result<Self> {
        let lock = take_lock(&name)?;
        let stored: Option<Ledger> = LEDGERS.read(&name).ok().flatten();
        let has_checkpoint = remove_leftovers(&name, stored.as_ref().map(|ledger| ledger.moment))?;
        let previous = stored.filter(|_| has_checkpoint);
        let view = label(moment);
        let request = NewView {
            name: view.clone(),
            directory: scratch,
            // The engine also keeps a part of the file system free.
            max_size: tool::state(&name)?.as_ref().map_or(0, volume_bytes).saturating_mul(2),
            device: false,
            checkpoint: Some(view.clone()),
            since: previous.as_ref().map(|ledger| label(ledger.moment)),
        };
        // The engine names the option of 'palisade snapshots view'.
        let created = call(&name, Command::CreateView(request));
        let created =
            created.map_err(|why| format!("{why:#}").replace("--dir", "'backup set --scratch-dir'"));
        let Payload::View(status) = created.map_err(anyhow::Error::msg)? else {
            bail!("{name}: unexpected reply from the engine");
        };
        let volume = status.volumes.first().context("the view has no volume")?;
        let job = Self {
            source: Arc::new(Source::new(name, view, volume)),
            moment,
            previous: previous.as_ref().map(|ledger| ledger.moment),
            ledger: previous
                .filter(|ledger| ledger.fits(volume.size))
                .unwrap_or_else(|| Ledger::untracked(moment, volume.size)),
            digests: Vec::new(),
            upload: None,
            _lock: lock,
        };
        ensure!(status.volumes.len() == 1, "a resource with several volumes needs 'palisade snapshots view'");
        Ok(job)
    }

    /// The ledger as of the view. [`Self::begin`] leaves this work for later, because the application waits for it.
    fn ledger(&mut self) -> Result<&mut Ledger> {
        if self.ledger.moment != self.moment {
            self.source.changes(&label(self.ledger.moment), |bytes| self.ledger.mark_changed(&bytes))?;
            self.ledger.moment = self.moment;
        }
        Ok(&mut self.ledger)
    }

    pub fn recall(&mut self, pieces: Range<u64>) -> Result<Vec<Known>> {
        // A second comparison replaces an upload that cannot finish.
        self.upload = None;
        let (records, ledger) = (self.source.scrub_records(pieces.clone())?, self.ledger()?);
        Ok(pieces.zip(records).map(|(piece, record)| ledger.recall(piece, record)).collect())
    }

    /// `None` for a piece that the disk cannot read.
    pub fn digest(&self, pieces: &[u64]) -> Result<Vec<Option<Digest>>> {
        let of =
            |piece: &u64| Ok(self.source.read(self.source.pieces.range(*piece))?.as_deref().map(digest::of));
        pieces.iter().map(of).collect()
    }

    pub fn enter(&mut self, first: u64, verdicts: &[Verdict], is_alone: bool) -> Result<()> {
        self.digests.truncate(first as usize);
        self.digests.extend(verdicts.iter().map(|verdict| verdict.digest));
        let ledger = self.ledger()?;
        verdicts.iter().zip(first..).try_for_each(|(verdict, piece)| ledger.enter(piece, *verdict, is_alone))
    }

    pub fn save_ledger(&mut self) -> Result<()> {
        let name = self.source.name.clone();
        ensure!(self.digests.len() as u64 == self.source.pieces.count(), "the replicas differ in size");
        LEDGERS.write(&name, self.ledger()?)?;
        if let Some(previous) = self.previous.take() {
            // Otherwise the next backup removes it.
            let _ = call(&name, Command::DeleteCheckpoint { name: label(previous) });
        }
        Ok(())
    }

    pub fn start_upload(&mut self, order: Order) -> Result<()> {
        self.upload = Some(Upload::start(&self.source, self.moment, self.digests.clone(), order)?);
        Ok(())
    }

    pub fn upload(&mut self) -> Result<&mut Upload> {
        self.upload.as_mut().context("this node uploads nothing")
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.upload = None;
        let _ = call(&self.source.name, Command::DeleteView { name: self.source.view.clone(), force: true });
    }
}

pub fn is_running(name: &str) -> bool {
    Lock::is_held(&lock_path(name))
}

/// Removes the ledger and the checkpoint of a volume. Its next backup reads everything.
pub fn stop_tracking(name: &str) -> Result<()> {
    if LEDGERS.has(name) && !is_running(name) {
        // An engine that is down keeps the checkpoint until the next backup.
        let _ = remove_leftovers(name, None);
    }
    LEDGERS.remove(name)
}

fn lock_path(name: &str) -> PathBuf {
    runtime_dir().join(name).join("lock")
}

fn take_lock(name: &str) -> Result<Lock> {
    // Long enough for `is_running`.
    match Lock::take(&lock_path(name), Duration::from_secs(1)) {
        Err(LockError::Held { .. }) => bail!("a backup of '{name}' is already running"),
        lock => Ok(lock?),
    }
}

fn label(moment: Moment) -> String {
    format!("{PREFIX}{moment}")
}

/// Removes the views and checkpoints of earlier backups, except the checkpoint `kept`. Returns whether that one exists.
fn remove_leftovers(name: &str, kept: Option<Moment>) -> Result<bool> {
    let Payload::Views(ViewList { views, checkpoints }) = call(name, Command::ListViews)? else {
        bail!("{name}: unexpected reply from the engine");
    };
    let moment =
        |label: &str| label.strip_prefix(PREFIX).filter(|digits| digits.len() >= 19)?.parse::<Moment>().ok();
    for view in views.into_iter().filter(|view| moment(&view.name).is_some()) {
        call(name, Command::DeleteView { name: view.name, force: true })?;
    }
    let own = checkpoints.iter().filter_map(|checkpoint| moment(&checkpoint.name));
    let (current, stale): (Vec<_>, Vec<_>) = own.partition(|moment| Some(*moment) == kept);
    for moment in stale {
        call(name, Command::DeleteCheckpoint { name: label(moment) })?;
    }
    Ok(!current.is_empty())
}

/// Only the syntax counts, because a file of an earlier release is not damaged.
pub fn damaged_records() -> Vec<Damaged> {
    LEDGERS.damaged::<serde::de::IgnoredAny>("remove it; the next backup then reads the whole volume")
}
