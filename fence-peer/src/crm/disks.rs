//! The disks of this node and of its peers, as the replication engine sees them.

use std::time::Duration;

use palisade_control::{
    BackendError, ConnectionState, ConnectionStatus, DiskState, PeerDeviceStatus, ResourceStatus, Role,
};
use palisade_pacemaker::Environment;

use super::decision::LocalData;

/// What matters of a resource's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disks {
    /// The volumes.
    pub volumes: Vec<Volume>,
    /// Whether this node is Primary.
    pub primary: bool,
    /// Whether a connected peer is Primary.
    pub sees_primary: bool,
    /// The peers, by node id and name where they are known.
    pub peers: Vec<Peer>,
    /// Mask of the node ids that are configured without a disk, connected or not.
    pub clients: u32,
}

/// One volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Volume {
    /// Its number.
    pub number: u16,
    /// What the own disk holds.
    pub local: LocalData,
    /// There is none: the data are those of a connected peer.
    pub diskless: bool,
}

/// One peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Its node id; `None` with 8.4.
    pub id: Option<u8>,
    /// What its disks are.
    pub data: PeerData,
    /// Volumes that are UpToDate there, while it is connected.
    pub up_to_date: Vec<u16>,
}

/// The disks of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerData {
    /// Connected, and every disk UpToDate.
    UpToDate,
    /// Connected, and without a disk on purpose: it has no data that could be old.
    Client,
    /// Not connected: it may be Primary and go on with newer data. What its disks were does not tell what they are.
    Away,
    /// Anything else.
    Other,
}

impl Disks {
    /// Asks the engine; `None` if the resource is not configured there.
    ///
    /// # Errors
    /// If the engine does not answer within `limit`.
    pub fn read(
        resource: &str,
        environment: &Environment,
        limit: Duration,
    ) -> Result<Option<Self>, BackendError> {
        let status = palisade_control::status_for_handler(resource, &environment.minors(), limit)?;
        Ok(status.as_ref().map(Self::of))
    }

    /// From a resource's state.
    #[must_use]
    pub fn of(status: &ResourceStatus) -> Self {
        let volumes = status.devices.iter().map(|device| Volume {
            number: device.volume,
            local: match device.disk_state {
                DiskState::UpToDate => LocalData::UpToDate,
                DiskState::Consistent => LocalData::Consistent,
                _ => LocalData::Worse,
            },
            diskless: device.disk_state == DiskState::Diskless,
        });
        let peers = status.connections.iter().map(|connection| {
            let id = u8::try_from(connection.peer_node_id).ok();
            let devices = &connection.peer_devices;
            if connection.connection_state != ConnectionState::Connected {
                return Peer::lost(id);
            }
            let good = devices.iter().filter(|device| device.peer_disk_state == DiskState::UpToDate);
            Peer {
                id,
                data: peer_data(devices, status.devices.len()),
                up_to_date: good.map(|device| device.volume).collect(),
            }
        });
        let connected = |c: &&ConnectionStatus| c.connection_state == ConnectionState::Connected;
        let clients = status.connections.iter().filter(|connection| {
            let devices = &connection.peer_devices;
            !devices.is_empty() && devices.iter().all(|device| device.peer_client)
        });
        let bit = |c: &ConnectionStatus| 1_u32.checked_shl(u32::try_from(c.peer_node_id).ok()?);
        Self {
            clients: clients.filter_map(bit).fold(0, |mask, bit| mask | bit),
            volumes: volumes.collect(),
            primary: status.role == Role::Primary,
            sees_primary: status.connections.iter().filter(connected).any(|c| c.peer_role == Role::Primary),
            peers: peers.collect(),
        }
    }

    /// Worst of the own disks.
    #[must_use]
    pub fn local(&self) -> LocalData {
        self.volumes.iter().map(|volume| volume.local).min().unwrap_or(LocalData::Worse)
    }

    /// The worst data that this node works with. A volume without a disk here is read from and written to a connected peer.
    /// A disk that is there counts as what it is: a node with an old or incomplete one must not have the others banned in
    /// its favour, and a Consistent one is about to be compared with that of the peer.
    #[must_use]
    pub fn reached(&self) -> LocalData {
        let at_a_peer = |number| self.peers.iter().any(|peer| peer.up_to_date.contains(&number));
        let reached = |volume: &Volume| match volume.local {
            LocalData::Worse if volume.diskless && at_a_peer(volume.number) => LocalData::UpToDate,
            local => local,
        };
        self.volumes.iter().map(reached).min().unwrap_or(LocalData::Worse)
    }

    /// Whether the disks of all peers are UpToDate. Peers without a disk on purpose do not count, but at least one peer
    /// must have a disk. `others` are node ids of the configuration; a node that the engine has no connection to is not
    /// UpToDate.
    #[must_use]
    pub fn all_peers_up_to_date(&self, others: &[u8]) -> bool {
        let good = |peer: &Peer| matches!(peer.data, PeerData::UpToDate | PeerData::Client);
        let any = self.peers.iter().any(|peer| peer.data == PeerData::UpToDate);
        let seen = |id: &u8| self.peers.iter().any(|peer| peer.id == Some(*id));
        let by_id = self.peers.iter().any(|peer| peer.id.is_some());
        any && self.peers.iter().all(good) && (!by_id || others.iter().all(seen))
    }

    /// Whether that peer is connected with all disks UpToDate; without an id (8.4), the only peer.
    #[must_use]
    pub fn is_up_to_date(&self, id: Option<u8>) -> bool {
        self.peers.iter().any(|peer| peer.data == PeerData::UpToDate && (peer.id.is_none() || peer.id == id))
    }
}

impl Peer {
    /// A peer that is not connected.
    #[must_use]
    pub const fn lost(id: Option<u8>) -> Self {
        Self { id, data: PeerData::Away, up_to_date: Vec::new() }
    }
}

fn peer_data(devices: &[PeerDeviceStatus], volumes: usize) -> PeerData {
    let client =
        |device: &PeerDeviceStatus| device.peer_client && device.peer_disk_state == DiskState::Diskless;
    if devices.is_empty() || devices.len() < volumes {
        PeerData::Other
    } else if devices.iter().all(|device| device.peer_disk_state == DiskState::UpToDate) {
        PeerData::UpToDate
    } else if devices.iter().all(client) {
        PeerData::Client
    } else {
        PeerData::Other
    }
}
