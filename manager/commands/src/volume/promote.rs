//! `palisade volume promote`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use palisade_control::{DiskState, LagStatus, ResourceStatus, Role};
use palisade_inspect::lag;
use palisade_node::example::volume::Volume;
use palisade_node::message::Task;
use palisade_node::state::{is_connected, is_open};
use palisade_remote::dry_run;
use palisade_remote::service::placement::ServiceNodes;
use palisade_remote::view::View;
use palisade_roster::{NodeMask, Roster};
use palisade_ui::{notice, outln};
use palisade_volume::config::edit;

use super::members::wait_synced;
use super::{check_unused, split_brain_error, wait, wait_unused};
use crate::confirmed;

/// How long the other site may take to give up its votes.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Switch a volume to the site of an asynchronous replica
///
/// If the other site is connected, the volume must not be in use, and nothing is lost. Its replicas then become asynchronous,
/// and the same command switches back. Otherwise the command states what would be lost, and needs --force.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Replica at the site that takes over
    node: String,
    /// Continue without the other site, and without the writes that have not arrived from there
    #[arg(long)]
    force: bool,
    /// Do not prompt for confirmation
    #[arg(long, requires = "force")]
    yes: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let Args { name, node, .. } = args;
    let view = View::lock(name, &[node], &format!("promote {name}"))?;
    let member = view.layout.member(node).filter(|member| member.disk.is_some());
    let member = member.with_context(|| format!("{node} has no replica of '{name}'"))?;
    let state = view
        .state(node)
        .with_context(|| format!("{node}: '{name}' is down; see 'palisade explain {name}' there"))?;
    view.check_not_half_written()?;
    ensure!(
        state.is_guaranteed(),
        "{node}: '{name}' does not have the guarantee; see 'palisade explain {name}' there"
    );
    let auto_promotes =
        !Volume::of_text(name, edit::section(name, &view.text)?)?.has("options", "auto-promote", "no");
    // No Pacemaker promotes it there.
    let stays_primary = member.is_async && !auto_promotes;
    let session = view.nodes.get(node)?;
    if !state.is_asynchronous() {
        let is_forked = state.obstacles.rosters.values().any(|roster| !roster.diverged.is_empty());
        ensure!(!is_forked, split_brain_error(name));
        if let Some((rival, _)) = view.states.iter().find(|(_, other)| lag::are_rivals(other, state)) {
            let warning = format!(
                "{rival} also serves '{name}', and is not connected to {node}, so one of them was restored from an older \
                 copy or promoted by force"
            );
            ensure!(
                args.force,
                "{warning}; connect them, or use --force to continue with the data on {node}"
            );
            notice(&warning);
        }
        if stays_primary && state.role != Role::Primary {
            dry_run::stop(|| [format!("{name}: {node} would be Primary again")])?;
            session.request::<()>(&Task::Promote { name: name.clone(), force: false })?;
            outln!("{name}: {node} is Primary again");
            return Ok(());
        }
        view.current_replica(&[]).with_context(|| {
            format!("{node} is not an asynchronous replica; see 'palisade explain {name}' there")
        })?;
        // An interrupted switch leaves it Primary.
        if auto_promotes && state.lags().next().is_some() && state.role == Role::Primary && !is_open(state) {
            dry_run::stop(|| [format!("{name}: {node} would be demoted")])?;
            session.request::<()>(&Task::Demote { name: name.clone() })?;
            outln!("{name}: demoted {node}, which was Primary and not in use");
        }
        outln!("{name}: {node} is not an asynchronous replica; its site has the volume already");
        return Ok(());
    }
    ensure!(
        state.devices.iter().all(|device| device.disk_state >= DiskState::Inconsistent),
        "{node}: the disk of '{name}' is detached; see 'palisade explain {name}' there"
    );
    let serving = view.current_replica(&[]).ok();
    let force = !serving.is_some_and(|holder| is_connected(state, holder));
    if force {
        confirm_loss(args, &view, state, serving)?;
        dry_run::stop(|| [format!("{name}: {node} would take over, with this loss")])?;
    } else {
        if dry_run::is_enabled() {
            wait_unused(&view.nodes, name, is_open, "stop its service or unmount it")?;
        }
        dry_run::stop(|| [format!("{name}: {node} would take over, and no write would be lost")])?;
        release(&view)?;
        wait_synced(vec![(session, name)])?;
    }
    session
        .request::<()>(&Task::Promote { name: name.clone(), force })
        .with_context(|| format!("{node} has not taken over (see 'palisade explain {name}' there)"))?;
    let before = voters(state).unwrap_or_default();
    let switched = wait(session, name, "the other site to hand over", Some(SWITCH_TIMEOUT), |state| {
        voters(state)
            .is_some_and(|voters| voters.and(before).len() <= u32::from(before.0 >> member.id & 1 == 1))
    });
    if !stays_primary || switched.is_err() {
        session.request::<()>(&Task::Demote { name: name.clone() })?;
    }
    switched?;
    outln!("{name}: {node} has taken over{}", if force { "" } else { "; no write was lost" });
    if force {
        notice(&format!(
            "When the other site returns, stop using '{name}' there, and run 'palisade volume split-brain resolve {name} --keep {node}'."
        ));
    }
    Ok(())
}

