//! How a node becomes a holder again.
//!
//! The copying is an ordinary resync. Its end must show that the target has every write, although the Primary, the source and
//! the target may be three nodes:
//!
//! 1. The owner orders the target to resync from the source. The target fetches what it knows to differ, and reports *drained*.
//! 2. From then on the owner sends it every write. When the earlier ones are settled, the source has marked those that the
//!    target lacks. The owner numbers a *round*, and orders the two to close it.
//! 3. When the source has no bits left for the target, it reports that number as its *mark*, behind all of its notes.
//! 4. The target flushes, ends the resync, and reports *filled*. The owner adds it, unless it has missed a write since step 2.

use crate::core::{Core, Todo};
use crate::resync::Ending;
use crate::state::is_verify;
use crate::twopc::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{ReportFlags, RosterOrder};
use std::time::Duration;

/// Between two attempts to start a resync.
const RESYNC_RETRY: Duration = Duration::from_millis(200);

/// The owner's side of a round.
#[derive(Clone, Copy, Debug)]
pub(super) enum Round {
    /// The writes up to this position have to be settled.
    Settling(u64),
    Numbered(u64),
}

/// The target's side.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Closing {
    #[default]
    Fetching,
    Drained,
    /// It flushes for this mark.
    Flushing(u64),
    /// This learner may have blocks that are newer than the writes of its round. It needs another round.
    Spoiled,
}

impl Core {
    // ----- the owner -----

    pub(super) fn tend_targets(&mut self, v: VolumeNr) {
        let reachable = self.reachable_votes(v);
        let learners = self.tend_learners(v);
        let Some((lead, owner)) = self.leadership(v).zip(self.owner(v)) else { return };
        let (roster, source) = (owner.roster(), lead.source);
        // A disk may be overwritten only when its removal is decided.
        let stale = roster.voters.and(roster.holders.or(self.remote()).not()).or(learners);
        let removed = if roster.decided { stale } else { stale.and(lead.targets) };
        let willing = removed.and(reachable).and(self.evicted(v).not());
        let targets = willing.filter(|n| {
            source.is_some() && self.has_disk(&self.st, n, v) && lead.incarnations.contains_key(&n)
        });
        let dropped = lead.targets.and(targets.not());
        self.release_learners(v, dropped);
        dropped.iter().for_each(|n| self.abort_round(n, v));
        self.update_lead(v, |lead| {
            lead.targets = targets;
            lead.sources.retain(|target, _| targets.has(*target));
        });
        for n in targets.iter() {
            let Some(source) = self.source_for(n, v) else { continue };
            if self.update_lead(v, |lead| lead.sources.insert(n, source)) != Some(Some(source)) {
                self.abort_round(n, v);
            }
            self.tend_round(n, v, source, reachable);
        }
        self.hand_over(v, reachable);
    }

    /// A current holder that the target reaches; if possible, the one that it has.
    fn source_for(&self, target: NodeId, v: VolumeNr) -> Option<NodeId> {
        let lead = self.leadership(v)?;
        let preferred = lead.sources.get(&target).copied().into_iter().chain(lead.source);
        let candidates = preferred.chain(lead.current().iter()).filter(|n| lead.current().has(*n));
        candidates.min_by_key(|n| !self.sources_of(target, v).has(*n))
    }

    fn tend_round(&mut self, n: NodeId, v: VolumeNr, source: NodeId, reachable: NodeMask) {
        let report = self.report_of(n, v);
        let whole = self.disk_of(&self.st, n, v) > DiskState::Inconsistent;
        let mut round = self.leadership(v).and_then(|lead| lead.rounds.get(&n).copied());
        if round.is_none() && report.flags.contains(ReportFlags::DRAINED) && !whole && self.is_fed(n, v) {
            let settling = Round::Settling(self.transfer_log.dagtag());
            self.update_lead(v, |lead| lead.rounds.insert(n, settling));
            round = Some(settling);
        }
        let learns = self.remote().has(n);
        match round {
            Some(Round::Numbered(number)) if report.filled >= number && whole => {
                if learns || self.propose(v, reachable, |owner| owner.resynced(n)) {
                    self.update_lead(v, |lead| {
                        lead.end_refill(n);
                        lead.exposed.remove(&n);
                        if learns {
                            lead.learners.following = lead.learners.following.with(n);
                        }
                    });
                }
            }
            // It has ended its resync for an earlier round.
            Some(_) if report.filled != 0 => self.abort_round(n, v),
            Some(_) if learns && !whole && !report.flags.contains(ReportFlags::DRAINED) => {
                self.abort_round(n, v)
            }
            Some(Round::Settling(position)) if !self.has_settled(position) => {
                if !learns {
                    self.hurry_learners();
                }
            }
            Some(Round::Settling(_)) => {
                if learns || self.propose(v, reachable, |owner| owner.resync(source, n)) {
                    let number = self.id();
                    self.update_lead(v, |lead| {
                        lead.round = number;
                        lead.rounds.insert(n, Round::Numbered(number))
                    });
                }
            }
            Some(Round::Numbered(_)) | None => {}
        }
    }

    fn abort_round(&mut self, n: NodeId, v: VolumeNr) {
        self.update_lead(v, |lead| lead.rounds.remove(&n));
        self.propose(v, NodeMask::EMPTY, |owner| owner.remove(n));
    }

    /// Whether a node gets the data of this Primary's writes. A whole disk gets none until its resync has begun, so that it stays
    /// a consistent copy of older data until `before-resync-target` has run.
    pub(crate) fn is_fed(&self, n: NodeId, v: VolumeNr) -> bool {
        let Some(lead) = self.leadership(v) else { return false };
        let has_begun = || match self.remote().has(n) {
            true => self.learner_is_open(n, v),
            false => {
                self.disk_of(&self.st, n, v) == DiskState::Inconsistent
                    && self.st.repl(n, v) != ReplState::WFBitMapS
                    && !self.resyncs_writes(n, v)
            }
        };
        lead.current().or(lead.learners.following).has(n)
            || lead.rounds.contains_key(&n)
            || lead.targets.has(n) && has_begun()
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
        // The resync has replaced every marked block. A peer that still differs has marks of its own.
        self.towards_peers(v).for_each(|(_, p)| p.verify.forget_found());
        self.store_superblock(v);
    }
}
