//! How the owner feeds the replicas of other sites.
//!
//! A learner is resynced like any target, and then *follows*: it is sent every write, and applies them epoch by epoch. Its disk
//! is then what the volume would be after a power failure at some earlier time. **A whole learner never gets a write after
//! one that it has missed.** So the owner releases a learner that misses one, and feeds it again only once its disk is known
//! to be Inconsistent, which is after it has kept the old image.

use crate::core::Core;
use crate::state::{Map, State, is_verify};
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::ReportFlags;
use palisade_wire::enums::{DiskState, ReplState};
use std::time::Duration;

/// How long a demotion, an election or the return of a holder waits for the writes that are on their way to a learner.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// What an owner knows of the learners.
#[derive(Clone, Debug, Default)]
pub(super) struct Learners {
    /// Those that are sent every write, and lack no earlier one.
    pub following: NodeMask,
    /// The serial of the term's first survey. An answer to it accounts for the writes of all earlier terms.
    pub surveyed: Option<u64>,
    /// The serial of the order that each released one has to answer.
    released: Map<NodeId, u64>,
}

impl Core {
    /// Whether requests complete without this peer's answer.
    pub(crate) fn is_fed_asynchronously(&self, n: NodeId, v: VolumeNr) -> bool {
        self.conns.get(&n).is_some_and(|c| c.is_remote())
            && self.roster_in_force(v)
            && !self.owner(v).is_some_and(|owner| owner.recipients().has(n))
    }

    pub(super) fn following(&self, v: VolumeNr) -> NodeMask {
        self.leadership(v).map_or(NodeMask::EMPTY, |lead| lead.learners.following)
    }

    /// Stops feeding these nodes, as far as they are learners.
    pub(crate) fn release_learners(&mut self, v: VolumeNr, nodes: NodeMask) {
        let Some(lead) = self.leadership(v) else { return };
        for n in lead.targets.and(self.remote()).or(lead.learners.following).and(nodes).iter() {
            let serial = self.id();
            self.update_lead(v, |lead| {
                lead.end_refill(n);
                lead.learners.following = lead.learners.following.without(n);
                lead.learners.released.insert(n, serial);
            });
            self.request_confirmation(v, serial);
        }
    }

    /// Decides which learners follow, and returns those that need a resync.
    pub(super) fn tend_learners(&mut self, v: VolumeNr) -> NodeMask {
        let Some((lead, owner)) = self.leadership(v).zip(self.owner(v)) else { return NodeMask::EMPTY };
        let Learners { following, surveyed, released } = &lead.learners;
        let ready = self.remote().and(owner.roster().holders.not()).filter(|n| {
            let awaited = released.get(&n).or(surveyed.as_ref());
            lead.incarnations.contains_key(&n)
                && !lead.admitting.or(self.evicted(v)).has(n)
                && awaited.is_some_and(|serial| self.report_of(n, v).answers >= *serial)
                && lead.source.is_some_and(|source| self.size_of(source, v) == lead.equal_size)
                && self.conns.get(&n).is_some_and(|c| !c.link.congested)
        });
        // Only the own bitmap has the writes that this Primary has issued since the survey.
        let is_equal = |n| {
            lead.source == Some(self.me)
                && !released.contains_key(&n)
                && !lead.targets.has(n)
                && self.learner_equals(&self.st, n, v, self.me.mask())
        };
        let stays = |n| following.has(n) && self.st.pdsk(n, v) > DiskState::Inconsistent;
        let next = ready.filter(|n| stays(n) || is_equal(n));
        let ended = following.and(next.not());
        self.release_learners(v, ended);
        self.update_lead(v, |lead| lead.learners.following = next);
        ready.and(next.or(ended).not())
    }

    /// Whether a learner's disk is whole, and lacks no more than what is on its way from these nodes.
    pub(super) fn learner_equals(&self, s: &State, n: NodeId, v: VolumeNr, holders: NodeMask) -> bool {
        let rests = |repl| repl == ReplState::Established || is_verify(repl);
        !holders.is_empty()
            && self.votes(s, v).has(n)
            && self.disk_of(s, n, v) > DiskState::Inconsistent
            && if n == self.me { !s.is_sync_target(v) } else { rests(s.repl(n, v)) }
            && !holders.iter().any(|m| self.differ(n, m, v))
    }

    /// A learner takes writes out of order only when a crash would leave its disk Inconsistent.
    pub(super) fn learner_is_open(&self, n: NodeId, v: VolumeNr) -> bool {
        self.reports(n, v, ReportFlags::INCONSISTENT)
    }

    /// See [`ReportFlags::INCONSISTENT`].
    pub(super) fn note_inconsistency(&mut self, v: VolumeNr) {
        let is_inconsistent = self.st.disk(v) == DiskState::Inconsistent && !self.remote().is_empty();
        let is_stored = is_inconsistent && self.attached(v).is_some_and(|l| l.superblock_is_stored());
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

impl crate::connection::Connection {
    fn hurried_since(&self) -> Option<Time> {
        self.link.hurried.filter(|since| self.sent_epochs.since().is_some_and(|oldest| oldest <= *since))
    }

    /// When the link to a learner ends, unless it confirms the writes that something waits for.
    pub(crate) fn drain_deadline(&self) -> Option<Time> {
        self.hurried_since().map(|since| since + DRAIN_TIMEOUT)
    }
}
