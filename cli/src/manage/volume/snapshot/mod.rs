//! The snapshots of a volume: `palisade snapshots`.
//!
//! | module | job |
//! | --- | --- |
//! | [`take`] | takes one on all current replicas, at the same point in time |
//! | [`list`], [`mount`], [`attach`], [`delete`], [`restore`] | the subcommands of their names |
//! | [`schedule`] | stores a schedule, and runs it |
//! | [`source`] | chooses the replica whose snapshot is restored |
//! | [`copy`] | gives them to a new replica |
//! | [`last_copy`] | finds those that would leave with a replica |
//!
//! [`crate::node::snapshot`] runs on each node, and [`crate::storage::snapshots`] has what differs between LVM, ZFS and files.

mod attach;
mod compare;
pub mod copy;
mod delete;
pub mod last_copy;
mod list;
mod mount;
mod restore;
pub mod schedule;
pub mod source;
pub mod take;

use std::collections::BTreeSet;

use anyhow::Result;

use crate::errors::Errors;
use crate::node::action::Action;
use crate::node::snapshot::{Change, Task, not_found};
use crate::remote::nodes::Nodes;
use crate::remote::pending;
use crate::remote::view::View;
use crate::storage::snapshots::Snapshot;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Create(take::Args),
    List(list::Args),
    Mount(mount::Args),
    /// Unmount a snapshot on this node
    Unmount(Named),
    /// Make a snapshot a read-only block device on this node, and print its path
    ///
    /// The device has the size that the volume had. It lasts until 'detach', the deletion of the snapshot, or the next boot.
    Attach(Named),
    /// Remove the block device of a snapshot on this node
    Detach(Named),
    Restore(restore::Args),
    Delete(delete::Args),
    Schedule(schedule::Args),
    /// Take the scheduled snapshots that are due, and delete the expired ones
    ///
    /// palisade-snapshots.timer runs this every minute. Without systemd, run it from cron on every replica.
    Run,
}

/// A snapshot on the command line.
#[derive(Debug, clap::Args)]
pub struct Named {
    /// Name of the volume
    name: String,
    /// Label of the snapshot
    label: String,
}

pub fn run(command: &Command) -> Result<()> {
    match command {
        Command::Create(args) => take::run(args),
        Command::List(args) => list::run(args),
        Command::Mount(args) => mount::mount(args),
        Command::Unmount(args) => mount::unmount(args),
        Command::Attach(args) => attach::attach(args),
        Command::Detach(args) => attach::detach(args),
        Command::Restore(args) => restore::run(args),
        Command::Delete(args) => delete::run(args),
        Command::Schedule(args) => schedule::run(args),
        Command::Run => schedule::run_due(),
    }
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
