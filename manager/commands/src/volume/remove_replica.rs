//! `palisade volume remove-replica`.

use anyhow::{Result, ensure};
use palisade_remote::catalog;
use palisade_remote::view::{View, lock_holder};
use palisade_ui::{notice, outln};

use super::members::{self, Plan, Request};
use crate::check_spelling;

/// Remove a replica or a tiebreaker from a volume, and delete its copy
///
/// Another node must have a current copy. The node may be down: then it keeps its disk, and drops the volume when it
/// returns.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// Node to remove
    pub node: String,
    /// Even if only one copy remains, if the replicas have unresolved differences, if the last copy of a snapshot is
    /// lost, or if the node is down and the volume does not use quorum
    #[arg(long)]
    pub force: bool,
    /// The nodes to ask if this one does not have the volume.
    #[arg(skip)]
    pub via: Vec<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let Args { name, node, force, via } = args;
    let mut view =
        View::lock_via(name, via, &[], &lock_holder(&format!("remove-replica {name} {node}"), name))?;
    check_spelling([node], &view.layout.hosts())?;
    if view.layout.member(node).is_none() {
        ensure!(
            catalog::has_run(&format!("volume remove-replica {name} {node}")),
            "{node} is not a node of '{name}'"
        );
        outln!("{name}: already removed from {node}");
        return Ok(());
    }
    view.abandon_join(node);
    let (left, is_service) =
        (view.layout.main_site().hosts().iter().filter(|host| *host != node).count(), view.is_service());
    let request = Request { leaver: Some(node.clone()), force: *force, ..Request::default() };
    members::execute(Plan::new(view, &request)?)?;
    outln!("{name}: removed from {node}");
    if left == 2 && !is_service {
        notice(
            "Two nodes have no majority without each other. Add a third with 'palisade volume add-replica --tiebreaker'.",
        );
    }
    Ok(())
}
