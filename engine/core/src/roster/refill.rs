//! The source and the target of a resync that an owner has ordered. `leader/refill.rs` in [`palisade_roster`] has the protocol.

use crate::core::Core;
use crate::core::tags::Todo;
use crate::resync::state::{Closing, Ending};
use crate::state::{is_target, is_verify};
use crate::twopc::state::Change;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{ReportFlags, RosterOrder};
use std::time::Duration;

/// Between two attempts to start a resync.
const RESYNC_RETRY: Duration = Duration::from_millis(200);

impl Core {
    // ----- the owner -----

    /// See [`palisade_roster::Leader::feeds`].
    pub(crate) fn is_fed(&self, n: NodeId, v: VolumeNr) -> bool {
        self.leadership(v).is_some_and(|leader| leader.feeds(n, || self.is_receptive(n, v)))
    }

    /// `before-resync-target` has run. A learner takes writes out of order only when a crash would leave its disk Inconsistent.
    pub(super) fn is_receptive(&self, n: NodeId, v: VolumeNr) -> bool {
        match self.remote().has(n) {
            true => self.reports(n, v, ReportFlags::INCONSISTENT),
            false => {
                self.disk_of(&self.st, n, v) == DiskState::Inconsistent
                    && self.st.repl(n, v) != ReplState::WFBitMapS
                    && !self.resyncs_writes(n, v)
            }
        }
    }

    // ----- the source -----

    /// See [`palisade_wire::RosterReport::mark`].
    pub(super) fn mark_for(&self, target: NodeId, v: VolumeNr) -> u64 {
        let closes = |order: &RosterOrder| order.source.has(self.me) && order.closing.has(target);
        let done = self.st.repl(target, v) == ReplState::SyncSource && self.bits_towards(target, v) == 0;
        self.leader(v)
            .map(|(_, order)| order)
            .filter(|order| done && closes(order))
            .map_or(0, |order| order.round)
    }

    /// The source has cleared bits for a target.
    pub(crate) fn source_made_progress(&mut self, n: NodeId, v: VolumeNr) {
        if self.roster_in_force(v)
            && self.st.repl(n, v) == ReplState::SyncSource
            && self.bits_towards(n, v) == 0
        {
            self.roster_due(v);
        }
    }

    // ----- the target -----

    /// The order that makes this node a target, with its source.
    pub(super) fn resync_order(&self, v: VolumeNr) -> Option<(NodeId, RosterOrder)> {
        let (_, order) = self.leader(v).filter(|(_, order)| order.targets.has(self.me))?;
        Some((order.source.iter().next()?, order))
    }

    fn wanted_source(&self, v: VolumeNr) -> Option<NodeId> {
        self.resync_order(v).map(|(source, _)| source).or_else(|| self.catch_up_source(v))
    }

    /// Whether this node is to start a resync from that one.
    pub(crate) fn is_to_resync_from(&self, n: NodeId, v: VolumeNr) -> bool {
        self.wanted_source(v) == Some(n)
            && self.agreement(v).is_some_and(|a| a.filled == 0)
            && self.vote_is_stored(v)
            && self.st.rests_beside(n, v, DiskState::UpToDate)
            && !self.st.is_sync_target(v)
    }

    pub(super) fn resync_as_ordered(&mut self, v: VolumeNr) {
        let order = self.resync_order(v);
        if !order.is_some_and(|(_, order)| order.closing.has(self.me)) {
            self.update_agreement(v, |a| a.filled = 0);
        }
        if order.is_none() {
            self.spoil_round(v);
        }
        for n in self.peers_at(v, |repl| repl == ReplState::SyncTarget).iter() {
            self.todo(Todo::CheckResyncEnd(n, v));
        }
        // A verify can take hours, and the resync cannot start beside it.
        if let Some((source, _)) = order.filter(|(source, _)| is_verify(self.st.repl(*source, v))) {
            self.force("roster", |s| s.set_repl(source, v, ReplState::Established));
        }
        let Some(source) = self.wanted_source(v).filter(|source| self.is_to_resync_from(*source, v)) else {
            return;
        };
        let change = Change::Resync { peer: source, vnr: v, to: ReplState::WFBitMapT };
        let pause_until = self.agreement(v).map_or(self.now, |a| a.pause_until);
        if !self.operations.iter().any(|op| op.change == change) && self.has_come(v, pause_until) {
            let next = self.now + RESYNC_RETRY;
            self.update_agreement(v, |a| a.pause_until = next);
            self.queue_operation(change, None, false);
        }
    }

