//! The part of `palisade snapshots` that runs on each node.

pub mod attach;
pub mod contents;
pub mod hook;
mod mount;
pub mod schedule;

use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use palisade_conf::Config;
use palisade_metadata::scrub::Digest;
use palisade_os::error::report;
use palisade_volume::config;
use palisade_volume::config::layout::{self, Layout, check_name};
use palisade_volume::storage::snapshots::{Snapshot, Tag};
use palisade_volume::storage::{Disk, Pool};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{digest, intent, inventory, message, tasks};
use schedule::Schedule;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Answer: the [`Snapshot`]s of a volume.
    List {
        name: String,
    },
    /// Deletes a snapshot, if it has this tag.
    Delete {
        name: String,
        label: String,
        tag: Option<Tag>,
    },
    Mount {
        name: String,
        label: String,
        at: PathBuf,
    },
    /// Answer: where it was mounted.
    Unmount {
        name: String,
        label: String,
    },
    Attach {
        name: String,
        label: String,
    },
    Detach {
        name: String,
        label: String,
    },
    /// Answer: the [`contents::Contents`] of a snapshot.
    Probe {
        name: String,
        label: String,
    },
    /// Answer: the digest of each chunk in these bytes of a snapshot.
    Digest {
        name: String,
        label: String,
        bytes: Range<u64>,
    },
    /// Answer: the [`Schedule`] of a volume, if any.
    ReadSchedule {
        name: String,
    },
}

/// What a node that is down gets when it returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Deletes a snapshot, if it has one of these tags.
    Delete {
        label: String,
        tags: Vec<Option<Tag>>,
        /// No reachable node had it, so its tag is unknown.
        #[serde(default)]
        has_any_tag: bool,
    },
    Schedule(Option<Schedule>),
}

impl From<Task> for message::Task {
    fn from(task: Task) -> Self {
        Self::Snapshots(task)
    }
}

pub fn execute(task: Task) -> Result<Value> {
    Ok(match task {
        Task::List { name }
            if tasks::own_disk_path(&name)?.is_some_and(|path| Disk::is_outside_pools(&path)) =>
        {
            Ok(Value::Array(Vec::new()))
        }
        Task::List { name } => serde_json::to_value(list(&name)?.1),
        Task::Delete { name, label, tag } => {
            serde_json::to_value(delete(&name, &label, |found| *found == tag)?)
        }
        Task::Mount { name, label, at } => serde_json::to_value(mount::mount_here(&name, &label, &at)?),
        Task::Unmount { name, label } => serde_json::to_value(mount::unmount_here(&name, &label)?),
        Task::Attach { name, label } => serde_json::to_value(attach::attach_here(&name, &label)?),
        Task::Detach { name, label } => serde_json::to_value(attach::detach_here(&name, &label)?),
        Task::Probe { name, label } => serde_json::to_value(contents::probe(&name, &label)?),
        Task::Digest { name, label, bytes } => serde_json::to_value(digests(&name, &label, bytes)?),
        Task::ReadSchedule { name } => serde_json::to_value(schedule::read(&name)?),
    }?)
}

/// Returns what the administrator should know, if anything.
pub fn apply(name: &str, change: &Change) -> Result<Option<String>> {
    match change {
        // An error would hold up all later changes of the volume, for the sake of some disk space.
        Change::Delete { label, tags, has_any_tag } => {
            let deleted = delete(name, label, |tag| tags.contains(tag) || *has_any_tag && tag.is_some());
            Ok(deleted.err().map(|why| format!("snapshot '{label}' of '{name}' was kept: {}", report(&*why))))
        }
        Change::Schedule(schedule) => schedule::store(name, schedule.as_ref()),
    }
}

/// This node's disk of a volume, and its snapshots.
pub fn list(name: &str) -> Result<(Disk, Vec<Snapshot>)> {
    let (disk, config) = (tasks::own_disk(name)?, config::configuration()?);
    let others = other_disks(config.as_ref(), &disk);
    let mut snapshots = disk.snapshots()?;
    // A clone named 'web.test' has its disk before it has a configuration.
    let begun = Vec::from_iter(intent::all().into_iter().filter_map(|record| record.disk));
    snapshots
        .retain(|snapshot| snapshot.tag.is_some() || !begun.contains(&disk.snapshot_of(&snapshot.label)));
    snapshots.retain(|snapshot| {
        let path = disk.snapshot_of(&snapshot.label).path();
        let is_own = match (&snapshot.tag, &disk.pool) {
            (Some(tag), _) => tag.volume == name,
            // LVM and ZFS know the origin. A file may be a snapshot of the volume 'web.old', or anything else.
            (None, Pool::Files { .. }) => {
                !others.iter().any(|other| path.to_string_lossy().starts_with(&format!("{other}.")))
                    && (inventory::has_metadata(&path)
                        || disk.snapshot_of(&snapshot.label).bytes().ok() == disk.bytes().ok())
            }
            (None, _) => true,
        };
        is_own && check_name(&snapshot.label).is_ok() && inventory::users(config.as_ref(), &path).is_empty()
    });
    Ok((disk, snapshots))
}

/// The paths of the other volumes' disks whose names look like snapshots of this one.
fn other_disks(config: Option<&Config>, disk: &Disk) -> Vec<String> {
    let prefix = disk.snapshot_of("").path().display().to_string();
    let layouts = config.into_iter().flat_map(Config::resources).filter_map(|one| Layout::of(one).ok());
    let paths = layouts.filter_map(|layout| Some(layout::own_path(&layout)?.display().to_string()));
    paths.filter(|path| path.starts_with(&prefix)).collect()
}

/// One snapshot of this node, with its disk.
pub fn find(name: &str, label: &str) -> Result<(Disk, Snapshot)> {
    let (disk, snapshots) = list(name)?;
    let found = snapshots.into_iter().find(|snapshot| snapshot.label == label);
    Ok((disk, found.ok_or_else(|| not_found(name, label, "on this node"))?))
}

/// As [`find`], but fails if its data is lost.
pub fn find_valid(name: &str, label: &str) -> Result<(Disk, Snapshot)> {
    Some(find(name, label)?)
        .filter(|(_, snapshot)| !snapshot.is_invalid)
        .with_context(|| format!("snapshot '{label}' has overflowed, and its data is lost"))
}

fn delete(name: &str, label: &str, is_meant: impl Fn(&Option<Tag>) -> bool) -> Result<()> {
    let (disk, snapshots) = list(name)?;
    let Some(snapshot) = snapshots.iter().find(|snapshot| snapshot.label == label) else { return Ok(()) };
    anyhow::ensure!(is_meant(&snapshot.tag), "{} is of another point in time", snapshot.name);
    if snapshot.mounts.is_empty() {
        attach::release(&disk, name, label)?;
    }
    disk.delete_snapshot(snapshot)
}

pub fn not_found(name: &str, label: &str, nodes: &str) -> anyhow::Error {
    let label = label.escape_debug();
    anyhow!("'{name}' has no snapshot '{label}' {nodes}; see 'palisade snapshots list {name}'")
}

/// The digest of each chunk in a part of this node's snapshot.
pub fn digests(name: &str, label: &str, bytes: Range<u64>) -> Result<Vec<Option<Digest>>> {
    let (disk, _) = find_valid(name, label)?;
    let digests = digest::of_file(&disk.open_snapshot(label)?, bytes);
    disk.close_snapshot(label).and(digests)
}
