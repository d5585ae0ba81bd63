//! `palisade volume attach` and `palisade volume detach`. A client is a diskless node that the record marks as one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use palisade_control::{DiskState, ResourceStatus};
use palisade_node::degraded::Newcomer;
use palisade_plan::health::best_disk;
use palisade_record::volume::Edit;
use palisade_remote::view::{View, find_layout, is_cut_off};
use palisade_remote::{attempt, catalog};
use palisade_ui::outln;
use palisade_volume::config::network::Network;

use super::members::{self, Plan, Request};
use super::{check_unused, wait};
use crate::check_spelling;

/// A node that has just started needs a moment to connect.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// Make a volume available on a node that has no copy of it
///
/// The node gets /dev/drbdN, also after a reboot, and reads and writes over the network. As always, one node at a time can use
/// the volume.
#[derive(Debug, clap::Args)]
pub struct AttachArgs {
    #[command(flatten)]
    target: Target,
    /// Replication network on that node (default: that of the other nodes)
    #[arg(long)]
    network: Option<Network>,
}

#[derive(Debug, clap::Args)]
pub struct Target {
    /// Name of the volume
    name: String,
    /// The node (default: this one)
    node: Option<String>,
}

impl Target {
    fn node(&self) -> Result<String> {
        if self.node.is_some() {
            attempt::resume_anywhere();
        } else {
            attempt::resume_here();
        }
        let node = self.node.clone().unwrap_or_else(palisade_os::hostname);
        check_spelling([&node], &find_layout(&self.name, &[])?.hosts()).map(|()| node)
    }
}

pub fn attach(AttachArgs { target, network }: &AttachArgs) -> Result<()> {
    let (name, node) = (&target.name, target.node()?);
    let command = format!("attach {name} {node}");
    let view = View::lock(name, &[&node], &command)?;
    let (minor, is_new) = (view.layout.minor, view.layout.member(&node).is_none());
    if view.has_volume(&node) && !view.is_joining(&node) {
        // An interrupted detach must not be resumed.
        view.claim()?;
        ensure!(
            view.state(&node).is_some(),
            "{node} is a node of '{name}', but runs no engine for it; see 'palisade explain {name}' there"
        );
        wait(view.nodes.get(&node)?, name, "quorum and current data", Some(QUORUM_TIMEOUT), can_serve)
            .with_context(|| {
                format!("'{name}' is unavailable on {node} (see 'palisade explain {name}' there)")
            })?;
    } else {
        ensure!(
            view.facts.iter().all(|(_, facts)| !facts.is_in_cluster),
            "Pacemaker decides where '{name}' is used; see 'palisade service move'"
        );
        ensure!(
            !view.layout.is_replica(&node),
            "the replica of '{name}' on {node} is incomplete; run 'palisade volume add-replica {name} {node}'"
        );
        let newcomer = Some(Newcomer { host: node.clone(), network: *network, ..Newcomer::default() });
        let request = Request {
            newcomer,
            is_swap: true,
            command: format!("palisade volume {command}"),
            ..Request::default()
        };
        let plan = Plan::new(view, &request)?;
        if is_new {
            plan.view.edit_entry(Edit::Client(node.clone(), true))?;
        }
        members::execute(plan)?;
    }
    outln!("{name}: /dev/drbd{minor} on {node}");
    Ok(())
}

/// After the loss of a Primary, the current disks are only Consistent until a node is promoted.
fn can_serve(state: &ResourceStatus) -> bool {
    !is_cut_off(state) && best_disk(state) >= Some(DiskState::Consistent)
}

pub fn detach(target: &Target) -> Result<()> {
    let (name, node) = (&target.name, target.node()?);
    let mut view = View::lock(name, &[], &format!("detach {name} {node}"))?;
    // An interrupted attach must not be resumed.
    view.claim()?;
    let is_client = catalog::find(&view.layout)?.clients.contains(&node);
    let is_needed = view.uses_quorum() && view.layout.main_site().members.len() <= 3;
    match view.layout.member(&node).map(|member| member.disk.is_some()) {
        None => outln!("{name}: not attached to {node}"),
        Some(true) => outln!("{name}: stays on {node}, which has a replica"),
        Some(false) if is_needed || !is_client => {
            outln!("{name}: stays on {node}, which is its tiebreaker");
        }
        Some(false) => {
            check_unused(&view.nodes.only(|host| host == node), name)?;
            view.abandon_join(&node);
            members::execute(Plan::new(
                view,
                &Request { leaver: Some(node.clone()), ..Request::default() },
            )?)?;
            outln!("{name}: detached from {node}");
        }
    }
    Ok(())
}
