//! `palisade volume`: makes, changes and removes a replicated volume on all its nodes by one command, without a daemon or
//! a database.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`command`] | the commands, on the node where they are typed |
//! | [`nodes`] | its sessions with the nodes of the volume |
//! | [`message`] | what is said there |
//! | [`node`] | the other end: carries tasks out, and notes them first |
//! | [`plugin`] | the commands, for container engines |
//! | [`storage`] | disks of LVM and ZFS, and files |
//! | [`durable`] | file changes that survive a power cut |
//! | [`mod@interrupted`] | commands that have to be repeated |
//! | [`layout`] | the volume, and its file in `/etc/drbd.d` |
//! | [`split_brain`] | `palisade split-brain`, over the same sessions |
//! | [`certificates`] | `palisade tls`, over the same sessions |
//!
//! **All or nothing.** Every node notes a change before it begins. What fails is taken back as long as the volume holds no
//! data. After a power cut the same command goes on from the notes.

pub mod certificates;
mod command;
mod durable;
mod interrupted;
mod layout;
mod message;
mod node;
mod nodes;
mod plugin;
pub mod split_brain;
mod storage;

pub use interrupted::{Interrupted, interrupted};

use clap::{Args as ClapArgs, Subcommand};

/// Makes, changes and removes replicated volumes on all their nodes
///
/// The other nodes are reached by ssh, as root. What it writes are ordinary files of drbd.conf.
#[derive(Debug, ClapArgs)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Create(command::create::Args),
    List(command::list::Args),
    Pools(command::pools::Args),
    Grow(command::grow::Args),
    Move(command::relocate::Args),
    Snapshot(command::snapshot::Args),
    Delete(command::delete::Args),
    Plugin(plugin::Args),
    /// Carries out what another node asks for on standard input
    #[command(hide = true)]
    Serve,
}

/// Runs a command; prints, and gives the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Create(args) => command::create::run(args),
        Command::List(args) => command::list::run(args),
        Command::Pools(args) => command::pools::run(args),
        Command::Grow(args) => command::grow::run(args),
        Command::Move(args) => command::relocate::run(args),
        Command::Snapshot(args) => command::snapshot::run(args),
        Command::Delete(args) => command::delete::run(args),
        Command::Plugin(args) => plugin::run(args),
        Command::Serve => node::serve(std::io::stdin(), std::io::stdout()).map_err(|why| vec![why]),
    };
    ended("volume", result)
}

/// Says why a command has failed; gives its exit status.
fn ended(command: &str, result: command::Outcome) -> i32 {
    match result {
        Ok(()) => 0,
        Err(reasons) => {
            for reason in reasons {
                let reason = reason.trim_end().trim_end_matches('.');
                eprintln!("palisade {command}: {reason}{}", if reason.ends_with('?') { "" } else { "." });
            }
            1
        }
    }
}
