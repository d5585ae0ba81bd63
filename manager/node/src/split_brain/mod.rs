//! The part of `palisade volume split-brain` that runs on each node.

pub mod files;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::sys::stat::{major, minor};
use palisade_control::{
    Client, Command, ConnectionState, ConnectionStatus, Differences, Payload, Reply, ResourceStatus, Role,
};
use palisade_volume::config::edit::has_service_options;
use palisade_volume::guard;
use palisade_volume::storage::Disk;
use serde::{Deserialize, Serialize};

use crate::inventory::file_of;
use crate::message::for_wire;
use crate::{filesystem, tool};

/// Longest time for an answer of the engine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs that are told at most. A volume whose blocks were written at random has one for each.
const RUNS_MAX: usize = 200_000;

/// Start and length in sectors.
pub type Run = (u64, u64);

/// What a node tells of its side.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Side {
    /// Its state.
    pub state: ResourceStatus,
    /// What it wrote without peers that are not connected.
    pub changed: Vec<ChangedRuns>,
    /// Where its devices are mounted, or that they are in use.
    pub used: Vec<String>,
    /// For each volume: where a copy of its disk would be made, or why there can be none.
    pub copies: Vec<Result<String, String>>,
    /// It has the record of an unfinished merge.
    #[serde(default)]
    pub is_merging: bool,
}

/// What a node wrote on a volume without a peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ChangedRuns {
    /// Node id of the peer.
    pub peer: i32,
    /// Number of the volume.
    pub volume: u16,
    /// In the order of the device.
    pub runs: Vec<Run>,
    /// There are more.
    pub is_cut: bool,
}

impl Side {
    /// Whether it has refused that node's data as unrelated.
    pub fn is_unrelated_to(&self, node: &str) -> bool {
        self.towards(node).is_some_and(|peer| self.state.obstacles.unrelated.contains(&peer.peer_node_id))
    }

    /// Its connection to the node with a name.
    pub fn towards(&self, node: &str) -> Option<&ConnectionStatus> {
        connection(&self.state, node).ok()
    }
}

pub fn state(name: &str) -> Result<ResourceStatus> {
    tool::state(name)?.with_context(|| format!("'{name}' is not up; run 'palisade drbdadm up {name}'"))
}

/// Everything about this side of a resource.
pub fn report(name: &str) -> Result<Side> {
    let state = state(name)?;
    let mut changed = Vec::new();
    for peer in state.connections.iter().filter(|c| c.connection_state != ConnectionState::Connected) {
        for device in state.devices.iter().filter(|device| device.backing_dev.is_some()) {
            let (runs, is_cut) = runs(name, peer.peer_node_id, device.volume, RUNS_MAX)?;
            changed.push(ChangedRuns { peer: peer.peer_node_id, volume: device.volume, runs, is_cut });
        }
    }
    let (used, copies) =
        (used(&state)?, disks(&state).map(|disk| for_wire(disk.map(|disk| disk.pool.to_string()))).collect());
    Ok(Side { state, changed, used, copies, is_merging: guard::merge::blocks_use(name) })
}

/// The runs that are out of sync with a peer, and whether there are more than `max`.
pub fn runs(name: &str, peer: i32, volume: u16, max: usize) -> Result<(Vec<Run>, bool)> {
    let peer_node_id = u8::try_from(peer).map_err(|_| anyhow!("invalid node ID {peer}"))?;
    let mut client = Client::connect(name, REPLY_TIMEOUT)?;
    let mut runs: Vec<Run> = Vec::new();
    let mut next = Some(0);
    while let Some(start_sector) = next {
        if runs.len() >= max {
            return Ok((runs, true));
        }
        let ask = Command::Differences { peer_node_id, volume, start_sector };
        let answer = client.call(ask, REPLY_TIMEOUT)?;
        let Reply::Ok { payload: Payload::Differences(Differences { runs: more, next: further }), .. } =
            answer
        else {
            bail!("the engine of '{name}' does not report the differences; see its log");
        };
        runs.extend(more);
        next = further;
    }
    Ok((runs, false))
}

