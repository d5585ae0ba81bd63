//! Calls of fence-peer and unfence-peer, and what follows from them (`spec/state-machine.md` §14.2 to §14.5).
//!
//! One call at a time runs for a peer: an unfence-peer must never take away what a later fence-peer put there. A result
//! counts only for the loss of the connection it was called for. What an exit code means, and when a freeze ends, is
//! decided in `tables/fencing.rs` and `state.rs`.

use crate::connection::pending::Call;
use crate::connection::{Connection, Phase};
use crate::core::Core;
use crate::core::tags::{AfterHandler, Todo};
use crate::disk_event::DiskEvent;
use crate::io::{HandlerCall, LogLevel};
use crate::ldev::{Ldev, Then};
use crate::roster::peer::Fence;
use crate::rule::Rule;
use crate::sanitize::something_to_protect;
use crate::state::{Options, State};
use crate::tables::fencing::{self, Change, Fencing, HandlerExit, Lift};
use crate::twopc::state::Stage;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_metadata::PeerFlags;
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};

impl Core {
    fn fencing_policy(&self, n: NodeId) -> Fencing {
        self.conns.get(&n).map_or(Fencing::DontCare, |c| c.net.fencing)
    }

    // ----- calls -----

    /// The peer is lost, or its absence stands in the way of a promotion: fence-peer.
    pub(crate) fn fence_peer(&mut self, n: NodeId) {
        let Some(c) = self.conns.get(&n) else { return };
        let call = Call::Fence(c.connects);
        if c.calls.running != Some(call) || c.fence == Fence::NotAsked {
            self.call_for_peer(n, call);
        }
    }

