//! `palisade service`: runs a program on a replicated volume under Pacemaker.
//!
//! A service is a configuration of [`palisade example`](super::example) with two constraints that name its nodes. The CIB is
//! the only record of it, so pcs and crmsh can change it.
//!
//! | file | job |
//! | --- | --- |
//! | [`kind`] | the kinds, and the configuration of each |
//! | [`in_cluster`] | a service as the CIB and the status have it |
//! | [`placement`] | follows its volume to other nodes |
//! | [`local`] | the tasks on each node: [`requirements`], [`data`], [`owner`], [`pg_hba`], [`selinux`] and [`handover`] |
//!
//! The other files each have one subcommand, except that `start` and `stop` share one.

pub mod create;
mod data;
pub mod delete;
mod handover;
mod in_cluster;
mod kind;
pub mod list;
pub mod local;
pub mod move_service;
pub mod owner;
mod pg_hba;
pub mod placement;
mod requirements;
mod selinux;
mod start_stop;

use crate::manage::remote::node::intent::Damaged;
use anyhow::Result;

use super::remote::message::Task;
use super::remote::nodes::Nodes;

pub use handover::{check_options_kept, for_two_nodes};
pub use in_cluster::{FENCE_PREFIX, Service};
pub use local::interrupted;

/// Run a database, file server or other program that survives the loss of a server
///
/// Needs a Pacemaker cluster, such as one from 'palisade cluster create'. Run these commands on one of its nodes, as root.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Create(Box<create::Args>),
    List(list::Args),
    Move(move_service::Args),
    /// Stop a service; its volume keeps replicating
    Stop(start_stop::Args),
    /// Start a service, or retry one that has failed
    Start(start_stop::Args),
    Delete(delete::Args),
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    if matches!(args.command, Command::Create(_) | Command::Delete(_)) {
        super::remote::attempt::resume_here();
    }
    let result = match &args.command {
        Command::Create(args) => create::run(args),
        Command::List(args) => list::run(args),
        Command::Move(args) => move_service::run(args),
        Command::Stop(args) => start_stop::stop(args),
        Command::Start(args) => start_stop::start(args),
        Command::Delete(args) => delete::run(args),
    };
    super::exit_status("service", result)
}

/// Runs a task without an answer on all nodes at once.
fn everywhere(nodes: &Nodes, task: local::Task) -> Result<()> {
    nodes.chosen::<()>(|_| true, &Task::Service(task)).map(drop)
}

pub fn damaged_records() -> Vec<Damaged> {
    [local::damaged_records(), requirements::damaged_records()].into_iter().flatten().collect()
}
