//! Finds the nodes that have moved on without this cluster, so that its commands leave them alone.
//!
//! Servers that were given up for lost may return, and still have the survivor in their configuration. A server may also be
//! reused elsewhere before its old cluster has replaced it.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use palisade_node::cluster::membership::Membership;
use palisade_node::message::{Facts, Task};
use palisade_ui::Errors;
use palisade_volume::config::is_local;

use crate::nodes::{Node, Nodes};

pub const REASON: &str = "has left this cluster. If it has replaced these servers, stop their services at once; see 'If most servers are lost' in nodes-reference.md";

/// In which cluster a node is.
enum Place {
    Here,
    Nowhere,
    Elsewhere,
}

/// Whether this node's cluster lists a node that is in another one.
pub fn is_elsewhere(node: &Node) -> Result<bool> {
    let own = own_cluster().filter(|own| own.has(&node.name));
    Ok(matches!(place(node, own.as_ref())?, Place::Elsewhere))
}

/// Those that are in another cluster.
pub fn from_cluster(nodes: &Nodes) -> Result<BTreeSet<String>> {
    select(nodes, is_elsewhere)
}

/// Those of a service's `members` that are in another cluster, or are in none and may be using its volume on their own.
///
/// A service still names a node that was taken out of the cluster without it.
pub fn from_service(nodes: &Nodes, name: &str, members: &[String]) -> Result<BTreeSet<String>> {
    let (own, members) = (own_cluster(), nodes.only(|node| members.iter().any(|member| member == node)));
    select(&members, |node| match place(node, own.as_ref())? {
        Place::Here => Ok(false),
        Place::Elsewhere => Ok(true),
        Place::Nowhere => {
            let facts: Facts = node.request(&Task::Inspect { name: name.to_owned(), disk: None })?;
            // A reinstalled node gets its volumes before it rejoins.
            Ok(facts.volume.is_some() && facts.unfinished.is_none())
        }
    })
}

/// Fails for each of these nodes.
pub fn refuse(departed: &BTreeSet<String>) -> Result<()> {
    departed.iter().map(|node| anyhow!("{node}: {REASON}")).collect::<Errors>().check()
}

fn select(nodes: &Nodes, has_left: impl Fn(&Node) -> Result<bool>) -> Result<BTreeSet<String>> {
    let answers = nodes.sessions.iter().map(|node| Ok(has_left(node)?.then(|| node.name.clone())));
    Ok(Errors::try_collect(answers)?.into_iter().flatten().collect())
}

/// Only root can read the key, and only root can change a node.
fn own_cluster() -> Option<Membership> {
    Membership::of_this_node().ok().flatten()
}

fn place(node: &Node, own: Option<&Membership>) -> Result<Place> {
    let Some(own) = own.filter(|_| !is_local(&node.name)) else { return Ok(Place::Here) };
    Ok(match node.request::<Option<Membership>>(&Task::Membership)? {
        // While a new key is being copied, the nodes still list each other.
        Some(theirs) if theirs.is_same(own) || theirs.has(&palisade_os::hostname()) => Place::Here,
        Some(_) => Place::Elsewhere,
        None => Place::Nowhere,
    })
}
