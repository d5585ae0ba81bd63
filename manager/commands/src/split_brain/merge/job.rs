//! Carries out a plan, continues it after an interruption, or undoes it.

use std::sync::mpsc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_control::{ConnectionState, Role};
use palisade_node::merge::{Step, blocks};
use palisade_node::message::Task;
use palisade_ui::progress::Counter;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::guard::merge::{Job, Record, Sectors};

use super::choice::Plan;
use super::cluster::Cluster;
use crate::split_brain::recovery;

/// Stops all use of the resource and saves the copies. It changes no data.
pub fn prepare(cluster: &Cluster, plan: &Plan, mut job: Job, no_copy: bool) -> Result<Job> {
    lock(cluster, &job, None)?;
    // The resource may have been written during the prompt.
    ensure!(
        cluster.units(plan.nodes())? == plan.units,
        "the data has changed since the plan was made; repeat the command"
    );
    let label = recovery::label("before-merge");
    let changes = plan.units.iter().flat_map(|unit| unit.changed).sum();
    for node in [job.source().to_owned(), job.target().to_owned()] {
        let is_saved =
            recovery::save_copy(cluster.sides.node(&node)?, &cluster.name, &label, changes, no_copy)?;
        job.copy = is_saved.then(|| label.clone());
    }
    Ok(job)
}

/// Prefers a target that can write as it is, because a promotion may call the fence-peer handler; then the one that needs
/// less data from the other.
pub fn new(cluster: &Cluster, plan: &Plan) -> Result<Job> {
    let nodes = plan.nodes();
    let rank = |side: usize| -> Result<_> {
        let state = &cluster.report(nodes[side])?.state;
        let can_write = state.role == Role::Primary && state.devices.iter().all(|device| device.quorum);
        Ok((can_write, plan.from(side).flat_map(|unit| unit.changed).sum::<u64>()))
    };
    let target = usize::from(rank(1)? > rank(0)?);
    let targets = plan.sides[target].clone();
    let others = cluster.nodes().filter(|node| !targets.contains(node));
    let choices =
        |side: usize| plan.from(side).map(move |unit| (unit.name().to_owned(), nodes[side].to_owned()));
    Ok(Job {
        promotions: others
            .map(|node| Ok((node.clone(), cluster.last_promotion(node)?)))
            .collect::<Result<_>>()?,
        targets,
        sources: plan.sides[1 - target].clone(),
        choices: choices(0).chain(choices(1)).collect(),
        taken: plan.from(1 - target).flat_map(|unit| unit.sectors.iter().cloned()).collect(),
        copy: None,
        is_written: false,
    })
}

/// Afterwards the sides are disconnected, the target's devices are open, and no other node can write.
/// `stored` is the job that the target already has.
pub fn lock(cluster: &Cluster, job: &Job, stored: Option<&Job>) -> Result<()> {
    for node in cluster.nodes() {
        let is_target = node == job.target();
        cluster.set_record(node, Some(record(cluster, job, node, stored.filter(|_| is_target))?))?;
        if job.targets.contains(node) {
            job.sources.iter().try_for_each(|peer| cluster.ask(node, Step::Disconnect(peer.clone())))?;
        }
        if !is_target {
            cluster.sides.node(node)?.request::<()>(&Task::Demote { name: cluster.name.clone() })?;
        }
    }
    cluster.ask(job.target(), Step::Open)
}

fn record(cluster: &Cluster, job: &Job, node: &str, stored: Option<&Job>) -> Result<Record> {
    let is_target_side = job.targets.iter().any(|target| target == node);
    let sources = job.sources.iter().filter(|_| is_target_side);
    let avoided = sources.map(|source| Ok(cluster.report(source)?.state.node_id)).collect::<Result<_>>()?;
    Ok(Record { resource: cluster.name.clone(), avoided, job: stored.cloned() })
}

fn store(cluster: &Cluster, job: &Job) -> Result<()> {
    cluster.set_record(job.target(), Some(record(cluster, job, job.target(), Some(job))?))
}

/// Fails if one of these nodes may have written since the plan was made.
pub fn check_unused(cluster: &Cluster, job: &Job, is_concerned: impl Fn(&str) -> bool) -> Result<()> {
    for (node, promotion) in job.promotions.iter().filter(|(node, _)| is_concerned(node)) {
        ensure!(
            cluster.last_promotion(node).ok().is_none_or(|last| last == *promotion),
            "{node} was Primary after the merge began, and may have new data; run 'palisade volume split-brain merge {} \
             --abort', then merge again",
            cluster.name
        );
    }
    Ok(())
}

/// Writes what differs in the taken units to the target. It can be repeated, since the source does not change.
pub fn write(cluster: &Cluster, job: &mut Job) -> Result<()> {
    let (target, source) = (job.target(), job.source());
    store(cluster, job)?;
    let sectors: Sectors =
        marked(cluster, job, target, source)?.union(&marked(cluster, job, source, target)?).collect();
    notice(&format!("{target}: copying the changes from {source}"));
    let counter = Counter::start(format!("{}: merging", cluster.name), blocks::bytes(sectors.iter()));
    std::thread::scope(|scope| {
        let (sender, batches) = mpsc::sync_channel(1);
        let read = |batch: Vec<_>| {
            cluster.ask::<String>(source, Step::Read(batch.clone())).map(|data| (batch, data))
        };
        scope.spawn(move || blocks::batches(&sectors).all(|batch| sender.send(read(batch)).is_ok()));
        let mut done = 0;
        batches.into_iter().try_for_each(|read| {
            let (batch, data) = read?;
            done += blocks::bytes(&batch);
            cluster.ask(target, Step::Write(batch, data)).map(|()| counter.set(done))
        })
    })?;
    cluster.ask::<()>(target, Step::Sync)?;
    job.is_written = true;
    store(cluster, job)?;
    cluster.ask(job.target(), Step::Close)
}