    pub(super) fn is_drained(&self, v: VolumeNr) -> bool {
        let target =
            self.resync_order(v).and_then(|(source, _)| self.pds.get(&(source, v))?.link.target.as_ref());
        target.is_some_and(|t| matches!(t.closing, Closing::Drained | Closing::Flushing(_)))
    }

    /// This node has more to fetch, or was released. If it is a learner, its round must not make it whole.
    pub(crate) fn spoil_round(&mut self, v: VolumeNr) {
        for n in self.remote().iter() {
            if let Some(t) =
                self.target(n, v).filter(|t| !matches!(t.closing, Closing::Fetching | Closing::Spoiled))
            {
                (t.closing, t.ending) = (Closing::Spoiled, Ending::No);
                self.roster_due(v);
            }
        }
    }

    /// The resync from `n` has nothing left to fetch.
    pub(crate) fn close_resync(&mut self, n: NodeId, v: VolumeNr) {
        let order = self.resync_order(v).filter(|(source, _)| *source == n).map(|(_, order)| order);
        let report = self.report_of(n, v);
        let me = self.me;
        if self.grows_holder(n, v) || self.has_caught_up_with(n, v) {
            return self.flush_resync(n, v);
        }
        // The source has yet to say that it is idle.
        if self.catch_up_source(v) == Some(n) && self.target(n, v).is_some_and(|t| !t.failed) {
            return;
        }
        if order.is_none()
            && (!self.roster_decides(v) || self.agreement(v).is_some_and(|a| self.now < a.awaits_first_order))
        {
            return;
        }
        let Some(t) = self.target(n, v) else { return };
        let Some(order) = order.filter(|_| !t.failed && t.closing != Closing::Spoiled) else {
            // Nobody can confirm that the disk is whole. It keeps the blocks, so the next resync is short.
            return self.force("resync-finished", |s| s.set_repl(n, v, ReplState::Established));
        };
        let marked = report.mark != 0 && report.voter.accepts(order.term) && order.closing.has(me);
        match t.closing {
            Closing::Fetching => {
                t.closing = Closing::Drained;
                self.roster_due(v);
            }
            Closing::Drained if marked => {
                t.closing = Closing::Flushing(report.mark);
                self.flush_resync(n, v);
            }
            Closing::Drained | Closing::Flushing(_) | Closing::Spoiled => {}
        }
    }

    /// The flush of a resync has completed. Returns the mark that it was for.
    pub(crate) fn take_mark(&mut self, n: NodeId, v: VolumeNr, serial: u64) -> Option<u64> {
        let t = self.target(n, v).filter(|t| t.start_serial == serial)?;
        let Closing::Flushing(mark) = t.closing else { return None };
        t.closing = Closing::Drained;
        self.roster_due(v);
        Some(mark)
    }

    /// The resync has ended with this mark.
    pub(crate) fn is_filled(&mut self, v: VolumeNr, mark: u64) {
        self.update_agreement(v, |a| a.filled = mark);
        // An `invalidate` may have begun a second resync, which would now overwrite a holder.
        for n in self.peers_at(v, is_target).iter() {
            self.connect_anew(n, "another peer has completed the resync");
        }
        // The resync has replaced every marked block. A peer that still differs has marks of its own.
        self.towards_peers(v).for_each(|(_, p)| p.verify.forget_found());
        self.store_superblock(v);
    }
}
