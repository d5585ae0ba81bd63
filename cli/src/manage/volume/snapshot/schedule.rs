//! `palisade volume snapshots schedule` and `run`.
//!
//! Every replica stores the schedule and runs the timer, so it depends on no single node. Time is divided into periods.
//! The first node that gets the locks in a period takes the snapshot for all; the others find it, and do nothing.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use palisade_os::clock::unix_millis;
use palisade_os::{file, human};
use serde::{Deserialize, Serialize};

use super::local::{self, Change, Task};
use super::retention::{DAY_MS, Retention};
use super::take::take;
use super::{absent_replicas, publish, replicas, survey, warn};
use crate::manage::errors::Errors;
use crate::manage::remote::node::intent::Store;
use crate::manage::remote::node::tool;
use crate::manage::storage::snapshots::Snapshot;
use crate::manage::volume::create::random_hex;
use crate::manage::volume::is_up_to_date;
use crate::manage::volume::view::{View, report_pending};

const SCHEDULES: Store = Store("/var/lib/palisade/schedules");

const TIMER: &str = "palisade-snapshots.timer";

/// Take snapshots of a volume at an interval, and delete the old ones
///
/// The first snapshot is taken at once. Only snapshots that this schedule has taken are ever deleted. Without options, the
/// command shows the schedule.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Interval, such as 15m, 1h or 1d
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval, requires = "keep")]
    every: Option<Duration>,
    /// Keep the newest N snapshots
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..), requires = "every")]
    keep: Option<u16>,
    /// Also keep the newest snapshot of each of the last N days
    #[arg(long, value_name = "N", requires = "every")]
    keep_daily: Option<u16>,
    /// Also keep the newest snapshot of each of the last N weeks
    #[arg(long, value_name = "N", requires = "every")]
    keep_weekly: Option<u16>,
    /// Also keep the newest snapshot of each of the last N months
    #[arg(long, value_name = "N", requires = "every")]
    keep_monthly: Option<u16>,
    /// Remove the schedule, and keep its snapshots
    #[arg(long, conflicts_with_all = ["every", "keep", "keep_daily", "keep_weekly", "keep_monthly"])]
    off: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    volume: String,
    /// It is in the tags of its snapshots, and stays the same when the schedule is changed.
    id: String,
    every_seconds: u64,
    retention: Retention,
}

impl Schedule {
    /// The number of the period that contains a time.
    fn period(&self, time_ms: u64) -> u64 {
        time_ms / 1000 / self.every_seconds.max(1)
    }

    fn is_due<'s>(&self, mut snapshots: impl Iterator<Item = &'s Snapshot>) -> bool {
        let now = Some(self.period(unix_millis()));
        !snapshots.any(|one| one.is_of_schedule(&self.id) && one.time_ms.map(|ms| self.period(ms)) == now)
    }

    /// Returns whether a snapshot was due.
    fn take_if_due(&self, view: &View) -> Result<bool> {
        // A replica that cannot list its snapshots fails in `take`, with the reason.
        let snapshots = survey(&replicas(view), view.name(), &mut Errors::default());
        if !self.is_due(snapshots.iter().map(|(_, snapshot)| snapshot)) {
            return Ok(false);
        }
        // A node that is cut off may have old data.
        view.current_replica(&[])?;
        let label = jiff::Timestamp::now().strftime("auto-%Y%m%d-%H%M%SZ").to_string();
        take(view, &label, Some(&self.id)).map(|()| true)
    }

    /// Applies the retention to each replica on its own, so one that has missed snapshots keeps its older ones.
    fn prune(&self, view: &View) {
        let (name, nodes, mut reasons) = (view.name(), replicas(view), Errors::default());
        let snapshots = survey(&nodes, name, &mut reasons);
        for node in &nodes.0 {
            let own = snapshots.iter().filter(|(host, _)| *host == node.name).map(|(_, snapshot)| snapshot);
            for expired in self.retention.expired(&Vec::from_iter(own), &self.id, unix_millis()) {
                let (label, tag) = (expired.label.clone(), expired.tag.clone());
                let task = Task::Delete { name: name.to_owned(), label, tag };
                if reasons.ok(node.request::<()>(&task.into())).is_some() {
                    println!("{}: deleted {}", node.name, expired.name);
                }
            }
        }
        // One that is in use goes in a later run.
        warn(&reasons);
    }
}

impl std::fmt::Display for Schedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let minutes = self.every_seconds / 60;
        let units = [(24 * 60, "d"), (60, "h")].into_iter().find(|(unit, _)| minutes.is_multiple_of(*unit));
        let (unit, suffix) = units.unwrap_or((1, "m"));
        write!(f, "a snapshot every {}{suffix}; keeps {}", minutes / unit, self.retention)
    }
}

