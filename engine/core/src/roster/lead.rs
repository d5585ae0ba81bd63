//! Which node runs the [`Leader`] of a volume.
//!
//! A Primary leads, unless it is a guest. Without one, a steward leads as long as a connected node needs repair. It does not lead otherwise:
//! an election drops the holders that are absent, and deposes a Primary that is cut off with unflushed writes.

use super::witness::SERIAL_INTERVAL;
use crate::config::NetConfig;
use crate::core::Core;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Effects, Leader, Order, Outcome, Owner, Request, Roster, Situation, Term, Unfit};
use palisade_wire::{OrderFlags, ReportFlags, RosterAnnex, RosterOrder};
use std::time::Duration;

/// How long repair has to be needed before a steward stands. Reports in flight or a promotion often make it unnecessary.
const STEWARD_DELAY: Duration = Duration::from_millis(100);
/// The same after the loss of a Primary, which may still run and return. A reader does not wait for it.
pub(super) const PRIMARY_RETURN: Duration = Duration::from_secs(30);
/// How much longer a holder waits for each one with a lower ID, which may not reach the node that needs repair.
const STEWARD_TURN: Duration = Duration::from_secs(10);
const REPLACED: &str = "another node has taken over the volume in the meantime";
const LOST_WRITES: &str = "completed writes may have been lost from the last replica's write cache";

impl Core {
    pub(super) fn leadership(&self, v: VolumeNr) -> Option<&Leader> {
        self.agreement(v)?.lead.as_ref()
    }

    pub(super) fn owner(&self, v: VolumeNr) -> Option<&Owner> {
        self.leadership(v)?.owner()
    }

    pub(super) fn lead(&mut self, v: VolumeNr) {
        self.note_losses(v);
        let Some(newest) = self.newest_roster(v) else { return };
        let defers = self.tend_guest(v, newest);
        let is_unsure = self.awaits_partner(v, newest);
        if !is_unsure {
            self.check_takeover(v, newest);
        }
        self.check_rival(v, newest);
        let (primary, used) = (self.is_primary(), self.agreement(v).is_some_and(|a| a.used));
        if !primary {
            // Only a Primary owes its users the writes that no flush has covered.
            self.update_agreement(v, |a| a.written = 0);
            self.with_leader(v, |leader, _| leader.demote());
        }
        let situation = self.leadership(v).map(|_| self.situation(v));
        if let Some(Err(why)) = self
            .leadership(v)
            .zip(situation.as_ref())
            .map(|(l, s)| l.review(s, newest, self.is_bound_to_tenure(v)))
        {
            self.end_term(v, why);
        }
        if self.is_deposed(v) || defers || is_unsure {
            self.update_agreement(v, |a| a.lead = None);
            return;
        }
        self.watch_answers(v);
        let term = self.leadership(v).map(Leader::term);
        if !primary && term.is_none() && !self.steward_is_due(v, newest) {
            return;
        }
        let s = situation.unwrap_or_else(|| self.situation(v));
        let needs_term = self.leadership(v).is_none_or(|leader| leader.needs_term(&s, newest));
        if !primary && term.is_some() && (needs_term || self.steward_is_done(v, newest, &s)) {
            self.update_agreement(v, |a| a.lead = None);
            return self.roster_due(v);
        }
        if needs_term && !self.is_bound_to_tenure(v) && self.backs_off(v) {
            self.update_agreement(v, |a| a.lead = None);
            return self.roster_due(v);
        }
        if needs_term && self.could_be_elected(v, newest) {
            let promotion = match term {
                Some(term) if used => term.promotion,
                _ if primary => Term::new_promotion(self.rng.next_u64()),
                _ => newest.version.term.steward_promotion(self.me, self.rng.next_u64()),
            };
            self.stand(v, promotion, s.highest_term(newest).max(term.unwrap_or_default()).round);
        }
        match self.with_leader(v, |leader, fx| leader.step(&s, newest, fx)) {
            Some(Ok(outcome)) => self.after_step(v, outcome, newest),
            Some(Err(why)) => self.end_term(v, why),
            None => {}
        }
    }

