//! The snapshots that cannot exist without their disk: those of thick LVM and of ZFS. LVM and ZFS remove them with the disk,
//! whoever has created them, and LVM does not extend a disk that has any.

use anyhow::{Result, bail, ensure};
use palisade_ui::text::listed;

use super::snapshots::{HANDLER_PROPERTY, HANDLER_TAG, LVM_TAG, Tag, ZFS_PROPERTY};
use super::{Disk, Pool, lvm, zfs};

struct Dependent {
    snapshot: Disk,
    /// Its tag, unless it was renamed since, which makes it the administrator's.
    tag: Option<Tag>,
    is_of_handler: bool,
    /// Why it cannot be removed now.
    busy: Option<String>,
}

impl Dependent {
    /// The command that deletes it.
    fn removal_command(&self) -> String {
        match &self.tag {
            Some(Tag { volume, label, .. }) => format!("'palisade snapshots delete {volume} {label}'"),
            None => format!("'{}'", self.snapshot.removal_command()),
        }
    }
}

impl Disk {
    /// Fails if a snapshot that would be removed with it is in use, or is not Palisade's.
    pub fn check_remove(&self) -> Result<()> {
        let dependents = self.dependents()?;
        if let Some((one, why)) = dependents.iter().find_map(|one| Some((one, one.busy.as_ref()?))) {
            bail!("snapshot {} {why}", one.snapshot.full_name());
        }
        self.check_own(dependents)
    }

    pub(super) fn check_only_own_snapshots(&self) -> Result<()> {
        self.check_own(self.dependents()?)
    }

    fn check_own(&self, mut dependents: Vec<Dependent>) -> Result<()> {
        dependents.retain(|one| one.tag.is_none() && !one.is_of_handler);
        ensure!(
            dependents.is_empty(),
            "{} has snapshots that Palisade does not manage, and that would be lost with it; copy what you need, and run {}",
            self.full_name(),
            listed(dependents.iter().map(Dependent::removal_command))
        );
        Ok(())
    }

    /// Why it cannot grow, whatever space there is.
    pub fn growth_obstacle(&self) -> Result<Option<String>> {
        let dependents = if matches!(self.pool, Pool::Lvm { .. }) { self.dependents()? } else { Vec::new() };
        Ok((!dependents.is_empty()).then(|| {
            format!(
                "LVM cannot extend {} while it has thick snapshots; move the volume to a thin pool, or first run {}",
                self.full_name(),
                listed(dependents.iter().map(Dependent::removal_command))
            )
        }))
    }

    fn dependents(&self) -> Result<Vec<Dependent>> {
        let dependent = |name: &str, tag: Option<&str>, is_of_handler, busy| {
            let tag = tag.and_then(Tag::parse).filter(|tag| self.snapshot_of(&tag.label).name == name);
            Dependent { snapshot: self.named(name), tag, is_of_handler, busy }
        };
        Ok(match &self.pool {
            Pool::Lvm { group, .. } => {
                Vec::from_iter(lvm()?.thick_snapshots(group, &self.name)?.iter().map(|one| {
                    let tag = one.tags.iter().find_map(|tag| tag.strip_prefix(LVM_TAG));
                    let is_of_handler = one.tags.iter().any(|tag| tag == HANDLER_TAG);
                    dependent(&one.name, tag, is_of_handler, one.is_open.then(|| "is in use".to_owned()))
                }))
            }
            // Asked for the snapshots of a snapshot, zfs lists that one.
            Pool::Zfs { .. } if !self.name.contains('@') && self.exists()? => {
                let properties = ["name", ZFS_PROPERTY, HANDLER_PROPERTY, "userrefs", "clones"];
                let rows = zfs()?.snapshots(Some(&self.full_name()), properties)?;
                Vec::from_iter(rows.iter().map(|[name, tag, handler, holds, clones]| {
                    let held = (holds != "0").then(|| format!("has a hold; see 'zfs holds {name}'"));
                    let cloned = (!matches!(&**clones, "" | "-")).then(|| format!("has clones: {clones}"));
                    dependent(
                        name.rsplit('/').next().unwrap_or(name),
                        Some(tag),
                        handler != "-",
                        held.or(cloned),
                    )
                }))
            }
            Pool::Zfs { .. } | Pool::Files { .. } => Vec::new(),
        })
    }
}
