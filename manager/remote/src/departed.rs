//! Finds the nodes that have moved on without this cluster, so that its commands leave them alone.
//!
//! Servers that were given up for lost may return, and still have the survivor in their configuration.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use palisade_node::cluster;
use palisade_node::message::{Facts, Task};
use palisade_ui::Errors;
use palisade_volume::config::is_local;

use crate::nodes::{Node, Nodes};

/// Those that are in another cluster.
pub fn from_cluster(nodes: &Nodes) -> BTreeSet<String> {
    memberships(nodes).filter(|(_, is_member)| *is_member == Some(false)).map(|(node, _)| node).collect()
}

/// Those of a service's `members` that are in another cluster, or are in none and share its volume with other nodes now.
pub fn from_service(nodes: &Nodes, name: &str, members: &[String]) -> BTreeSet<String> {
    let has_other_peers = |node: &str| {
        let task = Task::Inspect { name: name.to_owned(), disk: None };
        let layout = nodes.get(node).and_then(|node| node.request::<Facts>(&task)).ok()?.volume?.ok()?;
        Some(layout.main_site().hosts().iter().any(|host| !members.contains(host)))
    };
    let has_departed = |(node, is_member): &(String, Option<bool>)| {
        members.contains(node) && is_member.map_or_else(|| has_other_peers(node) == Some(true), |is| !is)
    };
    memberships(nodes).filter(has_departed).map(|(node, _)| node).collect()
}

/// Fails for each of these nodes.
pub fn refuse(departed: &BTreeSet<String>) -> Result<()> {
    let error =
        |node| anyhow!("{node}: has left this cluster; see 'If most servers are lost' in nodes-reference.md");
    departed.iter().map(error).collect::<Errors>().check()
}

/// [`cluster::Facts::is_in_cluster_of`] this node, for the others. It is also `None` if a node refuses to tell,
/// which it does if another program owns its Corosync.
fn memberships(nodes: &Nodes) -> impl Iterator<Item = (String, Option<bool>)> {
    let task = Task::Cluster(cluster::Task::Inspect);
    let own = Node::local().and_then(|node| node.request::<cluster::Facts>(&task)).ok();
    let others = nodes.only(|node| !is_local(node)).results::<cluster::Facts>(&task);
    others.into_iter().map(move |(node, facts)| {
        (node, facts.ok().zip(own.as_ref()).and_then(|(facts, own)| facts.is_in_cluster_of(own)))
    })
}
