//! An administrator overrides the roster. That begins an *epoch* of the same lineage, whose first roster no voter has decided.
//!
//! If a holder is present, the epoch continues from its data and its ancestry, and an absent node has diverged only if it has
//! written since. Otherwise nothing says which writes the forced disk has, and every absent replica has diverged.

use super::agreement::OVERRIDDEN;
use crate::config::{AfterSb, NetConfig};
use crate::connection::Veto;
use crate::core::Core;
use crate::disk_event::DiskEvent;
use crate::state::is_target;
use crate::twopc::state::Operation;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Ancestry, Ledger, Roster, Term, Voter};
use palisade_wire::ReportFlags;
use palisade_wire::enums::DiskState;

/// What has come of an override.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Override {
    /// No roster was in the way, or those that were are dissolved.
    Needless,
    /// The command can continue once the new records are stored.
    Begun,
    /// Another node is Primary, or has replaced this one.
    Refused,
}

impl Core {
    /// Overrides the roster of each volume that lacks votes or data.
    pub(crate) fn override_rosters(&mut self) -> Override {
        let can_serve =
            |v| self.st.quorum(v) && self.st.data_accessible(v) && !self.lacks_second_vote(&self.st, v);
        let mut volumes = self.vnrs();
        volumes.retain(|v| self.roster_in_force(*v) && !can_serve(*v));
        if volumes.iter().any(|v| self.is_deposed(*v) || !self.is_primary() && !self.is_unused(*v)) {
            return Override::Refused;
        }
        let mut result = Override::Needless;
        for v in volumes {
            if self.can_begin_epoch(v) {
                self.override_roster(v);
                result = Override::Begun;
            } else {
                self.dissolve_roster(v, OVERRIDDEN);
            }
        }
        result
    }

    /// Whether a forced promotion has to wait until its records are stored.
    pub(crate) fn awaits_override(&self, op: &Operation) -> bool {
        op.force
            && self.now.since(op.started) < self.cfg.resource.twopc_timeout
            && self.devs.keys().any(|v| self.roster_decides(*v) && !self.vote_is_stored(*v))
    }

    /// The `after-sb-*` options need the generation identifiers to decide.
    fn can_begin_epoch(&self, v: VolumeNr) -> bool {
        let is_manual = |net: &NetConfig| {
            [net.after_sb_0pri, net.after_sb_1pri, net.after_sb_2pri] == [AfterSb::Disconnect; 3]
        };
        self.roster_takes_commands(v)
            && self.options_allow_roster(v)
            && self.conns.values().all(|c| is_manual(&c.net))
            && self.incarnation(&self.st, self.me, v) != 0
            && self.overridden(v).is_some()
    }

    /// The newest record among the present nodes. If there is none, that of this restored node, or one that it remembers.
    pub(super) fn overridden(&self, v: VolumeNr) -> Option<(Roster, Ancestry)> {
        let record = |n| Some((self.voter_of(n, v).roster()?, self.ancestry_of(n, v)));
        let records: Vec<_> = self.present(&self.st, v).iter().filter_map(record).collect();
        if records.is_empty() {
            return match self.ledger(v).and_then(|ledger| Some((ledger.voter.roster()?, ledger.ancestry))) {
                Some((roster, ancestry)) => Some((roster, ancestry?)),
                None => self.newest_roster(v).map(|roster| (roster, Ancestry::new(roster.lineage))),
            };
        }
        let complete: Option<Vec<_>> = records.into_iter().map(|(roster, a)| Some((roster, a?))).collect();
        complete?.into_iter().max_by_key(|(roster, ancestry)| (roster.version, ancestry.steps()))
    }

    fn override_roster(&mut self, v: VolumeNr) {
        let credible = |roster| self.credible_holders(&self.st, v, roster).and(self.site());
        let holders = self.newest_roster(v).map_or(NodeMask::EMPTY, credible);
        if holders.is_empty() {
            self.warn(v, "Forced to consider local data as UpToDate!");
            for n in self.peers_at(v, is_target).iter() {
                self.connect_anew(n, "this node is being promoted by force");
            }
            if self.st.disk(v) == DiskState::Inconsistent {
                self.set_all_bits(v, None);
            }
        }
        self.warn(v, "an administrator has overridden the roster: continuing without the absent nodes");
        self.begin_epoch(v, holders);
    }

