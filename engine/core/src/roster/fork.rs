//! What a node does when it meets a roster on another [`Branch`].
//!
//! The peer's record and orders are ignored, so they depose and overwrite nothing. A side without writes of its own yields: its
//! nodes count as restored, and their disks are compared in full. If both sides may have written, they stay apart until an
//! administrator connects one with `--discard-my-data`.

use super::agreement::Witness;
use super::peer::{Ignored, Seat};
use crate::connection::Veto;
use crate::core::Core;
use crate::core::tags::AfterHandler;
use crate::disk_event::DiskEvent;
use crate::ldev::Ldev;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Branch, Fork, Ledger, Record, Roster, Voter};
use palisade_wire::enums::DiskState;
use palisade_wire::{ReportFlags, RosterAnnex, RosterOrder};

const DIVERGED: &str = "both sides may have written since a node was promoted by force or restored from an older copy, \
    or since each node fenced the other";

impl Core {
    /// Unlike the vote, this counts on a restored node too: it may have written since it was restored.
    fn own_branch(&self, v: VolumeNr) -> Option<Branch> {
        let ledger = self.vote(v)?.ledger.as_ref()?;
        Some(Branch { node: self.me, version: ledger.voter.roster()?.version, ancestry: ledger.ancestry? })
    }

    fn branch_of(&self, n: NodeId, v: VolumeNr) -> Option<Branch> {
        self.seat(n, v)?.branch(n).filter(|_| !self.is_of_other_lineage(n, v))
    }

    fn is_restored(&self, v: VolumeNr) -> bool {
        self.vote(v).and_then(|vote| vote.ledger.as_ref()).is_some_and(|ledger| ledger.restored)
    }

    /// A restored node reports no roster, so no other branch would know that it has to yield.
    fn fork_with(&self, v: VolumeNr, other: &Branch) -> Option<Fork> {
        let own = self.own_branch(v)?;
        Some(match own.fork(other)? {
            Fork::Prevails if self.is_restored(v) && other.ancestry.has_writes_of(&own.ancestry) => {
                Fork::Yields
            }
            Fork::Prevails if self.is_restored(v) => Fork::Diverged,
            fork => fork,
        })
    }

    /// The same with what the administrator has chosen.
    fn fork_with_peer(&self, n: NodeId, v: VolumeNr) -> Option<Fork> {
        Some(match self.fork_with(v, &self.branch_of(n, v)?)? {
            Fork::Diverged
                if self.discards_for(n)
                    || self.has_lost_its_holders(n, v)
                    || self.follows_forced(self.me, n, v) =>
            {
                Fork::Yields
            }
            Fork::Diverged
                if self.reports(n, v, ReportFlags::DISCARDS) || self.follows_forced(n, self.me, v) =>
            {
                Fork::Prevails
            }
            fork => fork,
        })
    }

