//! `palisade cluster`.

use palisade_commands::cluster::{add, create, destroy, remove};
use palisade_commands::fence_agent::sentinel;
use palisade_remote::attempt;

use crate::outcome::exit_status;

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
        Command::Sentinel => sentinel::run(),
    };
    exit_status("cluster", result)
}
