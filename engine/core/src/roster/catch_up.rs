//! A stale replica that no owner directs fetches what it lacks from a holder: it does not reach the Primary, or there is no quorum.
//!
//! It cannot become a holder that way. But its copy is recent, and little is left to resync when it reaches an owner.
//! As in DRBD, this happens once for each connection.

use super::peer::CatchUp;
use crate::core::Core;
use crate::device::Device;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use std::time::Duration;

/// How long an owner has to be missing. A node that has just started connects to its peers one after the other.
const DELAY: Duration = Duration::from_secs(15);

impl Core {
    /// Whether `n` is a holder, and this node a stale replica without orders. One that has lost its record may not be stale.
    fn trails(&self, n: NodeId, v: VolumeNr) -> bool {
        self.st.disk(v) < DiskState::UpToDate
            && self.voter(v).0.is_some()
            && self.resync_order(v).is_none()
            && (self.leader(v).is_none() || !self.remote().has(n))
            && self.roster_takes_commands(v)
            && self.attached(v).is_some_and(|l| !l.passed_on_error)
            && !self.devs.get(&v).is_some_and(Device::is_blank)
            && self.newest_roster(v).is_some_and(|roster| {
                roster.decided
                    && !roster.holders.has(self.me)
                    && self.whole_holders(&self.st, v, roster).has(n)
            })
    }

    pub(super) fn tend_catch_up(&mut self, v: VolumeNr) {
        for n in self.st.connected_mask().iter() {
            let lacks =
                || self.st.disk(v) == DiskState::Inconsistent || self.report_of(n, v).differs.has(self.me);
            let next = match self.seat(n, v).map_or_default(|seat| seat.catch_up) {
                _ if !self.trails(n, v) => CatchUp::Needless,
                CatchUp::Needless if lacks() => CatchUp::DueAt(self.now + DELAY),
                state => state,
            };
            if let CatchUp::DueAt(time) = next {
                self.has_come(v, time);
            }
            self.update_seat(n, v, |seat| seat.catch_up = next);
        }
    }

    /// The peer to catch up from now.
    pub(super) fn catch_up_source(&self, v: VolumeNr) -> Option<NodeId> {
        let is_due = |state| matches!(state, CatchUp::DueAt(time) if time <= self.now);
        self.sources_of(self.me, v)
            .iter()
            .find(|n| self.seat(*n, v).is_some_and(|seat| is_due(seat.catch_up)))
    }

    /// See [`palisade_wire::RosterAnnex::idle`].
    pub(super) fn idle_mark_for(&self, target: NodeId, v: VolumeNr) -> u64 {
        let is_idle = self.st.repl(target, v) == ReplState::SyncSource
            && self.bits_towards(target, v) == 0
            && self.leader(v).is_none_or(|(_, order)| !order.targets.has(target))
            && !self.has_unsettled_writes(NodeMask::EMPTY, v);
        self.devs.get(&v).filter(|_| is_idle).map_or(0, |d| d.written_sectors + 1)
    }

    /// The source has marked another block for this node, so it has not been idle since it said so.
    pub(crate) fn source_has_written(&mut self, n: NodeId, v: VolumeNr) {
        self.update_seat(n, v, |seat| seat.annex.idle = 0);
    }

    /// With nothing left to fetch, this disk is what the source's was when it was idle.
    pub(crate) fn has_caught_up_with(&self, n: NodeId, v: VolumeNr) -> bool {
        self.catch_up_source(v) == Some(n)
            && !self.has_unsettled_writes(NodeMask::EMPTY, v)
            && self.seat(n, v).is_some_and(|seat| seat.annex.idle != 0)
    }

    pub(crate) fn end_catch_up(&mut self, v: VolumeNr) {
        self.towards_peers(v).for_each(|(_, p)| p.link.seat.catch_up = CatchUp::Done);
    }
}
