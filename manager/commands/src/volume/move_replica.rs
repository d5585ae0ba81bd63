//! `palisade volume move`.

use anyhow::{Context, Result, bail};
use palisade_node::degraded::Newcomer;
use palisade_node::message::{Change, Facts, Task};
use palisade_node::reports::Reports;
use palisade_node::wipe::check_spare;
use palisade_remote::dry_run;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::{View, find_layout, lock_holder};
use palisade_remote::wipe::Removal;
use palisade_ui::outln;
use palisade_volume::config::edit;
use palisade_volume::config::network::Network;

use super::members::{self, Plan, Request};
use crate::check_spelling;

/// Move a replica or tiebreaker of a volume to another node
///
/// The volume stays available, but must not be in use on the source node, which may be down. If the command is
/// interrupted (Ctrl-C, a signal, a lost node or a power failure), repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Node to move the replica from
    from: String,
    /// Node to move the replica to
    to: String,
    /// Pool for the new backing disk, as for 'create'
    #[arg(long)]
    pool: Option<String>,
    /// Replication network on the new node (default: that of the other nodes)
    #[arg(long)]
    network: Option<Network>,
    /// Also copy the volume's snapshots to the new replica
    #[arg(long)]
    with_snapshots: bool,
    /// Even if only one copy remains, if the replicas have unresolved differences, if the last copy of a snapshot is
    /// lost, or if the source node is down and the volume does not use quorum
    #[arg(long)]
    force: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let Args { name, from, to, .. } = args;
    let layout = find_layout(name, &[])?;
    check_spelling([from, to], &layout.hosts())?;
    if layout.member(from).is_none() && layout.member(to).is_none() {
        bail!("'{name}' has no replica on {from}");
    }
    if from == to {
        bail!("{from} is both the source and the destination");
    }
    if layout.is_replica(from) && layout.member(to).is_some_and(|member| member.disk.is_none()) {
        bail!(
            "{to} is a diskless node of '{name}'; choose a node that is not yet a member, or give it a disk with 'palisade volume add-replica'"
        );
    }
    let view = View::lock(name, &[to], &format!("move {name} {from} {to}"))?;
    if view.layout.member(from).is_none() && view.has_volume(to) && !view.is_joining(to) {
        dry_run::stop(|| [format!("{name}: is already on {to}; any remains on {from} would be deleted")])?;
        let (text, reports) = (view.text.clone(), view.reports());
        drop(view);
        remove_leftover(args, &text, &reports)?;
    } else {
        let has_disk = view.layout.is_replica(from) || view.layout.is_replica(to);
        let newcomer = Newcomer {
            host: to.clone(),
            has_disk,
            pool: args.pool.clone(),
            network: args.network,
            is_async: false,
        };
        let option = if args.with_snapshots { " --with-snapshots" } else { "" };
        let request = Request {
            newcomer: Some(newcomer),
            leaver: Some(from.clone()),
            force: args.force,
            copies_snapshots: args.with_snapshots,
            command: format!("palisade volume move {name} {from} {to}{option}"),
            ..Request::default()
        };
        members::execute(Plan::new(view, &request)?)?;
    }
    outln!("{name}: moved from {from} to {to}");
    Ok(())
}

/// The released version could be interrupted after it had taken the old node out of the volume, and before it had
/// removed the disk there.
fn remove_leftover(args: &Args, text: &str, reports: &Reports) -> Result<()> {
    let Args { name, from, .. } = args;
    let (nodes, _) = Nodes::available(&[from.clone()].into(), &lock_holder(&format!("move {name}"), name))?;
    let Ok(old) = nodes.get(from) else { return Ok(()) };
    let facts: Facts = old.request(&Task::Inspect { name: name.clone(), disk: None })?;
    if facts.unfinished.is_none_or(|begun| begun.change != Change::Delete) {
        if facts.volume.is_none() {
            return Ok(());
        }
        let (_, found): (String, String) = old.request(&Task::ReadConfig { name: name.clone() })?;
        if !edit::without(name, &found, from).is_ok_and(|rest| rest == text) {
            bail!("{from}: '{name}' is a different volume on that node; refusing to modify it");
        }
    }
    check_spare(name, Some(reports), |_| true).with_context(|| format!("{from} keeps its copy for now"))?;
    Removal::decide(&nodes, name).execute(&nodes)
}
