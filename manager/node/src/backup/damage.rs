//! What is known about the damage in a repository.
//!
//! The nodes store it, because such a repository may also be full or read-only. Backups share data, so from the first
//! finding until [`super::repair`] has finished, only a backup that was examined counts as intact.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_os::clock::unix_millis;
use palisade_os::lock::Lock;
use palisade_ui::Errors;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

use super::catalog::{Backup, State};
use super::record::{self, Record};
use super::repository::Repository;
use super::{identity, restic, runtime_dir, settings};

/// By the ID of the repository. It outlives the volumes, as their backups do.
const DAMAGE: Store = Store("/var/lib/palisade/backups/damage");

const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// Of two copies, the one with the higher revision counts.
    pub revision: u64,
    /// `None` if there is nothing to repair. Backups that have lost data stay damaged even so.
    pub stage: Option<Stage>,
    /// The IDs of the backups that were examined in this stage.
    examined: BTreeSet<String>,
    /// By ID: the name of the volume, and the time in seconds since 1970.
    damaged: BTreeMap<String, (String, u64)>,
    /// The IDs of the snapshots whose own files are corrupt. restic cannot delete those, nor prune while they exist.
    pub snapshots: BTreeSet<String>,
    /// The time of the last sound backup, by volume ID. Backups of release 0.2 have none, and go by the name.
    last_sound: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The extent is unknown.
    Found,
    /// These pack files are damaged or missing, and no others.
    Checked(BTreeSet<String>),
    /// All data in the index can be read.
    Repaired,
}

impl Damage {
    pub fn begin(&mut self, stage: Option<Stage>) {
        self.stage = stage;
        self.examined.clear();
        self.last_sound.clear();
    }

    /// Records the result of reading a backup.
    pub fn enter(&mut self, backup: &Backup, is_intact: bool) {
        self.examined.extend(self.stage.is_some().then(|| backup.id.clone()));
        if is_intact {
            self.damaged.remove(&backup.id);
        } else {
            self.damaged.insert(backup.id.clone(), (backup.volume.clone(), backup.time_ms / 1000));
        }
    }

    /// Records damage that no check of the repository has explained.
    pub fn discover(&mut self, backup: &Backup) {
        if !self.damaged.contains_key(&backup.id) {
            self.begin(Some(Stage::Found));
            self.enter(backup, false);
        }
    }

    /// Records that some data is lost, unless the known damage explains that.
    pub fn suspect(&mut self) {
        if self.stage.is_none() && self.damaged.is_empty() {
            self.begin(Some(Stage::Found));
        }
    }

    pub fn must_examine(&self, backup: &Backup) -> bool {
        self.stage.is_some() && !self.examined.contains(&backup.id)
    }

    pub fn state_of(&self, backup: &Backup) -> State {
        if self.damaged.contains_key(&backup.id) || self.snapshots.contains(&backup.id) {
            State::Damaged
        } else if self.must_examine(backup) {
            State::Unchecked
        } else {
            backup.state
        }
    }

    /// Corrects the time of a volume's last successful backup, if that is in doubt.
    pub fn last_sound(&self, name: &str, time: u64) -> Option<u64> {
        let is_damaged = self.damaged.values().any(|(volume, at)| volume == name && *at == time);
        if self.stage.is_none() && !is_damaged {
            return Some(time);
        }
        let own = identity::read(name).iter().filter_map(|id| self.last_sound.get(id)).max();
        own.or(self.last_sound.get(name)).copied()
    }

    /// Applies a change. Only a finding moves the revision up to the clock: it has to prevail even on a node that has missed
    /// the earlier ones, and good news from such a node must not.
    fn revise(&mut self, now_ms: u64, change: impl FnOnce(&mut Self)) {
        let before = self.clone();
        change(self);
        let is_finding = self.stage != before.stage
            && matches!(self.stage, Some(Stage::Found | Stage::Checked(_)))
            || self.damaged.keys().any(|id| !before.damaged.contains_key(id))
            || !self.snapshots.is_subset(&before.snapshots);
        if *self != before {
            self.revision = self.revision.saturating_add(1).max(if is_finding { now_ms } else { 0 });
        }
    }

    /// What is wrong with the backups of a volume, and what to do.
    pub fn advice(&self, name: &str) -> Option<String> {
        let create = format!("'palisade backup create {name}'");
        match &self.stage {
            _ if !self.snapshots.is_empty() => Some(format!(
                "some snapshots are corrupt; move {} out of the repository, then run {create}",
                Vec::from_iter(self.snapshots.iter().map(|id| format!("snapshots/{id}*"))).join(" ")
            )),
            Some(Stage::Checked(packs)) if !packs.is_empty() => Some(format!(
                "the repository is damaged; {create} repairs it with restic 0.17 or newer. With an older one, first move \
                 any of these files that exist out of the repository: {}",
                Vec::from_iter(packs.iter().map(|pack| format!("data/{pack:.2}/{pack}"))).join(" ")
            )),
            Some(_) => Some(format!("the repository is damaged; {create} checks and repairs it")),
            None => self.advice_to_forget(name),
        }
    }

