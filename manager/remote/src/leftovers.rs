//! Finds the [copies of a deleted volume](palisade_node::leftover) on the nodes of a command, and refuses to work with them.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use palisade_conf::hostnames_equal;
use palisade_node::leftover::{deletions, describe};
use palisade_node::manager;
use palisade_node::message::Task;
use palisade_node::pending::Task as Step;
use palisade_record::deletion::Deletion;
use palisade_record::volume as entry;
use palisade_ui::Errors;

use crate::nodes::Nodes;

/// The identities of the copies on these nodes.
pub fn identities(nodes: &Nodes, name: &str) -> Vec<(String, String)> {
    let task = Task::Pending(Step::Identity(name.to_owned()));
    let answers = nodes.survey::<Option<String>>(&task, &mut Errors::default());
    answers.into_iter().filter_map(|(node, identity)| Some((node, identity?))).collect()
}

/// The edit that records the deletion of a volume. The nodes must still have it.
pub fn destruction(nodes: &Nodes, name: &str, change: Option<&str>) -> entry::Edit {
    let identities = identities(nodes, name).into_iter().map(|(_, identity)| identity).collect();
    entry::Edit::Destroy { identities, change: change.map(str::to_owned) }
}

/// The nodes that have a leftover of this name. All members are asked for the deletions, because a restored node has an old record.
pub fn find(nodes: &Nodes, name: &str) -> BTreeSet<String> {
    let task = Task::Pending(Step::Deletions(name.to_owned()));
    // Another group may have deleted its own copies of a volume that lives on in this one.
    let members = manager::known_members();
    let trusted =
        nodes.only(|node| members.len() < 2 || members.iter().any(|one| hostnames_equal(one, node)));
    let theirs = trusted.survey::<Vec<Deletion>>(&task, &mut Errors::default());
    let all = theirs.into_iter().flat_map(|(_, deletions)| deletions).chain(deletions(Some(name)));
    among(nodes, name, &Vec::from_iter(all))
}

/// As [`find`], for deletions of this name that the caller has read.
pub fn among(nodes: &Nodes, name: &str, deletions: &[Deletion]) -> BTreeSet<String> {
    let mut copies = if deletions.is_empty() { Vec::new() } else { identities(nodes, name) };
    copies.retain(|(node, identity)| deletions.iter().any(|one| one.has_returned(node, identity)));
    copies.into_iter().map(|(node, _)| node).collect()
}

/// Fails for each node that has a leftover of this name.
pub fn check(nodes: &Nodes, name: &str) -> Result<()> {
    refuse(name, &find(nodes, name))
}

/// Fails for each of these nodes.
pub fn refuse(name: &str, found: &BTreeSet<String>) -> Result<()> {
    found.iter().map(|node| anyhow!("{node}: {}", describe(name, node))).collect::<Errors>().check()
}
