//! `palisade cluster`: sets up Corosync and Pacemaker. What it writes is ordinary configuration.
//!
//! It keeps no record of its own. A node gets `corosync.conf` last, so an interrupted command leaves a cluster that the same
//! command adopts and completes.

pub mod add;
pub mod create;
pub mod destroy;
mod fencing;
mod join;
pub mod remove;

use anyhow::Result;
use palisade_node::cluster as local;
use palisade_node::message::Task;
use palisade_pacemaker::cib::Cib;
use palisade_remote::nodes::Nodes;

/// Whether a cluster fences a node that it has lost.
pub fn has_fencing(cib: &Cib) -> bool {
    fencing::has_any(cib) && cib.switch("stonith-enabled")
}

/// Runs a task without an answer on the chosen nodes, all at once.
fn on(nodes: &Nodes, is_chosen: impl Fn(&str) -> bool + Sync, task: local::Task) -> Result<()> {
    nodes.chosen::<()>(is_chosen, &Task::Cluster(task)).map(drop)
}