    /// It names those of other volumes too, because restic frees no space while any exists.
    fn advice_to_forget(&self, name: &str) -> Option<String> {
        let (volume, _) = self.damaged.values().min_by_key(|(volume, _)| volume != name)?;
        let ids = self.damaged.iter().filter(|(_, (other, _))| other == volume).map(|(id, _)| &**id);
        Some(format!(
            "some backups of '{volume}' have lost data; restore what you need with --allow-damage, then run 'palisade backup delete {volume} {}'",
            Vec::from_iter(ids).join(" ")
        ))
    }
}

/// This node's copy. If that is unreadable, all that is known is that there was damage.
pub fn read(repository_id: &str) -> Damage {
    let unknown = |_| Damage { stage: Some(Stage::Found), ..Damage::default() };
    if DAMAGE.has(repository_id) {
        DAMAGE.read(repository_id).map_or_else(unknown, Option::unwrap_or_default)
    } else {
        Damage::default()
    }
}

/// Changes this node's copy. `palisade_remote::backups::share_damage` passes it on.
pub fn update(repository: &Repository, change: impl FnOnce(&mut Damage)) -> Result<()> {
    edit(&repository.id()?, |damage| damage.revise(unix_millis(), change))
}

/// Records damage that a read has met. It only warns of a failure, because a full system disk must not prevent a restore.
pub fn discover(repository: &Repository, backup: &Backup) {
    Errors::from_iter(update(repository, |damage| damage.discover(backup)).err()).warn();
}

/// Adopts another node's copy if it is newer.
pub fn merge(repository_id: &str, other: Damage) -> Result<()> {
    edit(repository_id, |damage| {
        if other.revision > damage.revision {
            *damage = other;
        }
    })
}

/// Sets the states of all backups of a repository, and drops the findings about deleted ones.
pub fn apply(repository: &Repository, backups: &mut [Backup], unreadable: &[String]) -> Result<()> {
    // restic's cache hides a corrupt file on some nodes, so only its removal ends that finding.
    let has_corrupt = !read(&repository.id()?).snapshots.is_empty();
    let files = if has_corrupt { restic::list(repository, "snapshots")? } else { BTreeSet::new() };
    update(repository, |damage| {
        damage.snapshots.retain(|id| files.iter().any(|file| file.starts_with(id)));
        damage.snapshots.extend(unreadable.iter().flat_map(|line| restic::corrupt_snapshots(line)));
        damage.damaged.retain(|id, _| backups.iter().any(|backup| backup.id == *id));
        for backup in &mut *backups {
            backup.state = damage.state_of(backup);
        }
        let is_needed = damage.stage.is_some() || !damage.damaged.is_empty();
        let sound = backups.iter().filter(|backup| is_needed && backup.state.is_sound());
        let owner = |backup: &Backup| backup.volume_id.as_ref().unwrap_or(&backup.volume).clone();
        damage.last_sound = sound.map(|backup| (owner(backup), backup.time_ms / 1000)).collect();
    })
}

fn edit(repository_id: &str, change: impl FnOnce(&mut Damage)) -> Result<()> {
    let _lock = Lock::take(&runtime_dir().join(".damage"), LOCK_TIMEOUT)?;
    let before = read(repository_id);
    let mut damage = before.clone();
    change(&mut damage);
    if damage == before {
        return Ok(());
    }
    DAMAGE.write(repository_id, &damage).context("cannot record the damage")?;
    // For the metrics.
    let mut users = settings::all().into_iter().filter(|settings| settings.repository_id == repository_id);
    users.try_for_each(|settings| record::update(&settings.volume, Record::default()))
}

pub fn damaged_records() -> Vec<Damaged> {
    DAMAGE.damaged::<Damage>(
        "remove it, then run 'palisade backup verify --all' for each volume in that repository",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_missed_a_finding_cannot_clear_it() {
        let mut current = Damage::default();
        current.revise(1000, Damage::suspect);
        let mut stale = current.clone();
        current.revise(2000, |damage| damage.discover(&Backup::default()));
        stale.revise(3000, |damage| damage.begin(None));
        assert!(stale.revision < current.revision);
        stale.revise(4000, Damage::suspect);
        assert!(stale.revision > current.revision);
    }

    #[test]
    fn a_lost_backup_concerns_every_volume_in_its_repository() {
        let backup = |id: &str, volume: &str| Backup {
            id: id.to_owned(),
            volume: volume.to_owned(),
            ..Backup::default()
        };
        let (lost, other, mut damage) = (backup("1", "old"), backup("2", "web"), Damage::default());
        damage.discover(&lost);
        assert_eq!([damage.state_of(&lost), damage.state_of(&other)], [State::Damaged, State::Unchecked]);
        damage.begin(None);
        assert!(damage.state_of(&other).is_sound());
        assert!(damage.advice("web").unwrap().ends_with("'palisade backup delete old 1'"));
    }
}
