//! How a term begins, and when it has to end.

use super::situation::{Effects, Situation};
use super::state::{Leader, Office};
use super::steps::Steps;
use crate::candidate::{Candidate, NotElected};
use crate::nodes::NodeMask;
use crate::roster::{Roster, Term};

/// Why a node must cease to lead. If it has users, it fails their I/O until it is demoted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unfit {
    /// Another node has led since.
    Replaced,
    /// No holder is sure to have the writes that it has completed and not flushed.
    LostWrites,
}

/// What a step has meant for the term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Nothing.
    Continues,
    /// The candidate has become the owner.
    Elected,
}

impl Leader {
    /// Starts an election. `has_users`: they have seen this Primary's data, and must never see another's.
    #[must_use]
    pub fn stand(
        previous: Option<Self>,
        term: Term,
        has_users: bool,
        s: &Situation,
        fx: &mut Effects,
    ) -> Self {
        let candidate =
            if has_users || !s.is_primary { Candidate::renewing(term) } else { Candidate::new(term) };
        let mut leader = Self::new(candidate, s.is_primary);
        if let Some(mut previous) = previous {
            previous.current().iter().for_each(|n| previous.lose(n, s, fx));
            leader.exposed = previous.exposed;
        }
        // Then the promises are the survey's answers too.
        leader.survey(s, fx);
        leader
    }

    /// Whether this node may still lead, now that it knows of the `newest` roster.
    ///
    /// # Errors
    /// Why not.
    pub fn review(&self, s: &Situation, newest: Roster, has_users: bool) -> Result<(), Unfit> {
        let term = newest.version.term;
        // A steward writes nothing, but it may have kept a disk that lacks unflushed writes.
        let is_unharmed = self.term.same_tenure(term) && self.exposed.keys().all(|n| *n == s.me);
        if self.term.promotion != term.promotion
            && if has_users { !is_unharmed } else { self.owner().is_some() }
        {
            return Err(Unfit::Replaced);
        }
        let lossy = self.lossy(s).and(newest.holders);
        let whole = s.whole.and(s.resigned.not()).filter(|n| s.of(n).voter.0.is_some());
        // An absent holder may still return with the writes.
        let suppliers = newest.holders.and(lossy.not()).and(whole.or(s.present.not()));
        if has_users && !lossy.is_empty() && suppliers.is_empty() { Err(Unfit::LostWrites) } else { Ok(()) }
    }

    /// The disks that [have lost writes](Self::has_lost_writes).
    pub(super) fn lossy(&self, s: &Situation) -> NodeMask {
        s.attached.filter(|n| self.has_lost_writes(n, || s.of(n).incarnation))
    }

    /// Whether it has to stand again: a voter has promised a higher term, a steward was promoted, or the term rests on a roster
    /// that at most absent nodes have recorded.
    #[must_use]
    pub fn needs_term(&self, s: &Situation, newest: Roster) -> bool {
        let is_stuck = match &self.office {
            Office::Candidate(candidate) => {
                candidate.newest().is_some_and(|seen| seen.version > newest.version)
            }
            Office::Owner(owner) => owner.is_stuck(s.votes, s.whole_holders(owner.roster()), s.fenced),
        };
        is_stuck || self.term < s.highest_term(newest) || s.is_primary && !self.serves
    }

    /// Does whatever the situation calls for. [`Self::lose`] has been called for every [lost](Self::lost) node.
    ///
    /// # Errors
    /// The election has shown that this node was replaced.
    pub fn step(&mut self, s: &Situation, newest: Roster, fx: &mut Effects) -> Result<Outcome, Unfit> {
        self.take_replies(s);
        let outcome = self.elect(s, newest)?;
        if self.owner().is_some() {
            self.tend_ancestry(s, s.step_is_due);
            self.tend_holders(s, fx);
            self.tend_targets(s, fx);
            self.hand_over(s, fx);
            self.tend_ancestry(s, false);
        }
        Ok(outcome)
    }

    fn tend_ancestry(&mut self, s: &Situation, is_time: bool) {
        if let (Some(steps), Office::Owner(owner)) = (&mut self.steps, &self.office) {
            steps.advance(s, owner.roster(), self.serves, is_time);
        }
    }

    /// Passes each present node's latest answer to the candidate or owner. Doing so twice changes nothing.
    fn take_replies(&mut self, s: &Situation) {
        for n in s.present.iter() {
            let member = s.of(n);
            let ours = member.answer.filter(|a| a.term == self.term && a.incarnation == member.incarnation);
            let Some(request) = ours.and_then(|a| a.request).filter(|_| member.incarnation != 0) else {
                continue;
            };
            if member.voter.promised() == Some(self.term) {
                self.incarnations.insert(n, member.incarnation);
                self.admitting = self.admitting.without(n);
            }
            match &mut self.office {
                Office::Candidate(candidate) => candidate.handle(n, request, &member.voter),
                Office::Owner(owner) => owner.handle(n, &member.voter),
            }
        }
        if let Office::Owner(owner) = &mut self.office {
            owner.decide(s.fenced);
        }
    }

    fn elect(&mut self, s: &Situation, newest: Roster) -> Result<Outcome, Unfit> {
        let Office::Candidate(candidate) = self.office else { return Ok(Outcome::Continues) };
        // A holder that has not promised is left out of the new roster.
        let usable = s.whole_holders(newest).and(self.lossy(s).not());
        if !candidate.promised.or(s.silent).contains(usable) || s.awaits_complete_node {
            return Ok(Outcome::Continues);
        }
        match candidate.elect(s.fenced) {
            Ok(owner) if !owner.roster().holders.and(usable).is_empty() => {
                self.steps = Some(Steps::inherit(s, owner.base, self.term));
                self.office = Office::Owner(owner);
                Ok(Outcome::Elected)
            }
            Err(NotElected::Deposed) => Err(Unfit::Replaced),
            Ok(_) | Err(NotElected::NoQuorum | NotElected::NoHolder(_)) => Ok(Outcome::Continues),
        }
    }
}
