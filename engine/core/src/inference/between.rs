//! Blocks that differ between two connected copies of one generation.
//!
//! Bits are never dropped: they may be the only trace of a write.

use super::equal::{self, Copy, EqualBits, Writer};
use super::state::Crash;
use crate::connection::Follows;
use crate::connection::pending::Awaited;
use crate::core::Core;
use crate::rule::Rule;
use crate::tables::uuid::same;
use crate::types::{NodeId, Time, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, ReplState, Role};
use std::time::Duration;

/// Until the next resync without blocks, if one has changed nothing. `awaited.rs` comes back to it.
const AGAIN: Duration = Duration::from_secs(1);

impl Core {
    /// A volume is connected without a resync: equal generations mean equal data (`spec/metadata.md` §9.4), unless
    /// bits say otherwise. Those are never dropped: they are compared or resynced, by whom [`Self::bits_between_equals`] says.
    pub(crate) fn settle_bits(&mut self, n: NodeId, v: VolumeNr) {
        self.kick_writes(v);
        if self.regime(v).orders_resyncs() {
            return;
        }
        let behind = self.st.peer_role(n) == Role::Primary && !self.is_engine(n) && self.their_bits(n, v) > 0;
        self.update_peer_device(n, v, |p| p.link.joined_behind |= behind);
        match self.bits_between_equals(n, v) {
            EqualBits::Settled => self.clear_slot(n, v),
            EqualBits::MineToSend if !self.follows(Rule::ResyncBetweenEquals) => {}
            EqualBits::Unknown => {}
            bits if self.speaks_84(n) => self.level_with_84(n, v, bits),
            EqualBits::TheirsToSend => {}
            EqualBits::MineToSend if self.recheck(n, v) || self.receives_first(n, v) => {}
            // Both know of the bits by the identifiers' packets; the source asks.
            EqualBits::MineToSend => {
                let change =
                    crate::twopc::state::Change::Resync { peer: n, vnr: v, to: ReplState::WFBitMapS };
                self.queue_operation(change, None, false);
            }
        }
    }

    /// Whether another resync of this peer waits for one that is about to change this disk. Only a lower node ID is waited for,
    /// so no cycle waits for itself.
    fn receives_first(&self, n: NodeId, v: VolumeNr) -> bool {
        let is_repeated = self
            .pds
            .get(&(n, v))
            .is_some_and(|p| p.resync_done_sectors > 0 && !p.link.awaited.is_some_and(Awaited::is_overdue));
        let is_current = |m| self.st.rests_beside(m, v, DiskState::UpToDate);
        let is_due = |m| self.is_engine(m) && self.bits_between_equals(m, v) == EqualBits::TheirsToSend;
        is_repeated
            && is_current(n)
            && !self.is_primary()
            && self.st.primary_peers().is_empty()
            && self.peers().into_iter().any(|m| m < self.me && is_current(m) && is_due(m))
            && self.follows(Rule::ReceiveBeforePassingOn)
    }

    /// An Outdated peer stays so while it believes that it lacks blocks of this disk. It got them from another one.
    fn says_nothing_lacks(&mut self, n: NodeId, v: VolumeNr) {
        let told = self.pds.get(&(n, v)).and_then(|p| p.link.handshake.sent).map_or(0, |(_, _, bits)| bits);
        let outdated = self.st.rests_beside(n, v, DiskState::Outdated);
        let source = self.st.disk(v) == DiskState::UpToDate
            && self.equal_generation(n, v)
            && self.follows(Rule::TellWhoLacksNothing);
        if outdated && source && told > 0 && self.bits_towards(n, v) == 0 && !self.speaks_84(n) {
            self.send_uuids(n, v, UuidFlags::empty(), 0);
        }
    }

    /// Resyncs a peer of the own generation that lacks blocks: it was cut off, or attached while this node wrote.
    pub(crate) fn level_peer(&mut self, n: NodeId, v: VolumeNr) {
        if self.regime(v).orders_resyncs() {
            return;
        }
        self.says_nothing_lacks(n, v);
        if self.both_follow_a_primary(n, v) {
            return self.clear_slot(n, v);
        }
        let behind = self.st.repl(n, v) == ReplState::Established
            && (self.st.pdsk(n, v) == DiskState::Outdated || self.unexplained_bits(n, v))
            && !self.pds.get(&(n, v)).is_some_and(|p| p.link.reconciliation || p.link.grown.is_some());
        let in_vain = self.pds.get(&(n, v)).is_some_and(|p| {
            let filled = p.resync_done_sectors > 0
                && self.st.stable()
                && !self.is_primary()
                && self.follows(Rule::NotFilledInTurns);
            let nothing = p.resync_total_bits == 0 && self.follows(Rule::NotFilledAgainInVain);
            let begun = (nothing || filled) && p.resync_start > Time::default();
            begun && self.now.since(p.resync_start) < AGAIN
        });
        if behind
            && !in_vain
            && self.follows(Rule::ResyncBetweenEquals)
            && !self.speaks_84(n)
            && self.bits_between_equals(n, v) == EqualBits::MineToSend
        {
            self.settle_bits(n, v);
        }
    }

