//! Asks the nodes what they have, and merges their answers.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, ensure};
use palisade_api::call;
use palisade_conf::text::read_text;
use palisade_node::backup::repository;
use palisade_node::describe::{self, Description, Descriptions, Part, merge};
use palisade_node::manager;
use palisade_node::message::Task;
use palisade_node::service::files::{Contents, File, Files};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_plan::definition::{Definition, Volume};
use palisade_plan::observed::{Found, Observed, Resource, Work};
use palisade_plan::units::Delay;
use palisade_remote::catalog;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::pending::delivery;
use palisade_ui::Errors;
use palisade_ui::text::listed;
use palisade_volume::config::is_local;

use super::input;
use crate::check_spelling;

/// The volumes of this node, of its cluster and group, and of the definition, and those that share a replica's node with them. Fails
/// unless all their nodes answer.
pub fn cluster(wanted: &Definition, command: &str) -> Result<Observed> {
    observe(wanted, command, |_| true)
}

/// As [`cluster`], but only the nodes of the definition must answer. Do not remove anything because of the result.
pub fn reachable(wanted: &Definition, command: &str) -> Result<Observed> {
    observe(wanted, command, |node| wanted.volumes.values().any(|volume| volume.role(node).is_some()))
}

fn observe(wanted: &Definition, command: &str, is_needed: impl Fn(&str) -> bool) -> Result<Observed> {
    ensure!(nix::unistd::geteuid().is_root(), "must run as root");
    let own = describe::describe(None)?;
    let mut all = Descriptions::from([(own.host.clone(), own)]);
    let (mut hosts, _) = scope(wanted, &all)?;
    loop {
        all = ask(&hosts, command, &is_needed)?;
        let (more, names) = scope(wanted, &all)?;
        if more.is_subset(&hosts) {
            let mut observed =
                names.into_iter().filter_map(|name| merge(&name, &all).map(|one| (name, one))).collect();
            return add_entries(&mut observed).map(|()| observed);
        }
        hosts.extend(more);
    }
}

/// Adds the policies and the owners. Attached nodes are no part of a definition.
fn add_entries(observed: &mut Observed) -> Result<()> {
    for entry in catalog::current()? {
        if let Some(Resource::Volume(found)) = observed.get_mut(&entry.name)
            && found.volume.nodes.iter().any(|node| entry.nodes.contains(node))
            && !catalog::is_stale(&entry)
        {
            found.volume.tiebreakers.retain(|node| !entry.clients.contains(node));
            if !entry.tags.is_empty() {
                found
                    .attachment
                    .get_or_insert_with(|| format!("a program has tagged it {}", listed(&entry.tags)));
            }
            if let Some(policy) = entry.policy {
                (found.volume.replicas, found.volume.rebuild_after) =
                    (Some(policy.replicas), Some(Delay(policy.rebuild_after)));
                (found.volume.pool, found.volume.network) = (policy.pool, policy.network);
            }
        }
    }
    Ok(())
}

/// The locks wait for a running command, and deliver what a node has missed.
fn ask(hosts: &BTreeSet<String>, command: &str, is_needed: &impl Fn(&str) -> bool) -> Result<Descriptions> {
    let (nodes, absent) = Nodes::available(hosts, &Holder::new(command).of(&[]))?;
    let missing: Errors = absent
        .iter()
        .filter(|(node, _)| is_needed(node))
        .map(|(node, why)| anyhow!("{node}: {why}"))
        .collect();
    ensure!(missing.is_empty(), missing.and(anyhow!("this command needs all nodes that it is about")));
    let answers = nodes.results::<Description>(&Task::Describe(None)).into_iter().map(|(node, answer)| {
        let answer = answer?;
        ensure!(answer.host == node, "{node}: its host name is '{}' (uname -n); use that name", answer.host);
        Ok((node, answer))
    });
    Ok(Errors::try_collect(answers)?.into_iter().collect())
}