    /// Continues from the data of these holders, or from this disk if there are none.
    pub(super) fn begin_epoch(&mut self, v: VolumeNr, holders: NodeMask) {
        let Some((old, ancestry)) = self.overridden(v) else { return };
        let present = self.present(&self.st, v);
        let promised = present.iter().filter_map(|n| self.voter_of(n, v).promised());
        let known = self.newest_roster(v).unwrap_or(old).version.term;
        let round = promised.chain(self.voter(v).promised()).fold(known, Term::max).round.saturating_add(1);
        let term = Term { round, promotion: Term::new_promotion(self.rng.next_u64()) };
        let roster = old.forced(term, if holders.is_empty() { self.me.mask() } else { holders });
        let ancestry = ancestry.of_next_epoch(self.rng.next_u64(), &roster, !holders.is_empty());
        for n in present.and(self.site()).iter() {
            self.update_seat(n, v, |seat| seat.is_overridden = true);
        }
        self.reincarnate(v);
        self.update_agreement(v, |a| (a.lead, a.continues, a.decided) = (None, None, Some(roster)));
        let mut ledger =
            Ledger { ancestry: Some(ancestry), resigned: false, ..self.ledger(v).unwrap_or_default() };
        ledger.set_voter(Voter::new(roster));
        // The record comes first: under the old one, this disk must never pass for whole.
        self.store_ledger(v, Some(ledger));
        if holders.is_empty() {
            self.force("primary", |s| s.disk_event(v, DiskEvent::IsCurrent));
        }
        self.adopt_generation(v, roster);
        self.store_superblock(v);
        if self.is_primary() {
            self.stand(v, term.promotion, round);
        }
    }

    /// Whether `forced` has overridden the roster of `other` while that node was connected to it. If neither is this node,
    /// it is this node's connection that counts.
    pub(super) fn has_overridden(&self, forced: NodeId, other: NodeId, v: VolumeNr) -> bool {
        let says_so = match forced == self.me {
            true => self.seat(other, v).is_some_and(|seat| seat.is_overridden),
            false => self.reports(forced, v, ReportFlags::OVERRIDES),
        };
        says_so && self.has_later_epoch(forced, other, v)
    }

    pub(super) fn has_later_epoch(&self, one: NodeId, other: NodeId, v: VolumeNr) -> bool {
        let ancestry = |n| if n == self.me { self.ledger(v)?.ancestry } else { self.ancestry_of(n, v) };
        ancestry(one).zip(ancestry(other)).is_some_and(|(one, other)| one.has_later_epoch(&other))
    }

    /// A replica that has lost its record may have missed a force. Only its generation tells whether it has writes of its own.
    pub(super) fn lost_record_veto(&mut self, n: NodeId, v: VolumeNr) -> Option<Veto> {
        let (blank, forced) = [(self.me, n), (n, self.me)].into_iter().find(|(blank, forced)| {
            self.has_forced_record(*forced, v) && self.has_data_without_record(*blank, v)
        })?;
        if !self.reports_data(forced, v) {
            // It could readmit this node before a replica has compared the generations.
            let waits = blank == self.me
                && !self
                    .st
                    .connected_mask()
                    .iter()
                    .any(|m| self.reports_data(m, v) && self.has_forced_record(m, v))
                && self.voter_of(n, v).roster().is_some_and(|roster| !roster.holders.has(self.me));
            return waits.then_some(Veto::Retry);
        }
        let discards =
            |m| if m == n { self.reports(n, v, ReportFlags::DISCARDS) } else { self.discards_for(n) };
        let (own, theirs) = (self.uuid_set(v)?, &self.told(n, v)?.set);
        if own.knows(theirs.current) || theirs.knows(own.current) || discards(blank) {
            return None;
        }
        if discards(forced) {
            // The chosen side has no roster to continue from.
            self.dissolve_roster(v, OVERRIDDEN);
            return Some(Veto::Retry);
        }
        self.note_divergence(n, v, true);
        self.report_split_brain(n, v);
        Some(Veto::Disconnect)
    }

    fn has_forced_record(&self, n: NodeId, v: VolumeNr) -> bool {
        self.voter_of(n, v).0.is_some()
            && self.ancestry_of(n, v).is_some_and(|ancestry| ancestry.was_forced())
    }

    fn has_data_without_record(&self, n: NodeId, v: VolumeNr) -> bool {
        let report = self.report_of(n, v);
        report.incarnation != 0
            && report.voter.0.is_none()
            && self.reports_data(n, v)
            && !report.flags.contains(ReportFlags::RESTORED)
    }

    /// A record of version 0.2 has no ancestry, so only the generation identifiers can tell whether it was overridden.
    pub(super) fn check_epoch(&mut self, n: NodeId, v: VolumeNr) {
        if !self.st.connected(n)
            && self.voter_of(n, v).0.is_some()
            && self.ancestry_of(n, v).is_none()
            && self.ancestry_of(self.me, v).is_some_and(|own| own.was_forced())
        {
            self.dissolve_roster(v, "a peer with a record of version 0.2 may have missed a forced promotion");
        }
    }
}