    /// See [`ReportFlags::DISCARDS`].
    pub(super) fn discards_for(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| c.discard_my_data && !c.tentative) && !self.is_primary()
    }

    /// Whether `n` follows a node of its site that was promoted by force. It does if it was connected then. One without data
    /// also does later, unless it still reaches a holder: that node may have yet to discard its data.
    fn follows_forced(&self, n: NodeId, forced: NodeId, v: VolumeNr) -> bool {
        let roster = |n| self.report_of(n, v).voter.roster();
        self.has_overridden(forced, n, v)
            || self.site().contains(n.mask().with(forced))
                && self.has_no_data(n, v)
                && self.has_later_epoch(forced, n, v)
                && roster(forced).is_some_and(|roster| !self.remote().contains(roster.voters))
                && roster(n).is_some_and(|roster| roster.holders.and(self.st.connected_mask()).is_empty())
    }

    /// Whether a node has an attached disk that is not empty.
    pub(super) fn reports_data(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.flags_of(n, v).intersects(ReportFlags::IN_FILE | ReportFlags::EMPTY)
    }

    fn has_no_data(&self, n: NodeId, v: VolumeNr) -> bool {
        self.is_client(n, v) || self.reports(n, v, ReportFlags::EMPTY)
    }

    /// A node without data follows `n` once every holder of its roster has yielded, has lost its record or its data, or is on
    /// another branch.
    fn has_lost_its_holders(&self, n: NodeId, v: VolumeNr) -> bool {
        let diverged = self.agreement(v).map_or(NodeMask::EMPTY, |a| a.diverged).with(n);
        let is_blank = |m| {
            self.incarnation(&self.st, m, v) != 0
                && (self.report_of(m, v).voter.0.is_none() || self.reports(m, v, ReportFlags::EMPTY))
        };
        let has_left = |m| {
            m == self.me
                || !self.conns.contains_key(&m) && !self.report_of(n, v).configured.has(m)
                || diverged.has(m)
                || is_blank(m)
                || self.reports(m, v, ReportFlags::RESTORED)
        };
        self.has_no_data(self.me, v)
            && self.voter(v).roster().is_none_or(|roster| roster.holders.iter().all(has_left))
    }

    /// Compares the records of this node and its peers. This runs before anything else reads a new report.
    pub(super) fn check_forks(&mut self, v: VolumeNr) {
        if self.all_have_one_roster(v) {
            return;
        }
        if let Some(n) = self.prevailing_peer(v) {
            self.yield_branch(n, v);
        }
        for n in self.peers() {
            let ignored = self.why_ignored(n, v);
            if self.flags_of(n, v).contains(ReportFlags::IN_FORCE) {
                self.note_divergence(n, v, ignored == Some(Ignored::Diverged));
            }
            if self.update_seat(n, v, |seat| std::mem::replace(&mut seat.ignored, ignored)) != Some(ignored) {
                self.update_agreement(v, |a| a.decided = None);
                // Not with the veto: another obstacle, such as the size, may end the handshake first.
                if ignored == Some(Ignored::Diverged)
                    && self.fork_veto(n, v) == Some(Veto::Disconnect)
                    && !self.st.connected(n)
                {
                    self.report_split_brain(n, v);
                }
            }
            if let Some(fork @ (Fork::Prevails | Fork::Diverged)) = self.fork_with_peer(n, v) {
                // The next peer learns only from this that the disk was restored.
                if fork == Fork::Diverged && self.is_only_holder(v) && self.is_behind_witness(n, v) {
                    self.distrust_marks(v);
                }
                self.overtake_witness(n, v);
            }
            if ignored.is_some_and(|why| why != Ignored::Yields) && self.st.connected(n) {
                self.connect_anew(n, "the peer's roster is on another branch");
            }
        }
    }

    /// The usual case, in which there is nothing to compare.
    fn all_have_one_roster(&self, v: VolumeNr) -> bool {
        let id = |roster: Roster| (roster.lineage, roster.version);
        let own = self.voter(v).roster().map(id);
        let agrees = |seat: &Seat| {
            seat.ignored.is_none() && seat.reported_roster().is_none_or(|theirs| Some(id(theirs)) == own)
        };
        self.agreement(v).is_some_and(|a| a.diverged.is_empty())
            && self.conns.keys().all(|n| self.seat(*n, v).is_none_or(agrees))
    }

    fn why_ignored(&self, n: NodeId, v: VolumeNr) -> Option<Ignored> {
        if self.is_of_other_lineage(n, v) {
            return Some(Ignored::Foreign);
        }
        let theirs = self.branch_of(n, v)?;
        let beside = |m: NodeId| match theirs.fork(&self.branch_of(m, v)?)? {
            Fork::Yields => Some(Ignored::Yields),
            // The forced node's report can arrive before that of a peer which yields to it.
            Fork::Diverged if self.has_overridden(m, n, v) => Some(Ignored::Yields),
            Fork::Diverged if self.st.connected(m) && !self.has_overridden(n, m, v) => {
                Some(Ignored::DivergedFromPeer)
            }
            Fork::Diverged | Fork::Prevails => None,
        };
        let is_beside_own =
            |m: &NodeId| *m != n && self.fork_with_peer(*m, v).is_none_or(|f| f == Fork::Yields);
        match self.fork_with_peer(n, v) {
            Some(Fork::Prevails) => Some(Ignored::Yields),
            Some(Fork::Diverged) => Some(Ignored::Diverged),
            Some(Fork::Yields) => None,
            // The peers that are still on the branch which this node has given up must not keep it from the other.
            None if self.prevailing_peer(v).is_some() => Some(Ignored::Yields),
            None => self.peers().into_iter().filter(is_beside_own).find_map(beside),
        }
    }

    fn prevailing_peer(&self, v: VolumeNr) -> Option<NodeId> {
        self.peers().into_iter().find(|n| self.fork_with_peer(*n, v) == Some(Fork::Yields))
    }

    /// Whether a node's disk is of a branch that does not continue. Its generation says nothing about this one's.
    pub(super) fn has_yielded(&self, n: NodeId, v: VolumeNr) -> bool {
        self.seat(n, v).is_some_and(|seat| seat.ignored.is_some())
            || self.reports(n, v, ReportFlags::RESTORED)
                && self.ancestry_of(n, v).is_some_and(|a| !a.has_writes())
    }

    /// When a peer has rejoined, clients no longer count as diverged: they follow by themselves, but may be down for long.
    pub(super) fn note_divergence(&mut self, n: NodeId, v: VolumeNr, diverged: bool) {
        if self.agreement(v).is_some_and(|a| a.diverged.has(n) != diverged) {
            let replicas = NodeMask(self.configured_mask()).filter(|m| !self.is_client(m, v));
            self.update_agreement(v, |a| {
                a.diverged = if diverged { a.diverged.with(n) } else { a.diverged.and(replicas).without(n) }
            });
            if diverged {
                self.error((n, v), format!("the rosters have diverged: {DIVERGED}"));
            }
            self.event(crate::io::Event::Device(v));
        }
    }

    /// This node's branch may be the one to continue. Serials that it had on the other must not make it blank then.
    pub(super) fn overtake_witness(&mut self, n: NodeId, v: VolumeNr) {
        if let Some(ledger) = self.ledger(v).filter(|_| self.is_behind_witness(n, v)) {
            self.store_ledger(v, Some(Ledger { serial: self.report_of(n, v).seen, ..ledger }));
        }
    }

    pub(super) fn is_behind_witness(&self, n: NodeId, v: VolumeNr) -> bool {
        self.ledger(v).is_some_and(|ledger| ledger.serial < self.report_of(n, v).seen && !ledger.restored)
    }

    fn yield_branch(&mut self, n: NodeId, v: VolumeNr) {
        if self.discards_for(n) {
            self.update_agreement(v, |a| a.chosen = Some(n));
        }
        let Some(before) = self.ledger(v) else { return };
        let mut ledger = before;
        ledger.ancestry.iter_mut().for_each(palisade_roster::Ancestry::discard_writes);
        if ledger == before && ledger.restored {
            return;
        }
        self.warn(v, "the roster has forked, and this node's side yields to the other");
        self.update_agreement(v, |a| {
            (a.decided, a.diverged, a.witness) = (None, NodeMask::EMPTY, Witness::default());
        });
        ledger.seen.fill(0);
        self.vote_mut(v).into_iter().for_each(|vote| vote.ledger = Some(ledger));
        self.confront(v, ledger.serial.saturating_add(1));
        self.step_down(v, "the volume continues with the data of other nodes");
    }

    /// Whether an order would replace this node's record with one of another branch. It can precede the report that says so.
    pub(super) fn is_foreign_order(
        &self,
        n: NodeId,
        v: VolumeNr,
        order: &RosterOrder,
        annex: &RosterAnnex,
    ) -> bool {
        let branch = order.roster.zip(annex.ancestry).map(|(r, ancestry)| Branch {
            node: n,
            version: r.version,
            ancestry,
        });
        let fork = branch.and_then(|branch| self.fork_with(v, &branch));
        self.seat(n, v).is_some_and(|seat| seat.ignored.is_some())
            || fork.is_some_and(|fork| fork != Fork::Yields || !self.is_restored(v))
    }

    /// The side that yields may have been the majority, and the other then cannot readmit it. A node then takes the
    /// other side's record: if every voter is present, so that no newer one can exist, or if an administrator has chosen it.
    pub(super) fn rejoin_after_fork(&mut self, v: VolumeNr) {
        if !self.is_restored(v) {
            self.update_agreement(v, |a| a.chosen = None);
            return;
        }
        let Some((mut ledger, roster)) = self.ledger(v).zip(self.newest_roster(v)) else { return };
        let (present, holders) = (self.present(&self.st, v), self.whole_holders(&self.st, v, roster));
        let prevails =
            |n: &NodeId| self.has_recorded(*n, v, roster) && self.fork_with_peer(*n, v) == Some(Fork::Yields);
        if let Some(holder) = holders.iter().find(prevails)
            && (present.contains(roster.voters)
                || self.agreement(v).is_some_and(|a| a.chosen == Some(holder)))
            && !roster.is_quorum(self.votes(&self.st, v), self.fenced(v))
        {
            // A record that calls this node a holder must never be beside a disk that passes for whole.
            if roster.holders.has(self.me) {
                self.force("fork", |s| s.disk_event(v, DiskEvent::LosesBlocks));
                if self.st.disk(v) != DiskState::Inconsistent
                    || !self.attached(v).is_some_and(Ldev::superblock_is_stored)
                {
                    return;
                }
            }
            let promised = present.iter().filter_map(|n| self.voter_of(n, v).promised()).max();
            let promised = promised.max(ledger.voter.promised()).unwrap_or(roster.version.term);
            ledger.set_voter(Voter(Some(Record { promised, roster })));
            self.store_ledger(v, Some(Ledger { ancestry: self.ancestry_of(holder, v), ..ledger }));
        }
    }

    /// Keeps diverged branches apart. Only two disks report a split brain: a node without one has to follow by itself when
    /// that is resolved.
    pub(crate) fn fork_veto(&mut self, n: NodeId, v: VolumeNr) -> Option<Veto> {
        let Some(ignored) = self.seat(n, v)?.ignored else { return self.lost_record_veto(n, v) };
        match ignored {
            Ignored::Yields => None,
            Ignored::Foreign => Some(self.lineage_veto(n, v)),
            Ignored::Diverged if self.reports_data(self.me, v) && self.reports_data(n, v) => {
                Some(Veto::Disconnect)
            }
            Ignored::Diverged | Ignored::DivergedFromPeer => Some(Veto::Retry),
        }
    }

    pub(super) fn report_split_brain(&mut self, n: NodeId, v: VolumeNr) {
        self.error((n, v), "Split-Brain detected but unresolved, dropping connection!");
        // The bitmap lacks what a restored peer has lost, and `split-brain merge` relies on it.
        let was_forced = self.has_later_epoch(self.me, n, v) || self.has_later_epoch(n, self.me, v);
        let was_restored = self.is_older_than_seen(n, v, &self.report_of(n, v))
            || self.flags_of(n, v).intersects(ReportFlags::RESTORED | ReportFlags::UNVERIFIED);
        // Only a restore explains any other fork.
        if was_restored || !(was_forced || self.fence_is_a_vote() && !self.remote().has(n)) {
            self.set_all_bits(v, Some(n));
        }
        for handler in ["initial-split-brain", "split-brain"] {
            self.call_handler(handler, Some(v), Some(n), AfterHandler::Nothing);
        }
    }
}
