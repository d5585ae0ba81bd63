//! The owner's policy: which nodes vote, which holders are current, and which are removed.
//!
//! A proposal is made only if the present nodes can decide it. A lost holder therefore stays one while there is no quorum,
//! and may be the one to continue with.

use super::lead::{Office, Survey};
use crate::core::Core;
use crate::state::State;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Owner, Refused, Roster};
use palisade_wire::ReportFlags;
use palisade_wire::enums::DiskState;

impl Core {
    // ----- losses -----

    /// Ceases to count on each node that is gone, has restarted, or obeys another term. This runs at once after every change,
    /// before any request can complete.
    pub(crate) fn note_losses(&mut self, v: VolumeNr) {
        let Some(lead) = self.leadership(v) else { return };
        let present = self.present(&self.st, v);
        let is_lost = |n: NodeId, incarnation: u64| {
            !present.has(n)
                || self.incarnation(&self.st, n, v) != incarnation
                || self.voter_of(n, v).promised().is_some_and(|promised| promised > lead.term)
                || lead.current().has(n) && self.disk_of(&self.st, n, v) <= DiskState::Inconsistent
        };
        let lost: NodeMask =
            lead.incarnations.iter().filter(|(n, i)| is_lost(**n, **i)).map(|(n, _)| *n).collect();
        lost.iter().for_each(|n| self.lose(n, v));
    }

    /// The node may lack a write from now on.
    pub(crate) fn lose(&mut self, n: NodeId, v: VolumeNr) {
        self.note_unflushed(n, v);
        // The next current holder may lack a write that the learners were sent.
        let is_last = self.leadership(v).is_some_and(|lead| lead.current() == n.mask());
        self.release_learners(v, if is_last { self.remote() } else { n.mask() });
        self.update_lead(v, |lead| {
            lead.incarnations.remove(&n);
            (lead.admitting, lead.targets, lead.survey) =
                (lead.admitting.without(n), lead.targets.without(n), None);
            lead.source.take_if(|source| *source == n);
            let aborted = lead.targets_of(n);
            lead.sources.retain(|target, _| !aborted.with(n).has(*target));
            for m in aborted.with(n).iter() {
                lead.rounds.remove(&m);
                if let Office::Owner(owner) = &mut lead.office {
                    owner.restarted(m);
                }
            }
        });
        self.roster_due(v);
    }

    /// The node is about to cease to be current. See [`super::Lead::exposed`].
    fn note_unflushed(&mut self, n: NodeId, v: VolumeNr) {
        let unflushed = match n == self.me {
            true => self.agreement(v).is_some_and(|a| a.written > a.flushed),
            false => self.writes.of(v).any(|r| r.completed && r.is_unconfirmed(n)),
        };
        self.update_lead(v, |lead| {
            if let Some(incarnation) =
                lead.incarnations.get(&n).filter(|_| unflushed && lead.current().has(n))
            {
                lead.exposed.insert(n, *incarnation);
            }
        });
    }

    // ----- changes of the roster -----

    /// Applies a change to the owner, unless it is refused or the `reachable` voters could not decide the result.
    pub(super) fn propose(
        &mut self,
        v: VolumeNr,
        reachable: NodeMask,
        change: impl FnOnce(&mut Owner) -> Result<(), Refused>,
    ) -> bool {
        let Some(before) = self.owner(v) else { return false };
        let mut owner = before;
        let proposes = |owner: &Owner| owner.roster().version != before.roster().version;
        let applies =
            change(&mut owner).is_ok() && (!proposes(&owner) || owner.can_decide(reachable, self.fenced(v)));
        if applies {
            // A holder that is removed stays one if the proposal is never decided.
            before.current().and(owner.current().not()).iter().for_each(|n| self.note_unflushed(n, v));
            self.update_lead(v, |lead| lead.office = Office::Owner(owner));
        }
        applies
    }

    /// The voters that can answer.
    pub(super) fn reachable_votes(&mut self, v: VolumeNr) -> NodeMask {
        self.votes(&self.st, v).and(self.silent(v).not())
    }

