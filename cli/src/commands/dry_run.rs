//! The option `--dry-run` of the commands that check everything before they change anything.

use clap::{Arg, ArgAction, ArgMatches};
use palisade_remote::dry_run::enable;

/// The commands that get the option from here. Those whose dry run prints a diff or a configuration have their own.
pub const COMMANDS: &[&str] = &[
    "backup delete",
    "backup restore",
    "backup set",
    "cluster create",
    "cluster destroy",
    "manager resolve",
    "node add",
    "node maintenance",
    "node remove",
    "node replace",
    "service delete",
    "service move",
    "service set",
    "snapshots create",
    "snapshots delete",
    "snapshots restore",
    "snapshots schedule",
    "volume add-replica",
    "volume clone",
    "volume create",
    "volume delete",
    "volume grow",
    "volume move",
    "volume promote",
    "volume remove-replica",
    "volume rename",
    "volume split-brain resolve",
];

const ID: &str = "dry-run";

pub fn option() -> Arg {
    Arg::new(ID)
        .long(ID)
        .action(ArgAction::SetTrue)
        .help("Run the checks and print the plan, but change nothing")
}

pub fn enable_if_requested(matches: &ArgMatches) {
    match matches.subcommand() {
        Some((_, inner)) => enable_if_requested(inner),
        None if matches!(matches.try_get_one(ID), Ok(Some(&true))) => enable(),
        None => {}
    }
}
