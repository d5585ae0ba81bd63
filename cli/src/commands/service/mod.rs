//! `palisade service`.

mod drill;
pub mod list;
mod logs;
mod show;

use palisade_commands::service::{convert, create, delete, move_service, set, start_stop};
use palisade_remote::attempt;
use palisade_remote::service::record_findings;

use crate::outcome::exit_status;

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
    // A later attempt could not tell the data that was to be deleted from newer data.
    if matches!(args.command, Command::Create(_) | Command::Delete(delete::Args { delete_volume: None, .. }))
    {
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
        Command::RecordFailures => record_findings(),
    };
    exit_status("service", result)
}
