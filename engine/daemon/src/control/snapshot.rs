//! The core's state in the model that clients know (`palisade-control`), with what the process knows besides.

use crate::core_api::Core;
use crate::engine::Engine;
use crate::front::device::NodeState;
use crate::net::peers::NetPeer;
use palisade_control::{
    ConnectionState, ConnectionStatus, DeviceStatus, Differences, GenerationInfo, PathStatus, ResourceStatus,
    WriteOrdering,
};
use palisade_core::status as core;
use palisade_core::types::{NodeId, VolumeNr};
use palisade_host::status;
use palisade_metadata::{DeviceFlags, PeerFlags};

/// Sectors that one answer is about at most: the bitmap of 128 GiB is looked through within a millisecond.
const DIFFERENCES_SECTORS: u64 = 128 << 21;

/// Runs of one answer at most.
const DIFFERENCES_MAX: usize = 8192;

impl Engine {
    /// The whole state; none before `new-resource`.
    pub(crate) fn resource_status(&self) -> Option<ResourceStatus> {
        self.core.as_ref().map(|core| self.status_of(&core.status()))
    }

    /// What the core shows, in the words of clients.
    pub(crate) fn status_of(&self, status: &core::Status) -> ResourceStatus {
        let node_id = self.local.node_id.map_or(-1, i32::from);
        let mut out = status::resource(&self.name, node_id, status);
        out.write_ordering = self.write_ordering();
        out.devices.iter_mut().for_each(|d| self.complete_device(d));
        out.connections.iter_mut().for_each(|c| self.complete_connection(c));
        *out.obstacles = self.obstacles(&out);
        self.past.history.complete_lags(&mut out, palisade_os::clock::unix_seconds());
        out.history = Some(self.past.history.clone());
        let protocol = self.local.peers.values().next().map(|p| p.options.get("protocol").unwrap_or("C"));
        let protocol = protocol.and_then(|p| p.chars().next()).map_or(' ', |p| p.to_ascii_uppercase());
        out.drbd8 = (self.local.options.flag("drbd8-api-compatibility") == Some(true)).then_some(protocol);
        out.sort();
        out
    }

    fn write_ordering(&self) -> WriteOrdering {
        let disks = || self.local.volumes.values().filter_map(|v| v.backing.as_ref());
        let option = |name: &str| disks().all(|b| b.options.flag(name) != Some(false));
        if disks().next().is_none() {
            // As it was when there was a disk.
            return self.write_ordering.get();
        }
        let now = match (option("disk-flushes"), option("disk-drain")) {
            (true, _) => WriteOrdering::Flush,
            (false, true) => WriteOrdering::Drain,
            (false, false) => WriteOrdering::None,
        };
        self.write_ordering.set(now);
        now
    }

    fn complete_device(&self, d: &mut DeviceStatus) {
        let vnr = VolumeNr(d.volume);
        let node = self.front.nodes.get(&vnr).filter(|n| n.state != NodeState::CleaningUp);
        d.open = if self.socket_openers(vnr) > 0 {
            Some(true)
        } else {
            // Not known before the first look at the users.
            node.map_or(Some(false), |n| n.users.as_ref().map(|users| !users.is_empty()))
        };
        let backing = self.local.volumes.get(&d.volume).and_then(|v| v.backing.as_ref());
        d.backing_dev = backing.map(|b| b.disk.clone());
        d.scrub = self.scrub_status(vnr).map(Box::new);
        if let Some(statistics) = &mut d.statistics {
            statistics.blocked_lower = self.stalled.contains(&vnr);
        }
    }

