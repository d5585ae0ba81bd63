//! Questions about the state of a running volume.

use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, ConnectionStatus, DiskState, ResourceStatus, Role};
pub use palisade_plan::health::is_up_to_date;

/// The size of a volume; 0 if its engine does not know it yet.
pub fn volume_bytes(state: &ResourceStatus) -> u64 {
    state.devices.iter().filter_map(|device| device.statistics).map(|statistics| statistics.size * 1024).sum()
}

/// Whether something uses a volume on a node.
pub fn is_in_use(state: &ResourceStatus) -> bool {
    state.role == Role::Primary || is_open(state)
}

pub fn is_open(state: &ResourceStatus) -> bool {
    state.devices.iter().any(|device| device.open == Some(true))
}

/// Whether a node is connected to a peer.
pub fn is_connected(state: &ResourceStatus, peer: &str) -> bool {
    let is_it = |one: &&ConnectionStatus| hostnames_equal(&one.name, peer);
    state.connections.iter().find(is_it).is_some_and(|one| one.connection_state == ConnectionState::Connected)
}

/// Whether a node sees all disks of a volume as UpToDate.
pub fn all_up_to_date(state: &ResourceStatus) -> bool {
    let good = |disk: DiskState, client: bool| client || disk == DiskState::UpToDate;
    let peers = state.connections.iter().flat_map(|connection| &connection.peer_devices);
    state.devices.iter().all(|device| good(device.disk_state, device.client))
        && peers.into_iter().all(|peer| good(peer.peer_disk_state, peer.peer_client))
}

/// The size of a running volume, if its engine knows it.
pub fn device_bytes(state: &ResourceStatus) -> Option<u64> {
    Some(state.devices.first()?.statistics?.size * 1024).filter(|bytes| *bytes > 0)
}
