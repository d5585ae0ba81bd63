//! `palisade tls`: certificates for encrypted connections, where there is no authority that makes them.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`authority`] | the authority of the cluster, on the node where it was made |
//! | [`issue`] | `init` and `renew`: a certificate for each node |
//! | [`show`] | until when they hold |
//! | [`side`] | the part that runs on each node |
//!
//! A node makes its own private key, which never leaves it, if it is reached by ssh. For others the key is made here.

mod authority;
mod issue;
mod show;
pub mod side;

use clap::{Args as ClapArgs, Subcommand};

/// Makes certificates for encrypted connections ('tls yes'), renews them, and tells until when they hold
///
/// The files are where tlshd has them, the helper of the kernel's DRBD: nodes with the kernel's DRBD use them as well.
#[derive(Debug, ClapArgs)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Init(issue::Init),
    Renew(issue::Renew),
    Show(show::Args),
}

/// Runs a command; prints, and gives the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    let result = match &args.command {
        Command::Init(args) => issue::init(args),
        Command::Renew(args) => issue::renew(args),
        Command::Show(args) => show::run(args),
    };
    crate::manage::ended("tls", result)
}
