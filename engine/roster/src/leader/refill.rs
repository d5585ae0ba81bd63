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

use super::situation::{Action, Effects, Situation};
use super::state::{Inquiry, Leader, Office};
use crate::condition::Condition;
use crate::nodes::NodeId;
use crate::owner::Owner;

impl Leader {
    pub(super) fn tend_targets(&mut self, s: &Situation, fx: &mut Effects) {
        let Some(roster) = self.owner().map(Owner::roster) else { return };
        let stale =
            roster.voters.and(roster.holders.or(s.remote).not()).or(self.tend_learners(s, roster, fx));
        let removed = if Condition::OverwriteOnlyIfDecided.met(roster.decided) {
            stale
        } else {
            stale.and(self.targets)
        };
        let willing = removed.and(s.reachable()).and(s.attached).and(s.evicted.not());
        let targets = willing.filter(|n| self.source.is_some() && self.incarnations.contains_key(&n));
        let dropped = self.targets.and(targets.not());
        self.release_learners(dropped.and(s.remote), fx);
        dropped.iter().for_each(|n| self.abort_round(n));
        self.targets = targets;
        self.sources.retain(|target, _| targets.has(*target));
        let size = self.current().iter().map(|n| s.of(n).size).max().unwrap_or(0);
        if std::mem::replace(&mut self.round_size, size) != size {
            targets.iter().for_each(|n| self.abort_round(n));
        }
        for n in targets.iter() {
            let Some(source) = self.source_for(n, s) else { continue };
            if self.sources.insert(n, source) != Some(source) {
                self.abort_round(n);
            }
            self.tend_round(n, source, s, fx);
        }
    }

    /// A current holder that the target reaches; if possible, the one that it has.
    fn source_for(&self, target: NodeId, s: &Situation) -> Option<NodeId> {
        let preferred = self.sources.get(&target).copied().into_iter().chain(self.source);
        let candidates = preferred.chain(self.current().iter()).filter(|n| self.current().has(*n));
        candidates.min_by_key(|n| !s.of(target).sources.has(*n))
    }

    fn tend_round(&mut self, n: NodeId, source: NodeId, s: &Situation, fx: &mut Effects) {
        let (filled, is_whole, learns) = (s.of(n).filled, s.whole.has(n), s.remote.has(n));
        let awaits_size = (1..self.round_size).contains(&s.of(source).size);
        if s.drained.has(n) && !awaits_size && !is_whole && self.feeds(n, || s.receptive.has(n)) {
            self.rounds.entry(n).or_insert(Inquiry::Settling(s.position));
        }
        match self.rounds.get(&n).copied() {
            Some(Inquiry::Asked(number)) if filled >= number && is_whole => {
                if learns || self.propose(s, |owner| owner.resynced(n)) {
                    self.end_refill(n);
                    self.exposed.remove(&n);
                    self.following = self.following.or(s.remote.and(n.mask()));
                }
            }
            // It has ended its resync for an earlier round, or is a learner that has more to fetch.
            Some(_) if filled != 0 || learns && !is_whole && !s.drained.has(n) => self.abort_round(n),
            Some(Inquiry::Settling(position))
                if !Condition::CloseOnlySettled.met(fx.has_settled(s.unsettled, position)) =>
            {
                if !learns {
                    fx.actions.push(Action::HurryLearners);
                }
            }
            Some(Inquiry::Settling(_)) => {
                if learns || self.propose(s, |owner| owner.resync(source, n)) {
                    self.round = fx.serial();
                    self.rounds.insert(n, Inquiry::Asked(self.round));
                }
            }
            Some(Inquiry::Asked(_)) | None => {}
        }
    }

    fn abort_round(&mut self, n: NodeId) {
        self.rounds.remove(&n);
        if let Office::Owner(owner) = &mut self.office {
            owner.abort_resync(n);
        }
    }
}