    /// A resync with this peer has ended, and blocks are still marked for it. `awaited.rs` returns to those only after a pause
    /// without writes, which a Primary may never have.
    pub(crate) fn resync_left_bits(&self, n: NodeId, v: VolumeNr) -> bool {
        self.is_engine(n)
            && self.pds.get(&(n, v)).is_some_and(|p| p.resync_done_sectors > 0)
            && self.st.rests_beside(n, v, DiskState::UpToDate)
            && self.bits_towards(n, v) > self.verify_found(n, v)
    }

    /// Both disks have all that a Primary wrote.
    fn both_follow_a_primary(&self, n: NodeId, v: VolumeNr) -> bool {
        self.st.disk(v) == DiskState::UpToDate
            && self.st.rests_beside(n, v, DiskState::UpToDate)
            && self.follows(Rule::FollowersForgetBits)
            && !self.is_primary()
            && !self.pds.get(&(n, v)).is_some_and(|p| p.link.follows == Follows::WithGaps)
            && self.unexplained_bits(n, v)
            && self.bits_between_equals(n, v) == EqualBits::Settled
    }

    /// Bits are set here or there, and neither by a verify (whose data is right then is for the administrator to say)
    /// nor by an error of this disk.
    pub(crate) fn unexplained_bits(&self, n: NodeId, v: VolumeNr) -> bool {
        self.attached(v).is_some_and(|l| !l.passed_on_error)
            && self.bits_towards(n, v).max(self.their_bits(n, v)) > self.verify_found(n, v)
    }

    /// What the bits between this node and a peer of the same generation mean.
    pub(crate) fn bits_between_equals(&self, n: NodeId, v: VolumeNr) -> EqualBits {
        self.bits_between(n, v, false)
    }

    /// The same; with `level` whatever the two disks count as.
    pub(crate) fn bits_between(&self, n: NodeId, v: VolumeNr, level: bool) -> EqualBits {
        let Some(u) = self.told(n, v) else { return EqualBits::Unknown };
        let restarted = self
            .pds
            .get(&(n, v))
            .and_then(|p| p.left)
            .filter(|l| l.restarted && self.follows(Rule::RestartedPeerGetsItsCache));
        let filled_elsewhere = u.flags.contains(UuidFlags::SYNC_TARGET);
        if filled_elsewhere || !self.devs.get(&v).is_some_and(|d| same(u.set.current, d.current_uuid())) {
            return EqualBits::Unknown;
        }
        let synchronous = self.is_synchronous(n);
        let crash = self.devs.get(&v).map_or(Crash::None, |d| d.crash);
        let me = Copy {
            node: self.me,
            role: self.st.role,
            disk: if level { DiskState::Consistent } else { self.st.disk(v) },
            bits: self.bits_towards(n, v),
            stable: self.st.stable(),
            crashed: synchronous && crash != Crash::None,
        };
        let peer = Copy {
            node: n,
            role: self.st.peer_role(n),
            disk: if level { DiskState::Consistent } else { self.st.pdsk(n, v) },
            bits: u.dirty_bits,
            stable: u.flags.contains(UuidFlags::STABLE),
            crashed: restarted.is_some() || synchronous && self.peer_crashed(n, v),
        };
        let shared = self.st.primary_peers().and(u.primaries());
        let writer = match shared.iter().any(|p| self.lacks_nothing(p, v)) && self.verify_found(n, v) == 0 {
            true => Writer::InSync,
            false if shared.is_empty() => Writer::None,
            false if shared.iter().any(|p| self.st.pdsk(p, v) == DiskState::UpToDate) => Writer::Source,
            false => Writer::Shared,
        };
        equal::compare(&me, &peer, writer)
    }

    /// The peer is UpToDate, nothing is resynced between the two, and no blocks are marked for it here.
    pub(crate) fn lacks_nothing(&self, n: NodeId, v: VolumeNr) -> bool {
        self.st.rests_beside(n, v, DiskState::UpToDate) && self.bits_towards(n, v) == 0
    }
}
