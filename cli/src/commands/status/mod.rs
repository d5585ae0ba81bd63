//! `palisade status`. [`text`] has its tables, and [`show`] the commands that print one part of it.

pub mod show;
mod text;

use std::time::Duration;

use palisade_inspect::status::{Health, gather};
use palisade_ui::{errln, print};

const EXIT_UNKNOWN: i32 = 3;

/// Show all nodes, services and volumes, and whether they would survive a failure
///
/// Start here. 'palisade explain' gives the cause and the fix of a problem that it reports.
/// Run it as root. It does not wait for nodes that are down.
#[derive(Debug, clap::Args)]
#[command(after_help = "Exit status: 0 ok, 1 warning, 2 critical, 3 unknown, as for monitoring plugins.")]
pub struct Args {
    /// List every volume and problem, even if they do not fit on one screen
    #[arg(long, short)]
    all: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Wait this long for each node, also for one that seems to be down
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=600))]
    timeout: Option<u64>,
}

/// Runs the command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    if !nix::unistd::geteuid().is_root() {
        errln!("palisade status: must run as root; 'palisade monitor top' shows this node without it.");
        return EXIT_UNKNOWN;
    }
    let status = gather(args.timeout.map(Duration::from_secs));
    // It has only strings as keys, so this cannot fail.
    print(&if args.json {
        serde_json::to_string_pretty(&status).unwrap_or_default() + "\n"
    } else {
        text::of(&status, args.all)
    });
    match status.health {
        Health::Ok => 0,
        Health::Warning => 1,
        Health::Critical => 2,
        Health::Unknown => EXIT_UNKNOWN,
    }
}
