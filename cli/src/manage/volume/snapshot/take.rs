//! `palisade volume snapshot`.

use anyhow::{Result, anyhow, bail};
use clap::Subcommand;
use palisade_conf::hostnames_equal;
use palisade_control::{DiskState, ResourceStatus, Role};
use palisade_os::clock::unix_millis;

use super::wait_replicated;
use crate::manage::errors::Errors;
use crate::manage::notice;
use crate::manage::remote::message::Task;
use crate::manage::remote::nodes::Nodes;
use crate::manage::storage::snapshots::Tag;
use crate::manage::volume::layout::{Layout, check_name};
use crate::manage::volume::view::View;
use crate::manage::volume::{all_connected, load_layout, volume_bytes};

/// Take a snapshot of a volume on every node that has a disk
///
/// A mounted file system is frozen and writes are suspended while the snapshots are taken. They are ordinary LVM or
/// ZFS snapshots, or reflink copies in a directory pool, which needs XFS or btrfs. 'palisade volume snapshots' lists,
/// mounts, restores, deletes and schedules them.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    name: String,
    /// Suffix for the snapshot names (default: the current time)
    label: Option<String>,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    let now = || jiff::ZonedDateTime::now().strftime("%Y%m%d-%H%M%S").to_string();
    let label = args.label.clone().unwrap_or_else(now);
    check_name(&label)?;
    // A volume may have the name of a subcommand, so this is only a hint.
    if let Err(why) = load_layout(name)
        && super::Command::has_subcommand(name)
    {
        bail!(Errors::from(why).and(anyhow!("did you mean 'palisade volume snapshots {name}'?")));
    }
    take(&View::lock(name, &[], &format!("snapshot {name}"))?, &label, None)
}

/// Takes a snapshot on every current replica, and prints their names. `schedule` is the ID of the one that asks for it.
pub fn take(view: &View, label: &str, schedule: Option<&str>) -> Result<()> {
    let View { nodes, layout, .. } = view;
    let name = &layout.name;
    view.check_not_restoring()?;
    let has_disk = |host: &str| layout.is_replica(host);
    nodes.chosen::<()>(has_disk, &Task::CheckSnapshot { name: name.clone(), label: label.to_owned() })?;
    // A session that ends lets the writes go on.
    let created = create(nodes, layout, label, schedule);
    let resumed = nodes.each::<()>(|_| Some(Task::Resume { name: name.clone() }));
    let created = created.map_err(|why| {
        let mut reasons = Errors::from(why);
        reasons.ok(nodes.each::<()>(|_| Some(Task::DropSnapshots)));
        reasons
    })?;
    for (node, snapshot) in created {
        println!("{node}: {snapshot}");
    }
    resumed.map(drop)
}

/// Stops all writes and creates the snapshots; returns their names by node.
fn create(
    nodes: &Nodes,
    layout: &Layout,
    label: &str,
    schedule: Option<&str>,
) -> Result<Vec<(String, String)>> {
    let name = &layout.name;
    // A freeze on a volume whose I/O is stuck would wait, and could not be undone.
    let active = states(nodes, name)?;
    if let Some((node, _)) = active.iter().find(|(_, state)| is_stuck(state)) {
        bail!("{node}: I/O on '{name}' is suspended; see 'palisade explain {name}'");
    }
    let is_active = |host: &str| active.iter().any(|(node, _)| node == host);
    nodes.chosen::<()>(is_active, &Task::Freeze { name: name.clone(), label: label.to_owned() })?;
    nodes.each::<()>(|_| Some(Task::Suspend { name: name.clone() }))?;
    for (node, _) in states(nodes, name)?.iter().filter(|(_, state)| state.role == Role::Primary) {
        wait_replicated(nodes.get(node)?, name)?;
    }
    let states = states(nodes, name)?;
    let (good, stale): (Vec<&str>, Vec<&str>) =
        layout.replicas().map(|member| member.host.as_str()).partition(|host| has_all_writes(host, &states));
    if good.is_empty() {
        bail!("no replica of '{name}' is known to have all writes; see 'palisade explain {name}'");
    }
    // Replicas that are apart and both UpToDate may be in a split brain.
    let chosen: Vec<_> = states.iter().filter(|(node, _)| good.contains(&node.as_str())).cloned().collect();
    all_connected(name, &chosen)?;
    for host in stale {
        notice(&format!("{host}: no snapshot taken: the replica is down, disconnected or not UpToDate"));
    }
    let tag = Tag {
        volume: name.clone(),
        label: label.to_owned(),
        time_ms: unix_millis(),
        bytes: chosen.iter().map(|(_, state)| volume_bytes(state)).max().unwrap_or(0),
        schedule: schedule.map(str::to_owned),
    };
    let task = Task::Snapshot { name: name.clone(), label: label.to_owned(), tag: Some(tag) };
    nodes.chosen(|host| good.contains(&host), &task)
}

/// The state on each node where the volume runs. A Primary that the others have replaced is left out: it cannot write.
fn states(nodes: &Nodes, name: &str) -> Result<Vec<(String, ResourceStatus)>> {
    let all = nodes.each::<Option<ResourceStatus>>(|_| Some(Task::Status { name: name.to_owned() }))?;
    let is_deposed = |state: &ResourceStatus| {
        state.connections.iter().any(|peer| peer.waits_for.as_deref() == Some("own-demotion"))
    };
    Ok(all
        .into_iter()
        .filter_map(|(node, state)| Some((node, state.filter(|state| !is_deposed(state))?)))
        .collect())
}

fn is_stuck(state: &ResourceStatus) -> bool {
    state.role == Role::Primary && state.suspended()
}

/// Whether a node's disk is UpToDate, in its own view and in that of every other Primary.
fn has_all_writes(host: &str, states: &[(String, ResourceStatus)]) -> bool {
    let is_good = |disk: DiskState| disk == DiskState::UpToDate;
    let vouches = |primary: &ResourceStatus| {
        let peers = primary.connections.iter().filter(|peer| hostnames_equal(&peer.name, host));
        peers.flat_map(|peer| &peer.peer_devices).all(|device| is_good(device.peer_disk_state))
    };
    let own = states.iter().find(|(node, _)| node == host);
    own.is_some_and(|(_, state)| state.devices.iter().all(|device| is_good(device.disk_state)))
        && states.iter().all(|(_, state)| state.role != Role::Primary || vouches(state))
}
