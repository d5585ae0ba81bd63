//! `palisade backup create`.

use std::time::Instant;

use anyhow::{Result, bail};
use palisade_os::human;

use super::attempt::Attempt;
use super::{Finished, lock_holder};
use crate::node::backup::catalog::State;
use crate::node::backup::repository;
use crate::node::backup::upload::Created;
use crate::output::print;
use crate::remote::backups::Survey;
use crate::remote::view::View;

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
    let (name, other, start) = (&args.name, args.repository.given()?, Instant::now());
    let view = View::lock_to_read(name, &lock_holder("create", name))?;
    let survey = Survey::of(&view);
    if let Some(node) = &survey.running {
        bail!("a backup of '{name}' is already running on {node}");
    }
    let (created, finished) =
        Attempt { view: &view, survey: &survey, other, schedule: None, is_full: args.full }.run()?;
    print(&if args.json {
        serde_json::to_string_pretty(&created)? + "\n"
    } else {
        describe(&created, start)
    });
    Ok(finished)
}

pub fn describe(Created { backup, read, added }: &Created, start: Instant) -> String {
    let [read, size, added] = [*read, backup.size, *added].map(human::size);
    let (name, id, node, time) = (&backup.volume, &backup.id, &backup.node, human::duration(start.elapsed()));
    let state =
        if backup.state == State::Good { String::new() } else { format!("; {}", backup.state.name()) };
    format!("{name}: created backup {id} on {node} in {time}; read {read} of {size}, {added} new{state}\n")
}
