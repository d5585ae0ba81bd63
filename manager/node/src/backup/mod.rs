//! The part of `palisade backup` that runs on each node.
//!
//! The stock `restic` does the storing. It skips a file whose size and times are those of the previous backup. So a view of
//! the volume is shown to it as many small files, each with the digest of its content as its times.
//!
//! | module | job |
//! | --- | --- |
//! | [`pieces`], [`fuse`] | how an image is divided into files, and shown to restic |
//! | [`ledger`] | the digests of the last backup |
//! | [`job`], [`source`], [`upload`] | one node's view, its checked data, and the restic that reads it |
//! | [`catalog`], [`identity`], [`expire`] | the backups in a repository, the volume that each belongs to, and their retention |
//! | [`mount`], [`image`] | read a backup again |
//! | [`damage`], [`repair`] | what a read has found, and what is done about it |
//! | [`repository`], [`restic`], [`locks`] | where the backups are, and the calls of the program |
//! | [`settings`], [`record`] | what each replica stores: what to do, and how it went |

pub mod catalog;
pub mod damage;
pub mod expire;
pub mod fuse;
pub mod identity;
pub mod image;
mod job;
pub mod ledger;
pub mod locks;
pub mod manifest;
mod mount;
pub mod pieces;
pub mod proof;
pub mod record;
pub mod recover;
pub mod repair;
pub mod repository;
pub mod restic;
pub mod settings;
pub(crate) mod source;
mod target;
pub mod upload;

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};

use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use palisade_control::{Command, ScrubAction};
use palisade_os::lock::Lock;
use palisade_volume::engines::reply::call;
use palisade_volume::store::Damaged;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use crate::{filesystem, message};
use damage::Damage;
use identity::Ids;
use job::Job;
use ledger::Moment;
use mount::Mount;
use proof::Verdict;
use record::Record;
use repository::Repository;
use settings::Settings;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: the [`State`] of a volume.
    Inspect {
        name: String,
    },
    /// Checks that backups can be read here. Answer: the ID of the repository.
    Open {
        repository: Repository,
        may_create: bool,
    },
    /// Fails if a directory is on the volume itself, or has to exist and does not.
    CheckDirectory {
        name: String,
        path: PathBuf,
        must_exist: bool,
    },
    /// Adds to the identity of a volume.
    Identify {
        name: String,
        ids: Ids,
    },
    /// Creates a view and a checkpoint.
    CreateView {
        name: String,
        moment: Moment,
        scratch: Option<PathBuf>,
    },
    /// Answer: what is [`ledger::Known`] about each piece.
    Recall {
        pieces: Range<u64>,
    },
    /// Answer: the digest of each piece, if the disk can read it.
    Digest {
        pieces: Vec<u64>,
    },
    /// Adds to the ledger.
    Enter {
        first: u64,
        verdicts: Vec<Verdict>,
        is_alone: bool,
    },
    SaveLedger,
    Upload(upload::Order),
    /// Waits a moment for the upload. Answer: its [`upload::Progress`].
    Wait,
    /// Answer: these [`Bytes`] of the view.
    Read {
        bytes: Range<u64>,
    },
    /// A part of the piece that the upload needs.
    Supply(Bytes),
    /// Stops the upload, and deletes the view.
    DeleteView,
    StartScrub {
        name: String,
        minor: u32,
    },
    /// Adopts the copy if it is newer. Answer: this node's [`Damage`].
    Damage {
        repository_id: String,
        damage: Damage,
    },
    /// Starts [`repair::repair`].
    Repair {
        repository: Repository,
    },
    /// Starts [`repair::assess`], also for this backup.
    Assess {
        repository: Repository,
        id: String,
    },
    /// Waits a moment for one of those. Answer: whether it has finished.
    AwaitRepair,
    /// Adds to the node's record.
    Record {
        name: String,
        record: Record,
    },
    /// Deletes the expired backups. Answer: their IDs.
    Expire {
        name: String,
        prune: bool,
    },
    /// Records a recovery, which counts as running until the session ends.
    RecordRecovery {
        name: String,
        recovery: recover::Recovery,
    },
    /// Forgets a recovery that has finished.
    EndRecovery {
        name: String,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub struct State {
    pub settings: Option<(Settings, Record)>,
    /// The node is reading the volume for a backup.
    pub is_running: bool,
    pub ids: Ids,
}

/// Data in a task or an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Bytes(pub Vec<u8>);

/// What a session holds.
#[derive(Default)]
pub struct Held {
    job: Option<Job>,
    repair: Option<Receiver<Result<()>>>,
    recovery: Option<Lock>,
}

impl From<Bytes> for String {
    fn from(Bytes(data): Bytes) -> Self {
        BASE64_STANDARD.encode(data)
    }
}

impl TryFrom<String> for Bytes {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self)
    }
}

impl From<Task> for message::Task {
    fn from(task: Task) -> Self {
        Self::Backups(task)
    }
}

