//! Which nodes vote, which holders are current, and which are removed.
//!
//! A proposal is made only if the present nodes can decide it. A lost holder therefore stays one while there is no quorum,
//! and may be the one to continue with.

use super::situation::{Action, Effects, Situation, wanted_voters};
use super::state::{Inquiry, Leader, Office};
use crate::condition::Condition;
use crate::nodes::{NodeId, NodeMask};
use crate::owner::{Owner, Refused};
use crate::voter::Voter;

/// Losses.
impl Leader {
    /// The nodes that are gone, have restarted, or obey another term. The caller asks after every change, before any request
    /// can complete. For a present node, `state` returns its incarnation, its record, and whether its disk is whole.
    #[must_use]
    pub fn lost(&self, state: impl Fn(NodeId) -> Option<(u64, Voter, bool)>) -> NodeMask {
        let is_lost = |n: NodeId, then: u64| {
            state(n).is_none_or(|(incarnation, voter, is_whole)| {
                incarnation != then
                    || voter.promised() > Some(self.term)
                    || self.current().has(n) && !is_whole
            })
        };
        self.incarnations.iter().filter(|(n, then)| is_lost(**n, **then)).map(|(n, _)| *n).collect()
    }

    /// The node may lack a write from now on.
    pub fn lose(&mut self, n: NodeId, s: &Situation, fx: &mut Effects) {
        self.note_unflushed(n, s);
        // The next current holder may lack a write that the learners were sent.
        self.release_learners(if self.current() == n.mask() { s.remote } else { s.remote.and(n.mask()) }, fx);
        self.incarnations.remove(&n);
        (self.admitting, self.targets, self.survey) =
            (self.admitting.without(n), self.targets.without(n), None);
        self.source.take_if(|source| *source == n);
        for m in self.targets_of(n).with(n).iter() {
            self.sources.remove(&m);
            self.rounds.remove(&m);
            if let Office::Owner(owner) = &mut self.office {
                owner.restarted(m);
            }
        }
        fx.actions.push(Action::Repeat);
    }

    /// The node is about to cease to be current.
    fn note_unflushed(&mut self, n: NodeId, s: &Situation) {
        if let Some(incarnation) =
            self.incarnations.get(&n).filter(|_| s.unflushed.and(self.current()).has(n))
        {
            self.exposed.insert(n, *incarnation);
        }
    }
}

/// Changes of the roster.
impl Leader {
    /// Applies a change to the owner, unless it is refused or the reachable voters could not decide the result.
    pub(super) fn propose(
        &mut self,
        s: &Situation,
        change: impl FnOnce(&mut Owner) -> Result<(), Refused>,
    ) -> bool {
        let Office::Owner(before) = self.office else { return false };
        let mut owner = before;
        let applies = change(&mut owner).is_ok()
            && (owner.roster().version == before.roster().version
                || owner.can_decide(s.reachable(), s.fenced));
        if applies {
            // A holder that is removed stays one if the proposal is never decided.
            before.current().and(owner.current().not()).iter().for_each(|n| self.note_unflushed(n, s));
            self.office = Office::Owner(owner);
        }
        applies
    }

    pub(super) fn tend_holders(&mut self, s: &Situation, fx: &mut Effects) {
        self.tend_voters(s);
        self.make_holders_current(s, fx);
        self.remove_holders(s, fx);
        self.tend_growth(s, fx);
    }

    fn tend_voters(&mut self, s: &Situation) {
        let Some(roster) = self.owner().map(Owner::roster) else { return };
        for n in s.present.and(self.admitting.not()).iter() {
            let member = s.of(n);
            if member.incarnation != 0 && member.voter.0.is_none() && self.propose(s, |owner| owner.admit(n))
            {
                self.admitting = self.admitting.with(n);
                self.incarnations.insert(n, member.incarnation);
            }
        }
        // A new node is admitted first, so that it raises the majority only when it can vote.
        if let Some(n) =
            s.reachable().and(wanted_voters(s.site, s.clients)).and(roster.voters.not()).iter().next()
        {
            self.propose(s, |owner| owner.set_voter(n, true));
        } else if let Some(n) = s.retired_voters(roster).iter().next() {
            self.propose(s, |owner| owner.set_voter(n, false));
        }
    }

