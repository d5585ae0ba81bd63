//! Who leads a volume, and its election.
//!
//! A Primary leads, unless it is a guest. Without one, a steward leads as long as a connected node needs repair. It does not lead otherwise:
//! an election drops the holders that are absent, and deposes a Primary that is cut off with unflushed writes.

use super::ancestry::Steps;
use super::learners::Learners;
use super::refill::Round;
use crate::config::NetConfig;
use crate::core::Core;
use crate::state::Map;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_roster::{Candidate, NotElected, Owner, Request, Roster, Term};
use palisade_wire::enums::DiskState;
use palisade_wire::{OrderFlags, ReportFlags, RosterAnnex, RosterOrder};
use std::time::Duration;

/// How long repair has to be needed before a steward stands. Reports in flight or a promotion often make it unnecessary.
const STEWARD_DELAY: Duration = Duration::from_millis(100);
/// The same after the loss of a Primary, which may still run and return. A reader does not wait for it.
pub(super) const PRIMARY_RETURN: Duration = Duration::from_secs(30);
/// How much longer a holder waits for each one with a lower ID, which may not reach the node that needs repair.
const STEWARD_TURN: Duration = Duration::from_secs(10);
const REPLACED: &str = "another node has taken over the volume in the meantime";

#[derive(Clone, Copy, Debug)]
pub(super) enum Office {
    Candidate(Candidate),
    Owner(Owner),
}

/// A comparison of holders. It needs reports that account for every write so far.
#[derive(Clone, Copy, Debug)]
pub(super) enum Survey {
    /// The writes up to this position have to be settled.
    Settling(u64),
    /// An answer to an order with at least this serial counts.
    Asked(u64),
}

/// The state of a candidate or an owner.
#[derive(Clone, Debug)]
pub(super) struct Lead {
    pub term: Term,
    pub office: Office,
    /// It has been Primary since it stood. Only then may the term have requests.
    pub serves: bool,
    /// `None` until it is elected.
    pub steps: Option<Steps>,
    /// The incarnation in which each node has promised this term, or waits to be admitted.
    pub incarnations: Map<NodeId, u64>,
    /// Holders that had completed writes only in their cache when they ceased to be current, with that incarnation.
    pub exposed: Map<NodeId, u64>,
    pub admitting: NodeMask,
    pub survey: Option<Survey>,
    /// The current holder that others are compared with.
    pub source: Option<NodeId>,
    /// The sectors in which the current holders are equal. The volume has more while it grows.
    pub equal_size: u64,
    pub targets: NodeMask,
    /// The current holder that each target resyncs from.
    pub sources: Map<NodeId, NodeId>,
    /// The targets that get every write from some position on.
    pub rounds: Map<NodeId, Round>,
    /// The last number that a round was given.
    pub round: u64,
    pub learners: Learners,
}

impl Lead {
    pub fn owner(&self) -> Option<Owner> {
        match self.office {
            Office::Owner(owner) => Some(owner),
            Office::Candidate(_) => None,
        }
    }

    pub fn targets_of(&self, source: NodeId) -> NodeMask {
        self.sources.iter().filter(|(_, n)| **n == source).map(|(target, _)| *target).collect()
    }

    pub fn end_refill(&mut self, target: NodeId) {
        self.targets = self.targets.without(target);
        self.sources.remove(&target);
        self.rounds.remove(&target);
    }

    /// Whether another node has led since. A steward writes nothing, but it may have kept a disk that lacks unflushed writes.
    fn is_replaced(&self, me: NodeId, newest: Term, used: bool) -> bool {
        let is_unharmed = self.term.same_tenure(newest) && self.exposed.keys().all(|n| *n == me);
        self.term.promotion != newest.promotion && if used { !is_unharmed } else { self.owner().is_some() }
    }

    pub fn current(&self) -> NodeMask {
        self.owner().map_or(NodeMask::EMPTY, |owner| owner.current())
    }
}

impl Core {
    pub(super) fn leadership(&self, v: VolumeNr) -> Option<&Lead> {
        self.agreement(v)?.lead.as_ref()
    }

    pub(super) fn update_lead<R>(&mut self, v: VolumeNr, change: impl FnOnce(&mut Lead) -> R) -> Option<R> {
        self.devs.get_mut(&v)?.agreement.lead.as_mut().map(change)
    }

    pub(super) fn owner(&self, v: VolumeNr) -> Option<Owner> {
        self.leadership(v)?.owner()
    }

