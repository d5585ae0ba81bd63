//! `palisade manager`.

mod status;
mod token;

use palisade_commands::manager::{join, recover, resolve};
use palisade_node::manager;

use crate::outcome::exit_status;

/// Connect nodes without root ssh, and manage API tokens
///
/// The manager on each node keeps a copy of the cluster record. Nodes that reach each other over ssh as root form a group by
/// themselves, with the first command that changes something.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Status(status::Args),
    /// Start the manager of this node, now and at every boot, for a program that uses its API
    Start,
    Add(join::AddArgs),
    Invite(join::InviteArgs),
    /// Join a group with a token from 'palisade manager invite', read from standard input
    Join,
    Token(token::Args),
    Recover(recover::Args),
    Resolve(resolve::Args),
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Status(args) => status::run(args),
        Command::Start => manager::start(),
        Command::Add(args) => join::add(args),
        Command::Invite(args) => join::invite(args),
        Command::Join => join::join(),
        Command::Token(args) => token::run(args),
        Command::Recover(args) => recover::run(args),
        Command::Resolve(args) => resolve::run(args),
    };
    exit_status("manager", result)
}
