//! Which backups belong to a volume, and which of them is `latest`. In doubt, the administrator has to name an ID.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Error, Result, anyhow, ensure};
use palisade_node::backup::catalog::{Backup, Catalog};
use palisade_node::backup::identity::Ids;
use palisade_node::backup::repository::Repository;
use palisade_node::backup::{expire, record, settings};
use palisade_os::clock::unix_millis;
use palisade_ui::{Errors, notice};
use palisade_volume::config::load_layout;

pub const LATEST: &str = "latest";

/// The volume that a command names. It need not exist.
#[derive(Default)]
pub struct Owner {
    pub name: String,
    ids: Ids,
    /// Empty if this node has no such volume.
    hosts: BTreeSet<String>,
    /// It is set up to use this repository.
    is_configured: bool,
    /// It has no backup from before this time.
    since_ms: u64,
    /// The time of the last good backup that its replicas have recorded, in seconds.
    pub recorded: Option<u64>,
}

impl Owner {
    pub fn new(name: &str, repository: &Repository, ids: Ids) -> Self {
        let settings = settings::using(name, repository);
        let unused = settings.as_ref().filter(|settings| record::read(settings).success.is_none());
        Self {
            name: name.to_owned(),
            ids,
            hosts: load_layout(name).map_or_default(|layout| layout.hosts()),
            is_configured: settings.is_some(),
            since_ms: unused.map_or(0, |settings| settings.since.saturating_mul(1000)),
            recorded: None,
        }
    }

    /// A backup of an earlier release has no volume ID, so its node and its time have to do.
    pub fn owns(&self, backup: &Backup) -> bool {
        let is_likely = || self.hosts.contains(&backup.node) && backup.time_ms >= self.since_ms;
        backup.volume == self.name
            && backup.volume_id.as_ref().map_or_else(is_likely, |id| self.ids.contains(id))
    }

    /// Whether the volume exists, and the backup is of another one with its name.
    pub fn is_namesake(&self, backup: &Backup) -> bool {
        !self.hosts.is_empty()
            && backup.volume == self.name
            && (!self.owns(backup) || self.is_unrecorded(backup))
    }

    /// Whether a node outside the volume has created it without the replicas' knowledge. Servers that were replaced may
    /// return, with the volume's ID and its old data.
    fn is_unrecorded(&self, backup: &Backup) -> bool {
        !self.hosts.is_empty()
            && !self.hosts.contains(&backup.node)
            && self.recorded.is_some_and(|time| time < backup.time_ms / 1000)
    }

