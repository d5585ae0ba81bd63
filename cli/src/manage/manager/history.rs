//! `palisade config history`.

use anyhow::Result;
use palisade_api::call;
use palisade_record::operation::{Operation, Outcome};
use serde::de::DeserializeOwned;

use crate::journal::notice;
use crate::node::manager;
use crate::output::{local_time, print, table};
use crate::remote::outcome;

/// Show who changed what, on any node
///
/// Lists the last 1,000 commands that changed the configuration, oldest first. An unfinished command is still running, was
/// interrupted, or lost the majority before its end.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Show only the commands about this volume
    volume: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs the command, and returns the exit status.
#[must_use]
pub fn run(args: &Args) -> i32 {
    outcome::exit_status("history", show(args))
}

/// Returns a list from the record, with a warning if it may be out of date.
pub(super) fn read<T: DeserializeOwned>(request: &call::Call<Vec<T>>) -> Result<Vec<T>> {
    if !manager::is_set_up() {
        return Ok(Vec::new());
    }
    let list = manager::send(request)?;
    if !manager::peek(&call::known_group())?.writable {
        notice("warning: this node's copy may be out of date; see 'palisade manager status'");
    }
    Ok(list)
}

fn show(args: &Args) -> Result<()> {
    let mut history = read(&call::history())?;
    history.retain(|one| args.volume.as_ref().is_none_or(|name| one.volumes.contains(name)));
    if args.json {
        print(&(serde_json::to_string_pretty(&history)? + "\n"));
        return Ok(());
    }
    let row = |one: Operation| {
        let outcome = match one.outcome {
            Outcome::Unfinished => "unfinished",
            Outcome::Done => "done",
            Outcome::Failed => "failed",
        };
        [
            local_time(one.time),
            one.user,
            one.node,
            outcome.to_owned(),
            one.command.replace(char::is_control, "?"),
        ]
    };
    print(&table(["TIME", "USER", "NODE", "OUTCOME", "COMMAND"], history.into_iter().map(row)));
    Ok(())
}