    fn after_step(&mut self, v: VolumeNr, outcome: Outcome, newest: Roster) {
        let serves = self.leadership(v).is_some_and(|leader| leader.serves() && leader.owner().is_some());
        let now = self.now;
        let next_step = self.update_agreement(v, |a| {
            if outcome == Outcome::Elected && a.continues.take().is_some() {
                (a.used, a.continued_from) = (true, Some(newest.version));
                a.unused_promotion = a.lead.as_ref().map(|leader| leader.term().promotion);
            }
            if outcome == Outcome::Elected || now >= a.next_step {
                a.next_step = now + SERIAL_INTERVAL;
            }
            a.next_step
        });
        if let Some(time) = next_step.filter(|_| serves) {
            self.has_come(v, time);
        }
    }

    /// Whether this node has users, and may therefore continue only from a roster of its own.
    fn is_bound_to_tenure(&self, v: VolumeNr) -> bool {
        let is_newest = |version| self.newest_roster(v).is_some_and(|newest| newest.version == version);
        self.agreement(v).is_some_and(|a| a.used && !a.continued_from.is_some_and(is_newest))
    }

    fn end_term(&mut self, v: VolumeNr, why: Unfit) {
        match why {
            Unfit::Replaced => self.step_down(v, REPLACED),
            Unfit::LostWrites => self.step_down(v, LOST_WRITES),
        }
    }

    /// The users of a dead engine's device, and a promoted reader, may continue only if no other node has led since.
    fn check_takeover(&mut self, v: VolumeNr, newest: Roster) {
        let (primary, expected) = (self.is_primary(), self.expects_takeover);
        let served = self.served_promotion(v);
        let replaced = self.update_agreement(v, |a| {
            a.continues = a.continues.or(served.filter(|_| expected)).filter(|_| primary && !a.used);
            a.used |= a.continues.is_some_and(|promotion| promotion != newest.version.term.promotion);
            a.used && a.continues.is_some()
        });
        if replaced == Some(true) {
            self.step_down(v, REPLACED);
        }
    }

    /// A Primary without users may be elected again after another node has led. It cannot while the holders serve that node,
    /// and it would keep its own voters from connecting to them.
    fn check_rival(&mut self, v: VolumeNr, newest: Roster) {
        let serves_rival = |n| !self.st.connected(n) && self.reports(n, v, ReportFlags::SEES_PRIMARY);
        let has_served = self.agreement(v).is_some_and(|a| a.used) && self.is_in_office(self.me, v, newest);
        let is_replaced = self.is_primary()
            && !self.is_deposed(v)
            && !has_served
            && !self.allows_guests()
            && newest.holders.without(self.me).iter().any(serves_rival)
            && self.usable_holders(v, newest).is_empty();
        if is_replaced || self.is_primary() && !self.is_deposed(v) && self.learners_of(newest).has(self.me) {
            self.update_agreement(v, |a| a.used = true);
            self.step_down(v, REPLACED);
        }
    }

    /// Starts an election in a round above this one.
    pub(super) fn stand(&mut self, v: VolumeNr, promotion: u64, above: u64) {
        let term = Term { round: above.saturating_add(1), promotion };
        let (s, mut effects) = (self.situation(v), Effects::new(self.next_id));
        let has_users = self.is_bound_to_tenure(v);
        self.update_agreement(v, |a| {
            a.needs_steward = None;
            a.lead = Some(Leader::stand(a.lead.take(), term, has_users, &s, &mut effects));
        });
        self.carry_out(v, effects);
    }

    /// Ends the leadership. A Primary that has users is deposed, and disconnects so that another node can be promoted.
    pub(super) fn step_down(&mut self, v: VolumeNr, why: &str) {
        let deposed = self.update_agreement(v, |a| {
            (a.lead, a.deposed) = (None, a.used);
            a.deposed
        });
        if deposed == Some(true) {
            self.error(v, format!("{why}: I/O on this Primary will fail until it is demoted"));
            self.recalc("roster");
            self.demote_if_frozen(v);
            self.st
                .connected_mask()
                .iter()
                .for_each(|n| self.connect_anew(n, "another node has taken over from this Primary"));
        }
    }

