//! `palisade volume split-brain`.

mod show;

use palisade_commands::split_brain::{merge, resolve};

use crate::outcome;

/// Inspect and resolve a split brain
///
/// Connects to the other nodes over ssh, as root.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Show(show::Args),
    Resolve(resolve::Args),
    Merge(merge::Args),
}

/// Runs a command; prints, and gives the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Show(args) => show::run(args),
        Command::Resolve(args) => resolve::run(args),
        Command::Merge(args) => merge::run(args),
    };
    outcome::exit_status("volume split-brain", result)
}
