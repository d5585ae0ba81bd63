//! Sets and lifts the record of an unfinished restore on all nodes.

use std::collections::BTreeSet;

use anyhow::Result;

use crate::guard::restore::Restore;
use crate::node::action::Action;
use crate::node::message::Task;
use crate::node::restore::record::Change;
use crate::remote::nodes::Nodes;
use crate::remote::pending::publish;
use crate::remote::view::View;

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