    pub(crate) fn is_deposed(&self, v: VolumeNr) -> bool {
        self.agreement(v).is_some_and(|a| a.deposed) && self.is_primary()
    }

    /// The node may have lost writes that this Primary has completed and not flushed.
    pub(super) fn has_lost_writes(&self, n: NodeId, v: VolumeNr) -> bool {
        self.leadership(v)
            .is_some_and(|leader| leader.has_lost_writes(n, || self.incarnation(&self.st, n, v)))
            && self.has_disk(&self.st, n, v)
    }

    /// The holders that a term can start from.
    pub(super) fn usable_holders(&self, v: VolumeNr, roster: Roster) -> NodeMask {
        self.whole_holders(&self.st, v, roster).filter(|n| !self.has_lost_writes(n, v))
    }

    pub(super) fn could_be_elected(&self, v: VolumeNr, newest: Roster) -> bool {
        self.has_electors(v, newest)
            && !self.learners_of(newest).has(self.me)
            && !self.awaits_complete_node(&self.st)
    }

    pub(super) fn has_electors(&self, v: VolumeNr, newest: Roster) -> bool {
        newest.is_quorum(self.votes(&self.st, v), self.fenced(v))
            && !self.usable_holders(v, newest).is_empty()
    }

    // ----- the steward -----

    fn steward_is_due(&mut self, v: VolumeNr, newest: Roster) -> bool {
        let busy = |n| self.flags_of(n, v).intersects(ReportFlags::LEADS | ReportFlags::SEES_PRIMARY);
        let away = self.awaits_lost_primary(v, newest.version.term)
            && self.applicant(v).is_empty()
            && !self.a_read_waits(v)
            && !self.a_command_waits(v);
        let rank = self.usable_holders(v, newest).iter().position(|n| n == self.me);
        let due = rank.is_some_and(|rank| rank == 0 || !away)
            && !self.present(&self.st, v).iter().any(busy)
            && !self.awaits_witness(v)
            && self.needs_steward(v, newest, &self.situation(v));
        let now = self.now;
        let since = self.update_agreement(v, |a| {
            a.needs_steward = due.then(|| a.needs_steward.unwrap_or(now));
            a.needs_steward
        });
        let delay =
            if away { PRIMARY_RETURN } else { STEWARD_DELAY } + STEWARD_TURN * rank.unwrap_or(0) as u32;
        since.flatten().is_some_and(|since| self.has_come(v, since + delay))
    }

    /// A Primary is away, and no other has led since.
    fn awaits_lost_primary(&self, v: VolumeNr, newest: Term) -> bool {
        let last = self.agreement(v).and_then(|a| a.last_primary);
        self.lost_primary.as_ref().is_some_and(|lost| {
            !self.st.connected(lost.node)
                && last.is_none_or(|(n, term)| n == lost.node && (newest < term || newest.same_tenure(term)))
        })
    }

    fn steward_is_done(&self, v: VolumeNr, newest: Roster, s: &Situation) -> bool {
        let present = s.present;
        let outranks = |n: NodeId| {
            self.reports(n, v, ReportFlags::SEES_PRIMARY) && self.st.primary_peers().has(n)
                || n < self.me && self.reports(n, v, ReportFlags::LEADS)
        };
        let idle =
            |n| self.seat(n, v).is_some_and(|seat| seat.owes_since.is_none() && self.is_up_to_order(n, v));
        let finished = self.owner(v).is_some_and(|owner| owner.roster().decided)
            && !self.needs_steward(v, newest, s)
            && !self.leadership(v).is_some_and(|leader| leader.owes_step(s.written))
            && present.iter().all(idle);
        // An owner may be able to decide where no election could succeed: its own proposal is not decided yet.
        let can_continue = match self.owner(v) {
            Some(owner) => owner.can_decide(s.votes, s.fenced) && !self.usable_holders(v, newest).is_empty(),
            None => self.could_be_elected(v, newest),
        };
        // Its writes as a Primary need the term until they are settled.
        !self.writes.of(v).any(|r| r.submitted) && (finished || !can_continue || present.iter().any(outranks))
    }

