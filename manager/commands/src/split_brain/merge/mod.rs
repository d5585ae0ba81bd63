//! `palisade volume split-brain merge`.
//!
//! One side, the target, gets the blocks of the other through its own device, so its bitmap and its replicas follow. The
//! other side then discards its data as in any split brain. The engine needs no resync in two directions.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`plan`] | decides what can be taken separately, and who wrote it |
//! | [`choice`] | shows that, and asks about conflicts |
//! | [`job`] | carries it out, or undoes it |
//! | [`cluster`] | the sessions |
//!
//! [`palisade_node::merge`] runs on each node, and [`palisade_volume::guard::merge`] is what survives an interruption.

mod choice;
mod cluster;
mod job;
mod plan;

use anyhow::{Result, anyhow, bail, ensure};
use palisade_conf::hostnames_equal;
use palisade_node::merge::Step;
use palisade_node::message::Task;
use palisade_ui::{Errors, notice, outln, print};
use palisade_volume::guard::merge::{self, Job, Record};

use super::divergence::Sides;
use crate::confirmed;
use choice::{Keep, Plan};
use cluster::Cluster;

/// Keep the changes of both sides, if they are in different logical volumes or partitions
///
/// Shows a plan, saves a copy of both sides, and takes each logical volume or partition from the side that wrote to it.
/// Where both did, you choose one. The device must not be in use on any node. Repeat the command to continue after an
/// interruption.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the resource
    name: String,
    /// Take a part that both sides wrote from this node; can be repeated
    #[arg(long, value_name = "PART=NODE", value_parser = Keep::parse)]
    keep: Vec<Keep>,
    /// Only show the plan; the device may be in use
    #[arg(long)]
    dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    /// Continue even if no copy can be saved; with --abort, even if none can be restored
    #[arg(long)]
    no_copy: bool,
    /// Undo an interrupted merge
    #[arg(long, conflicts_with_all = ["keep", "dry_run", "yes"])]
    abort: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let cluster = Cluster { name: name.clone(), sides: Sides::collect(name, "merge")? };
    let records = cluster.records()?;
    if args.abort {
        cluster.sides.errors.warn();
        ensure!(!records.is_empty(), "{name}: no merge is unfinished");
        return job::abort(&cluster, &records, args.no_copy);
    }
    cluster.check_complete()?;
    match records.iter().find_map(|(_, record)| record.job.clone()) {
        Some(job) => resume(&cluster, job, &records, args),
        None => start(&cluster, args),
    }
}

/// Also after a merge that was interrupted before it wrote anything.
fn start(cluster: &Cluster, args: &Args) -> Result<()> {
    let name = &args.name;
    let sides = cluster.two_sides()?;
    let units = cluster.units(choice::leaders(&sides))?;
    let mut plan = Plan::new(sides, units, &args.keep)?;
    print(&format!("{name}: changes on each side\n{}", plan.render()));
    if plan.units.len() == 1 && plan.units[0].writer().is_none() {
        bail!(
            "both sides wrote to {} and to nothing else, so there is nothing to merge; keep one side with \
             'palisade volume split-brain resolve {name} --keep NODE'",
            plan.units[0].name()
        );
    }
    if args.dry_run {
        if cluster.may_hide_restore() {
            notice(
                "The merge first compares all other blocks, and refuses if a side was restored from an older copy.",
            );
        }
        return Ok(());
    }
    let nodes = plan.nodes();
    check_ready(cluster, if args.no_copy { &[] } else { &nodes })?;
    if cluster.may_hide_restore() {
        cluster.check_unmarked(nodes)?;
    }
    let is_decided = !plan.choices.contains(&None);
    plan.decide(!args.yes)?;
    if !is_decided {
        print(&plan.render());
    }
    let job = job::new(cluster, &plan)?;
    outln!("{} receives the result; all other nodes become Secondary.", job.target());
    ensure!(
        args.yes || confirmed(&format!("Type '{name}' to merge"), name, &[name]),
        "not confirmed; nothing was changed"
    );
    let mut job = job::prepare(cluster, &plan, job, args.no_copy).map_err(|why| {
        let undone = cluster.records().and_then(|records| job::release(cluster, records.iter()));
        let undone = undone.and(cluster.sides.nodes.chosen::<()>(|_| true, &Task::DropSnapshots));
        Errors::from(why).and(undone.err().unwrap_or_else(|| {
            anyhow!("no data was changed and no copy is left, but a Primary may have been demoted")
        }))
    })?;
    complete(cluster, &mut job)
}

fn resume(cluster: &Cluster, mut job: Job, records: &[(String, Record)], args: &Args) -> Result<()> {
    let name = &args.name;
    for Keep { unit, node } in &args.keep {
        let side = |side: &[String]| side.iter().any(|member| hostnames_equal(member, node));
        let leader = [&job.targets, &job.sources]
            .into_iter()
            .find(|nodes| side(nodes))
            .and_then(|nodes| nodes.first());
        ensure!(
            job.choices.iter().any(|choice| (&choice.0, Some(&choice.1)) == (unit, leader)),
            "--keep {unit}={node} is not in the plan of the unfinished merge; omit it, or undo that merge with --abort"
        );
    }
    job.choices.iter().for_each(|(unit, node)| outln!("{unit}: from {node}"));
    if args.dry_run {
        notice(&format!("{}.", merge::refusal(name)));
        return Ok(());
    }
    notice(&format!("{name}: continuing the interrupted merge"));
    if job.is_written {
        return job::finish(cluster, &job, &Vec::from_iter(records.iter().map(|(node, _)| node.clone())));
    }
    cluster.two_sides()?;
    check_ready(cluster, &[])?;
    job::check_unused(cluster, &job, |_| true)?;
    job::lock(cluster, &job, Some(&job))?;
    complete(cluster, &mut job)
}

fn complete(cluster: &Cluster, job: &mut Job) -> Result<()> {
    let guarded = Vec::from_iter(cluster.nodes().cloned());
    let done = job::write(cluster, job).and_then(|()| job::finish(cluster, job, &guarded));
    Ok(done.map_err(|why| Errors::from(why).and(merge::refusal(&cluster.name)))?)
}

/// Reports everything that is in the way. `copied` are the nodes that have to save a copy.
fn check_ready(cluster: &Cluster, copied: &[&str]) -> Result<()> {
    let mut reasons = Errors::default();
    for (node, side) in &cluster.sides.reports {
        reasons.extend(side.used.iter().map(|used| anyhow!("{node}: {used}")));
        reasons.ok(cluster.ask::<()>(node, Step::CheckUnmanaged));
        if copied.contains(&node.as_str()) {
            reasons.extend(super::recovery::copy_obstacles(node, side));
        }
    }
    reasons.check()
}