    pub(super) fn lead(&mut self, v: VolumeNr) {
        self.note_losses(v);
        let Some(newest) = self.newest_roster(v) else { return };
        let defers = self.tend_guest(v, newest);
        self.check_takeover(v, newest);
        self.check_rival(v, newest);
        let (primary, used) = (self.is_primary(), self.agreement(v).is_some_and(|a| a.used));
        if !primary {
            // Only a Primary owes its users the writes that no flush has covered.
            self.update_agreement(v, |a| a.written = 0);
            self.update_lead(v, |lead| (lead.exposed, lead.serves) = (Map::new(), false));
        }
        if self.leadership(v).is_some_and(|lead| lead.is_replaced(self.me, newest.version.term, used)) {
            self.step_down(v, REPLACED);
        } else if used && self.unflushed_writes_are_lost(v, newest) {
            self.step_down(v, "completed writes may have been lost from the last replica's write cache");
        }
        if self.is_deposed(v) || defers {
            self.update_agreement(v, |a| a.lead = None);
            return;
        }
        let promised = self.present(&self.st, v).iter().filter_map(|n| self.voter_of(n, v).promised()).max();
        let highest = promised.unwrap_or_default().max(newest.version.term);
        let term = self.leadership(v).map(|lead| lead.term);
        let needs_term = term.is_none_or(|term| term < highest)
            || self.term_is_stuck(v, newest)
            || primary && self.leadership(v).is_some_and(|lead| !lead.serves);
        if !primary && term.is_some() && (needs_term || self.steward_is_done(v, newest)) {
            self.update_agreement(v, |a| a.lead = None);
            return self.roster_due(v);
        }
        let wanted = primary || term.is_none() && self.steward_is_due(v, newest);
        if wanted && needs_term && self.could_be_elected(v, newest) {
            let promotion = match term {
                Some(term) if used => term.promotion,
                _ if primary => Term::new_promotion(self.rng.next_u64()),
                _ => newest.version.term.steward_promotion(self.me, self.rng.next_u64()),
            };
            self.stand(v, promotion, highest.max(term.unwrap_or_default()).round);
        }
        self.take_replies(v);
        self.elect(v, newest);
        self.tend_ancestry(v);
        self.tend_holders(v);
        self.tend_targets(v);
        self.tend_ancestry(v);
    }

    /// The term rests on a roster that at most absent nodes have recorded. A new term can do without that roster.
    fn term_is_stuck(&self, v: VolumeNr, newest: Roster) -> bool {
        match self.leadership(v).map(|lead| lead.office) {
            Some(Office::Candidate(candidate)) => {
                candidate.newest().is_some_and(|seen| seen.version > newest.version)
            }
            _ => self.proposal_is_stuck(v),
        }
    }

    /// The present voters cannot decide this owner's proposal, or must not.
    pub(super) fn proposal_is_stuck(&self, v: VolumeNr) -> bool {
        self.owner(v).is_some_and(|owner| {
            !owner.roster().decided && !owner.can_decide(self.votes(&self.st, v), self.fenced(v))
                || owner.must_withdraw(|n| self.is_whole_holder(n, v, owner))
        })
    }

    fn is_whole_holder(&self, n: NodeId, v: VolumeNr, owner: Owner) -> bool {
        self.whole_holders(&self.st, v, owner.roster()).has(n)
    }