    /// The last backup whose creation was a success.
    pub fn last_sound<'c>(&self, catalog: &'c Catalog) -> Option<&'c Backup> {
        catalog.backups.iter().rfind(|backup| self.owns(backup) && backup.initial_state.is_sound())
    }

    /// Finds a backup by its ID, or [`LATEST`].
    pub fn find<'c>(&self, catalog: &'c Catalog, id: &str) -> Result<&'c Backup> {
        let (name, named) = (&self.name, catalog.named(&self.name));
        ensure!(
            id != LATEST || catalog.unreadable.is_empty(),
            "the latest backup may be missing or unreadable ({}); name an ID from 'palisade backup list {name}'",
            catalog.unreadable.join("; ")
        );
        let found = if id == LATEST && !named.is_empty() {
            self.latest(&named, unix_millis())?
        } else {
            catalog.find(name, id)?
        };
        // The new volume of an interrupted recovery has the name of the original.
        if self.is_namesake(found) && expire::needed_by(found).is_none() {
            notice(&format!(
                "warning: backup {} is of another volume named '{name}', on {}",
                found.id, found.node
            ));
        } else if let Some(later) = named.last().filter(|last| id == LATEST && last.id != found.id) {
            notice(&format!(
                "{name}: ignoring {}, which is of another volume with this name, on {}",
                later.describe(),
                later.node
            ));
        }
        let is_better = |other: &&&Backup| other.volume_id == found.volume_id && other.state.is_sound();
        if let Some(better) =
            named.iter().rfind(is_better).filter(|_| id == LATEST && !found.state.is_sound())
        {
            notice(&format!(
                "{name}: the latest backup is {}; the last one without a known flaw is {}",
                found.state.name(),
                better.describe()
            ));
        }
        Ok(found)
    }

    fn latest<'b>(&self, named: &[&'b Backup], now_ms: u64) -> Result<&'b Backup> {
        let mut candidates: Vec<&Backup> = named.iter().copied().filter(|backup| self.owns(backup)).collect();
        if candidates.is_empty() && !self.is_configured {
            let ids: BTreeSet<_> = named.iter().filter_map(|backup| backup.volume_id.as_ref()).collect();
            if ids.len() > 1 {
                return Err(
                    self.refusal("the repository has backups of several volumes with this name", named)
                );
            }
            candidates = named.to_vec();
        }
        let Some(&last) = candidates.last() else {
            return Err(self.refusal("this volume has no backup; those with its name may be of an earlier volume or of another cluster", named));
        };
        if self.is_unrecorded(last) {
            let why = format!(
                "the last one is from {}, which is no node of this volume, and may have old data",
                last.node
            );
            return Err(self.refusal(&why, &candidates));
        }
        let may_be_later =
            |backup: &&Backup| backup.sequence.is_none() && backup.time_ms > last.time_ms.min(now_ms);
        // One from a node that has left the volume may be its own too.
        let rivals = if last.sequence.is_some() { &candidates } else { named };
        if rivals.iter().any(may_be_later) {
            let why =
                "a backup of an earlier release has the latest date, but may not be this volume's last one";
            return Err(self.refusal(why, rivals));
        }
        Ok(last)
    }

    /// Lists the last backup of each volume, and of each copy that has continued apart.
    fn refusal(&self, why: &str, backups: &[&Backup]) -> Error {
        let name = &self.name;
        let last: BTreeMap<_, _> =
            backups.iter().map(|backup| ((&backup.volume_id, self.is_unrecorded(backup)), backup)).collect();
        let mut lines = Errors::from(anyhow!("cannot choose the latest backup of '{name}': {why}"));
        lines.extend(
            last.values().map(|backup| anyhow!("candidate: {}, from {}", backup.describe(), backup.node)),
        );
        lines.and(anyhow!("name an ID; see 'palisade backup list {name}'")).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each backup is a volume ID, a node and a time, in the order of the catalog. It is now 100.
    fn latest(owner: &Owner, backups: &[(Option<&str>, &str, u64)]) -> Option<u64> {
        let of = |(&(id, node, time_ms), sequence): (&(Option<&str>, &str, u64), u64)| Backup {
            volume_id: id.map(str::to_owned),
            sequence: id.map(|_| sequence),
            node: node.to_owned(),
            time_ms,
            ..Backup::default()
        };
        let backups: Vec<Backup> = backups.iter().zip(1..).map(of).collect();
        owner.latest(&Vec::from_iter(&backups), 100).ok().map(|backup| backup.time_ms)
    }

    #[test]
    fn the_latest_is_the_last_of_this_volume_whatever_the_clock_showed() {
        let (ids, hosts) = (["own".to_owned()].into(), ["alice".to_owned()].into());
        let owner = Owner { ids, hosts, is_configured: true, since_ms: 2, ..Owner::default() };
        let (own, other) = (Some("own"), Some("other"));
        assert_eq!(latest(&owner, &[(own, "alice", 900), (own, "gone", 5), (other, "alice", 6)]), Some(5));
        assert_eq!(latest(&owner, &[(None, "dave", 2), (None, "alice", 3), (other, "dave", 5)]), Some(3));
        assert_eq!(latest(&owner, &[(None, "alice", 3), (None, "gone", 4)]), None);
        assert_eq!(latest(&owner, &[(None, "alice", 3), (own, "alice", 4)]), Some(4));
        assert_eq!(latest(&owner, &[(None, "alice", 1), (other, "alice", 6)]), None);
        assert_eq!(latest(&owner, &[(None, "alice", 3), (None, "alice", 900)]), None);
        assert_eq!(latest(&owner, &[(None, "alice", 9), (own, "alice", 4)]), None);
    }

    #[test]
    fn a_backup_from_a_former_node_is_the_latest_only_if_the_replicas_know_it() {
        let (ids, hosts) = (["own".to_owned()].into(), ["alice".to_owned()].into());
        let owner = Owner { ids, hosts, is_configured: true, recorded: Some(2), ..Owner::default() };
        let own = Some("own");
        assert_eq!(latest(&owner, &[(own, "alice", 1000), (own, "bob", 2500)]), Some(2500));
        assert_eq!(latest(&owner, &[(own, "alice", 2000), (own, "bob", 3000)]), None);
        assert_eq!(latest(&owner, &[(own, "bob", 3000), (own, "alice", 4000)]), Some(4000));
        let volume_id = own.map(str::to_owned);
        assert!(owner.is_namesake(&Backup {
            volume_id,
            node: "bob".into(),
            time_ms: 3000,
            ..Backup::default()
        }));
    }

    #[test]
    fn without_the_volume_there_must_be_only_one_of_its_name() {
        let (owner, a, b) = (Owner::default(), Some("a"), Some("b"));
        assert_eq!(latest(&owner, &[(None, "bob", 1), (a, "alice", 9), (a, "bob", 4)]), Some(4));
        assert_eq!(latest(&owner, &[(a, "alice", 3), (b, "dave", 4)]), None);
    }
}