    /// The serial from which answers show every difference between disks; `None` while writes are unsettled.
    pub(super) fn survey(&mut self, s: &Situation, fx: &mut Effects) -> Option<u64> {
        match *self.survey.get_or_insert(Inquiry::Settling(s.position)) {
            Inquiry::Asked(serial) => Some(serial),
            Inquiry::Settling(position)
                if Condition::SurveyOnlySettled.met(fx.has_settled(s.unsettled, position)) =>
            {
                let serial = fx.confirm();
                self.survey = Some(Inquiry::Asked(serial));
                self.first_survey.get_or_insert(serial);
                Some(serial)
            }
            Inquiry::Settling(_) => {
                fx.actions.push(Action::HurryLearners);
                None
            }
        }
    }

    /// A holder becomes current if it is the first, or equal to the source. One that differs is removed, to be resynced.
    fn make_holders_current(&mut self, s: &Situation, fx: &mut Effects) {
        let Office::Owner(owner) = self.office else { return };
        let waiting = s.whole_holders(owner.roster()).and(s.reachable()).and(owner.current().not());
        self.source = owner.current().iter().min_by_key(|n| *n != s.me);
        if waiting.is_empty() {
            self.survey = None;
            return;
        }
        let Some(serial) = self.survey(s, fx) else { return };
        let has_answered = |n| {
            self.incarnations.contains_key(&n)
                && Condition::CompareOnlySurveyed
                    .met(s.of(n).answer.is_some_and(|answer| answer.serial >= serial))
        };
        if !waiting.iter().chain(self.source).all(has_answered) {
            return;
        }
        let Some(source) = self.source.or_else(|| self.best_holder(s, waiting)) else { return };
        if !owner.current().has(source) {
            if !self.propose(s, |owner| owner.resume(source)) {
                return;
            }
            self.equal_size = s.of(source).size;
        }
        for n in waiting.without(source).iter() {
            if Condition::CurrentOnlyIfEqual.met(!s.differ(n, source)) {
                self.propose(s, |owner| owner.resync(source, n).and_then(|()| owner.resynced(n)));
            } else {
                self.propose(s, |owner| owner.remove(n));
            }
        }
        let current = self.current();
        self.exposed.retain(|n, _| !current.has(*n));
        self.source = Some(source);
        if self.owner().is_some_and(|owner| current.contains(owner.roster().holders.and(waiting))) {
            self.survey = None;
        }
    }

    /// A holder that has kept its cache has unflushed writes that the others may lack. The own disk is faster than a peer's.
    fn best_holder(&self, s: &Situation, holders: NodeMask) -> Option<NodeId> {
        let leaving = s.evicted.or(s.outsiders);
        holders
            .and(self.lossy(s).not())
            .iter()
            .min_by_key(|n| (s.crashed.has(*n), leaving.has(*n), *n != s.me))
    }

    /// Removes the holders that requests would wait for, and those that are about to leave.
    fn remove_holders(&mut self, s: &Situation, fx: &mut Effects) {
        let Office::Owner(owner) = self.office else { return };
        let able = s.whole_holders(owner.roster()).and(s.reachable()).and(s.evicted.not());
        let wanted = able.and(s.outsiders.not());
        let staying = if owner.current().and(wanted).is_empty() { able } else { wanted };
        if owner.current().and(staying).is_empty() || s.awaits_complete_node {
            return;
        }
        // A steward has no requests, so an absent holder misses nothing. But it may differ from what a reader gets.
        let concerned =
            if s.is_primary || s.read_waits { owner.roster().holders } else { s.present.or(s.remote) };
        for n in owner.roster().holders.and(concerned).and(staying.not()).iter() {
            self.remove_holder(n, s, fx);
        }
    }

    fn remove_holder(&mut self, n: NodeId, s: &Situation, fx: &mut Effects) {
        let was_current = self.current().has(n);
        if self.propose(s, |owner| owner.remove(n)) && was_current {
            self.lose(n, s, fx);
        }
    }

    /// After a resize, waits until the added space is copied, and then lets the holders clear their marks for each other.
    fn tend_growth(&mut self, s: &Situation, fx: &mut Effects) {
        let Some(source) = self.source else { return };
        let (current, size) = (self.current(), s.of(source).size);
        if size > self.equal_size {
            self.release_learners(s.remote, fx);
            let waiting =
                current.filter(|n| (1..size).contains(&s.of(n).size) || source == s.me && s.growing.has(n));
            let differing = current.and(s.of(source).differs).and(waiting.not());
            differing.iter().for_each(|n| self.remove_holder(n, s, fx));
            if !waiting.or(differing).is_empty() {
                return;
            }
        }
        self.equal_size = size;
    }
}