    fn complete_connection(&self, c: &mut ConnectionStatus) {
        let id = u8::try_from(c.peer_node_id).unwrap_or(u8::MAX);
        let Some(peer) = self.local.peers.get(&id) else { return };
        let net = self.net.peers.get(&id);
        let established: Vec<_> =
            net.into_iter().flat_map(|p| p.established.iter().chain(&p.others)).collect();
        let wanted = |p: &NetPeer| p.transport.tls.is_some();
        c.tls = net.map(|p| if p.established.is_some() { p.is_encrypted } else { wanted(p) });
        c.tls_trouble = net.and_then(|p| {
            let is_old = p.established.is_some() && wanted(p) && !p.is_encrypted;
            let old = "the connection was established before 'tls yes' was set; disconnect and reconnect";
            p.trouble.clone().or_else(|| is_old.then(|| old.to_owned()))
        });
        // Another node may have taken over the id since the core was told.
        c.name.clone_from(&peer.name);
        c.split_brain =
            c.connection_state == ConnectionState::StandAlone && self.handlers.split_brains.contains(&id);
        let path = |path: &palisade_control::RunningPath| PathStatus {
            this_host: path.local.clone(),
            remote_host: path.remote.clone(),
            established: established
                .iter()
                .any(|e| e.local.ip() == path.local.address && e.remote.ip() == path.remote.address),
        };
        c.paths = Some(peer.paths.iter().map(path).collect());
    }

    /// State of one connection.
    pub(crate) fn connection_state(&self, peer: u8) -> ConnectionState {
        let state = self.core.as_ref().map(Core::state);
        let found = state.and_then(|s| s.conns.iter().find(|(n, _)| n.get() == peer));
        found.map_or(ConnectionState::StandAlone, |(_, c)| status::connection_state(c.cstate))
    }

    /// A part of what this node and a peer do not have in common; none while diskless.
    pub(crate) fn differences(&self, peer: NodeId, vnr: VolumeNr, start: u64) -> Option<Differences> {
        let core = self.core.as_ref()?;
        let size = core.status().devices.iter().find(|d| d.vnr == vnr)?.size_kib * 2;
        self.backings.get(&vnr)?;
        let part = start.min(size)..start.saturating_add(DIFFERENCES_SECTORS).min(size);
        let mut at = part.start;
        let mut runs = Vec::new();
        for (length, differs) in core.out_of_sync(vnr, Some(peer), part.clone(), DIFFERENCES_MAX) {
            if differs {
                runs.push((at, length));
            }
            at += length;
        }
        // Without a place in the bitmap for the peer nothing is known.
        let next = if at == part.start { part.end } else { at };
        Some(Differences { runs, next: (next < size).then_some(next) })
    }

    /// Generation identifiers of a volume towards a peer; none while diskless.
    pub(crate) fn generation_info(&self, peer: u8, volume: u16) -> Option<GenerationInfo> {
        let status = self.core.as_ref()?.status();
        let d = status.devices.iter().find(|d| d.vnr.0 == volume)?;
        let node = usize::from(peer);
        let bitmap = *d.bitmap_uuids.get(node)?;
        let flags = DeviceFlags::from_bits_retain(d.md_flags);
        let of_peer = PeerFlags::from_bits_retain(*d.md_peer_flags.get(node)?);
        let history = [d.history_uuids.first(), d.history_uuids.get(1)].map(|u| u.copied().unwrap_or(0));
        Some(GenerationInfo {
            current: d.current_uuid,
            bitmap,
            history,
            consistent: flags.contains(DeviceFlags::CONSISTENT),
            was_up_to_date: flags.contains(DeviceFlags::WAS_UP_TO_DATE),
            primary: flags.contains(DeviceFlags::PRIMARY_IND),
            crashed_primary: flags.contains(DeviceFlags::CRASHED_PRIMARY),
            al_clean: flags.contains(DeviceFlags::AL_CLEAN),
            al_disabled: flags.contains(DeviceFlags::AL_DISABLED),
            primary_lost_quorum: flags.contains(DeviceFlags::PRIMARY_LOST_QUORUM),
            peer_connected: of_peer.contains(PeerFlags::CONNECTED),
            peer_outdated: of_peer.contains(PeerFlags::OUTDATED),
            peer_fencing: of_peer.contains(PeerFlags::FENCING),
            peer_full_sync: of_peer.contains(PeerFlags::FULL_SYNC),
            peer_device_seen: of_peer.contains(PeerFlags::DEVICE_SEEN),
        })
    }
}
