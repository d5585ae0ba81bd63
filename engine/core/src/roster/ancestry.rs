//! Keeps the [`Ancestry`]: the owner extends it, and the voters store it.

use super::lead::Lead;
use super::witness::SERIAL_INTERVAL;
use crate::core::Core;
use crate::types::{NodeId, Time, VolumeNr};
use palisade_roster::{Ancestry, Candidate, Ledger, Roster, Version};
use palisade_wire::ReportFlags;

/// An owner's ancestry, and what its last step stands for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Steps {
    pub ancestry: Ancestry,
    /// The last proposal that has its step.
    proposal: Option<Version>,
    /// The last proposal whose step is confirmed.
    decision: Option<Version>,
    /// Sectors written by the time of the last step.
    written: u64,
    /// When to look for writes since then.
    due: Time,
}

impl Core {
    pub(super) fn ancestry_of(&self, n: NodeId, v: VolumeNr) -> Option<Ancestry> {
        if n == self.me { self.vote(v)?.stored.ancestry } else { self.seat(n, v)?.annex.ancestry }
    }

    /// A new owner continues the longest ancestry that its electors have for the newest roster. Only a holder is sure to have
    /// every confirmed step, so a new ancestry begins if one of them keeps none.
    pub(super) fn inherit_ancestry(&mut self, v: VolumeNr, candidate: Candidate) {
        let Some(base) = candidate.newest() else { return };
        let electors = self.present(&self.st, v).filter(|n| self.has_recorded(n, v, base));
        let is_complete = electors.and(base.holders).iter().all(|n| self.ancestry_of(n, v).is_some());
        let longest = electors.iter().filter_map(|n| self.ancestry_of(n, v)).max_by_key(Ancestry::steps);
        let ancestry = match longest {
            Some(longest) if is_complete => longest,
            Some(longest) => longest.restarted(self.rng.next_u64()),
            None => Ancestry::new(self.rng.next_u64()),
        };
        let steps = Steps { ancestry, proposal: None, decision: None, written: 0, due: self.now };
        self.update_lead(v, |lead| lead.steps = Some(steps));
    }

    /// Takes a step for a new proposal or for recent writes, and confirms the last one.
    pub(super) fn tend_ancestry(&mut self, v: VolumeNr) {
        let Some((lead, d)) = self.leadership(v).zip(self.devs.get(&v)) else { return };
        let Some((mut steps, roster)) = lead.steps.zip(lead.owner().map(|owner| owner.roster())) else {
            return;
        };
        let (serves, written) = (lead.serves, d.own_written_sectors);
        let has_written = steps.proposal.is_some() && written != steps.written;
        // After a demotion at once, so that a clean shutdown leaves no write without a step.
        let is_due = steps.ancestry.is_confirmed() && (!serves || self.now >= steps.due);
        if steps.proposal != Some(roster.version) || has_written && is_due {
            steps.ancestry.advance(roster.version.term, roster.holders);
            if serves || has_written {
                steps.ancestry.mark_written();
            }
            (steps.proposal, steps.written) = (Some(roster.version), written);
        } else if roster.decided && (steps.decision != steps.proposal || self.holders_have(v, roster, &steps))
        {
            steps.ancestry.confirm(roster.holders);
            steps.decision = steps.proposal;
        }
        if serves && self.has_come(v, steps.due) {
            steps.due = self.now + SERIAL_INTERVAL;
            self.has_come(v, steps.due);
        }
        self.update_lead(v, |lead| lead.steps = Some(steps));
    }

    /// Every holder that keeps an ancestry has the last step on stable storage.
    fn holders_have(&self, v: VolumeNr, roster: Roster, steps: &Steps) -> bool {
        let has = |n| {
            self.ancestry_of(n, v).is_some_and(|stored| stored.latest() == steps.ancestry.latest())
                && self.reports(n, v, ReportFlags::ANCESTRY_STORED)
        };
        roster.holders.and(self.peers_without_annex().not()).iter().all(has)
    }

    /// Whether a demoted Primary has yet to take or confirm the step for its last writes, and can.
    pub(super) fn owes_step(&self, v: VolumeNr) -> bool {
        let can_confirm = |lead: &&Lead| lead.owner().is_some_and(|owner| owner.is_serving());
        let steps = self.leadership(v).filter(can_confirm).and_then(|lead| lead.steps.as_ref());
        steps.zip(self.devs.get(&v)).is_some_and(|(steps, d)| {
            !steps.ancestry.is_confirmed() || steps.written != d.own_written_sectors
        })
    }

    /// Stores the steps that the owner has taken under the recorded roster. No answer waits for that, and a state file gets
    /// them with its next write.
    pub(super) fn follow_ancestry(&mut self, v: VolumeNr, ancestry: Option<Ancestry>) {
        let Some(vote) = self.vote_mut(v) else { return };
        let Some(ledger) = vote.ledger.filter(|ledger| ledger.ancestry != ancestry) else { return };
        let ledger = Some(Ledger { ancestry, ..ledger });
        if vote.in_file {
            vote.ledger = ledger;
        } else {
            self.write_ledger(v, ledger);
        }
    }
}