/// Leaves the volume without a Primary, unless something uses it.
fn release(view: &View) -> Result<()> {
    let name = view.name();
    if view.is_service() {
        ServiceNodes::of(view)?.demote()?;
    }
    wait_unused(&view.nodes, name, is_open, "unmount it or stop its users there")?;
    let is_primary = |host: &str| view.state(host).is_some_and(|state| state.role == Role::Primary);
    view.nodes.chosen::<()>(is_primary, &Task::Demote { name: name.to_owned() })?;
    check_unused(&view.nodes, name)
}

/// Those of a decided roster.
fn voters(state: &ResourceStatus) -> Option<NodeMask> {
    let roster = Roster::from(state.obstacles.rosters.values().next()?.record?);
    roster.decided.then_some(roster.voters)
}

fn confirm_loss(args: &Args, view: &View, state: &ResourceStatus, serving: Option<&str>) -> Result<()> {
    let Args { name, node, .. } = args;
    if let Some(peer) = state.connections.iter().find(|peer| peer.peer_role == Role::Primary) {
        bail!(
            "{}: '{name}' is Primary; stop its users and run 'palisade drbdadm secondary {name}' there",
            peer.name
        );
    }
    ensure!(
        state.devices.iter().all(|device| lag::has_image(state, device)),
        "{node} has no consistent image of '{name}', because it has never been fully synced or its image was given up; restore a backup"
    );
    let told = serving.and_then(|holder| view.state(holder)?.lags().find(|lag| lag.node == state.node_id));
    let known = lag::own(state).map(|own| LagStatus { bytes: told.unwrap_or(own).bytes, ..*own });
    notice(&format!("{name}: {}", lag::loss(node, known.as_ref())));
    let others = view.states.iter().filter(|(other, state)| {
        other != node && state.devices.iter().all(|device| lag::has_image(state, device))
    });
    for (other, state) in others {
        if let Some(own) = lag::own(state) {
            notice(&format!(
                "You could also promote {other}: {} Otherwise it keeps its image until you run 'palisade volume split-brain resolve \
                 {name} --keep {node}'.",
                lag::loss("it", Some(own))
            ));
        }
    }
    notice(&match serving {
        Some(holder) => format!("{holder} is up and can still write to it, but is not connected to {node}."),
        None => "The other site cannot hand over. If it is still running, it may keep writing.".to_owned(),
    });
    ensure!(args.force, "nothing was changed; to accept this loss, use --force");
    ensure!(
        args.yes || confirmed(&format!("Type '{name}' to promote {node}"), name, &[name]),
        "not confirmed; nothing was changed"
    );
    Ok(())
}
