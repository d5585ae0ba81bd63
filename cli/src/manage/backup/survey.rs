//! Collects what the replicas know about the backups of a volume, and passes news on to them.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use palisade_os::clock::unix_millis;

use super::catalog::Catalog;
use super::damage::{self, Damage};
use super::identity::{self, Ids};
use super::latest::Owner;
use super::local::{State, Task};
use super::lock_holder;
use super::record::{Failure, Record, Success};
use super::repository::Repository;
use super::settings::{self, Settings};
use crate::manage::errors::Errors;
use crate::manage::notice;
use crate::manage::remote::nodes::Nodes;
use crate::manage::volume::layout::Layout;
use crate::manage::volume::load_layout;
use crate::manage::volume::view::View;
use crate::output::local_time;

/// For a command that also works without the other nodes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// What the replicas of a locked volume know about its backups.
pub struct Survey {
    pub stored: Option<(Settings, Record)>,
    /// The node on which a backup is running.
    pub running: Option<String>,
    pub ids: Ids,
    /// The nodes with an earlier release.
    pub outdated: BTreeSet<String>,
}

/// The other users of a repository, for a command that locks no node.
pub struct Peers {
    nodes: Nodes,
    repository_id: String,
    pub owner: Owner,
    /// The last one that a replica has recorded for this repository.
    success: Option<Success>,
}

impl Survey {
    pub fn of(view: &View) -> Self {
        let mut reasons = Errors::default();
        let states = view
            .replicas()
            .survey::<State>(&Task::Inspect { name: view.name().to_owned() }.into(), &mut reasons);
        // A damaged file must not block the command that replaces it.
        reasons.warn();
        let running = states.iter().find(|(_, state)| state.is_running).map(|(node, _)| node.clone());
        let ids = states.iter().flat_map(|(_, state)| state.ids.iter().flatten()).cloned().collect();
        let outdated =
            states.iter().filter(|(_, state)| state.ids.is_none()).map(|(node, _)| node.clone()).collect();
        let stored = states.into_iter().filter_map(|(_, state)| state.settings);
        Self {
            stored: stored.reduce(|(settings, record), (_, other)| (settings, record.merge(other))),
            running,
            ids,
            outdated,
        }
    }
}

impl Peers {
    /// Asks the replicas of volume `name` and of the other volumes in the repository, and `more`, for news of damage.
    pub fn of(name: &str, repository: &Repository, more: &[String]) -> Result<Self> {
        let replicas = |name: &str| -> BTreeSet<String> {
            load_layout(name).iter().flat_map(Layout::replicas).map(|member| member.host.clone()).collect()
        };
        let (repository_id, own) = (repository.id()?, replicas(name));
        let users = settings::all().into_iter().filter(|settings| settings.repository_id == repository_id);
        let mut hosts: BTreeSet<String> = users.flat_map(|settings| replicas(&settings.volume)).collect();
        hosts.extend(own.iter().chain(more).cloned().chain([palisade_os::hostname()]));
        let (nodes, mut ignored) = Nodes::unlocked(&hosts, CONNECT_TIMEOUT);
        let states = nodes.survey::<State>(&Task::Inspect { name: name.to_owned() }.into(), &mut ignored);
        let nodes = nodes.only(|host| states.iter().any(|(node, _)| node == host));
        let stored = states.iter().filter_map(|(_, state)| state.settings.clone());
        // A copy of the repository has the same ID, and may be older.
        let records = stored.filter_map(|(settings, record)| {
            (settings.repository.location == repository.location).then_some(record)
        });
        let empty = Record { repository_id: repository_id.clone(), ..Record::default() };
        let success = records.fold(empty, Record::merge).success;
        let mut ids = identity::read(name);
        ids.extend(
            states
                .into_iter()
                .filter(|(node, _)| own.contains(node))
                .filter_map(|(_, state)| state.ids)
                .flatten(),
        );
        let peers = Self { nodes, repository_id, success, owner: Owner::new(name, repository, ids) };
        peers.share_damage();
        Ok(peers)
    }

    /// Lists the repository. If the backup that `status` reports is gone, that counts as a failure.
    pub fn catalog(&self, repository: &Repository) -> Result<Catalog> {
        let (name, mut catalog) = (&self.owner.name, Catalog::read(repository)?);
        self.share_damage();
        let mut own = catalog.named(name);
        own.retain(|backup| backup.volume_id.is_none() || !self.owner.is_namesake(backup));
        // Not by the latest date, which may be that of a wrong clock.
        let is_gone = |time: &u64| own.iter().all(|backup| backup.time_ms / 1000 != *time);
        let Some(success) = &self.success else { return Ok(catalog) };
        let Some(time) = success.time.filter(is_gone).or(success.lost.filter(is_gone)) else {
            return Ok(catalog);
        };
        let error = format!("the backup of {} is no longer in the repository", local_time(time));
        catalog.unreadable.push(error.clone());
        if success.time == Some(time) {
            amend(name, repository, "list", |record| {
                if let Some(current) = record.success.as_mut().filter(|current| *current == success) {
                    current.lost = Some(time);
                    record.revise(self.owner.last_sound(&catalog));
                    record.failure = Some(Failure { ended_ms: unix_millis(), node: None, error });
                }
            });
        }
        Ok(catalog)
    }

    pub fn share_damage(&self) -> Damage {
        share_damage(&self.nodes, &self.repository_id);
        damage::read(&self.repository_id)
    }
}

/// Gives all `nodes` the newest copy that any of them has, and returns it.
pub fn share_damage(nodes: &Nodes, repository_id: &str) -> Damage {
    let offer = |damage| {
        let task = Task::Damage { repository_id: repository_id.to_owned(), damage };
        let copies = nodes.survey::<Damage>(&task.into(), &mut Errors::default());
        copies
            .into_iter()
            .map(|(_, copy)| copy)
            .max_by_key(|copy| (copy.revision, copy.stage.is_some()))
            .unwrap_or_default()
    };
    let newest = offer(Damage::default());
    if newest.revision == 0 { newest } else { offer(newest) }
}

/// A replica that misses it gets it with the next backup, or asks when it finds one due.
pub fn publish(view: &View, record: Record) {
    let task = Task::Record { name: view.name().to_owned(), record };
    view.replicas().survey::<()>(&task.into(), &mut Errors::default());
}

/// Changes the record after a `command` that holds no locks, if `repository` is the configured one.
pub fn amend(name: &str, repository: &Repository, command: &str, change: impl FnOnce(&mut Record)) {
    if settings::using(name, repository).is_none() {
        return;
    }
    match View::lock_to_read(name, &lock_holder(command, name)) {
        Ok(view) => {
            if let Some((_, mut record)) = Survey::of(&view).stored {
                change(&mut record);
                publish(&view, record);
            }
        }
        Err(why) => notice(&format!("warning: 'palisade status' will not show this: {why:#}")),
    }
}
