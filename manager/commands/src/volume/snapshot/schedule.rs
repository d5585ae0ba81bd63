//! `palisade snapshots schedule` and `run`.
//!
//! Every replica stores the schedule and runs the timer, so it depends on no single node. Time is divided into periods.
//! The first node that gets the locks in a period takes the snapshot for all; the others find it, and do nothing.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow};
use palisade_node::message::{self, DiskSpace};
use palisade_node::snapshot::schedule::{
    SCHEDULES, Schedule, damaged_records, failure_path, read, stamp_path,
};
use palisade_node::snapshot::{self as local, Change, Task};
use palisade_node::state::is_up_to_date;
use palisade_node::{schedule, tool};
use palisade_os::clock::unix_millis;
use palisade_os::{file, human};
use palisade_remote::dry_run;
use palisade_remote::operation::Holder;
use palisade_remote::view::{View, report_pending};
use palisade_ui::{Errors, outln};
use palisade_volume::storage::thick_snapshot_bytes;

use super::take::{self, take};
use super::{publish, survey};

/// Take snapshots of a volume at an interval, and delete the old ones
///
/// The first snapshot is taken at once. Only snapshots that this schedule has taken are ever deleted. Without options, the
/// command shows the schedule.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    #[command(flatten)]
    pub options: schedule::Options,
    /// Remove the schedule, and keep its snapshots
    #[arg(long, conflicts_with = "schedule")]
    pub off: bool,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
}

/// Returns whether a snapshot was due.
fn take_if_due(schedule: &Schedule, view: &View) -> Result<bool> {
    // A replica that cannot list its snapshots fails in `take`, with the reason.
    let snapshots = survey(&view.replicas(), view.name(), &mut Errors::default());
    if !schedule.is_due(snapshots.iter().map(|(_, snapshot)| snapshot)) {
        return Ok(false);
    }
    let label = jiff::Timestamp::now().strftime("auto-%Y%m%d-%H%M%SZ").to_string();
    take(view, &label, Some(&schedule.rules.id)).map(|()| true)
}

/// Applies the retention to each replica on its own, so one that has missed snapshots keeps its older ones.
fn prune(schedule: &Schedule, view: &View) {
    let (name, nodes, mut reasons) = (view.name(), view.replicas(), Errors::default());
    let snapshots = survey(&nodes, name, &mut reasons);
    for node in &nodes.sessions {
        let own = snapshots.iter().filter(|(host, _)| *host == node.name).map(|(_, snapshot)| snapshot);
        for expired in schedule.rules.expired(own) {
            let (label, tag) = (expired.label.clone(), expired.tag.clone());
            let task = Task::Delete { name: name.to_owned(), label, tag };
            if reasons.ok(node.request::<()>(&task.into())).is_some() {
                outln!("{}: deleted {}", node.name, expired.name);
            }
        }
    }
    // One that is in use goes in a later run.
    reasons.warn();
}

