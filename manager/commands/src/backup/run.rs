//! `palisade backup run`.
//!
//! Every replica runs the timer, so the schedule depends on no single node. The first that gets the locks in a period
//! starts the backup; the others find it running or done.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Context, Result};
use palisade_node::backup::Task;
use palisade_node::backup::record::{self, Outcome, Record};
use palisade_node::backup::settings::{self, Settings};
use palisade_node::state::is_up_to_date;
use palisade_node::tool;
use palisade_os::clock::{unix_millis, unix_seconds};
use palisade_remote::backups::{Survey, publish, share_damage};
use palisade_remote::view::View;
use palisade_ui::{Errors, notice, outln, print};

use super::attempt::Attempt;
use super::create::describe;
use super::{Finished, lock_holder};

/// Each attempt freezes the file system for a moment.
const RETRY_INTERVAL_MS: u64 = 5 * 60 * 1000;

/// Pruning reads the directories of all backups in the repository.
const PRUNE_INTERVAL_SECONDS: u64 = 23 * 3600;

/// Create the scheduled backups that are due, and delete the expired ones
///
/// palisade-backups.timer runs this every minute. Without systemd, run it from cron on every replica.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Start a systemd unit for each repository, so that a slow one does not delay the others
    #[arg(long, conflicts_with = "repository_id")]
    in_units: bool,
    /// Back up only to the repository with this ID
    #[arg(long, value_name = "ID")]
    repository_id: Option<String>,
}

/// One schedule that fails does not stop the others.
pub fn run(args: &Args) -> Result<Finished> {
    let mut due = settings::all();
    due.retain(|settings| {
        args.repository_id.as_ref().is_none_or(|id| settings.repository_id.starts_with(id))
    });
    due.retain(|settings| is_due(settings, &record::read(settings)));
    // Their repository is unknown, so the run for all repositories reports them.
    let damaged = if args.repository_id.is_none() { settings::damaged_records() } else { Vec::new() };
    let damaged = damaged.into_iter().map(anyhow::Error::from);
    if args.in_units {
        let unit = |settings: &Settings| format!("palisade-backups@{:.8}.service", settings.repository_id);
        let start = |unit: String| tool::run("systemctl", &["start", "--no-block", "--", &unit]);
        let started = BTreeSet::from_iter(due.iter().map(unit)).into_iter().map(start);
        return Errors::try_collect(started.chain(damaged.map(Err))).map(|_| Finished::Fully);
    }
    let results =
        due.iter().map(|settings| run_one(&settings.volume).with_context(|| settings.volume.clone()));
    Errors::try_collect(results.chain(damaged.map(Err)))
        .map(|all| all.into_iter().fold(Finished::Fully, Ord::max))
}

/// A backup that was created by hand in this period does not count: retention would never run.
fn is_due(settings: &Settings, record: &Record) -> bool {
    let now_ms = unix_millis();
    settings.schedule.as_ref().is_some_and(|rules| {
        let retry_ms = RETRY_INTERVAL_MS.min(rules.every_seconds.saturating_mul(1000));
        let failure = record.failing().filter(|failure| failure.ended_ms / 1000 >= settings.since);
        rules.period(record.scheduled.saturating_mul(1000)) != rules.period(now_ms)
            && failure.is_none_or(|failure| now_ms.saturating_sub(failure.ended_ms) >= retry_ms)
    })
}

fn run_one(name: &str) -> Result<Finished> {
    let start = Instant::now();
    if !tool::state(name)?.as_ref().is_some_and(is_up_to_date) {
        return Ok(Finished::Fully);
    }
    // Taking the locks also delivers what this node missed while it was down.
    let view = View::lock_to_read(name, &lock_holder("run", name))?;
    let survey = Survey::of(&view);
    let Survey { stored: Some((settings, known)), running: None, .. } = &survey else {
        return Ok(Finished::Fully);
    };
    if !is_due(settings, known) {
        return record::update(name, known.clone()).map(|()| Finished::Fully);
    }
    let schedule = settings.schedule.as_ref().map(|rules| rules.id.clone());
    let (created, finished) =
        Attempt { view: &view, survey: &survey, other: None, schedule, is_full: false }.run()?;
    print(&describe(&created, start));

    let prune = unix_seconds().saturating_sub(known.pruned) >= PRUNE_INTERVAL_SECONDS;
    let task = Task::Expire { name: name.to_owned(), prune };
    let result = view.nodes.get(&created.backup.node)?.request::<Vec<String>>(&task.into());
    result.iter().flatten().for_each(|id| outln!("{name}: deleted backup {id}"));
    let error = result.err().map(|why| format!("{why:#}"));
    error
        .iter()
        .for_each(|why| notice(&format!("warning: {name}: retention continues in the next run: {why}")));
    let pruned = if prune && error.is_none() { unix_seconds() } else { known.pruned };
    publish(
        &view,
        Record {
            pruned,
            retention: Some(Outcome { ended_ms: unix_millis(), error }),
            ..Record::new(settings)
        },
    );
    share_damage(&view.replicas(), &settings.repository_id);
    Ok(finished)
}
