//! The links to the replicas of other sites. The [`palisade_roster::Leader`] decides which of them are fed.

use crate::connection::Connection;
use crate::core::Core;
use crate::ldev::Ldev;
use crate::state::{State, is_verify};
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use std::time::Duration;

/// How long a demotion, an election or the return of a holder waits for the writes that are on their way to a learner.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

impl Core {
    /// Whether requests complete without this peer's answer.
    pub(crate) fn is_fed_asynchronously(&self, n: NodeId, v: VolumeNr) -> bool {
        self.conns.get(&n).is_some_and(Connection::is_remote)
            && self.roster_in_force(v)
            && !self.owner(v).is_some_and(|owner| owner.recipients().has(n))
    }

    /// Whether this node is a learner whose position in the owner's stream includes writes that it was not sent.
    pub(crate) fn misses_writes(&self, v: VolumeNr) -> bool {
        self.is_learner(self.me, v) && self.leader(v).is_some_and(|(_, order)| !order.current.has(self.me))
    }

    /// Stops feeding these nodes, as far as they are learners.
    pub(crate) fn release_learners(&mut self, v: VolumeNr, nodes: NodeMask) {
        let learners = nodes.and(self.remote());
        self.with_leader(v, |leader, fx| leader.release_learners(learners, fx));
    }

    /// Whether a learner's disk is whole, and lacks no more than what is on its way from these nodes.
    pub(super) fn learner_equals(&self, s: &State, n: NodeId, v: VolumeNr, holders: NodeMask) -> bool {
        !holders.is_empty() && self.learner_rests(s, n, v) && !holders.iter().any(|m| self.differ(n, m, v))
    }

    /// See [`palisade_roster::Situation::resting`].
    pub(super) fn learner_rests(&self, s: &State, n: NodeId, v: VolumeNr) -> bool {
        let rests = |repl| repl == ReplState::Established || is_verify(repl);
        self.votes(s, v).has(n)
            && self.disk_of(s, n, v) > DiskState::Inconsistent
            && if n == self.me { !s.is_sync_target(v) } else { rests(s.repl(n, v)) }
    }

    /// See [`ReportFlags::INCONSISTENT`].
    pub(super) fn note_inconsistency(&mut self, v: VolumeNr) {
        let is_inconsistent = self.st.disk(v) == DiskState::Inconsistent && !self.remote().is_empty();
        let is_stored = is_inconsistent && self.attached(v).is_some_and(Ldev::superblock_is_stored);
        self.update_agreement(v, |a| a.inconsistent = is_stored || is_inconsistent && a.inconsistent);
    }

    /// Something waits until the writes so far are settled. A learner that takes too long is disconnected.
    pub(crate) fn hurry_learners(&mut self) {
        let now = self.now;
        for n in self.remote().iter() {
            if self.devs.keys().all(|v| self.is_fed_asynchronously(n, *v)) {
                self.close_epoch();
                self.update_connection(n, |c| c.link.hurried = c.hurried_since().or(Some(now)));
            }
        }
    }
}

impl Connection {
    fn hurried_since(&self) -> Option<Time> {
        self.link.hurried.filter(|since| self.sent_epochs.since().is_some_and(|oldest| oldest <= *since))
    }

    /// When the link to a learner ends, unless it confirms the writes that something waits for.
    pub(crate) fn drain_deadline(&self) -> Option<Time> {
        self.hurried_since().map(|since| since + DRAIN_TIMEOUT)
    }
}
