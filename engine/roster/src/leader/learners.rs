//! How the owner feeds the replicas of other sites.
//!
//! A learner is resynced like any target, and then *follows*: it is sent every write, and applies them epoch by epoch. Its disk
//! is then what the volume would be after a power failure at some earlier time. **A whole learner never gets a write after
//! one that it has missed.** So the owner releases a learner that misses one, and feeds it again only once its disk is known
//! to be Inconsistent, which is after it has kept the old image.

use super::situation::{Effects, Situation};
use super::state::Leader;
use crate::nodes::NodeMask;
use crate::owner::Owner;
use crate::roster::Roster;

impl Leader {
    /// Stops feeding these nodes of other sites.
    pub fn release_learners(&mut self, nodes: NodeMask, fx: &mut Effects) {
        for n in self.targets.or(self.following).and(nodes).iter() {
            self.end_refill(n);
            self.following = self.following.without(n);
            self.released.insert(n, fx.confirm());
        }
    }

    /// Decides which learners follow, and returns those that need a resync.
    pub(super) fn tend_learners(&mut self, s: &Situation, roster: Roster, fx: &mut Effects) -> NodeMask {
        let willing = s.remote.and(self.promised()).and(roster.holders.or(s.evicted).or(s.congested).not());
        let ready = willing.filter(|n| {
            let awaited = self.released.get(&n).or(self.first_survey.as_ref());
            awaited.is_some_and(|serial| s.of(n).carried_out >= *serial)
                && self.source.is_some_and(|source| s.of(source).size == self.equal_size)
        });
        // Only the own bitmap has the writes that this Primary has issued since the survey.
        let is_equal = |n| self.source == Some(s.me) && !self.released.contains_key(&n) && !s.differ(n, s.me);
        let equal = s.resting.and(self.targets.not()).filter(is_equal);
        let next = ready.and(self.following.and(s.whole).or(equal));
        let ended = self.following.and(next.not());
        self.release_learners(ended, fx);
        self.following = next;
        ready.and(next.or(ended).not())
    }

    /// Makes the applicant a voter, and then a holder. A learner that follows has flushed every write once they are settled.
    pub(super) fn hand_over(&mut self, s: &Situation, fx: &mut Effects) {
        let Some(n) = s.applicant.and(self.following).and(s.up_to_date).iter().next() else { return };
        let Some((source, roster)) = self.source.zip(self.owner().map(Owner::roster)) else { return };
        if !fx.has_settled(s.unsettled, s.position) {
            return;
        }
        if !roster.voters.has(n) {
            self.propose(s, |owner| owner.set_voter(n, true));
        } else if roster.decided
            && self.propose(s, |owner| owner.resync(source, n).and_then(|()| owner.resynced(n)))
        {
            self.release_learners(n.mask(), fx);
        }
    }
}