    /// The users of a dead engine's device, and a promoted reader, may continue only if no other node has led since.
    fn check_takeover(&mut self, v: VolumeNr, newest: Roster) {
        let (primary, expected) = (self.is_primary(), self.expects_takeover);
        let opened_in = self.vote(v).and_then(|vote| vote.opened_in);
        let replaced = self.update_agreement(v, |a| {
            a.continues = a.continues.or(opened_in.filter(|_| expected)).filter(|_| primary && !a.used);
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
        for n in self.leadership(v).map_or(NodeMask::EMPTY, Lead::current).iter() {
            self.lose(n, v);
        }
        let term = Term { round: above.saturating_add(1), promotion };
        let survey = Some(Survey::Settling(self.transfer_log.dagtag()));
        let serves = self.is_primary();
        self.update_agreement(v, |a| {
            a.needs_steward = None;
            a.lead = Some(Lead {
                term,
                office: Office::Candidate(if a.used || !serves {
                    Candidate::renewing(term)
                } else {
                    Candidate::new(term)
                }),
                incarnations: Map::new(),
                exposed: a.lead.take().map(|lead| lead.exposed).unwrap_or_default(),
                admitting: NodeMask::EMPTY,
                survey,
                serves,
                steps: None,
                source: None,
                equal_size: 0,
                sources: Map::new(),
                targets: NodeMask::EMPTY,
                rounds: Map::new(),
                round: 0,
                learners: Learners::default(),
            });
        });
        // Then the promises are the survey's answers too.
        self.survey(v);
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
        let exposed = self.leadership(v).and_then(|lead| lead.exposed.get(&n));
        let incarnation = self.incarnation(&self.st, n, v);
        exposed.is_some_and(|then| incarnation != 0 && incarnation != *then) && self.has_disk(&self.st, n, v)
    }

    /// A holder may have lost such writes, and no other can be expected to supply them. An absent one may still return.
    fn unflushed_writes_are_lost(&self, v: VolumeNr, roster: Roster) -> bool {
        let may_supply = |n| {
            let whole = self.disk_of(&self.st, n, v) > DiskState::Inconsistent && !self.has_resigned(n, v);
            let absent = !self.present(&self.st, v).has(n);
            !self.has_lost_writes(n, v) && (absent || whole && self.voter_of(n, v).0.is_some())
        };
        roster.holders.iter().any(|n| self.has_lost_writes(n, v)) && !roster.holders.iter().any(may_supply)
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
            && self.needs_repair(v, newest);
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

    fn steward_is_done(&self, v: VolumeNr, newest: Roster) -> bool {
        let present = self.present(&self.st, v);
        let outranks = |n: NodeId| {
            self.reports(n, v, ReportFlags::SEES_PRIMARY) && self.st.primary_peers().has(n)
                || n < self.me && self.reports(n, v, ReportFlags::LEADS)
        };
        let idle =
            |n| self.seat(n, v).is_some_and(|seat| seat.owes_since.is_none() && self.is_up_to_order(n, v));
        let finished = self.owner(v).is_some_and(|owner| owner.roster().decided)
            && !self.needs_repair(v, newest)
            && !self.owes_step(v)
            && present.iter().all(idle);
        // An owner may be able to decide where no election could succeed: its own proposal is not decided yet.
        let can_continue = match self.owner(v) {
            Some(owner) => {
                owner.can_decide(self.votes(&self.st, v), self.fenced(v))
                    && !self.usable_holders(v, newest).is_empty()
            }
            None => self.could_be_elected(v, newest),
        };
        // Its writes as a Primary need the term until they are settled.
        !self.writes.of(v).any(|r| r.submitted) && (finished || !can_continue || present.iter().any(outranks))
    }

    fn is_up_to_order(&self, n: NodeId, v: VolumeNr) -> bool {
        let sent = self.seat(n, v).and_then(|seat| seat.sent);
        sent.is_some_and(|sent| RosterOrder { serial: 0, ..sent.order } == self.order_for(n, v).1)
    }

    /// A present node could vote or hold the data, and does not; or two holders differ; or a reader or a command waits.
    fn needs_repair(&self, v: VolumeNr, newest: Roster) -> bool {
        let whole = self.whole_holders(&self.st, v, newest);
        let evicted = self.evicted(v);
        let equal = self.learners_of(newest).filter(|n| self.learner_equals(&self.st, n, v, whole)).or(whole);
        let needs = |n: NodeId| {
            self.voter_of(n, v).0.is_none()
                || !newest.voters.has(n) && self.wanted_voters(v).has(n)
                || self.has_disk(&self.st, n, v) && !equal.has(n) && !evicted.has(n)
                || !self.roster_allows_unfence(n, v) && n != self.me
                || equal.has(n) && !self.marked_by(n, v).and(equal).is_empty()
        };
        !self.retired_voters(v, newest).is_empty()
            || !self.applicant(v).and(newest.holders.not()).is_empty()
            || !self.outsiders(v).and(newest.holders).is_empty()
            || self.a_command_waits(v)
            || self.a_read_waits(v) && self.holders_need_steward(v, newest)
            || self.present(&self.st, v).iter().any(|n| self.incarnation(&self.st, n, v) != 0 && needs(n))
    }

    // ----- the election -----

    /// Passes each present node's latest answer to the candidate or owner. Doing so twice changes nothing.
    fn take_replies(&mut self, v: VolumeNr) {
        let Some(term) = self.leadership(v).map(|lead| lead.term) else { return };
        for n in self.present(&self.st, v).iter() {
            let (reply, incarnation) = (self.voter_of(n, v), self.incarnation(&self.st, n, v));
            let confirmed = self.seat(n, v).and_then(|seat| seat.confirmed);
            let ours =
                confirmed.filter(|sent| sent.order.term == term && sent.order.incarnation == incarnation);
            let Some(request) = ours.and_then(|sent| sent.request).filter(|_| incarnation != 0) else {
                continue;
            };
            self.update_lead(v, |lead| {
                if reply.promised() == Some(term) {
                    lead.incarnations.insert(n, incarnation);
                    lead.admitting = lead.admitting.without(n);
                }
                match &mut lead.office {
                    Office::Candidate(candidate) => candidate.handle(n, request, &reply),
                    Office::Owner(owner) => owner.handle(n, &reply),
                }
            });
        }
        let fenced = self.fenced(v);
        self.update_lead(v, |lead| {
            if let Office::Owner(owner) = &mut lead.office {
                owner.decide(fenced);
            }
        });
    }

    fn elect(&mut self, v: VolumeNr, newest: Roster) {
        let Some(Office::Candidate(candidate)) = self.leadership(v).map(|lead| lead.office) else { return };
        // A holder that has not promised is left out of the new roster.
        let usable = self.usable_holders(v, newest);
        let awaited = usable.filter(|n| candidate.request(n).is_some());
        if !awaited.and(self.silent(v).not()).is_empty() || self.awaits_complete_node(&self.st) {
            return;
        }
        match candidate.elect(self.fenced(v)) {
            Ok(owner) if !owner.roster().holders.and(usable).is_empty() => {
                self.inherit_ancestry(v, candidate);
                self.update_lead(v, |lead| lead.office = Office::Owner(owner));
                self.update_agreement(v, |a| a.used |= a.continues.take().is_some());
            }
            Err(NotElected::Deposed) => self.step_down(v, REPLACED),
            Ok(_) | Err(NotElected::NoQuorum | NotElected::NoHolder(_)) => {}
        }
    }

    pub(super) fn answer_timeout(&self) -> Duration {
        self.conns.values().map(|c| c.net.timeout).max().unwrap_or_else(|| NetConfig::default().timeout)
    }

    /// The present nodes that have owed an answer for longer than `timeout`. Nothing waits for them if it can be avoided.
    pub(super) fn silent(&mut self, v: VolumeNr) -> NodeMask {
        let timeout = self.answer_timeout();
        let owing = self.present(&self.st, v).iter().filter_map(|n| Some((n, self.seat(n, v)?.owes_since?)));
        let owing: Vec<(NodeId, Time)> = owing.collect();
        owing.into_iter().filter(|(_, since)| self.has_come(v, *since + timeout)).map(|(n, _)| n).collect()
    }

    /// What a node is to do. Without a leadership, the order only cancels earlier ones.
    pub(super) fn order_for(&self, n: NodeId, v: VolumeNr) -> (Option<Request>, RosterOrder) {
        let incarnation = self.incarnation(&self.st, n, v);
        let Some(lead) = self.leadership(v).filter(|_| incarnation != 0) else { return Default::default() };
        let request = match lead.office {
            Office::Candidate(candidate) => candidate.request(n),
            Office::Owner(owner) => owner.request(n, |holder| self.is_whole_holder(holder, v, owner)),
        };
        // With nothing new to ask, the last request stands.
        let last = self.seat(n, v).and_then(|seat| seat.sent).filter(|sent| sent.order.term == lead.term);
        let last = last.filter(|sent| sent.order.incarnation == incarnation).and_then(|sent| sent.request);
        let request = request.or(last).unwrap_or(Request::Promise { term: lead.term, seen: None });
        let (mut flags, roster) = match request {
            Request::Promise { .. } => (OrderFlags::PROMISE, None),
            Request::Record(roster) => (OrderFlags::empty(), Some(roster)),
            Request::Admit(roster) => (OrderFlags::ADMIT, Some(roster)),
        };
        flags.set(OrderFlags::LEASE, self.agreement(v).is_some_and(|a| self.now < a.reads_until));
        let source = lead.sources.get(&n).copied().unwrap_or(n);
        let targets = lead.targets_of(source);
        let order = RosterOrder {
            serial: 0,
            incarnation,
            flags,
            term: lead.term,
            roster,
            current: lead.current().or(lead.learners.following),
            source: source.mask().and(lead.current()),
            targets,
            closing: targets.filter(|n| matches!(lead.rounds.get(&n), Some(Round::Numbered(_)))),
            round: lead.round,
        };
        (Some(request), order)
    }

    pub(super) fn annex_of(&self, n: NodeId, v: VolumeNr, order: &RosterOrder) -> RosterAnnex {
        let Some(lead) = self.leadership(v).filter(|_| order.incarnation != 0) else {
            return RosterAnnex::default();
        };
        let ancestry = lead.steps.filter(|_| order.roster.is_some()).map(|steps| steps.ancestry);
        let backlog = self.seat(n, v).map(|seat| seat.backlog).unwrap_or_default();
        RosterAnnex {
            ancestry,
            size: lead.equal_size,
            backlog_seconds: backlog.seconds,
            backlog_bytes: backlog.bytes,
            ..RosterAnnex::default()
        }
    }

    /// The holders that are present with a record and a whole disk, and have not resigned.
    pub(super) fn whole_holders(&self, s: &crate::state::State, v: VolumeNr, roster: Roster) -> NodeMask {
        roster
            .holders
            .and(self.votes(s, v))
            .filter(|n| self.disk_of(s, n, v) > DiskState::Inconsistent && !self.has_resigned(n, v))
    }
}