impl Held {
    pub fn execute(&mut self, task: Task) -> Result<Value> {
        Ok(match task {
            Task::Inspect { name } => {
                let settings =
                    settings::read(&name)?.map(|settings| (settings.clone(), record::read(&settings)));
                to_value(State { settings, is_running: job::is_running(&name), ids: identity::read(&name) })
            }
            Task::Open { repository, may_create } => {
                let id = restic::open(&repository, may_create)?;
                Mount::open(&repository).context("backups could not be restored on this node")?;
                to_value(id)
            }
            Task::CheckDirectory { name, path, must_exist } => {
                to_value(check_directory(&name, &path, must_exist)?)
            }
            Task::Identify { name, ids } => to_value(identity::add(&name, &ids)?),
            Task::CreateView { name, moment, scratch } => {
                self.job = Some(Job::begin(name, moment, scratch)?);
                Ok(Value::Null)
            }
            Task::Recall { pieces } => to_value(self.job()?.recall(pieces)?),
            Task::Digest { pieces } => to_value(self.job()?.digest(&pieces)?),
            Task::Enter { first, verdicts, is_alone } => {
                to_value(self.job()?.enter(first, &verdicts, is_alone)?)
            }
            Task::SaveLedger => to_value(self.job()?.save_ledger()?),
            Task::Upload(order) => to_value(self.job()?.start_upload(order)?),
            Task::Wait => to_value(self.job()?.upload()?.wait()?),
            Task::Read { bytes } => {
                to_value(Bytes(self.job()?.source.read(bytes)?.context("cannot read the disk")?))
            }
            Task::Supply(Bytes(part)) => to_value(self.job()?.upload()?.supply(&part)?),
            Task::DeleteView => {
                self.job = None;
                Ok(Value::Null)
            }
            Task::StartScrub { name, minor } => {
                to_value(call(&name, Command::Scrub { minor, action: ScrubAction::Start }).map(drop)?)
            }
            Task::Damage { repository_id, damage } => {
                damage::merge(&repository_id, damage)?;
                to_value(damage::read(&repository_id))
            }
            Task::Repair { repository } => to_value(self.start(move || repair::repair(&repository))?),
            Task::Assess { repository, id } => {
                to_value(self.start(move || repair::assess(&repository, |backup| backup.id == id).map(drop))?)
            }
            Task::AwaitRepair => to_value(self.await_repair()?),
            Task::Record { name, record } => to_value(record::update(&name, record)?),
            Task::RecordRecovery { name, recovery } => {
                self.recovery = self.recovery.take().or_else(|| recover::mark_running(&name));
                to_value(recover::BEGUN.write(&name, &recovery)?)
            }
            Task::EndRecovery { name } => to_value(recover::BEGUN.remove(&name)?),
            Task::Expire { name, prune } => to_value(expire::expire(&name, prune)?),
        }?)
    }

    fn job(&mut self) -> Result<&mut Job> {
        self.job.as_mut().context("no backup has begun")
    }

    /// On a thread, so that the session can end meanwhile. Its restic ends with the process.
    fn start(&mut self, work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
        let (sender, result) = mpsc::channel();
        self.repair = Some(result);
        std::thread::Builder::new()
            .spawn(move || sender.send(work()))
            .map(drop)
            .context("cannot start a thread")
    }

    fn await_repair(&self) -> Result<bool> {
        match self.repair.as_ref().context("no repair has begun")?.recv_timeout(upload::STEP_DURATION) {
            Err(RecvTimeoutError::Timeout) => Ok(false),
            result => result?.map(|()| true),
        }
    }
}

fn check_directory(name: &str, path: &Path, must_exist: bool) -> Result<()> {
    ensure!(!must_exist || path.is_dir(), "{} is not a directory; create it", path.display());
    let existing = path.ancestors().find_map(|above| above.canonicalize().ok()).unwrap_or_default();
    let mounts = filesystem::device(name).and_then(|device| filesystem::mounts(&device)).unwrap_or_default();
    let device = |path: &Path| path.metadata().map(|found| found.dev()).ok();
    let is_on_volume = mounts.iter().any(|mount| device(&mount.mount_point) == device(&existing));
    ensure!(
        !is_on_volume,
        "{} is on the volume '{name}' itself; choose a directory on another disk",
        path.display()
    );
    Ok(())
}

/// Removes the records of a volume that has left this node. Its backups stay.
pub fn forget(name: &str) -> Result<()> {
    settings::store(name, None)?;
    job::stop_tracking(name)?;
    identity::remove(name)?;
    recover::BEGUN.remove(name)?;
    record::remove(name)
}

/// Has the locks and the mount points. Those of a volume start with its name, and the others with a dot.
pub fn runtime_dir() -> PathBuf {
    palisade_control::runtime_dir().join("backups")
}

pub fn damaged_records() -> Vec<Damaged> {
    [
        settings::damaged_records(),
        identity::damaged_records(),
        record::damaged_records(),
        job::damaged_records(),
        damage::damaged_records(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