/// Fails if a volume group cannot hold the thick snapshots that a schedule keeps, and the next one. The schedule would stop
/// weeks later, with a full group.
fn check_thick_pools(schedule: &Schedule, view: &View) -> Result<()> {
    let (name, count) = (view.name(), schedule.rules.kept_max() + 1);
    // A replica that cannot answer fails in `take`, with the reason.
    let task = message::Task::PoolSpace { name: name.to_owned() };
    let mut spaces = view.replicas().survey::<DiskSpace>(&task, &mut Errors::default());
    spaces.retain(|(_, space)| space.allocated.is_none() && !space.is_zeroed);
    let thick = view.nodes.only(|host| spaces.iter().any(|(node, _)| node == host));
    let snapshots = survey(&thick, name, &mut Errors::default());
    let short = spaces.iter().filter_map(|(node, DiskSpace { pool, free, bytes, .. })| {
        let own = snapshots.iter().filter(|(host, one)| host == node && one.is_of_schedule(&schedule.rules.id));
        let needed = count.saturating_sub(own.count() as u64).saturating_mul(thick_snapshot_bytes(*bytes));
        (needed > *free).then(|| {
            let (free, needed) = (human::size(*free), human::size(needed));
            anyhow!(
                "{node}: not enough space: pool {pool} has {free} free, {needed} needed for up to {count} thick snapshots, each as \
                 large as the volume; keep fewer, or move the volume to a thin pool"
            )
        })
    });
    short.collect::<Errors>().check()
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let view = View::lock_via(
        name,
        &args.via,
        &[],
        &Holder::new(&format!("snapshots schedule {name}")).of(&[name]),
    )?;
    let mut schedule = of_view(&view);
    if let Some(rules) = args.options.rules(schedule.as_ref().map(|old| &old.rules))? {
        let new = Schedule { volume: name.clone(), rules };
        view.check_may_change()?;
        check_thick_pools(&new, &view)?;
        if dry_run::is_enabled() {
            take::check(&view, &palisade_os::random_hex()?)?;
        }
        dry_run::stop(|| [format!("{name}: would get a snapshot {}", new.rules)])?;
        view.claim()?;
        // First, so that a pool without snapshots fails here and not in a timer.
        take_if_due(&new, &view)
            .map_err(|why| Errors::from(why).and(anyhow!("the schedule is unchanged")))?;
        schedule = Some(new);
    } else if args.off {
        view.check_may_change()?;
        dry_run::stop(|| [format!("{name}: would have no schedule")])?;
        schedule = None;
    }
    if args.options.is_given() || args.off {
        let hosts = view.layout.replicas().map(|member| member.host.clone()).collect();
        distribute(&view, schedule.clone(), hosts)?;
        report_pending(&view.absent_replicas());
    }
    outln!(
        "{name}: {}",
        schedule.map_or_else(|| "no schedule".to_owned(), |found| format!("a snapshot {}", found.rules))
    );
    Ok(())
}

/// Gives a new replica the schedule of its volume.
pub fn extend_to(view: &View, host: &str) -> Result<()> {
    of_view(view).map_or(Ok(()), |found| distribute(view, Some(found), [host.to_owned()].into()))
}

fn distribute(view: &View, schedule: Option<Schedule>, hosts: BTreeSet<String>) -> Result<()> {
    let summary = format!("change the snapshot schedule of {}", view.name());
    publish(view, &summary, Change::Schedule(schedule), hosts)
}

fn of_view(view: &View) -> Option<Schedule> {
    let (task, mut reasons) = (Task::ReadSchedule { name: view.name().to_owned() }, Errors::default());
    let stored = view.replicas().survey::<Option<Schedule>>(&task.into(), &mut reasons);
    // A damaged file must not block the command that replaces it.
    reasons.warn();
    stored.into_iter().find_map(|(_, schedule)| schedule)
}

/// Runs the schedules of this node. One that fails does not stop the others, and is tried again in the next run.
pub fn run_due() -> Result<()> {
    let run = |schedule: Schedule| {
        let (result, path) = (run_one(&schedule), failure_path(&schedule.volume));
        match &result {
            Ok(()) => file::remove(&path)?,
            Err(why) => file::replace(&path, format!("{why:#}"), file::PRIVATE)?,
        }
        result.with_context(|| schedule.volume.clone())
    };
    let damaged = damaged_records().into_iter().map(|record| Err(record.into()));
    Errors::try_collect(SCHEDULES.all().into_iter().map(run).chain(damaged)).map(drop)
}

fn run_one(schedule: &Schedule) -> Result<()> {
    let name = &schedule.volume;
    // Asking LVM every minute would be slow with many volumes.
    let (done, stamp) = (format!("{schedule:?} {}", schedule.rules.period(unix_millis())), stamp_path(name));
    let is_done = file::read_text(&stamp, 4096).is_some_and(|found| found == done);
    if is_done || !tool::state(name)?.as_ref().is_some_and(is_up_to_date) {
        return Ok(());
    }
    if schedule.is_due(local::list(name)?.1.iter()) {
        let view = View::lock_to_read(name, &Holder::new("snapshots run").of(&[name]))?;
        // Taking the locks has delivered what this node missed while it was down.
        if let Some(schedule) = read(name)?
            && take_if_due(&schedule, &view)?
        {
            prune(&schedule, &view);
        }
    }
    Ok(file::replace(&stamp, done, file::PRIVATE)?)
}
