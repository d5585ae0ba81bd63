//! `palisade cluster`.

use palisade_commands::cluster::{create, destroy};
use palisade_commands::fence_agent::sentinel;
use palisade_remote::attempt;

use crate::outcome::exit_status;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Create(create::Args),
    Destroy(destroy::Args),
    // Only palisade-sentinel.service runs this.
    #[command(hide = true)]
    Sentinel,
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(command: &Command) -> i32 {
    if matches!(command, Command::Create(_)) {
        attempt::resume_node_change();
    }
    let result = match command {
        Command::Create(args) => create::run(args),
        Command::Destroy(args) => destroy::run(args),
        Command::Sentinel => sentinel::run(),
    };
    exit_status("cluster", result)
}