    pub(super) fn tend_holders(&mut self, v: VolumeNr) {
        if self.owner(v).is_some() {
            let reachable = self.reachable_votes(v);
            self.tend_voters(v, reachable);
            self.make_holders_current(v, reachable);
            self.remove_holders(v, reachable);
            self.tend_growth(v, reachable);
        }
    }

    fn tend_voters(&mut self, v: VolumeNr, reachable: NodeMask) {
        let Some((roster, admitting)) =
            self.owner(v).map(|o| o.roster()).zip(self.leadership(v).map(|l| l.admitting))
        else {
            return;
        };
        for n in self.present(&self.st, v).and(admitting.not()).iter() {
            let incarnation = self.incarnation(&self.st, n, v);
            let blank = incarnation != 0 && self.voter_of(n, v).0.is_none();
            if blank && self.propose(v, reachable, |owner| owner.admit(n)) {
                self.update_lead(v, |lead| {
                    lead.admitting = lead.admitting.with(n);
                    lead.incarnations.insert(n, incarnation);
                });
            }
        }
        // A new node is admitted first, so that it raises the majority only when it can vote.
        if let Some(n) = reachable.and(self.wanted_voters(v)).and(roster.voters.not()).iter().next() {
            self.propose(v, reachable, |owner| owner.set_voter(n, true));
        } else if let Some(n) = self.retired_voters(v, roster).iter().next() {
            self.propose(v, reachable, |owner| owner.set_voter(n, false));
        }
    }

    /// Every replica of this site votes, and clients only to break a tie. Otherwise clients that are down would cost the replicas their quorum.
    pub(super) fn wanted_voters(&self, v: VolumeNr) -> NodeMask {
        let nodes = self.site();
        let clients = nodes.filter(|n| self.is_client(n, v));
        let replicas = nodes.and(clients.not());
        match replicas.len() {
            2 => nodes,
            count => clients.iter().take(usize::from(count % 2 == 0)).fold(replicas, NodeMask::with),
        }
    }

    /// The voters that no present node has in its configuration, and the clients that are not to vote. A client votes until
    /// the replica that takes its place does. A node that is alone may still be starting.
    pub(super) fn retired_voters(&self, v: VolumeNr, roster: Roster) -> NodeMask {
        let present = self.present(&self.st, v);
        let known = present.iter().fold(present, |known, n| known.or(self.report_of(n, v).configured));
        let wanted = self.wanted_voters(v);
        let needless = match wanted.and(roster.voters.not()).is_empty() {
            true => self.site().and(wanted.not()),
            false => NodeMask::EMPTY,
        };
        let retired = roster.voters.and(known.not().or(needless.and(roster.holders.not())));
        let outsiders = roster.voters.and(self.outsiders(v)).and(roster.holders.not());
        if present.len() > 1 { retired.or(outsiders) } else { outsiders }
    }

    /// The serial from which answers show every difference between disks; `None` while writes are unsettled.
    pub(super) fn survey(&mut self, v: VolumeNr) -> Option<u64> {
        let position = self.transfer_log.dagtag();
        match self.update_lead(v, |lead| *lead.survey.get_or_insert(Survey::Settling(position)))? {
            Survey::Asked(serial) => Some(serial),
            Survey::Settling(position) if self.has_settled(position) => {
                let serial = self.id();
                self.update_lead(v, |lead| {
                    lead.survey = Some(Survey::Asked(serial));
                    lead.learners.surveyed.get_or_insert(serial);
                });
                self.request_confirmation(v, serial);
                Some(serial)
            }
            Survey::Settling(_) => {
                self.hurry_learners();
                None
            }
        }
    }

