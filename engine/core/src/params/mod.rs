//! The packets that a handshake exchanges for each volume, and that later tell its changes: sizes, UUIDs, states
//! (`spec/wire-protocol.md` §4.6–4.12, §5.2).
//!
//! This file sends them; each kind that arrives has a file of its own.

mod deleted;
mod generations;
mod limits;
mod sizes;
mod states;
mod uuids;

pub(crate) use generations::name_generations;
pub use limits::DeviceLimits;
pub(crate) use sizes::has_data;

use crate::connection::{PeerDevice, Veto};
use crate::core::Core;
use crate::device::Device;
use crate::inference::state::Crash;
use crate::rule::Rule;
use crate::tables::uuid::is_generation;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{Packet, UuidFlags};

impl Core {
    /// The volume towards each of its peers.
    pub(crate) fn towards_peers(&mut self, v: VolumeNr) -> impl Iterator<Item = (NodeId, &mut PeerDevice)> {
        self.pds.iter_mut().filter(move |((_, pv), _)| *pv == v).map(|((n, _), p)| (*n, p))
    }

    /// The peers whose replication of the volume is in such a state. One that replicates is connected.
    pub(crate) fn peers_at(&self, v: VolumeNr, state: impl Fn(ReplState) -> bool) -> NodeMask {
        self.st.peers_of(v).filter(|(_, p)| state(p.repl)).fold(NodeMask::EMPTY, |m, (n, _)| m.with(n))
    }

    /// Peers that replicate the volume, are UpToDate, and are not being resynced.
    pub(crate) fn current_peers(&self, v: VolumeNr) -> NodeMask {
        let established = self.peers_at(v, |r| r == ReplState::Established).iter();
        established
            .filter(|n| self.st.pdsk(*n, v) == DiskState::UpToDate)
            .fold(NodeMask::EMPTY, NodeMask::with)
    }

    /// The own per-volume packets of a connect attempt, once per attempt.
    pub(crate) fn send_params(&mut self, n: NodeId) {
        // The peer's identifiers decide which of the unproven generations to show, or of those that were taken back.
        let several = |d: &Device| !d.unproven.is_empty() || !d.taken_back.is_empty();
        let unproven = self.unidentified(n).any(|v| self.devs.get(&v).is_some_and(several));
        let behind = self.may_have_caught_up(n) || self.asks_for_position(n);
        let Some(c) = self.conns.get_mut(&n).filter(|c| !c.link.handshake.params_sent) else { return };
        let patience = self.now + c.net.ping_timeout;
        let handshake = &mut c.link.handshake;
        let waits = behind && self.now < *handshake.held_until.get_or_insert(patience);
        handshake.params_held = unproven || waits;
        if handshake.params_held {
            return;
        }
        handshake.params_sent = true;
        handshake.params_seen = self.now;
        self.name_lost_primary(n);
        for v in self.vnrs() {
            self.send_volume_params(n, v);
        }
        self.phase_one();
    }

    /// This node recorded the peer as behind, and may itself be the one that was left since: it is not current, crashed as
    /// Primary, or lost quorum as Primary. The peer may have been resynced.
    fn may_have_caught_up(&self, n: NodeId) -> bool {
        let left = |v: VolumeNr| {
            self.st.disk(v) < DiskState::UpToDate
                || self.devs.get(&v).is_some_and(|d| d.crash == Crash::Primary || d.primary_lost_quorum)
        };
        let recorded = |v| self.uuid_set(v).is_some_and(|set| is_generation(set.slot(n.get())));
        !self.speaks_84(n)
            && self.unidentified(n).any(|v| left(v) && recorded(v) && self.regime(v).compares_generations())
            && self.follows(Rule::CaughtUpElsewhere)
    }

    /// Volumes of which the peer has not shown its identifiers in this handshake.
    pub(crate) fn unidentified(&self, n: NodeId) -> impl Iterator<Item = VolumeNr> {
        self.peer_devices(n).filter(|(_, p)| !p.link.handshake.identifiers_received).map(|(v, _)| v)
    }

    /// A connecting peer has the present generation, and is not about to get it: another replica resynced it, or the end
    /// of its resync from here was not heard. It is not behind any more, whatever became of this node since.
    fn has_caught_up(&mut self, n: NodeId, v: VolumeNr) {
        let Some(u) = self.told(n, v) else { return };
        let whole = !u.flags.intersects(UuidFlags::SYNC_TARGET | UuidFlags::INCONSISTENT);
        if let Some(mut set) = self.uuid_set(v).filter(|_| self.follows(Rule::CaughtUpElsewhere))
            && whole
            && self.equal_generation(n, v)
            && is_generation(set.slot(n.get()))
            && !self.conns.get(&n).is_some_and(|c| c.link.handshake.params_sent)
        {
            // Only the identifier: bits still say what one of the two lacks.
            set.clear_slot(self.me.get(), n.get());
            self.store_uuids(v, &set);
        }
    }

    /// The peer's identifiers have come: sends the packets that waited for them.
    fn send_held_params(&mut self, n: NodeId) {
        if self.conns.get(&n).is_some_and(|c| c.link.handshake.params_held) {
            self.send_params(n);
        }
    }

    pub(crate) fn send_volume_params(&mut self, n: NodeId, v: VolumeNr) {
        self.introduce_roster(n, v);
        self.send_sync_param(n, v);
        self.send_sizes(n, v);
        self.send_uuids(n, v, UuidFlags::empty(), 0);
        let word = self.state_word(&self.st, n, v);
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.link.tx_seq = 0;
            p.link.handshake.told = Some(word);
        }
        self.send_data(n, Some(v), Packet::State(word));
    }

    fn veto(&mut self, n: NodeId, v: VolumeNr, veto: Veto, why: &str) {
        self.error((n, v), why);
        self.update_peer_device(n, v, |p| p.link.handshake.veto = Some(veto));
        self.phase_one();
    }

    pub(crate) fn veto_all(&mut self, n: NodeId, veto: Veto, why: &str) {
        if let Some(v) = self.vnrs().first() {
            self.veto(n, *v, veto, why);
        }
    }
}
