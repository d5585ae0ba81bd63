//! `palisade node forget`.

use anyhow::{Result, bail, ensure};
use palisade_node::action::{Action, Update};
use palisade_remote::pending;
use palisade_ui::{notice, outln};
use palisade_volume::config::edit::Edit;
use palisade_volume::config::layout::disk_bytes;

use super::site::Site;

/// Discard the changes that wait for a node
///
/// Use it for a node that was replaced or removed and has been wiped, or after you have made the changes there by hand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the node
    node: String,
    /// Discard only the changes of this volume
    #[arg(long)]
    volume: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let node = &args.node;
    let only = args.volume.as_ref().map_or_default(|volume| format!(" --volume {volume}"));
    let site = Site::lock(&[], &format!("node forget {node}{only}"))?;
    let mut changes = pending::collect(&site.nodes);
    changes.retain(|change| change.nodes.contains(node));
    if let Some(volume) = &args.volume {
        changes.retain(|change| change.action.volume() == Some(volume));
        ensure!(!changes.is_empty(), "no change of '{volume}' is pending for {node}");
    } else if changes.is_empty() {
        bail!("no change is pending for {node}");
    }
    for mut change in changes {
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
