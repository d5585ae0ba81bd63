//! `palisade volume split-brain`: what two nodes wrote without each other, and how one of them gives way.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`show`] | tells what differs, for people and for programs |
//! | [`resolve`] | has one side give its changes up, and keeps a copy of them |
//! | [`merge`] | keeps the changes of both sides, where they are in different logical volumes or partitions |
//! | [`recovery`] | the steps that these two share |
//! | [`divergence`] | which nodes have diverged, and the changes on each side |
//!
//! [`crate::node::split_brain`] runs on each node.

mod divergence;
pub mod merge;
mod recovery;
mod resolve;
mod show;

use clap::{Args as ClapArgs, Subcommand};

use crate::remote::outcome;

/// Inspect and resolve a split brain
///
/// Connects to the other nodes over ssh, as root.
#[derive(Debug, ClapArgs)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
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
    outcome::exit_status("split-brain", result)
}