/// The nodes to ask, and the names that count. A tiebreaker or a second site outside the group may serve other clusters, whose volumes do not.
fn scope(wanted: &Definition, all: &Descriptions) -> Result<(BTreeSet<String>, BTreeSet<String>)> {
    let local = all.values().filter(|one| is_local(&one.host));
    let mut core: BTreeSet<String> =
        local.flat_map(|one| one.cluster_nodes.iter().chain([&one.host])).cloned().collect();
    if manager::is_set_up() {
        core.extend(manager::send(&call::known_group())?.members.into_iter().map(|member| member.name));
    }
    let (mut hosts, mut names) = (core.clone(), BTreeSet::from_iter(wanted.volumes.keys().cloned()));
    // Each round reaches at least one more node, or is the last that matters.
    for _ in 0..all.len() {
        for (host, description) in all {
            for (name, Part { layout, .. }) in &description.parts {
                let is_home = layout.as_ref().is_none_or(|layout| layout.main_site().is_replica(host));
                if is_local(host) || core.contains(host) && is_home || wanted.volumes.contains_key(name) {
                    names.insert(name.clone());
                    let Some(layout) = layout else { continue };
                    hosts.extend(layout.hosts());
                    core.extend(layout.main_site().replicas().map(|member| member.host.clone()));
                }
            }
        }
    }
    for (node, _) in wanted.volumes.values().flat_map(Volume::members) {
        check_spelling([node], &hosts)?;
        hosts.insert(node.clone());
    }
    Ok((hosts, names))
}

/// Compares the files that a definition refers to with what the nodes have stored. The planner sees only their names.
pub fn compare_files(wanted: &Definition, observed: &mut Observed) -> Result<()> {
    for (name, volume) in &wanted.volumes {
        let Some(Resource::Volume(found)) = observed.get_mut(name) else { continue };
        // The files are needed only on the node that sets the backups up.
        if let Some(backup) = &volume.backup
            && backup.password_file.iter().chain(&backup.env_file).all(|path| path.exists())
            && let Some(given) = repository::Options::of(backup).given()?
            && delivery::settings_on(&replica(found)?, name)?.is_some_and(|stored| stored.repository != given)
        {
            found.unfinished.insert(Work::Credentials);
        }
        if let Some(service) = wanted.services.get(name) {
            compare_secrets(name, service.clone(), found)?;
        }
        if let Some(path) = wanted.services.get(name).and_then(|service| service.guest.as_ref())
            && found
                .service
                .as_ref()
                .and_then(|service| service.guest.as_ref())
                .is_some_and(|copy| copy != path)
        {
            let given = read_text(path, input::FILE_BYTES_MAX)
                .with_context(|| format!("cannot read {}", path.display()))?;
            let stored: String = replica(found)?
                .request(&Task::Service(palisade_node::service::Task::ReadGuest(name.clone())))?;
            if let Some(service) = found.service.as_mut().filter(|_| given == stored) {
                service.guest = Some(path.clone());
            }
        }
    }
    Ok(())
}

/// Gives the service the path of each file whose contents it has already.
fn compare_secrets(
    name: &str,
    mut wanted: palisade_plan::definition::Service,
    found: &mut Found,
) -> Result<()> {
    let Some(mut service) = found.service.clone() else { return Ok(()) };
    for (file, (path, copy)) in File::ALL.iter().zip(wanted.files().into_iter().zip(service.files())) {
        if let (Some(path), Some(copy)) = (path, copy)
            && path != copy
        {
            let stored: Files = replica(found)?
                .request(&Task::Service(palisade_node::service::Task::ReadFiles(name.to_owned())))?;
            if stored.get(file) == Some(&Contents::read(path)?) {
                copy.clone_from(path);
            }
        }
    }
    found.service = Some(service);
    Ok(())
}

/// A session with a node that has the data.
pub fn replica(found: &Found) -> Result<Node> {
    let complete =
        found.volume.nodes.iter().find(|host| !found.unfinished.contains(&Work::Join((*host).clone())));
    Node::connect(complete.context("the volume has no replica")?, CONNECT_TIMEOUT)
}
