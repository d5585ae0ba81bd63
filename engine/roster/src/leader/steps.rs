//! When an owner extends the [`Ancestry`].

use super::situation::Situation;
use crate::ancestry::Ancestry;
use crate::roster::{Roster, Term, Version};

/// An owner's ancestry, and what its last step stands for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Steps {
    pub ancestry: Ancestry,
    /// The last proposal that has its step.
    proposal: Option<Version>,
    /// The last proposal whose step is confirmed.
    decision: Option<Version>,
    /// [`Situation::written`] at the last step.
    written: u64,
}

impl Steps {
    /// A new owner continues the longest ancestry that its electors have for the roster that it has found. Only a holder is sure
    /// to have every confirmed step, so a new ancestry begins if one of them keeps none.
    pub fn inherit(s: &Situation, base: Roster, term: Term) -> Self {
        let electors =
            s.present.filter(|n| s.of(n).voter.roster().is_some_and(|r| r.version == base.version));
        let is_complete = electors.and(base.holders).iter().all(|n| s.of(n).ancestry.is_some());
        let random = term.promotion ^ term.promotion >> 32 ^ term.round;
        let ancestry = match electors.iter().filter_map(|n| s.of(n).ancestry).max_by_key(Ancestry::steps) {
            Some(longest) if is_complete => longest,
            Some(longest) => longest.restarted(random),
            None => Ancestry::new(random),
        };
        Self { ancestry, proposal: None, decision: None, written: 0 }
    }

    /// Takes a step for a new proposal or for recent writes, or confirms the last one.
    pub fn advance(&mut self, s: &Situation, roster: Roster, serves: bool, is_time: bool) {
        let has_written = self.proposal.is_some() && s.written != self.written;
        // After a demotion at once, so that a clean shutdown leaves no write without a step.
        let is_due = self.ancestry.is_confirmed() && (!serves || is_time);
        if self.proposal != Some(roster.version) || has_written && is_due {
            self.ancestry.advance(roster.version.term, roster.holders);
            if serves || has_written {
                self.ancestry.mark_written();
            }
            (self.proposal, self.written) = (Some(roster.version), s.written);
        } else if roster.decided && (self.decision != self.proposal || self.is_on_holders(s, roster)) {
            self.ancestry.confirm(roster.holders);
            self.decision = self.proposal;
        }
    }

    fn is_on_holders(&self, s: &Situation, roster: Roster) -> bool {
        let has =
            |n| s.of(n).ancestry.as_ref().is_some_and(|stored| stored.latest() == self.ancestry.latest());
        s.ancestry_stored.filter(has).or(s.without_ancestry).contains(roster.holders)
    }

    /// Whether some writes have no confirmed step.
    pub fn lag(&self, written: u64) -> bool {
        !self.ancestry.is_confirmed() || self.written != written
    }
}
