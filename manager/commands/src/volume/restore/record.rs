//! Sets and lifts the record of an unfinished restore on all nodes.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_node::action::Action;
use palisade_node::message::Task;
use palisade_node::restore::record::Change;
use palisade_remote::nodes::Nodes;
use palisade_remote::pending::publish;
use palisade_remote::view::View;
use palisade_volume::guard::restore::Restore;

/// Stores the record on all nodes of its volume. Those that are down get it when they return.
pub fn set_everywhere(nodes: &Nodes, hosts: &BTreeSet<String>, restore: &Restore) -> Result<()> {
    let name = &restore.volume;
    // These first: the next run learns of this one from them, and can then cancel what is still pending.
    nodes.chosen::<()>(|host| hosts.contains(host), &Task::SetGuard(restore.clone()))?;
    let absent = hosts.iter().filter(|host| !nodes.has(host)).cloned().collect();
    let action = Action::Restore { volume: name.clone(), change: Change::Set(restore.clone()) };
    publish(nodes, &format!("begin the restore of {name}"), action, absent)
}

pub fn lift_everywhere(view: &View, restore: &Restore) -> Result<()> {
    let (name, change) = (view.name(), Change::Lift { runs: restore.runs.clone() });
    let action = Action::Restore { volume: name.to_owned(), change };
    publish(&view.nodes, &format!("finish the restore of {name}"), action, view.layout.hosts())
}
