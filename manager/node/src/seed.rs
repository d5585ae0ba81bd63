//! The tasks that fill the disk in a node's intent record: with the blocks of another volume, or with each of its own
//! volume's snapshots. The disk gets its metadata only afterwards, so no engine can attach it while it is written.

use std::fs::File;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use palisade_os::file::failed;
use palisade_volume::config;
use palisade_volume::config::edit::Edit;
use palisade_volume::config::layout::{PEERS_MAX, disk_bytes};
use palisade_volume::storage::snapshots::{Snapshot, Tag};
use palisade_volume::storage::{Disk, Pool, seed};
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use crate::message::{self, IntentRecord};
use crate::reader::Chunk;
use crate::{digest, intent, inventory, tasks};

/// The part of an intent record for such a disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// For the metadata. The copied snapshots have it in their tags, which tells them from all others.
    device_uuid: u64,
    /// It may have metadata, and must no longer be written.
    pub is_sealed: bool,
    /// What the other members change once a new replica has the snapshots.
    pub edits: Vec<Edit>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Step {
    /// Answer: whether a new disk in that pool can share the blocks of this volume.
    CanShare(Pool),
    /// Creates the disk with the blocks of a volume or of its snapshot.
    Share {
        origin: String,
        label: Option<String>,
    },
    /// Creates the disk if it is missing, and opens it. Answer: the [`Snapshot`]s that were copied so far.
    Open,
    /// Fails if the disk cannot get that snapshot, or if a thin pool has fewer bytes free.
    Check {
        label: String,
        bytes: u64,
    },
    /// Answer: the digest of each chunk in these bytes.
    Digest(Range<u64>),
    Write(Chunk),
    Snapshot {
        label: String,
        tag: Tag,
    },
    /// Deletes a snapshot that was copied.
    Delete {
        label: String,
    },
    /// Closes the disk, and records the volume's file as it is to be now.
    Close {
        text: String,
    },
}

impl Seed {
    pub fn new(edits: Vec<Edit>) -> Result<Self> {
        Ok(Self { device_uuid: u64::from_ne_bytes(palisade_os::random_bytes()?), is_sealed: false, edits })
    }

    fn copies(&self, disk: &Disk) -> Result<Vec<Snapshot>> {
        let mut all = if disk.exists()? { disk.snapshots()? } else { Vec::new() };
        all.retain(|snapshot| snapshot.device_uuid == Some(self.device_uuid));
        Ok(all)
    }

    /// Deletes the snapshots that were copied to a disk.
    pub fn delete_copies(&self, disk: &Disk) -> Result<()> {
        self.copies(disk)?.iter().try_for_each(|copy| disk.delete_snapshot(copy))
    }
}

impl Step {
    pub fn of(self, name: &str) -> message::Task {
        message::Task::Seed { name: name.to_owned(), step: self }
    }
}

/// The session keeps the disk `open`, because each close of a block device flushes it and has udev probe it.
pub fn execute(name: &str, step: Step, open: &mut Option<File>) -> Result<Value> {
    match step {
        Step::CanShare(pool) => {
            return Ok(tasks::own_disk(name).is_ok_and(|disk| disk.pool == pool && pool.can_share()).into());
        }
        Step::Share { origin, label } => share(name, &origin, label.as_deref())?,
        Step::Open => {
            let (mut record, disk, seed) = unsealed(name)?;
            ensure!(!tasks::is_attached(name)?, "'{name}' already has a disk attached");
            tasks::create_disk(&mut record)?;
            disk.clear_from(record.layout.bytes)?;
            *open = Some(disk.open()?.0);
            return Ok(to_value(seed.copies(&disk)?)?);
        }
        Step::Check { label, bytes } => {
            let (_, disk, _) = unsealed(name)?;
            let (copy, config) = (disk.snapshot_of(&label), config::configuration()?);
            let is_free = !copy.exists()? && inventory::users(config.as_ref(), &copy.path()).is_empty();
            ensure!(is_free, "{} already exists", copy.path().display());
            disk.check_snapshot_copy(bytes)?;
        }
        Step::Digest(bytes) => {
            let path = unsealed(name)?.1.path();
            open.iter().try_for_each(File::sync_all).map_err(failed("sync", &path))?;
            return Ok(to_value(digest::of_file(&path, bytes)?)?);
        }
        Step::Write(chunk) => {
            let (path, at) = (unsealed(name)?.1.path(), chunk.range.start);
            let file = open.as_ref().context("the disk is not open")?;
            seed::patch(file, at, &chunk.into_data()?).map_err(failed("write", &path))?;
        }
        Step::Snapshot { label, tag } => {
            let (_, disk, seed) = unsealed(name)?;
            disk.snapshot_copy(&label, &tag, seed.device_uuid)?;
        }
        Step::Delete { label } => {
            let (_, disk, seed) = unsealed(name)?;
            seed.copies(&disk)?
                .iter()
                .filter(|copy| copy.label == label)
                .try_for_each(|copy| disk.delete_snapshot(copy))?;
        }
        Step::Close { text } => {
            *open = None;
            intent::write(&IntentRecord { text, ..unsealed(name)?.0 })?;
        }
    }
    Ok(Value::Null)
}

fn unsealed(name: &str) -> Result<(IntentRecord, Disk, Seed)> {
    let record = intent::require(name)?;
    let parts = record.disk.clone().zip(record.seed.clone().filter(|seed| !seed.is_sealed));
    let (disk, seed) =
        parts.with_context(|| format!("the disk of '{name}' is not new; refusing to overwrite it"))?;
    Ok((record, disk, seed))
}

fn share(name: &str, origin: &str, label: Option<&str>) -> Result<()> {
    let (mut record, origin) = (intent::require(name)?, tasks::own_disk(origin)?);
    let (disk, claim) = record.disk.clone().zip(record.claim.take()).context("the disk is not new")?;
    record.seed = Some(Seed::new(Vec::new())?);
    let origin = label.map(|label| origin.snapshot_of(label)).unwrap_or(origin);
    disk.create_shared(&origin, &claim, || intent::write(&record))
}

/// Gives a seeded disk its own metadata. That comes before the configuration: a clone still has the metadata of its origin.
pub fn seal(record: &mut IntentRecord) -> Result<()> {
    let (Some(disk), Some(seed)) = (record.disk.clone(), &mut record.seed) else { return Ok(()) };
    if record.has_metadata || tasks::is_attached(&record.layout.name)? {
        return Ok(());
    }
    seed.is_sealed = true;
    let device_uuid = seed.device_uuid;
    intent::write(record)?;
    // The origin's metadata may have been external, or for fewer peers.
    disk.grow(disk_bytes(record.layout.bytes))?;
    disk.clear_from(record.layout.bytes)?;
    disk.create_metadata(PEERS_MAX, device_uuid)?;
    record.has_metadata = true;
    intent::write(record)
}
