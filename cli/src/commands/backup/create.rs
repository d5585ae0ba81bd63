//! `palisade backup create`.

use std::time::Instant;

use anyhow::Result;
use palisade_commands::backup::{Finished, create};
use palisade_node::backup::repository;
use palisade_ui::print;

use crate::commands::json;

/// Back up a volume now
///
/// A mounted file system is frozen for a moment, as for a snapshot. Only what has changed since the last backup is read,
/// and the replicas compare it. The exit status is 3 if the backup exists, but may have wrong data.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    #[command(flatten)]
    repository: repository::Options,
    /// Read and compare the whole volume, not only what has changed
    #[arg(long)]
    full: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<Finished> {
    let start = Instant::now();
    let (created, finished) = create::run(&args.name, args.repository.given()?, args.full)?;
    print(&if args.json { json(&created)? } else { create::describe(&created, start) });
    Ok(finished)
}
