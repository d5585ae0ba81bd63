//! `palisade node forget`.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use palisade_node::action::{Action, Pending, Update};
use palisade_node::rename::Rename;
use palisade_remote::pending;
use palisade_ui::{notice, outln};
use palisade_volume::config::edit::Edit;
use palisade_volume::config::layout::disk_bytes;

use super::site::Site;

/// Discard the changes that wait for a node
///
/// Use it for a node that was replaced or removed and will not return, or after you have made the changes there by hand.
/// The removal of a node that is down is kept, so that it drops its volumes if it does return.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the node
    node: String,
    /// Discard only the changes of this volume
    #[arg(long)]
    volume: Option<String>,
    /// Also discard its removal; if the node returns, it may serve old data
    #[arg(long)]
    purge: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let node = &args.node;
    let only = args.volume.as_ref().map_or_default(|volume| format!(" --volume {volume}"));
    let purge = if args.purge { " --purge" } else { "" };
    let site = Site::lock(&[], &format!("node forget {node}{only}{purge}"))?;
    let mut changes = pending::collect(&site.nodes);
    changes.retain(|change| change.nodes.contains(node));
    if let Some(volume) = &args.volume {
        changes.retain(|change| change.action.volume() == Some(volume));
        ensure!(!changes.is_empty(), "no change of '{volume}' is pending for {node}");
    } else if changes.is_empty() {
        bail!("no change is pending for {node}");
    }
    let left = BTreeSet::from_iter(changes.iter().filter_map(|change| match &change.action {
        Action::Update(Update { volume, members, .. }) if !members.contains(node) => Some(volume.clone()),
        _ => None,
    }));
    // A removal applies only to the file that the earlier changes of its volume produce.
    let is_tombstone = |change: &Pending| match &change.action {
        _ if args.purge || site.nodes.has(node) || change.recorded_on.is_empty() => false,
        Action::LeaveCluster { .. } => true,
        Action::Update(Update { volume, .. }) | Action::Rename(Rename { new: volume, .. }) => {
            left.contains(volume)
        }
        _ => false,
    };
    for mut change in changes {
        if is_tombstone(&change) {
            pending::forget(&site.nodes, &mut change, node)?;
            outln!("{node}: no longer awaited, but kept in case it returns: {}", change.summary);
            continue;
        }
        pending::withdraw(&site.nodes, &mut change, node)?;
        outln!("{node}: discarded: {}", change.summary);
        if let Action::Delete { volume, .. } = &change.action {
            notice(&format!(
                "The other nodes have deleted '{volume}'. To use a copy that {node} keeps, run 'palisade drbdadm primary --force {volume}' there, and then 'palisade volume add-replica {volume} NODE' for each of them, with --tiebreaker for one without a disk."
            ));
        }
        if let Action::Update(update) = &change.action
            && let [Edit::Size(bytes)] = update.edits[..]
        {
            let (name, size) = (&update.volume, disk_bytes(bytes));
            notice(&format!(
                "warning: if {node} keeps '{name}', grow its backing disk to {size} bytes by hand"
            ));
        }
        if let Action::Update(Update { volume, members, .. }) = &change.action
            && !members.contains(node)
        {
            notice(&format!(
                "warning: if {node} does return, it keeps '{volume}', and with other lost servers may serve old data; reinstall it first"
            ));
        }
        for holder in change.holders.iter().filter(|holder| *holder != node && !site.nodes.has(holder)) {
            notice(&format!(
                "warning: {holder} is down and also stores it; repeat the command when it is back"
            ));
        }
    }
    Ok(())
}
