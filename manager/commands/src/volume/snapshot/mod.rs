//! The snapshots of a volume: `palisade snapshots`.
//!
//! | module | job |
//! | --- | --- |
//! | [`take`] | takes one on all current replicas, at the same point in time |
//! | [`list`], [`mount`], [`attach`], [`delete`], [`restore`] | the subcommands of their names |
//! | [`schedule`] | stores a schedule, and runs it |
//! | [`source`] | chooses the replica whose snapshot is restored |
//! | [`copy`] | gives them to a new replica |
//! | [`known`] | keeps a confirmation from applying to a later snapshot |
//! | [`last_copy`] | finds those that would leave with a replica |
//!
//! [`palisade_node::snapshot`] runs on each node, and [`palisade_volume::storage::snapshots`] has what differs between LVM, ZFS and files.

pub mod attach;
mod compare;
pub(crate) mod copy;
pub mod delete;
mod known;
pub(crate) mod last_copy;
pub mod list;
pub mod mount;
pub mod restore;
pub mod schedule;
pub(crate) mod source;
pub mod take;

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_node::action::Action;
use palisade_node::snapshot::{Change, Task, not_found};
use palisade_remote::nodes::Nodes;
use palisade_remote::pending;
use palisade_remote::view::View;
use palisade_ui::Errors;
use palisade_volume::storage::snapshots::Snapshot;

/// A snapshot on the command line.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name of the volume
    name: String,
    /// Label of the snapshot
    label: String,
}

/// The snapshots of a volume on these nodes, each with its node. A node that cannot list its own is added to `reasons`.
fn survey(nodes: &Nodes, name: &str, reasons: &mut Errors) -> Vec<(String, Snapshot)> {
    let lists = nodes.survey::<Vec<Snapshot>>(&Task::List { name: name.to_owned() }.into(), reasons);
    lists.into_iter().flat_map(|(node, list)| list.into_iter().map(move |one| (node.clone(), one))).collect()
}

/// The snapshot with that label on each replica that has it; at least one.
pub fn copies(view: &View, label: &str) -> Result<Vec<(String, Snapshot)>> {
    let mut reasons = Errors::default();
    let mut copies = survey(&view.replicas(), view.name(), &mut reasons);
    copies.retain(|(_, snapshot)| snapshot.label == label);
    if copies.is_empty() {
        return Err(reasons.and(not_found(view.name(), label, "on any reachable replica")).into());
    }
    reasons.warn();
    Ok(copies)
}

/// Applies a change on the `targets` that are up, and keeps it for the others.
fn publish(view: &View, summary: &str, change: Change, targets: BTreeSet<String>) -> Result<()> {
    let action = Action::Snapshots { volume: view.name().to_owned(), change };
    pending::publish(&view.nodes, summary, action, targets)
}