    /// A holder becomes current if it is the first, or equal to the source. One that differs is removed, to be resynced.
    fn make_holders_current(&mut self, v: VolumeNr, reachable: NodeMask) {
        let Some(owner) = self.owner(v) else { return };
        let waiting =
            self.whole_holders(&self.st, v, owner.roster()).and(reachable).and(owner.current().not());
        let first = owner.current().iter().min_by_key(|n| *n != self.me);
        self.update_lead(v, |lead| lead.source = first);
        if waiting.is_empty() {
            self.update_lead(v, |lead| lead.survey = None);
            return;
        }
        let Some(serial) = self.survey(v) else { return };
        let Some(lead) = self.leadership(v) else { return };
        let compared = lead.source.into_iter().fold(waiting, NodeMask::with);
        if !compared.iter().all(|n| lead.incarnations.contains_key(&n) && self.has_confirmed(n, v, serial)) {
            return;
        }
        let Some(source) = lead.source.or_else(|| self.best_holder(v, waiting)) else { return };
        if !owner.current().has(source) {
            if !self.propose(v, reachable, |owner| owner.resume(source)) {
                return;
            }
            let size = self.size_of(source, v);
            self.update_lead(v, |lead| lead.equal_size = size);
        }
        for n in waiting.without(source).iter() {
            if self.differ(n, source, v) {
                self.propose(v, reachable, |owner| owner.remove(n));
            } else {
                self.propose(v, reachable, |owner| owner.resync(source, n).and_then(|()| owner.resynced(n)));
            }
        }
        self.update_lead(v, |lead| {
            let current = lead.current();
            lead.exposed.retain(|n, _| !current.has(*n));
            lead.source = Some(source);
            if lead.owner().is_some_and(|owner| owner.roster().holders.and(waiting) == current.and(waiting)) {
                lead.survey = None;
            }
        });
    }

    /// A holder that has kept its cache has unflushed writes that the others may lack. The own disk is faster than a peer's.
    fn best_holder(&self, v: VolumeNr, holders: NodeMask) -> Option<NodeId> {
        let usable = holders.iter().filter(|n| !self.has_lost_writes(*n, v));
        let evicted = self.evicted(v).or(self.outsiders(v));
        usable.min_by_key(|n| (self.reports(*n, v, ReportFlags::CRASHED), evicted.has(*n), *n != self.me))
    }

    /// A volume has no holder within reach, and a node that is out of reach holds them all. To remove that node from the
    /// others would leave none that can be promoted.
    pub(super) fn awaits_complete_node(&self, s: &State) -> bool {
        if self.devs.len() < 2 || self.fence_is_a_vote() {
            return false;
        }
        let absent = s.connected_mask().with(self.me).not();
        let holders = || self.devs.keys().filter_map(|v| self.roster(*v)).map(|roster| roster.holders);
        holders().any(|holders| absent.contains(holders)) && !holders().fold(absent, NodeMask::and).is_empty()
    }

    /// Removes the holders that requests would wait for, and those that are about to leave.
    fn remove_holders(&mut self, v: VolumeNr, reachable: NodeMask) {
        let Some(owner) = self.owner(v) else { return };
        let able = self.whole_holders(&self.st, v, owner.roster()).and(reachable).and(self.evicted(v).not());
        let wanted = able.and(self.outsiders(v).not());
        let staying = if owner.current().and(wanted).is_empty() { able } else { wanted };
        if owner.current().and(staying).is_empty() || self.awaits_complete_node(&self.st) {
            return;
        }
        // A steward has no requests, so an absent holder misses nothing. But it may differ from what a reader gets.
        let has_users = self.is_primary() || self.a_read_waits(v);
        let concerned =
            if has_users { owner.roster().holders } else { self.present(&self.st, v).or(self.remote()) };
        for n in owner.roster().holders.and(concerned).and(staying.not()).iter() {
            self.remove_holder(n, v, reachable);
        }
    }

    pub(super) fn remove_holder(&mut self, n: NodeId, v: VolumeNr, reachable: NodeMask) {
        let was_current = self.leadership(v).is_some_and(|lead| lead.current().has(n));
        if self.propose(v, reachable, |owner| owner.remove(n)) && was_current {
            self.lose(n, v);
        }
    }
}
