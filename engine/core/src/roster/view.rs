//! Quorum and disk states as the roster has them. They are what administrators and cluster managers see, and they refuse a
//! promotion early. No write depends on them being right.

use crate::core::Core;
use crate::state::State;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::Roster;
use palisade_wire::ReportFlags;
use palisade_wire::enums::DiskState;

impl Core {
    pub(super) fn known_rosters(&self, v: VolumeNr) -> impl Iterator<Item = Roster> {
        let recorded = self.conns.keys().chain([&self.me]).filter_map(move |n| self.voter_of(*n, v).roster());
        recorded
            .chain(self.owner(v).map(|owner| owner.roster()))
            .chain(self.agreement(v).and_then(|a| a.decided))
    }

    pub(super) fn newest_roster(&self, v: VolumeNr) -> Option<Roster> {
        self.known_rosters(v).reduce(Roster::newer)
    }

    pub(super) fn note_decided(&mut self, v: VolumeNr) {
        let decided = self.known_rosters(v).filter(|roster| roster.decided).reduce(Roster::newer);
        let before = self.update_agreement(v, |a| std::mem::replace(&mut a.decided, decided)).flatten();
        if let Some(Roster { version, voters, holders, .. }) = decided.filter(|_| decided != before) {
            let (round, number) = (version.term.round, version.number);
            self.info(v, format!("roster {round}.{number}: voters={voters:?} holders={holders:?}"));
        }
    }

    /// Whether the volume has quorum in these states. `None` if no roster says so.
    pub(crate) fn roster_quorum(&self, s: &State, v: VolumeNr) -> Option<bool> {
        if self.is_deposed(v) && s.role == self.st.role {
            return Some(false);
        }
        if !self.roster_decides(v) {
            return None;
        }
        let Some(newest) = self.newest_roster(v) else { return Some(false) };
        let (votes, holders) = (self.votes(s, v), self.whole_holders(s, v, newest));
        let follows = |n: NodeId| {
            self.reports(n, v, ReportFlags::LEADS) && s.pds.get(&(n, v)).is_some_and(|p| p.peer_quorum)
        };
        Some(match self.owner(v) {
            // It lacks data, not votes.
            _ if holders.is_empty() => newest.is_quorum(votes),
            _ if holders.iter().all(|n| self.has_lost_writes(n, v)) => false,
            Some(owner) if self.is_primary() => owner.can_decide(votes),
            _ => newest.is_quorum(votes) || s.primary_peers().iter().any(follows),
        })
    }

    /// Sets each whole disk to UpToDate if it is a holder, else to Outdated. Returns false if no roster says so.
    pub(crate) fn judge_by_roster(&self, s: &mut State, v: VolumeNr) -> bool {
        use crate::copies::own_disk::DiskEvent::Judged;
        if !self.roster_decides(v) {
            return false;
        }
        let newest = self.newest_roster(v);
        let whole = newest.map_or(NodeMask::EMPTY, |roster| self.whole_holders(s, v, roster));
        // A crash may have taken unflushed writes that a survivor still has.
        let survivors = whole.filter(|n| !self.reports(n, v, ReportFlags::CRASHED));
        let differ = |n, m| self.report_of(n, v).differs.has(m) || self.report_of(m, v).differs.has(n);
        let current = self.leadership(v).map_or(NodeMask::EMPTY, super::Lead::current);
        let worth = |n: NodeId| {
            if !whole.has(n) {
                DiskState::Outdated
            } else if !survivors.or(current).has(n) && survivors.iter().any(|m| differ(n, m)) {
                DiskState::Consistent
            } else {
                DiskState::UpToDate
            }
        };
        let decided = self.agreement(v).and_then(|a| a.decided);
        if s.disk(v) > DiskState::Inconsistent {
            s.disk_event(v, Judged(worth(self.me)));
        }
        let connected = s.connected_mask();
        for (n, p) in
            s.peers_of_mut(v).filter(|(n, p)| p.pdsk > DiskState::Inconsistent && !self.is_client(*n, v))
        {
            if connected.has(n) && p.pdsk != DiskState::DUnknown {
                p.disk_event(Judged(worth(n)));
            } else if !connected.has(n) {
                let removed = decided.is_some_and(|roster| !roster.holders.has(n));
                p.disk_event(Judged(if removed { DiskState::Outdated } else { DiskState::DUnknown }));
            }
        }
        true
    }
}
