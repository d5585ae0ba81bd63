//! `palisade backup`: incremental backups of a volume in a restic repository (`docs/backup.md`). [`crate::node::backup`] reads and
//! writes the repository.
//!
//! | module | job |
//! | --- | --- |
//! | [`attempt`] | the steps of one backup; start here |
//! | [`proof`] | how the replicas agree on the digests |
//! | [`peers`], [`latest`] | the nodes that know about the backups, and the volume that each belongs to |
//! | [`manifest`] | the definition of the volume and its service in each backup |
//! | the others | the subcommands of their names; [`files`] is `restore --file` |

mod attempt;
mod create;
mod files;
mod forget;
pub mod latest;
mod list;
pub mod manifest;
pub mod peers;
mod proof;
pub mod restore;
mod run;
pub mod setup;
mod verify;

use anyhow::{Result, anyhow};

use crate::journal::notice;
use crate::node::backup::catalog::{Backup, State};
use crate::remote;
use crate::remote::operation::{self, Holder};
use crate::remote::outcome::exit_status;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Set(setup::Args),
    Setup(setup::Args),
    Show(setup::ShowArgs),
    Create(create::Args),
    List(list::Args),
    Restore(restore::Args),
    Verify(verify::Args),
    Delete(forget::Args),
    Forget(forget::Args),
    Run(run::Args),
}

/// How a command has done its work. The number is the exit status.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Finished {
    Fully = 0,
    /// Some of the data is missing or may be wrong. restic has the same status for that.
    WithDamage = 3,
}

/// Runs a command, and returns its exit status.
pub fn run(command: &Command) -> i32 {
    if matches!(command, Command::Restore(args) if !args.options.abandon) {
        remote::attempt::resume_here();
    }
    let fully = |()| Finished::Fully;
    as_root(|| match command {
        Command::Show(args) => setup::show(args).map(fully),
        Command::Set(args) | Command::Setup(args) => setup::run(args).map(fully),
        Command::Create(args) => create::run(args),
        Command::List(args) => list::run(args).map(fully),
        Command::Restore(args) => restore::run(args),
        Command::Verify(args) => verify::run(args),
        Command::Delete(args) | Command::Forget(args) => forget::run(args).map(fully),
        Command::Run(args) => run::run(args),
    })
}

/// Runs a subcommand if the user is root, and returns its exit status.
pub fn as_root(command: impl FnOnce() -> Result<Finished>) -> i32 {
    let result = if nix::unistd::geteuid().is_root() { command() } else { Err(anyhow!("must run as root")) };
    operation::end(result).map_or_else(|why| exit_status("backup", Err(why)), |finished| finished as i32)
}

/// Prints what reading a backup cannot reveal. Returns the best result that such a read can have.
pub fn warn_of_state(backup: &Backup) -> Finished {
    let (why, finished) = match backup.initial_state {
        State::Unproven => {
            ("not all of its data was compared with a second replica or a digest", Finished::Fully)
        }
        State::Undecided => {
            ("for some of its data, no replica's copy was known to be right", Finished::WithDamage)
        }
        State::Good | State::Unchecked | State::Damaged => return Finished::Fully,
    };
    notice(&format!("warning: backup {} is {}: {why}", backup.id, backup.initial_state.name()));
    finished
}

fn lock_holder(command: &str, name: &str) -> Holder {
    Holder::new(&format!("backup {command} {name}")).of(&[name])
}
