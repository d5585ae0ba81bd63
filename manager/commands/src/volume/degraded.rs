//! `palisade volume create --allow-degraded`: creates a volume on the nodes that are up, and adds the others when they return.
//!
//! A node that is down is no member until then, because its pool, its address and its free ports are unknown. Each one is a
//! pending change that a manager carries out with `add-replica`. That waits for a resync, so neither a boot
//! nor another command does it.

use std::net::{IpAddr, UdpSocket};

use anyhow::{Result, anyhow, ensure};
use palisade_node::action::{Action, Pending};
use palisade_node::degraded::{Join, joins};
use palisade_node::message::{Facts, Task};
use palisade_node::pending as stored;
use palisade_remote::nodes::{Absent, Nodes};
use palisade_remote::operation;
use palisade_remote::pending::{self, joins_of};
use palisade_remote::view::{View, lock_holder};
use palisade_ui::{Errors, notice};
use palisade_volume::config::{edit, is_local};

use super::members::{self, Plan, Request};
use super::{add_replica, list};

/// Parts of what ssh and the manager report about a node that is off, booting or hung.
const DOWN: [&str; 5] =
    ["connect to host", "timed out", "responding", "Connection reset", "Connection closed"];

/// Fails unless a replica and at least half of the `wanted` nodes are up, and the others are really down.
pub fn check(wanted: usize, replicas_up: usize, absent: &Absent) -> Result<()> {
    // A misspelt name or a refused login does not go away by waiting, and the volume would lack that node for good.
    let is_down = |reason: &str| DOWN.iter().any(|words| reason.contains(words));
    let misconfigured = absent.iter().filter(|(_, reason)| !is_down(reason));
    misconfigured.map(|(node, reason)| anyhow!("{node}: {reason}")).collect::<Errors>().check()?;
    if replicas_up > 0 && absent.len() * 2 <= wanted {
        return Ok(());
    }
    let reasons: Errors = absent.iter().map(|(node, reason)| anyhow!("{node}: {reason}")).collect();
    reasons.and(anyhow!("a new volume needs at least one replica, and half of its nodes")).check()
}

/// The address from which this node would reach another. It sends nothing.
pub fn own_address(towards: &str) -> Option<IpAddr> {
    ["0.0.0.0:0", "[::]:0"].into_iter().find_map(|any| {
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect((towards, 22)).ok()?;
        Some(socket.local_addr().ok()?.ip()).filter(|own| !own.is_loopback())
    })
}

/// Records the joins.
pub fn postpone(nodes: &Nodes, joins: Vec<Join>) -> Result<()> {
    joins.into_iter().try_for_each(|join| {
        let (summary, target) = (join.summary(), [join.newcomer.host.clone()].into());
        pending::store(nodes, &summary, Action::Join(join), target).map(drop)
    })
}

/// Drops the joins of a volume that is deleted, or whose name is reused.
pub fn cancel(nodes: &Nodes, volume: &str) -> Result<()> {
    joins_of(nodes, volume)
        .into_iter()
        .try_for_each(|(mut change, join)| pending::withdraw(nodes, &mut change, &join.newcomer.host))
}

/// Drops the joins of a volume that was never created.
pub fn cancel_if_void(nodes: &Nodes, volume: &str) -> Result<()> {
    let facts = nodes.each::<Facts>(|_| Some(Task::Inspect { name: volume.to_owned(), disk: None }))?;
    ensure!(
        facts.iter().all(|(_, facts)| facts.unfinished.is_none()),
        "'{volume}' is unfinished; see 'palisade explain {volume}'"
    );
    if facts.iter().all(|(_, facts)| facts.volume.is_none()) { cancel(nodes, volume) } else { Ok(()) }
}

/// Records the joins of a volume again under its new name. Whichever name then has no volume loses its joins in [`add`].
pub fn copy(nodes: &Nodes, volume: &str, new: &str) -> Result<()> {
    let recorded = joins_of(nodes, volume).into_iter().filter(|(change, _)| change.holders.is_empty());
    postpone(nodes, recorded.map(|(_, join)| Join { volume: new.to_owned(), ..join }).collect())
}

/// Adds the nodes that have returned to the volumes that wait for them.
pub fn complete(is_up: impl Fn(&str) -> bool) -> Errors {
    let due = joins(stored::all()).filter(|(change, join)| {
        is_up(&join.newcomer.host) && change.participants.difference(&change.nodes).any(|node| is_local(node))
    });
    let attempt = |(change, join): (Pending, Join)| {
        operation::end(add(&change, &join))
            .map_err(|why| why.context(format!("cannot {}", change.summary)))
            .err()
    };
    due.filter_map(attempt).collect()
}

fn add(change: &Pending, Join { volume, newcomer, identity }: &Join) -> Result<()> {
    let host = &newcomer.host;
    if !list::names()?.contains(volume) {
        // The creation is still running, or was interrupted before it began.
        let holder = lock_holder(&format!("add-replica {volume} {host}"), volume);
        let nodes = Nodes::connect(&(&change.participants - &change.nodes), &holder)?;
        return cancel_if_void(&nodes, volume);
    }
    let view = View::lock(volume, &[host], &format!("add-replica {volume} {host}"))?;
    // Another node may have done it, or deleted the volume, while this one waited for the locks.
    if joins_of(&view.nodes, volume).iter().all(|(known, _)| known.id != change.id) {
        return Ok(());
    }
    let (nodes, mut change) = (view.nodes.only(|_| true), change.clone());
    let is_member = view.layout.member(host).is_some() && view.has_volume(host) && !view.is_joining(host);
    if !is_member && !edit::is_namesake(volume, &view.text, identity.as_deref()) {
        let command = add_replica::command_line(volume, newcomer);
        let request = Request { newcomer: Some(newcomer.clone()), command, ..Request::default() };
        if let Err(why) = Plan::new(view, &request).and_then(members::execute) {
            change.errors.insert(host.clone(), format!("{why:#}"));
            return pending::save(&nodes, &[change]).and(Err(why));
        }
        notice(&format!("{host}: caught up: {}", change.summary));
    }
    pending::withdraw(&nodes, &mut change, host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_refuses_the_login_is_not_down() {
        for reason in ["root@bob: Permission denied (publickey)", "ssh: Could not resolve hostname bob"] {
            let error = check(3, 1, &[("bob".to_owned(), reason.to_owned())].into()).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }

    #[test]
    fn a_minority_or_a_tiebreaker_alone_creates_nothing() {
        let absent = |count: usize| {
            (0..count).map(|node| (node.to_string(), "Connection timed out".to_owned())).collect()
        };
        for (wanted, replicas_up, down, is_allowed) in
            [(3, 1, 1, true), (2, 1, 1, true), (3, 1, 2, false), (3, 0, 2, false), (5, 2, 3, false)]
        {
            assert_eq!(check(wanted, replicas_up, &absent(down)).is_ok(), is_allowed, "{down} of {wanted}");
        }
    }
}
