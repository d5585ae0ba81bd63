//! `palisade service`: runs a program on a replicated volume under Pacemaker. [`crate::node::service`] defines a service, and
//! [`crate::remote::service`] controls it.
//!
//! | file | job |
//! | --- | --- |
//! | [`settings`] | allowed clients, TLS and CHAP; the agent [`access`] applies them |
//! | [`migration`] | moves a guest while it runs |
//!
//! The other files each have one subcommand, except that `start`, `stop` and `restart` share one.

pub mod access;
mod convert;
pub mod create;
pub mod delete;
mod drill;
pub mod list;
mod logs;
mod migration;
pub mod move_service;
pub mod set;
pub mod settings;
mod show;
mod start_stop;

use crate::remote::attempt;
use crate::remote::outcome::exit_status;
use crate::remote::service::failed_starts;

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
    Show(show::Args),
    Logs(logs::Args),
    Set(set::Args),
    Move(move_service::Args),
    /// Stop a service; its volume keeps replicating
    Stop(start_stop::Args),
    /// Start a service, or retry one that has failed
    Start(start_stop::StartArgs),
    /// Stop a service and start it again
    Restart(start_stop::Args),
    Drill(drill::Args),
    Convert(convert::Args),
    Delete(delete::Args),
    // Only the manager runs this.
    #[command(hide = true)]
    RecordFailures,
}

/// Runs a command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    if matches!(args.command, Command::Create(_) | Command::Delete(_)) {
        attempt::resume_here();
    }
    let result = match &args.command {
        Command::Create(args) => create::run(args),
        Command::List(args) => list::run(args),
        Command::Move(args) => move_service::run(args),
        Command::Stop(args) => start_stop::stop(args),
        Command::Start(args) => start_stop::start(args),
        Command::Show(args) => show::run(args),
        Command::Logs(args) => logs::run(args),
        Command::Set(args) => set::run(args),
        Command::Drill(args) => drill::run(args),
        Command::Convert(args) => convert::run(args),
        Command::Restart(args) => start_stop::restart(args),
        Command::Delete(args) => delete::run(args),
        Command::RecordFailures => failed_starts::update_all(),
    };
    exit_status("service", result)
}
