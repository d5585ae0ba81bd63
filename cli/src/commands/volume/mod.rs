//! `palisade volume`.

mod list;
mod pools;

use palisade_commands::volume::{
    add_replica, attach, clone, create, delete, grow, move_replica, plugin, policy, promote, rebuild,
    remove_replica, rename, set,
};
use palisade_remote::attempt;

use crate::outcome::exit_status;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Create(create::Args),
    List(list::Args),
    Pools(pools::Args),
    Grow(grow::Args),
    Set(set::Args),
    Rename(rename::Args),
    AddReplica(add_replica::Args),
    RemoveReplica(remove_replica::Args),
    Move(move_replica::Args),
    Attach(attach::AttachArgs),
    /// Undo 'attach'; a replica or a tiebreaker stays
    Detach(attach::Target),
    Policy(policy::Args),
    Rebuild(rebuild::Args),
    Promote(promote::Args),
    Clone(clone::Args),
    Delete(delete::Args),
    Plugin(plugin::Args),
}

/// Runs a command; prints, and gives the exit status.
#[must_use]
pub fn run(command: &Command) -> i32 {
    match command {
        Command::Create(args) if args.mount.is_some() => attempt::resume_here(),
        // With --allow-degraded, a repeated command fails because the volume already exists.
        Command::Create(args) if !args.allow_degraded => attempt::resume_anywhere(),
        Command::Rebuild(_)
        | Command::Clone(_)
        | Command::Grow(_)
        | Command::AddReplica(_)
        | Command::RemoveReplica(_)
        | Command::Move(_) => attempt::resume_anywhere(),
        _ => {}
    }
    let result = match command {
        Command::Create(args) => create::run(args),
        Command::List(args) => list::run(args),
        Command::Pools(args) => pools::run(args),
        Command::Grow(args) => grow::run(args),
        Command::Set(args) => set::run(args),
        Command::Rename(args) => rename::run(args),
        Command::AddReplica(args) => add_replica::run(args),
        Command::RemoveReplica(args) => remove_replica::run(args),
        Command::Move(args) => move_replica::run(args),
        Command::Attach(args) => attach::attach(args),
        Command::Detach(args) => attach::detach(args),
        Command::Policy(args) => policy::run(args),
        Command::Rebuild(args) => rebuild::run(args),
        Command::Promote(args) => promote::run(args),
        Command::Clone(args) => clone::run(args),
        Command::Delete(args) => delete::run(args),
        Command::Plugin(args) => plugin::run(args),
    };
    exit_status("volume", result)
}
