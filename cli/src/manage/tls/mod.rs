//! `palisade cluster tls`: certificates for encrypted connections, where there is no authority that makes them.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`issue`] | `init` and `renew`: a certificate for each node |
//! | [`show`] | until when they hold |
//!
//! A node makes its own private key, which never leaves it, if it is reached by ssh. For others the key is made here.
//!
//! [`crate::node::tls`] has the files. Other commands get certificates for their nodes from [`crate::remote::certificates`].

mod issue;
mod show;

use clap::{Args as ClapArgs, Subcommand};

use crate::remote::outcome;

/// Create, renew and inspect certificates for encrypted connections ('tls yes')
///
/// The files are installed where tlshd, the kernel's TLS handshake daemon, reads them, so they also work on nodes that
/// run the DRBD kernel module.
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
    outcome::exit_status("tls", result)
}