    fn is_up_to_order(&self, n: NodeId, v: VolumeNr) -> bool {
        let sent = self.seat(n, v).and_then(|seat| seat.sent);
        sent.is_some_and(|sent| RosterOrder { serial: 0, ..sent.order } == self.order_for(n, v).1)
    }

    /// The roster needs repair, or a reader, a command or an unfence waits for an owner.
    fn needs_steward(&self, v: VolumeNr, newest: Roster, s: &Situation) -> bool {
        s.needs_repair(newest)
            || self.a_command_waits(v)
            || s.read_waits && self.holders_need_steward(v, newest)
            || s.votes.without(self.me).iter().any(|n| !self.roster_allows_unfence(n, v))
    }

    // ----- orders -----

    /// Runs the step again when a node becomes [silent](Situation::silent).
    fn watch_answers(&mut self, v: VolumeNr) {
        for n in self.present(&self.st, v).iter() {
            if let Some(since) = self.seat(n, v).and_then(|seat| seat.owes_since) {
                self.has_come(v, since + self.answer_timeout());
            }
        }
    }

    pub(super) fn answer_timeout(&self) -> Duration {
        self.conns.values().map(|c| c.net.timeout).max().unwrap_or_else(|| NetConfig::default().timeout)
    }

    /// What a node is to do. Without a leadership, the order only cancels earlier ones.
    pub(super) fn order_for(&self, n: NodeId, v: VolumeNr) -> (Option<Request>, RosterOrder) {
        let Some(lead) = self.leadership(v) else { return Default::default() };
        let (incarnation @ 1.., term) = (self.incarnation(&self.st, n, v), lead.term()) else {
            return Default::default();
        };
        let last = self.seat(n, v).and_then(|seat| seat.sent.as_ref()).filter(|sent| sent.order.term == term);
        let last = last.filter(|sent| sent.order.incarnation == incarnation).and_then(|sent| sent.request);
        let is_whole =
            |m| lead.owner().is_some_and(|owner| self.whole_holders(&self.st, v, owner.roster()).has(m));
        let Order { request, current, source, targets, closing, round } = lead.order(n, last, is_whole);
        let (mut flags, roster) = match request {
            Request::Promise { .. } => (OrderFlags::PROMISE, None),
            Request::Record(roster) => (OrderFlags::empty(), Some(roster)),
            Request::Admit(roster) => (OrderFlags::ADMIT, Some(roster)),
        };
        flags.set(OrderFlags::LEASE, self.agreement(v).is_some_and(|a| self.now < a.reads_until));
        let order = RosterOrder {
            serial: 0,
            incarnation,
            flags,
            term,
            roster,
            current,
            source,
            targets,
            closing,
            round,
        };
        (Some(request), order)
    }

    pub(super) fn annex_of(&self, n: NodeId, v: VolumeNr, order: &RosterOrder) -> RosterAnnex {
        let Some(lead) = self.leadership(v).filter(|_| order.incarnation != 0) else {
            return RosterAnnex::default();
        };
        // An earlier roster is repeated while the latest is withheld. With later steps, it would seem to be on another branch.
        let is_latest =
            |roster: Roster| lead.owner().is_some_and(|owner| owner.roster().version == roster.version);
        let ancestry = order.roster.and_then(|roster| match is_latest(roster) {
            true => lead.ancestry(),
            false => self.seat(n, v)?.sent_annex.ancestry,
        });
        let backlog = self.seat(n, v).map_or_default(|seat| seat.backlog);
        RosterAnnex {
            ancestry,
            size: lead.equal_size(),
            backlog_seconds: backlog.seconds,
            backlog_bytes: backlog.bytes,
            ..RosterAnnex::default()
        }
    }
}
