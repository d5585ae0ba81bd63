//! Runs those checks of a plan that need no earlier step, so that a wrong file changes nothing.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_node::backup::repository;
use palisade_node::message::{DiskRequest, Facts, Task};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_plan::definition::{Place, Role, Service, Volume};
use palisade_plan::observed::{Found, Resource, Work};
use palisade_plan::step::{Action, Step};
use palisade_remote::nodes::Node;
use palisade_remote::operation::Holder;
use palisade_ui::Errors;

use super::execute::{Executor, creation};
use super::{input, observe};
use crate::volume::{create, placement, set};

impl Executor<'_> {
    pub fn check(&self, steps: &[Step]) -> Result<()> {
        let mut results = Vec::new();
        for (name, volume) in &self.wanted.volumes {
            results.extend(self.found(name).map(|found| (name, check_places(name, volume, found))));
        }
        // The commands would judge these volumes as they are now, and not as they will be.
        let mut reshaped = BTreeSet::new();
        for Step { name, action } in steps {
            results.push((name, self.check_step(name, action, !reshaped.contains(name))));
            let affects_service = matches!(action, Action::Set(_, new) if new.keys().any(|key| key.contains("quorum") || key == "auto-promote"));
            if affects_service
                || matches!(
                    action,
                    Action::Create(..) | Action::AddNode(..) | Action::Remove(_) | Action::Grow(..)
                )
            {
                reshaped.insert(name);
            }
        }
        let mut reasons = Errors::default();
        for (name, result) in results {
            reasons.extend(
                Errors::from_iter(result.err()).messages().iter().map(|why| anyhow!("{name}: {why}")),
            );
        }
        reasons.check()
    }

    fn check_step(&self, name: &str, action: &Action, is_as_observed: bool) -> Result<()> {
        match action {
            Action::Create(volume, service) => self.check_creation(name, volume, service.as_ref()),
            Action::Set(_, options) if is_as_observed => set::rehearse(&self.setting(name, options)),
            Action::AddNode(node, role, place) => check_newcomer(name, node, *role, place),
            Action::CreateService(service) => {
                let Some(found) = self.found(name) else { return Ok(()) };
                let args = self.service(name, service)?;
                let find = Task::Service(palisade_node::service::Task::FindFilesystem(name.to_owned()));
                // It may hold raw data that no signature reveals.
                ensure!(
                    args.filesystem()?.is_none()
                        || observe::replica(found)?.request::<Option<String>>(&find)?.is_some(),
                    "the volume exists and has no file system; create one on it first"
                );
                if is_as_observed && !found.unfinished.contains(&Work::Service) {
                    args.rehearse()
                } else {
                    Ok(())
                }
            }
            Action::Backup(_, backup) => repository::Options::of(backup).given().map(drop),
            _ => Ok(()),
        }
    }

    fn check_creation(&self, name: &str, volume: &Volume, service: Option<&Service>) -> Result<()> {
        let args = creation(name, volume, service)?;
        args.errors().check()?;
        if self.observed.get(name) == Some(&Resource::HalfCreated) {
            return Ok(());
        }
        let has_site = self.wanted.volumes.get(name).is_some_and(|volume| !volume.async_replicas.is_empty());
        ensure!(
            !has_site || volume.replicas.is_some() || args.nodes().len() > 2,
            "an asynchronous replica needs three other nodes; add a tiebreaker"
        );
        create::rehearse(&args, &Holder::new("config apply").of(&[name]))?;
        service
            .filter(|_| volume.replicas.is_none())
            .map_or(Ok(()), |service| self.service(name, service)?.on_new(volume, args.network).rehearse())
    }
}

fn inspect(name: &str, node: &str, role: Role, place: &Place) -> Result<Facts> {
    let disk = (role != Role::Tiebreaker)
        .then(|| DiskRequest { pool: place.pool.clone(), ..DiskRequest::default() });
    Node::connect(node, CONNECT_TIMEOUT)?.request(&Task::Inspect { name: name.to_owned(), disk })
}

fn check_newcomer(name: &str, node: &str, role: Role, place: &Place) -> Result<()> {
    let facts = inspect(name, node, role, place)?;
    let no_pool = facts.disk.clone().and_then(Result::err).filter(|_| place.pool.is_some());
    if let Some(why) = no_pool.or_else(|| facts.name_conflict.clone()) {
        return Err(anyhow!("{node}: {why}"));
    }
    match input::network(place.network.as_deref())? {
        None => Ok(()),
        network => placement::addresses(&[(node.to_owned(), facts)], network).map(drop),
    }
}

/// No step moves a member to another pool or network. Both have several spellings, so the node has to compare them.
fn check_places(name: &str, wanted: &Volume, found: &Found) -> Result<()> {
    for (node, role) in wanted.members().filter(|(node, role)| found.volume.role(node) == Some(*role)) {
        let (place, old) = (wanted.place(node), found.volume.place(node));
        let differs = |new: &Option<String>, old| new.is_some() && *new != old;
        if differs(&place.pool, old.pool) || differs(&place.network, old.network) {
            let facts = inspect(name, node, role, &place)?;
            let Some(member) = facts.volume.iter().flatten().find_map(|layout| layout.member(node)) else {
                continue;
            };
            placement::check_placed(
                member,
                &facts,
                place.pool.as_deref(),
                input::network(place.network.as_deref())?,
            )
            .context("a node cannot move to another pool or network")?;
        }
    }
    Ok(())
}
