//! `palisade config history`.

use anyhow::Result;
use palisade_api::call;
use palisade_record::operation::{Operation, Outcome};
use palisade_remote::catalog;
use palisade_ui::print;
use palisade_ui::text::{local_time, table};

use crate::commands::json;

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

pub fn run(args: &Args) -> Result<()> {
    let mut history = catalog::list(&call::history())?;
    history.retain(|one| args.volume.as_ref().is_none_or(|name| one.volumes.contains(name)));
    if args.json {
        print(&json(&history)?);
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
