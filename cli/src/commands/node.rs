//! `palisade node`.

use palisade_commands::node::{add, catch_up, forget, maintenance, remove, replace, set};
use palisade_remote::attempt;

use crate::outcome::exit_status;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Add(add::Args),
    Replace(replace::Args),
    Remove(remove::Args),
    Maintenance(maintenance::Args),
    Set(set::Args),
    CatchUp(catch_up::Args),
    Forget(forget::Args),
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(command: &Command) -> i32 {
    if matches!(command, Command::Add(_) | Command::Replace(_) | Command::Remove(_)) {
        attempt::resume_node_change();
    }
    let result = match command {
        Command::Add(args) => add::run(args),
        Command::Replace(args) => replace::run(args),
        Command::Remove(args) => remove::run(args),
        Command::Maintenance(args) => maintenance::run(args),
        Command::Set(args) => set::run(args),
        Command::CatchUp(args) => catch_up::run(args),
        Command::Forget(args) => forget::run(args),
    };
    exit_status("node", result)
}
