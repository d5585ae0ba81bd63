//! Why an attach or a promotion failed, where no state shows it: kept for `palisade explain`.

use crate::core_api::{AdminError, HandlerCall, NodeId, Refusal, Time, VolumeNr};
use crate::engine::Engine;
use palisade_control::{ConnectionState, Obstacles, ResourceStatus, Role};
use palisade_wire::enums::DiskState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a declined promotion is reported. This node does not learn when the cause on the peer is gone.
const DECLINED_REPORTED_FOR: Duration = Duration::from_secs(600);

/// A pool that stays full costs one attach and a short resync in this time.
const ATTACH_PAUSE: Duration = Duration::from_secs(60);

/// The failures that are still of interest.
#[derive(Default)]
pub(crate) struct Failures {
    /// Volumes whose last attach found a split brain, and with which peer.
    pub(crate) split_at_attach: BTreeMap<VolumeNr, NodeId>,
    /// Volumes whose disk was detached because it was full or read-only, and when.
    pub(crate) unwritable: BTreeMap<VolumeNr, Time>,
    /// Volumes whose last attach found the disk too small, and the bytes that their `size` option asked for.
    pub(crate) outgrown: BTreeMap<VolumeNr, u64>,
    /// The peer that declined the last promotion, and when.
    declined: Option<(NodeId, Time)>,
    /// The peers whose last `connect` was declined because they are fenced.
    pub(crate) fenced: BTreeSet<u8>,
}

impl Failures {
    /// Forgets why the volume has no disk.
    pub(crate) fn forget_disk(&mut self, vnr: VolumeNr) {
        self.split_at_attach.remove(&vnr);
        self.unwritable.remove(&vnr);
        self.outgrown.remove(&vnr);
    }
}

impl Engine {
    /// The name of a peer that `fence_palisade` has fenced. This is the only place that enforces a fence: no connection
    /// starts without a `connect`, and the agent ends the ones that exist.
    pub(crate) fn check_fence(&mut self, peer: u8) -> Option<String> {
        let connection = self.local.peers.get(&peer).map(|peer| &peer.name);
        let mut names = self.local.node_names.get(&peer).into_iter().chain(connection);
        let fenced = names.find(|name| palisade_control::fenced::is_fenced(name)).cloned();
        if fenced.is_some() {
            self.failures.fenced.insert(peer);
        } else {
            self.failures.fenced.remove(&peer);
        }
        fenced
    }

    /// Records the call of the handler `split-brain`.
    pub(crate) fn split_brain_found(&mut self, call: &HandlerCall) {
        let (Some(peer), Some(core)) = (call.peer, &self.core) else { return };
        // A node that is attaching drops its disk, and not the connection.
        match call.vnr.filter(|vnr| core.state().disk(*vnr) < DiskState::Inconsistent) {
            Some(vnr) => drop(self.failures.split_at_attach.insert(vnr, peer)),
            None => drop(self.handlers.split_brains.insert(peer.get())),
        }
    }

    /// Records the result of a promotion.
    pub(crate) fn promotion_ended(&mut self, result: &Result<(), AdminError>) {
        let declined = result.as_ref().err().filter(|e| e.code == Refusal::RefusedByPeer.code());
        // The core names the peer only in the text of its refusal.
        let is_named = |id: &&u8| {
            declined.is_some_and(|e| e.info.iter().any(|line| line.contains(&format!("(id: {id})"))))
        };
        let peer = self.local.peers.keys().find(is_named).and_then(|id| NodeId::new(*id));
        self.failures.declined = peer.map(|peer| (peer, self.now()));
        self.status_changed = true;
    }

    /// Forgets a declined promotion once its cause has to be gone: a node is Primary, or that peer is disconnected.
    pub(crate) fn review_declined_promotion(&mut self) {
        let (Some((peer, _)), Some(core)) = (self.failures.declined, &self.core) else { return };
        let state = core.state();
        if self.is_primary() || !state.primary_peers().is_empty() || !state.connected(peer) {
            self.failures.declined = None;
        }
    }

    /// The obstacles to report beside `status`.
    pub(crate) fn obstacles(&self, status: &ResourceStatus) -> Obstacles {
        let splits = self.failures.split_at_attach.iter();
        let declined = self.failures.declined.filter(|(_, at)| self.now().since(*at) < DECLINED_REPORTED_FOR);
        let outgrown = self.failures.outgrown.iter().map(|(vnr, asked)| {
            let statistics = status.device(vnr.0).and_then(|device| device.statistics);
            (vnr.0, statistics.map_or(0, |statistics| statistics.size * 1024).max(*asked))
        });
        Obstacles {
            outgrown: outgrown.collect(),
            split_brain_at_attach: splits.map(|(vnr, peer)| (vnr.0, peer.get().into())).collect(),
            readers: if self.readers_block_peers(status) { self.readers() } else { BTreeMap::new() },
            promotion_declined_by: declined.map(|(peer, _)| peer.get().into()),
            fenced: self.failures.fenced.iter().map(|id| i32::from(*id)).collect(),
            undo: self.undo_status(),
            stale_guests: self.front.guests.stale(),
            is_stopping: self.end_again.is_some(),
            attach_due: self
                .failures
                .unwritable
                .iter()
                .filter(|(_, at)| self.now().since(**at) > ATTACH_PAUSE)
                .map(|(vnr, _)| vnr.0)
                .collect(),
            ..*status.obstacles.clone()
        }
    }

    fn readers_block_peers(&self, status: &ResourceStatus) -> bool {
        let allows_two_primaries = |id: i32| {
            let peer = u8::try_from(id).ok().and_then(|id| self.local.peers.get(&id));
            peer.is_some_and(|peer| peer.options.flag("allow-two-primaries") == Some(true))
        };
        let mut connected =
            status.connections.iter().filter(|c| c.connection_state == ConnectionState::Connected);
        status.role == Role::Secondary
            && !status.force_io_failures
            && connected.any(|c| c.peer_role == Role::Secondary && !allows_two_primaries(c.peer_node_id))
    }

    fn readers(&self) -> BTreeMap<u16, String> {
        let read = self.front.nodes.iter().filter(|(_, node)| node.reads);
        read.filter_map(|(vnr, node)| {
            let users = node.users.iter().flatten().filter(|user| !self.is_probe(*vnr, user));
            let users: Vec<String> = users.map(ToString::to_string).collect();
            (!users.is_empty()).then(|| (vnr.0, users.join(", ")))
        })
        .collect()
    }
}