fn parse_interval(text: &str) -> Result<Duration> {
    const LONGEST: Duration = Duration::from_millis(366 * DAY_MS);
    let seconds = [("m", 60), ("h", 3600), ("d", DAY_MS / 1000)]
        .into_iter()
        .find_map(|(suffix, unit)| text.strip_suffix(suffix)?.parse::<u64>().ok()?.checked_mul(unit));
    let interval = seconds.map(Duration::from_secs).filter(|found| !found.is_zero() && *found <= LONGEST);
    interval.with_context(|| format!("use a value such as 15m, 1h or 1d, up to {}", human::duration(LONGEST)))
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let view = View::lock(name, &[], &format!("snapshots schedule {name}"))?;
    let mut schedule = of_view(&view);
    if let Some(every) = args.every {
        let [last, daily, weekly, monthly] =
            [args.keep, args.keep_daily, args.keep_weekly, args.keep_monthly].map(Option::unwrap_or_default);
        let new = Schedule {
            volume: name.clone(),
            id: schedule.map_or_else(random_hex, |old| Ok(old.id))?,
            every_seconds: every.as_secs(),
            retention: Retention { last, daily, weekly, monthly },
        };
        view.check_may_change()?;
        // First, so that a pool without snapshots fails here and not in a timer.
        new.take_if_due(&view).map_err(|why| Errors::from(why).and(anyhow!("the schedule is unchanged")))?;
        schedule = Some(new);
    } else if args.off {
        view.check_may_change()?;
        schedule = None;
    }
    if args.every.is_some() || args.off {
        let hosts = view.layout.replicas().map(|member| member.host.clone()).collect();
        distribute(&view, schedule.clone(), hosts)?;
        report_pending(&absent_replicas(&view));
    }
    println!("{name}: {}", schedule.map_or_else(|| "no schedule".to_owned(), |found| found.to_string()));
    Ok(())
}

/// Gives a new replica the schedule of its volume.
pub fn extend_to(view: &View, host: &str) -> Result<()> {
    of_view(view).map_or(Ok(()), |found| distribute(view, Some(found), [host.to_owned()].into()))
}

fn distribute(view: &View, schedule: Option<Schedule>, hosts: BTreeSet<String>) -> Result<()> {
    let summary = format!("change the snapshot schedule of {}", view.name());
    publish(&view.nodes, view.name(), &summary, Change::Schedule(schedule), hosts)
}

fn of_view(view: &View) -> Option<Schedule> {
    let (task, mut reasons) = (Task::ReadSchedule { name: view.name().to_owned() }, Errors::default());
    let stored = replicas(view).survey::<Option<Schedule>>(&task.into(), &mut reasons);
    // A damaged file must not block the command that replaces it.
    warn(&reasons);
    stored.into_iter().find_map(|(_, schedule)| schedule)
}

/// Runs the schedules of this node. One that fails does not stop the others, and is tried again in the next run.
pub fn run_due() -> Result<()> {
    let run = |schedule: Schedule| run_one(&schedule).with_context(|| schedule.volume.clone());
    Errors::try_collect(SCHEDULES.all().into_iter().map(run)).map(drop)
}

fn run_one(schedule: &Schedule) -> Result<()> {
    let name = &schedule.volume;
    // Asking LVM every minute would be slow with many volumes.
    let (done, stamp) = (format!("{schedule:?} {}", schedule.period(unix_millis())), stamp_path(name));
    let is_done = file::read_text(&stamp, 4096).is_some_and(|found| found == done);
    if is_done || !tool::state(name)?.as_ref().is_some_and(is_up_to_date) {
        return Ok(());
    }
    if schedule.is_due(local::list(name)?.1.iter()) {
        let view = View::lock(name, &[], "snapshots run")?;
        // Taking the locks has delivered what this node missed while it was down.
        if let Some(schedule) = read(name)?
            && schedule.take_if_due(&view)?
        {
            schedule.prune(&view);
        }
    }
    Ok(file::replace(&stamp, done, file::PRIVATE)?)
}

/// The file that names the last period in which this node has run a volume's schedule.
fn stamp_path(name: &str) -> PathBuf {
    palisade_control::runtime_dir().join("schedules").join(name)
}

pub fn read(name: &str) -> Result<Option<Schedule>> {
    SCHEDULES.read(name)
}

/// Stores or removes a schedule on this node. The timer runs while there is any. Returns what the administrator should know.
pub fn store(name: &str, schedule: Option<&Schedule>) -> Result<Option<String>> {
    match schedule {
        Some(schedule) => SCHEDULES.write(name, schedule)?,
        None if SCHEDULES.has(name) => SCHEDULES.remove(name)?,
        None => return Ok(None),
    }
    if !tool::has_systemd() {
        let advice = "systemd is not running; have cron run 'palisade volume snapshots run' every minute";
        return Ok(schedule.map(|_| advice.to_owned()));
    }
    let is_needed = !SCHEDULES.all::<Schedule>().is_empty();
    let (link, job) = if is_needed { ("enable", "start") } else { ("disable", "stop") };
    tool::change_units(link, &[TIMER])?;
    tool::run("systemctl", &[job, "--no-block", TIMER]).map(|_| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_is_shown_as_it_is_typed() {
        for text in ["1m", "90m", "1h", "36h", "7d"] {
            let every_seconds = parse_interval(text).unwrap().as_secs();
            let retention = Retention { last: 4, weekly: 2, ..Retention::default() };
            let schedule = Schedule { volume: "web".into(), id: "id".into(), every_seconds, retention };
            assert_eq!(schedule.to_string(), format!("a snapshot every {text}; keeps the last 4, 2 weekly"));
        }
        for text in ["", "h", "0m", "30s", "-1h", "1.5h", "367d", "18446744073709551615d"] {
            parse_interval(text).unwrap_err();
        }
    }
}
