//! Reads the pending changes from the nodes' copies of the record. It needs no majority, so a boot never waits for one.

use palisade_node::action::Pending;
use palisade_node::degraded::{Join, joins};
use palisade_node::listing::{Listing, combine};
use palisade_node::message::Task;
use palisade_node::pending::Task as Step;
use palisade_ui::Errors;

use crate::nodes::Nodes;

/// Asks the nodes. One that fails is left out.
pub fn listings(nodes: &Nodes) -> Vec<(String, Listing)> {
    nodes.survey(&Task::Pending(Step::Survey), &mut Errors::default())
}

/// The changes that these nodes know, oldest first.
pub fn collect(nodes: &Nodes) -> Vec<Pending> {
    combine(&listings(nodes))
}

/// The joins of the volume that these nodes have under a name.
pub fn joins_of(nodes: &Nodes, volume: &str) -> Vec<(Pending, Join)> {
    let is_own = |change: &Pending| change.participants.difference(&change.nodes).any(|node| nodes.has(node));
    joins(collect(nodes)).filter(|(change, join)| join.volume == volume && is_own(change)).collect()
}
