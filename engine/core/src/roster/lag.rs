//! How far a learner is behind. Only the Primary knows what is on its way, so its orders tell the others.

use super::peer::Backlog;
use crate::core::Core;
use crate::types::{NodeId, SECTOR, VolumeNr};
use palisade_wire::enums::DiskState;
use std::time::Duration;

/// How often the marks for a learner and its backlog are reported.
const LAG_INTERVAL: Duration = Duration::from_secs(1);

/// What a learner lacks, as far as one node knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lag {
    /// The learner.
    pub node: NodeId,
    /// What is on its way, and what has to be resynced. `None` if only another node can tell.
    pub bytes: Option<u64>,
    /// It has every write that is older. `None` if it has missed writes, or if that is unknown.
    pub age: Option<Duration>,
    /// How old this knowledge may be.
    pub silence: Duration,
    /// It is this node, and was restored from an older copy: it may lack writes that it once had.
    pub restored: bool,
}

impl Core {
    /// The age of the oldest write that the peer has not confirmed.
    pub(super) fn backlog_age(&self, n: NodeId) -> Duration {
        self.conns.get(&n).and_then(|c| c.sent_epochs.since()).map_or(Duration::ZERO, |at| self.now.since(at))
    }

    fn lacking_bytes(&self, n: NodeId, v: VolumeNr) -> u64 {
        let marked = self.attached(v).and_then(|l| Some(l.bitmap.out_of_sync_sectors(l.slot(n)?)));
        (marked.unwrap_or(0) + self.conns.get(&n).map_or(0, |c| c.sent_epochs.sectors())) * SECTOR
    }

    /// Samples the backlog for the next orders. A node that owes an answer gets no new order for that alone.
    pub(super) fn tend_lag(&mut self, v: VolumeNr) {
        let remote = self.remote();
        let Some(due) = self.agreement(v).map(|a| a.next_lag).filter(|_| !remote.is_empty()) else { return };
        if self.leadership(v).is_none() && !self.sees_primary() || !self.has_come(v, due) {
            return;
        }
        let next = self.now + LAG_INTERVAL;
        self.update_agreement(v, |a| a.next_lag = next);
        self.has_come(v, next);
        let seconds = remote.iter().map(|n| self.backlog_age(n).as_secs() as u32).max().unwrap_or(0);
        for n in self.st.connected_mask().iter() {
            let bytes = if remote.has(n) { self.lacking_bytes(n, v) } else { 0 };
            if self.seat(n, v).is_some_and(|seat| seat.owes_since.is_none()) {
                self.update_seat(n, v, |seat| seat.backlog = Backlog { seconds, bytes });
            }
        }
    }

    /// The lag of each learner that has a disk.
    pub(crate) fn lags(&self, v: VolumeNr) -> Vec<Lag> {
        let Some(roster) = self.remote().iter().next().and_then(|_| self.roster(v)) else {
            return Vec::new();
        };
        let leader = self.leader(v).map(|(n, _)| n);
        let told = leader.and_then(|n| self.seat(n, v)).map_or_default(|seat| seat.told_backlog);
        let informants = leader.map_or(roster.holders, NodeId::mask).and(self.st.connected_mask());
        let heard = informants.iter().filter_map(|n| self.conns.get(&n)).map(|c| c.heard).min();
        let silence = heard.map_or(Duration::ZERO, |at| self.now.since(at));
        let knows = self.st.quorum(v) && !self.lacks_second_vote(&self.st, v);
        let holds = self.whole_holders(&self.st, v, roster).has(self.me);
        let lag = |node| {
            let disk = self.disk_of(&self.st, node, v);
            // A learner that is away misses nothing until something is written.
            let is_idle = holds && disk == DiskState::DUnknown && self.bits_towards(node, v) == 0;
            let is_current = knows && (disk == DiskState::UpToDate || is_idle);
            let bytes = match node == self.me && leader.is_some() {
                true => Some(told.bytes),
                false => (holds || is_current).then(|| self.lacking_bytes(node, v)),
            };
            let age = self.backlog_age(node).max(Duration::from_secs(told.seconds.into()));
            let restored =
                node == self.me && !is_current && self.agreement(v).is_some_and(|a| a.witness.is_stale);
            Lag { node, bytes, age: is_current.then_some(age), silence, restored }
        };
        self.learners_of(roster).iter().filter(|n| !self.is_client(*n, v)).map(lag).collect()
    }
}