/// Where the devices of a resource are mounted, or that somebody has them open.
fn used(state: &ResourceStatus) -> Result<Vec<String>> {
    let (mut used, name) = (Vec::new(), &state.name);
    let is_service =
        palisade_conf::text::read(file_of(name)).is_ok_and(|text| has_service_options(name, &text));
    for device in state.devices.iter().filter(|device| device.open == Some(true)) {
        let path = PathBuf::from(format!("/dev/drbd{}", device.minor));
        used.push(match filesystem::mounts(&path)?.first().map(|mount| mount.mount_point.display()) {
            _ if is_service => format!("{} is in use; run 'palisade service stop {name}', or unmount it if you have mounted it", path.display()),
            Some(at) => format!("{} is mounted at {at}; run 'umount {at}'", path.display()),
            None if has_mappings(&path) => format!(
                "{} has active logical volumes or other mappings; stop their users, then run 'vgchange -an' for \
                 the group (see 'lsblk {0}')",
                path.display()
            ),
            None => {
                format!("{} is in use; stop the processes that use it (see 'fuser -v {0}')", path.display())
            }
        });
    }
    Ok(used)
}

fn has_mappings(device: &Path) -> bool {
    sysfs(device).and_then(|directory| fs::read_dir(directory.join("holders")).ok()?.next()).is_some()
}

/// The directory of a block device in sysfs.
pub fn sysfs(device: &Path) -> Option<PathBuf> {
    let number = fs::metadata(device).ok()?.rdev();
    Some(format!("/sys/dev/block/{}:{}", major(number), minor(number)).into())
}

/// The disks of a resource here. A detached disk is an error: it may have data that no other node has.
fn disks(state: &ResourceStatus) -> impl Iterator<Item = Result<Disk>> {
    state.devices.iter().filter(|device| !device.client).map(|device| match &device.backing_dev {
        Some(disk) => Disk::at(Path::new(disk)),
        None => Err(anyhow!("the disk of volume {} is not attached", device.volume)),
    })
}

/// The files at places of a volume.
pub fn files(name: &str, volume: u16, sectors: &[u64]) -> Result<Vec<String>> {
    let state = state(name)?;
    let disk = state.device(volume).and_then(|device| device.backing_dev.as_ref());
    files::at(Path::new(disk.context("no disk is attached")?), sectors)
}

/// Nobody writes to this side any more.
pub fn demote(name: &str) -> Result<()> {
    let state = state(name)?;
    if let Some(used) = used(&state)?.first() {
        bail!("{used}");
    }
    if state.role == Role::Primary { tool::demote(name) } else { Ok(()) }
}

/// Saves a copy of each disk, and adds it to `created`. Returns the commands that show what is in them.
pub fn copy(name: &str, label: &str, created: &mut Vec<Disk>) -> Result<Vec<String>> {
    let mut commands = Vec::new();
    for disk in disks(&state(name)?) {
        let disk = disk?;
        commands.push(disk.copy(label, files::mount_options(&disk.path()).as_deref())?);
        created.push(disk.snapshot_of(label));
    }
    Ok(commands)
}

/// Connects to a peer and takes its data.
pub fn discard_my_data(name: &str, peer: &str) -> Result<()> {
    let connection = format!("{name}:{peer}");
    tool::drbdadm(&["disconnect", &connection])?;
    tool::drbdadm(&["connect", "--discard-my-data", &connection]).map(drop)
}

/// Cancels [`discard_my_data`] unless the nodes have connected. Left pending, it would also discard later writes, which
/// are in no copy.
pub fn cancel_discard(name: &str, peer: &str) -> Result<()> {
    // A kernel does not report whether a discard is pending.
    match connection(&state(name)?, peer)?.connection_state {
        ConnectionState::Connected | ConnectionState::StandAlone => Ok(()),
        _ => tool::cycle_connection(name, peer),
    }
}

fn connection<'s>(state: &'s ResourceStatus, peer: &str) -> Result<&'s ConnectionStatus> {
    let connection = state.connections.iter().find(|c| palisade_conf::hostnames_equal(&c.name, peer));
    connection.with_context(|| format!("'{}' has no connection to {peer}", state.name))
}

/// Connects to a peer again if the connection was given up. Cancels a pending `--discard-my-data`.
pub fn reconnect(name: &str, peer: &str) -> Result<()> {
    let state = state(name)?;
    let connection = connection(&state, peer)?;
    if state.obstacles.discard_pending.contains(&connection.peer_node_id) {
        tool::cycle_connection(name, peer)
    } else if connection.connection_state == ConnectionState::StandAlone {
        tool::drbdadm(&["connect", &format!("{name}:{peer}")]).map(drop)
    } else {
        Ok(())
    }
}