    fn call_for_peer(&mut self, n: NodeId, call: Call) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        if c.calls.running.is_some() {
            if let Some(Call::Fence(_)) = c.calls.next.replace(call)
                && call == Call::Unfence
            {
                // The peer is back before that call was made.
                self.fencing_settled(n, false);
            }
            return;
        }
        let cstate = self.st.cstate(n);
        let wanted = match call {
            Call::Fence(connects) => {
                let protects = self.with_facts(|f| something_to_protect(&self.st, f));
                connects == self.connects(n) && fencing::calls_now(cstate, protects)
            }
            Call::Unfence => self.is_whole(&self.st, n),
        };
        if !wanted {
            return self.fencing_settled(n, false);
        }
        let (name, up_to_date) = match call {
            Call::Fence(_) => ("fence-peer", self.up_to_date_nodes(false)),
            Call::Unfence => ("unfence-peer", self.up_to_date_nodes(!self.is_primary())),
        };
        self.update_connection(n, |c| {
            c.calls.running = Some(call);
            if call != Call::Unfence && c.fence != Fence::Granted {
                c.fence = Fence::Asked;
            }
        });
        let call = HandlerCall {
            name,
            vnr: None,
            peer: Some(n),
            cstate: Some(cstate.name()),
            up_to_date_nodes: Some(up_to_date),
        };
        self.run_handler(call, AfterHandler::ForPeer(n));
    }

    /// fence-peer or unfence-peer ended.
    pub(crate) fn peer_call_done(&mut self, n: NodeId, exit: Option<i32>) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let ended = c.calls.running.take();
        let next = c.calls.next.take();
        if let Some(Call::Fence(connects)) = ended {
            let fenced = self.fence_peer_done(n, connects, exit);
            // If another fence-peer follows, a promotion that waits for this peer waits for that one.
            if !matches!(next, Some(Call::Fence(_))) {
                self.fencing_settled(n, fenced);
            }
        }
        if let Some(call) = next {
            self.call_for_peer(n, call);
        }
    }

    /// `spec/state-machine.md` §14.4. True if the peer is known not to go on with newer data.
    fn fence_peer_done(&mut self, n: NodeId, connects: u64, exit: Option<i32>) -> bool {
        if self.st.cstate(n) >= ConnState::Connected || self.connects(n) != connects {
            self.info(n, fencing::ignored_text());
            return false;
        }
        let policy = self.fencing_policy(n);
        let exit = exit.and_then(|e| u8::try_from(e).ok()).map_or(HandlerExit::Failed, HandlerExit::Code);
        let best = self.st.devs.values().map(|d| d.disk).max().unwrap_or(DiskState::Diskless);
        let result = fencing::fence_result(exit, policy, best);
        let level = if result.is_error { LogLevel::Error } else { LogLevel::Info };
        for line in &result.log {
            self.log(level, n, line.clone());
        }
        if result.is_assumed && self.fence_is_a_vote() {
            // The peer may assume the same, so this is no vote. DRBD's rules then detect the split brain.
            self.dissolve_rosters("fence-peer has not confirmed that the peer is fenced");
        }
        // A handshake since the call may have led to an unfence.
        let outcome = if result.fenced { Fence::Granted } else { Fence::Refused };
        self.update_connection(n, |c| c.fence = if c.fence == Fence::Asked { outcome } else { c.fence });
        self.rosters_due();
        match result.change {
            Change::Nothing => {}
            Change::PeerDisk(disk) => self.peer_is_fenced(n, disk),
            Change::OutdateSelf => {
                // Refused to a Primary: there is no better data it can reach.
                let outdated = self.change("outdate-async", Options::default(), State::left_behind);
                if let Err(why) = outdated {
                    self.warn(n, format!("cannot outdate the local disks: {why}"));
                }
            }
        }
        if self.st.susp_fen && result.stays_frozen {
            self.error(n, "I/O remains suspended until the peer reconnects or you run resume-io");
        }
        result.fenced
    }

    /// A peer that was lost as Primary no longer writes: it is fenced, or an administrator says so.
    pub(crate) fn forget_primary_role(&mut self, n: NodeId) {
        for left in self.pds.iter_mut().filter(|((m, _), _)| *m == n).filter_map(|(_, p)| p.left.as_mut()) {
            left.primary = false;
        }
    }

    fn peer_is_fenced(&mut self, n: NodeId, disk: DiskState) {
        // The peer is known to be gone. Where no bitmap UUID says since which generation, the next one has to (§8.4).
        for v in self.vnrs() {
            if self.is_unmarked(n, v) && self.is_primary() && self.st.disk(v) == DiskState::UpToDate {
                self.need_generation(v);
            }
        }
        self.forget_primary_role(n);
        let event = match disk {
            DiskState::Inconsistent => DiskEvent::LosesBlocks,
            _ => DiskEvent::LeftBehind,
        };
        self.force("outdate-async", |s| s.peer_disks_event(n, event));
    }

    /// No bitmap UUID says since which generation the peer lacks writes.
    pub(crate) fn is_unmarked(&self, n: NodeId, v: VolumeNr) -> bool {
        self.uuid_set(v).is_some_and(|u| u.slot(n.get()) == 0)
    }

    /// Tells the promotions that wait for the fencing of this peer.
    pub(crate) fn fencing_settled(&mut self, n: NodeId, fenced: bool) {
        for op in self.operations.iter_mut().filter(|o| o.stage == Stage::Fencing) {
            if op.fencing.waits_for.has(n) {
                op.fencing.waits_for = op.fencing.waits_for.without(n);
                op.fencing.failed |= !fenced;
            }
        }
    }

    /// Connections whose peer a promotion must fence: its disk may be better than Outdated, or it was lost as a Primary and
    /// may find another disk. `undecided`: own data is Consistent, and only this peer could tell whether it is current.
    pub(crate) fn to_fence(&self, undecided: bool) -> NodeMask {
        let writes = |key| {
            self.pds
                .get(key)
                .and_then(|p| p.left)
                .is_some_and(|l| l.primary && self.follows(Rule::PromotionFencesLostPrimary))
        };
        let wanted = |n: NodeId| {
            let mut peer = self.st.pds.iter().filter(|((m, _), _)| *m == n);
            if undecided {
                let best = peer.clone().map(|(_, p)| p.pdsk).max();
                best == Some(DiskState::DUnknown)
                    && peer.any(|((_, v), _)| self.st.disk(*v) == DiskState::Consistent)
            } else {
                peer.any(|(key, p)| p.needs_fencing() || p.repl < ReplState::Established && writes(key))
            }
        };
        let fenceable =
            |n: &NodeId| self.fencing_policy(*n) >= Fencing::ResourceOnly && !self.st.connected(*n);
        let peers = self.peers().into_iter().filter(|n| fenceable(n) && wanted(*n));
        peers.fold(NodeMask::EMPTY, NodeMask::with)
    }

    /// Bits of self and the UpToDate peers, in every volume (`UP_TO_DATE_NODES`). `equal`: also of nodes that are
    /// known to lack nothing.
    fn up_to_date_nodes(&self, equal: bool) -> u32 {
        let mut all = u64::MAX;
        for v in self.vnrs() {
            let mut mask = self.me.mask();
            for (n, p) in self.st.peers_of(v) {
                let lacks_nothing = || self.is_unmarked(n, v) && self.slot_mask(v) & n.mask().0 != 0;
                if p.pdsk == DiskState::UpToDate || equal && lacks_nothing() {
                    mask = mask.with(n);
                }
            }
            all &= mask.0;
        }
        if self.devs.is_empty() { 0 } else { (all & u64::from(u32::MAX)) as u32 }
    }

    // ----- the peer's flag OUTDATED, which saves a promotion the call of fence-peer after a restart -----

    /// The peer could be unfenced before a change of the superblock is stored.
    pub(crate) fn may_be_unfenced_soon(&self, n: NodeId) -> bool {
        self.conns
            .get(&n)
            .is_some_and(|c| c.net.fencing != Fencing::DontCare && c.link.phase >= Phase::Protocol)
            && self.follows(Rule::OutdatedFlagEndsBeforeConnect)
    }

    /// Clears the flag for a peer that has a link. Data is not compared with it until that is stored.
    pub(crate) fn clear_outdated_flag(&mut self, n: NodeId, v: VolumeNr) {
        let due = self.may_be_unfenced_soon(n);
        let Some(l) = self.ldev(v).filter(|_| due) else { return };
        l.sb.peers[n.idx()].flags.set(PeerFlags::OUTDATED, false);
        if !l.superblock_is_stored() {
            self.superblock_changed(v);
            self.when_durable(v, Then::Admit(n));
        }
    }

    /// A superblock on disk may still call one of these peers Outdated.
    pub(crate) fn clears_outdated_flag(&self, peers: NodeMask) -> bool {
        let mut waiting = self.devs.values().filter_map(|d| d.ldev.as_ref()).flat_map(Ldev::waiting);
        waiting.any(|then| matches!(then, Then::Admit(n) if peers.has(n)))
    }

    // ----- what follows from a change of states -----

    /// Freezes, thaws and calls that follow from a change.
    pub(crate) fn fencing_effects(&mut self, old: &State) {
        if !old.susp_fen && self.st.susp_fen {
            for (_, d) in self.devs.iter_mut() {
                d.new_uuid_before_freeze = d.new_uuid_needed;
            }
        }
        if old.susp_fen && !self.st.susp_fen && self.is_primary() {
            self.fencing_thaws(old);
        }
        for n in self.peers() {
            if self.fencing_policy(n) == Fencing::DontCare {
                continue;
            }
            let whole = self.is_whole(&self.st, n);
            let became = whole && !self.is_whole(old, n);
            self.update_connection(n, |c| c.calls.unfence_due = whole && (became || c.calls.unfence_due));
        }
        self.unfence_whole();
    }

    /// Calls unfence-peer for those who are whole again. The peer's last bits may end with a packet that changes no state.
    pub(crate) fn unfence_whole(&mut self) {
        if !self.conns.values().any(|c| c.calls.unfence_due) {
            return;
        }
        for n in self.peers() {
            let equal = |v: &VolumeNr| self.regime(*v).may_unfence(self, n, *v);
            if !self.conns.get(&n).is_some_and(|c| c.calls.unfence_due) || !self.vnrs().iter().all(equal) {
                continue;
            }
            self.update_connection(n, |c| c.calls.unfence_due = false);
            self.call_for_peer(n, Call::Unfence);
        }
    }

    /// `spec/state-machine.md` §14.5: a new generation before anything goes on, or none if nobody missed anything.
    fn fencing_thaws(&mut self, old: &State) {
        let awaited = old.pds.iter().filter(|(_, p)| p.awaits_fencing);
        let lift = fencing::lift(&awaited.map(|((n, v), _)| self.st.repl(*n, *v)).collect::<Vec<_>>());
        for v in self.vnrs() {
            let all_current = self.st.disk(v) == DiskState::UpToDate
                && self.st.peers_of(v).all(|(n, p)| {
                    let diskful = self.conns.get(&n).is_some_and(|c| c.diskful);
                    !diskful || p.repl >= ReplState::Established && p.pdsk == DiskState::UpToDate
                });
            let accessible = self.st.data_accessible(v);
            match self.devs.get_mut(&v) {
                Some(d) if lift == Lift::ResumeAndResend && all_current && !d.new_uuid_before_freeze => {
                    d.new_uuid_needed = false;
                }
                Some(_) if accessible => self.todo(Todo::NewGeneration(v)),
                // Without data there is nobody to follow: the mark stays until there is.
                _ => {}
            }
        }
    }

    /// The connection to `n` was lost: whether to fence (`spec/state-machine.md` §14.3).
    pub(crate) fn fence_lost_peer(&mut self, n: NodeId) {
        let pdsk: Vec<DiskState> =
            self.st.pds.iter().filter(|((m, _), _)| *m == n).map(|(_, p)| p.pdsk).collect();
        if fencing::calls_on_loss(self.fencing_policy(n), self.st.role, &pdsk) {
            self.fence_peer(n);
        }
    }

    /// Which connection to the peer it is: a result that belongs to an earlier one is void.
    fn connects(&self, n: NodeId) -> u64 {
        self.conns.get(&n).map_or(0, |c| c.connects)
    }

    /// Connected, and every volume is UpToDate on both sides, or meant to be without a disk.
    fn is_whole(&self, s: &State, n: NodeId) -> bool {
        // What this node last heard of its disk does not count: another one may have resynced it since.
        let apart =
            |c: &Connection| c.diskful && !s.connected(c.peer) && !(c.is_remote() && self.has_sites());
        let alone = s.role != Role::Primary && s.primary_peers().is_empty();
        if alone && self.conns.values().any(apart) && self.follows(Rule::UnfenceOnlyIfNobodyWrites) {
            return false;
        }
        let diskful = self.conns.get(&n).is_some_and(|c| c.diskful);
        let whole = |v: &VolumeNr| {
            let client = self.devs.get(v).is_some_and(|d| d.client);
            s.repl(n, *v) == ReplState::Established
                && (s.disk(*v) == DiskState::UpToDate || client)
                && (s.pdsk(n, *v) == DiskState::UpToDate || !diskful)
        };
        s.connected(n) && !s.devs.is_empty() && s.devs.keys().all(whole)
    }

    /// `pri-on-incon-degr`: a Primary lost its last data, by the loss of a connection or of its disk.
    pub(crate) fn degraded(&mut self, old: &State) {
        if !self.is_primary() || old.role != Role::Primary {
            return;
        }
        let lost = self.peers().into_iter().find(|n| old.connected(*n) && !self.st.connected(*n));
        for v in self.vnrs() {
            if old.data_accessible(v) && !self.st.data_accessible(v) {
                self.call_handler("pri-on-incon-degr", Some(v), lost, AfterHandler::Nothing);
            }
        }
    }
}
