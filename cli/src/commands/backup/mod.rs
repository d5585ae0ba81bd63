//! `palisade backup`.

mod create;
mod list;
mod show;

use anyhow::{Result, anyhow};
use palisade_commands::backup::{Finished, forget, restore, run, setup, verify};
use palisade_remote::{attempt, operation};

use crate::outcome::exit_status;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Set(setup::Args),
    Show(show::Args),
    Create(create::Args),
    List(list::Args),
    Restore(restore::Args),
    Verify(verify::Args),
    Delete(forget::Args),
    Run(run::Args),
}

/// Runs a command, and returns its exit status.
pub fn run(command: &Command) -> i32 {
    if matches!(command, Command::Restore(args) if !args.options.abandon) {
        attempt::resume_here();
    }
    let fully = |()| Finished::Fully;
    as_root(|| match command {
        Command::Show(args) => show::run(args).map(fully),
        Command::Set(args) => setup::run(args).map(fully),
        Command::Create(args) => create::run(args),
        Command::List(args) => list::run(args).map(fully),
        Command::Restore(args) => restore::run(args),
        Command::Verify(args) => verify::run(args),
        Command::Delete(args) => forget::run(args).map(fully),
        Command::Run(args) => run::run(args),
    })
}

/// Runs a subcommand if the user is root, and returns its exit status.
pub fn as_root(command: impl FnOnce() -> Result<Finished>) -> i32 {
    let result = if nix::unistd::geteuid().is_root() { command() } else { Err(anyhow!("must run as root")) };
    operation::end(result).map_or_else(|why| exit_status("backup", Err(why)), |finished| finished as i32)
}
