//! Asks the nodes what they have, and merges their answers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, anyhow, ensure};
use palisade_api::call;
use palisade_conf::text::read_text;
use palisade_plan::definition::{Definition, Place, Role, Volume};
use palisade_plan::observed::{Found, Observed, Resource, Work};
use palisade_plan::units::{Delay, Size};

use super::local::{Description, Part};
use super::{execute, input};
use crate::manage::backup::{repository, settings};
use crate::manage::errors::Errors;
use crate::manage::remote::catalog;
use crate::manage::remote::message::Task;
use crate::manage::remote::node::manager;
use crate::manage::remote::nodes::{CONNECT_TIMEOUT, Node, Nodes, is_local, is_unsupported};
use crate::manage::service::files::{Contents, File, Files};
use crate::manage::{check_spelling, lock_holder, service};

pub type Descriptions = BTreeMap<String, Description>;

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
    let own = super::local::describe(None)?;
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

/// Adds the policies. Attached nodes are no part of a definition.
fn add_entries(observed: &mut Observed) -> Result<()> {
    for entry in catalog::current()? {
        if let Some(Resource::Volume(found)) = observed.get_mut(&entry.name)
            && found.volume.nodes.iter().any(|node| entry.nodes.contains(node))
        {
            found.volume.tiebreakers.retain(|node| !entry.clients.contains(node));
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
    let (nodes, absent) = Nodes::available(hosts, &lock_holder(command).of(&[]))?;
    let missing: Errors = absent
        .iter()
        .filter(|(node, _)| is_needed(node))
        .map(|(node, why)| anyhow!("{node}: {why}"))
        .collect();
    ensure!(missing.is_empty(), missing.and(anyhow!("this command needs all nodes that it is about")));
    let answers = nodes.results::<Description>(&Task::Describe(None)).into_iter().map(|(node, answer)| {
        ensure!(!answer.as_ref().is_err_and(is_unsupported), "{node}: its Palisade is too old; upgrade it");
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

/// A resource as these nodes have it together.
pub fn merge(name: &str, all: &Descriptions) -> Option<Resource> {
    let parts: BTreeMap<&String, &Part> =
        all.iter().filter_map(|(host, one)| Some((host, one.parts.get(name)?))).collect();
    let mut layouts = parts.iter().filter_map(|(host, part)| Some((host, part.layout.as_ref()?)));
    if let Some((first, layout)) = layouts.next()
        && let Some((other, _)) = layouts.find(|(_, other)| !layout.is_same(other))
    {
        return Some(Resource::Foreign(format!("{first} and {other} have different volumes of this name")));
    }
    let resources = || parts.iter().filter_map(|(host, part)| Some((*host, part.resource.as_ref()?)));
    let (first, gravest) = resources().min_by_key(|(_, resource)| match resource {
        Resource::Foreign(_) => 0,
        Resource::HalfDeleted(_) => 1,
        Resource::Unsettled(_) => 2,
        Resource::HalfCreated => 3,
        Resource::Volume(_) => 4,
    })?;
    let Resource::Volume(mut found) = gravest.clone() else { return Some(gravest.clone()) };
    for (host, resource) in resources() {
        if let Resource::Volume(other) = resource
            && !absorb(&mut found, other)
        {
            return Some(Resource::Unsettled(format!(
                "its configuration differs between {first} and {host}; see 'palisade doctor'"
            )));
        }
    }
    if found.volume.size == Size(0) {
        return Some(Resource::Unsettled("its size is unknown while it is down".to_owned()));
    }
    let is_joining = |host: &&String| {
        parts.get(host).map_or(found.volume.role(host).is_some(), |part| part.resource.is_none())
    };
    let joins = Vec::from_iter(all.keys().filter(is_joining).cloned().map(Work::Join));
    found.unfinished.extend(joins.into_iter().chain(execute::begun(name)));
    let common = |roles: &[Role], value: fn(&Place) -> &Option<String>| {
        let members = found.volume.members().filter(|(_, role)| roles.contains(role));
        let mut values: BTreeSet<_> =
            members.filter_map(|(host, _)| Some(value(&parts.get(host)?.place))).collect();
        values.pop_first().filter(|_| values.is_empty())?.clone()
    };
    (found.volume.pool, found.volume.network) = (
        common(&[Role::Replica], |place| &place.pool),
        common(&[Role::Replica, Role::Tiebreaker], |place| &place.network),
    );
    for (host, place) in &mut found.volume.async_replicas {
        *place = parts.get(host).map(|part| part.place.clone()).unwrap_or_default();
    }
    Some(Resource::Volume(found))
}

/// Adds what another node knows. Returns whether their files agree.
fn absorb(found: &mut Found, other: &Found) -> bool {
    let (own, theirs) = (&mut found.volume, &other.volume);
    if own.size != theirs.size && own.size.min(theirs.size) > Size(0) {
        found.unfinished.insert(Work::Grow);
    }
    own.size = own.size.max(theirs.size);
    own.snapshots = own.snapshots.or(theirs.snapshots);
    own.backup = own.backup.take().or_else(|| theirs.backup.clone());
    found.service = found.service.take().or_else(|| other.service.clone());
    found.attachment = found.attachment.take().or_else(|| other.attachment.clone());
    found.users.extend(other.users.iter().cloned());
    found.unfinished.extend(other.unfinished.iter().cloned());
    own.members().eq(theirs.members()) && own.options == theirs.options
}

/// Compares the files that a definition refers to with what the nodes have stored. The planner sees only their names.
pub fn compare_files(wanted: &Definition, observed: &mut Observed) -> Result<()> {
    for (name, volume) in &wanted.volumes {
        let Some(Resource::Volume(found)) = observed.get_mut(name) else { continue };
        // The files are needed only on the node that sets the backups up.
        if let Some(backup) = &volume.backup
            && backup.password_file.iter().chain(&backup.env_file).all(|path| path.exists())
            && let Some(given) = repository::Options::of(backup).given()?
            && settings::of(&replica(found)?, name)?.is_some_and(|stored| stored.repository != given)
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
            let stored: String =
                replica(found)?.request(&Task::Service(service::local::Task::ReadGuest(name.clone())))?;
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
            let stored: Files =
                replica(found)?.request(&Task::Service(service::local::Task::ReadFiles(name.to_owned())))?;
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
