//! Deletes the disk of a replica that a rebuild has replaced, when its node returns. Otherwise each outage would leave a pool
//! full of old disks. A disk stays if it has anything that the volume lacks, and while the volume lacks a copy.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use palisade_metadata::{DeviceFlags, Superblock};
use palisade_record::deletion::Deletion;
use palisade_volume::config::{self, is_local};
use palisade_volume::storage::snapshots::{Snapshot, Tag};
use palisade_volume::storage::{Disk, pool_mounts, superblock};
use serde::{Deserialize, Serialize};

use crate::action::Pending;
use crate::{generations, inventory, leftover, wipe};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StaleDisk {
    pub volume: String,
    pub path: PathBuf,
    /// Those that the volume's data descends from. They also tell the disk from any other at its path.
    pub generations: BTreeSet<u64>,
    /// Of the volume's roster. It identifies a disk that has no generation yet.
    #[serde(default)]
    pub lineage: Option<u64>,
    /// Those that the volume had elsewhere. They count only once it is deleted.
    pub snapshots: Vec<Tag>,
    /// The lost replicas, if the disk makes way for a new copy on its node. They need not be current.
    #[serde(default)]
    pub lost: BTreeSet<String>,
}

impl StaleDisk {
    /// Runs on the old node. It fails if the disk has to stay, so that `palisade status` shows that.
    pub fn apply(&self, change: &Pending) -> Result<()> {
        pool_mounts::check_usable(&self.path)?;
        let is_unused = inventory::users(config::configuration()?.as_ref(), &self.path).is_empty();
        let Some(disk) = Disk::at(&self.path).ok().filter(|_| is_unused) else { return Ok(()) };
        let is_this =
            |one: &Deletion| change.identity.as_ref().is_some_and(|own| one.identities.contains(own));
        let remainder = change.remainder.as_ref();
        if !leftover::deletions(Some(&self.volume)).iter().any(is_this) {
            let stay = |node: &str| !is_local(node) && !self.lost.contains(node);
            wipe::check_spare(&self.volume, remainder.map(|remainder| &remainder.reports), stay)
                .with_context(|| {
                    format!("{} is kept until the volume has its copies", self.path.display())
                })?;
        }
        let copies = remainder.map_or(&self.snapshots, |remainder| &remainder.snapshots);
        self.delete(&disk, copies).map_err(|why| {
            anyhow!(
                "{} was kept: {why:#}; copy what you need and remove the disk and its snapshots, or run 'palisade node forget {} --volume {}' to keep them",
                self.path.display(),
                palisade_os::hostname(),
                self.volume
            )
        })
    }

    fn delete(&self, disk: &Disk, copies: &[Tag]) -> Result<()> {
        let superblock = superblock(&self.path).context("it has no readable metadata")?;
        ensure!(self.has_nothing_else(&superblock), "it may have data that '{}' lacks", self.volume);
        let snapshots = disk.snapshots()?;
        for Snapshot { name, label, tag, .. } in &snapshots {
            ensure!(
                tag.as_ref().is_some_and(|tag| tag.label == *label && self.is_spare(tag, copies)),
                "{name} may be the only copy of a snapshot"
            );
        }
        snapshots.iter().try_for_each(|snapshot| disk.delete_snapshot(snapshot))?;
        disk.check_remove().and_then(|()| disk.remove())
    }

    /// Whether a disk is a copy of the volume, without writes of its own.
    fn has_nothing_else(&self, superblock: &Superblock) -> bool {
        let lineage = superblock.vote.and_then(|vote| vote.voter().roster()).map(|roster| roster.lineage);
        generations::is_known(superblock, &self.generations)
            || self.is_unfinished_copy(superblock.flags, lineage)
    }

    /// The target of an unfinished resync has nothing of its own, but it may be another volume's.
    fn is_unfinished_copy(&self, flags: DeviceFlags, lineage: Option<u64>) -> bool {
        !flags.contains(DeviceFlags::CONSISTENT) && lineage.is_some() && lineage == self.lineage
    }

    /// Whether the volume has this snapshot elsewhere, or its schedule has replaced it there.
    fn is_spare(&self, tag: &Tag, copies: &[Tag]) -> bool {
        let replaces = |other: &Tag| {
            tag.schedule.is_some() && other.schedule == tag.schedule && other.time_ms > tag.time_ms
        };
        tag.volume == self.volume && copies.iter().any(|other| other == tag || replaces(other))
    }
}

/// Whether a disk has a whole point in time, unlike the target of an unfinished resync.
pub fn is_complete(path: &Path) -> bool {
    superblock(path).is_some_and(|found| found.flags.contains(DeviceFlags::CONSISTENT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_metadata::{Geometry, Kind, Layout, UUID_JUST_CREATED, Version};

    fn hourly(time_ms: u64) -> Tag {
        Tag {
            volume: "web".into(),
            label: time_ms.to_string(),
            time_ms,
            bytes: 1,
            schedule: Some("hourly".into()),
        }
    }

    fn stale() -> StaleDisk {
        StaleDisk {
            volume: "web".into(),
            path: PathBuf::new(),
            generations: [8].into(),
            lineage: Some(1),
            snapshots: Vec::new(),
            lost: BTreeSet::new(),
        }
    }

    #[test]
    fn an_inconsistent_disk_of_another_volume_stays() {
        let found =
            [Some(1), Some(2), None].map(|lineage| stale().is_unfinished_copy(DeviceFlags::empty(), lineage));
        assert_eq!(found, [true, false, false]);
    }

    #[test]
    fn a_generation_that_any_disk_may_have_proves_nothing() {
        let layout = Layout::compute(Kind::Internal, 1 << 30, None, Geometry::new(2)).unwrap();
        let stale = StaleDisk { generations: [0, UUID_JUST_CREATED, 8].into(), ..stale() };
        let found = [0, UUID_JUST_CREATED, 8].map(|current_uuid| {
            stale.has_nothing_else(&Superblock { current_uuid, ..Superblock::fresh(Version::V09, &layout) })
        });
        assert_eq!(found, [false, false, true]);
    }

    #[test]
    fn a_scheduled_snapshot_stays_unless_another_replica_has_it_or_a_later_one() {
        let found = [vec![], vec![hourly(1)], vec![hourly(2)], vec![hourly(3)]]
            .map(|others| stale().is_spare(&hourly(2), &others));
        assert_eq!(found, [false, false, true, true]);
    }
}