/// The sectors of the taken units that `node` has changed without `peer`.
fn marked(cluster: &Cluster, job: &Job, node: &str, peer: &str) -> Result<Sectors> {
    let peer =
        cluster.report(node)?.towards(peer).with_context(|| format!("{node} has no connection to {peer}"))?;
    Ok(blocks::within(&cluster.ask(node, Step::Marked(peer.peer_node_id))?, &job.taken))
}

/// Has the sources discard their data. The target's record goes last, because it proves that they may.
pub fn finish(cluster: &Cluster, job: &Job, guarded: &[String]) -> Result<()> {
    let (name, target) = (&cluster.name, job.target());
    let is_pending = |node: &str| {
        let peer = cluster.report(node).ok().and_then(|side| side.towards(target));
        job.sources.iter().any(|source| source == node)
            && peer.is_none_or(|peer| peer.connection_state != ConnectionState::Connected)
    };
    check_unused(cluster, job, is_pending)?;
    for node in job.targets.iter().skip(1) {
        cluster.set_record(node, None)?;
    }
    for source in job.sources.iter().filter(|source| is_pending(source) && guarded.contains(source)) {
        for keeper in &job.targets {
            recovery::take_data(cluster.sides.node(source)?, cluster.sides.node(keeper)?, name)?;
        }
    }
    let sources = Vec::from_iter(job.sources.iter().map(String::as_str));
    recovery::reconnect_losers(&cluster.sides, name, &sources, |node, peer| node != peer)?;
    let others = cluster.nodes().filter(|node| *node != target);
    others.map(String::as_str).chain([target]).try_for_each(|node| cluster.set_record(node, None))?;
    outln!("{name}: merged. {target} has the result and can be used at once.");
    Ok(())
}

/// Returns to the split brain.
pub fn abort(cluster: &Cluster, records: &[(String, Record)], no_copy: bool) -> Result<()> {
    let name = &cluster.name;
    let job = records.iter().find_map(|(_, record)| record.job.as_ref());
    // The target may be among the nodes that are down, and have replicated a part of its work.
    let is_uncertain = |(_, record): &&(String, Record)| {
        job.is_none() && !record.avoided.is_empty() && cluster.check_complete().is_err()
    };
    match job {
        Some(job) if job.is_written => notice(&format!(
            "{} already has the result, and keeps it. If the split brain remains, run \
             'palisade volume split-brain show {name}'.",
            job.target()
        )),
        Some(job) => match undo(cluster, job) {
            Err(why) if no_copy => notice(&format!(
                "warning: {why:#}. These are now damaged on {}, and intact on {}: {}",
                job.target(),
                job.source(),
                job.taken_names()
            )),
            undone => undone.map_err(|why| {
                Errors::from(why).and(anyhow!(
                    "continue the merge, or add --no-copy to leave these half-written on {}: {}",
                    job.target(),
                    job.taken_names()
                ))
            })?,
        },
        None => {}
    }
    let (kept, lifted): (Vec<_>, Vec<_>) =
        records.iter().partition(|record| is_uncertain(record) && !no_copy);
    release(cluster, lifted.into_iter())?;
    if let Some((node, _)) = kept.first() {
        bail!(
            "{node} may have half of the merge, and stays unusable; repeat the command when all replicas are up, or add \
             --no-copy to use it as it is"
        );
    }
    outln!(
        "{name}: merge aborted on {}.",
        Vec::from_iter(records.iter().map(|(node, _)| node.as_str())).join(", ")
    );
    if cluster.check_complete().is_err() {
        notice("Repeat the command when the other nodes are up.");
    }
    Ok(())
}

fn undo(cluster: &Cluster, job: &Job) -> Result<()> {
    let target = job.target();
    let label = job.copy.as_ref().with_context(|| format!("{target}: no copy was saved"))?;
    cluster.ask::<()>(target, Step::Open)?;
    let sectors = marked(cluster, job, target, job.source())?;
    let counter =
        Counter::start(format!("{}: undoing the merge", cluster.name), blocks::bytes(sectors.iter()));
    let mut done = 0;
    for batch in blocks::batches(&sectors) {
        done += blocks::bytes(&batch);
        cluster.ask::<()>(target, Step::Undo(batch, label.clone()))?;
        counter.set(done);
    }
    cluster.ask(target, Step::Sync)
}

/// Removes these records. The sides stay disconnected, so that no `after-sb` policy discards one.
pub fn release<'r>(cluster: &Cluster, mut records: impl Iterator<Item = &'r (String, Record)>) -> Result<()> {
    records.try_for_each(|(node, _)| {
        cluster.set_record(node, None).and_then(|()| cluster.ask(node, Step::Close))
    })
}
