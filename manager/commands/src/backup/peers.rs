//! The nodes that know about the backups of a volume, also of one that no longer exists.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use palisade_node::backup::catalog::Catalog;
use palisade_node::backup::damage::{self, Damage};
use palisade_node::backup::record::{Failure, Record, Success};
use palisade_node::backup::repository::Repository;
use palisade_node::backup::{State, Task, identity, settings};
use palisade_os::clock::unix_millis;
use palisade_remote::backups::{Survey, publish, share_damage};
use palisade_remote::nodes::Nodes;
use palisade_remote::view::View;
use palisade_ui::notice;
use palisade_ui::text::local_time;
use palisade_volume::config::layout::Layout;
use palisade_volume::config::load_layout;

use super::latest::Owner;
use super::lock_holder;

/// For a command that also works without the other nodes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The other users of a repository, for a command that locks no node.
pub struct Peers {
    nodes: Nodes,
    repository_id: String,
    pub owner: Owner,
    /// The last one that a replica has recorded for this repository.
    success: Option<Success>,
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
            states.into_iter().filter(|(node, _)| own.contains(node)).flat_map(|(_, state)| state.ids),
        );
        let mut owner = Owner::new(name, repository, ids);
        owner.recorded = success.as_ref().and_then(|success| success.time);
        let peers = Self { nodes, repository_id, success, owner };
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
