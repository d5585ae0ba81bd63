//! Deletes the disk of a replica that a rebuild has replaced, when its node returns. Otherwise each outage would leave a pool
//! full of old disks. A disk stays if it has anything that the volume lacks.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_metadata::{Kind, image};
use serde::{Deserialize, Serialize};

use super::layout::Member;
use super::notice;
use super::snapshot::local::Task;
use super::view::View;
use crate::manage::errors::Errors;
use crate::manage::remote::node::inventory;
use crate::manage::remote::pending::{self, Action};
use crate::manage::storage::snapshots::{Snapshot, Tag};
use crate::manage::storage::{Disk, fstab};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StaleDisk {
    pub volume: String,
    path: PathBuf,
    /// Those that the volume's data descends from. They also tell the disk from any other at its path.
    generations: BTreeSet<u64>,
    /// Those that the volume has elsewhere.
    snapshots: Vec<Tag>,
}

/// Records the deletion for a former member. The replicas forget its generation with it, so `earlier` has theirs from before.
pub fn discard(view: &View, old: &Member, earlier: &BTreeSet<u64>) -> Result<()> {
    let is_trusted = !view.has_undecided_data() && view.verify_difference().is_none();
    let Some(path) = old.disk.clone().filter(|_| is_trusted) else { return Ok(()) };
    let volume = view.name().to_owned();
    let lists = view
        .replicas()
        .survey::<Vec<Snapshot>>(&Task::List { name: volume.clone() }.into(), &mut Errors::default());
    let snapshots = lists
        .into_iter()
        .flat_map(|(_, list)| list)
        .filter(|one| !one.is_invalid)
        .filter_map(|one| one.tag)
        .collect();
    notice(&format!("{}: then deletes that disk, unless it has anything that {volume} lacks", old.host));
    let summary = format!("delete the old disk of {volume}");
    let stale = StaleDisk { volume, path, generations: earlier | &view.generations(), snapshots };
    pending::publish(&view.nodes, &summary, Action::DeleteDisk(stale), [old.host.clone()].into())
}

impl StaleDisk {
    /// Runs on the old node. It fails if the disk has to stay, so that `palisade status` shows that.
    pub fn apply(&self) -> Result<()> {
        fstab::check_mounted(&self.path)?;
        let is_unused = inventory::users(inventory::configuration()?.as_ref(), &self.path).is_empty();
        let Some(disk) = Disk::at(&self.path).ok().filter(|_| is_unused) else { return Ok(()) };
        self.delete(&disk).map_err(|why| {
            anyhow!(
                "{} was kept: {why:#}; remove it by hand, or run 'palisade node forget {}' to keep it",
                self.path.display(),
                palisade_os::hostname()
            )
        })
    }

    fn delete(&self, disk: &Disk) -> Result<()> {
        let (superblock, ..) = image::read_superblock(&File::open(&self.path)?, Kind::Internal, None)
            .ok()
            .context("it has no metadata")?;
        // The lowest bit is the role.
        ensure!(
            self.generations.contains(&(superblock.current_uuid & !1)),
            "it may have data that '{}' lacks",
            self.volume
        );
        let snapshots = disk.snapshots()?;
        for Snapshot { name, label, tag, .. } in &snapshots {
            // A scheduled one may have expired elsewhere.
            let is_spare = |tag: &Tag| {
                tag.volume == self.volume
                    && tag.label == *label
                    && (tag.schedule.is_some() || self.snapshots.contains(tag))
            };
            ensure!(tag.as_ref().is_some_and(is_spare), "{name} may be the only copy of a snapshot");
        }
        snapshots.iter().try_for_each(|snapshot| disk.delete_snapshot(snapshot))?;
        disk.check_remove().and_then(|()| disk.remove())
    }
}
