//! `palisade cluster`: sets up Corosync and Pacemaker. What it writes is ordinary configuration.
//!
//! It keeps no record of its own. A node gets `corosync.conf` last, so an interrupted command leaves a cluster that the same
//! command adopts and completes.

pub mod add;
mod create;
mod destroy;
mod fencing;
mod join;
pub mod remove;

use anyhow::Result;
use palisade_pacemaker::cib::Cib;

use crate::node::cluster as local;
use crate::node::message::Task;
use crate::remote::attempt;
use crate::remote::nodes::Nodes;
use crate::remote::outcome::exit_status;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Create(create::Args),
    Add(add::Args),
    Remove(remove::Args),
    Destroy(destroy::Args),
    // Only palisade-sentinel.service runs this.
    #[command(hide = true)]
    Sentinel,
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(command: &Command) -> i32 {
    if matches!(command, Command::Create(_) | Command::Add(_) | Command::Remove(_)) {
        attempt::resume_node_change();
    }
    let result = match command {
        Command::Create(args) => create::run(args),
        Command::Add(args) => add::run(args),
        Command::Remove(args) => remove::run(args),
        Command::Destroy(args) => destroy::run(args),
        Command::Sentinel => super::fence_agent::sentinel::run(),
    };
    exit_status("cluster", result)
}

/// Whether a cluster fences a node that it has lost.
pub fn has_fencing(cib: &Cib) -> bool {
    fencing::has_any(cib) && cib.switch("stonith-enabled")
}

/// Runs a task without an answer on the chosen nodes, all at once.
fn on(nodes: &Nodes, is_chosen: impl Fn(&str) -> bool + Sync, task: local::Task) -> Result<()> {
    nodes.chosen::<()>(is_chosen, &Task::Cluster(task)).map(drop)
}
