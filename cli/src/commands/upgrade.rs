//! `palisade upgrade`.

use palisade_commands::{upgrade, upgrade_engine};
use palisade_remote::attempt;

use crate::outcome::exit_status;

/// Switch all nodes to the installed version, one node at a time
///
/// Install the new packages on every node first. Engines are replaced while they run where that is possible, and restarted
/// otherwise; services move to another node for that. Every volume must be fully redundant before each step. The command
/// stops at the first problem; repeat it to continue. If it loses its terminal, the manager finishes it.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Print what runs an old version, but change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Engine(upgrade_engine::Args),
}

/// Runs the command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    match &args.command {
        Some(Command::Engine(args)) => upgrade_engine::run(args),
        None => {
            attempt::resume_here();
            // A retry would spread a faulty version to the next node.
            exit_status("upgrade", upgrade::run(args.dry_run).inspect_err(|_| attempt::give_up()))
        }
    }
}
