//! Quorum and disk states as the roster has them. They are what administrators and cluster managers see, and they refuse a
//! promotion early. No write depends on them being right.

use super::peer::{Fence, Seat};
use crate::core::Core;
use crate::state::State;
use crate::tables::quorum::Explanation;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::{Leader, Owner, Roster};
use palisade_wire::ReportFlags;
use palisade_wire::enums::{DiskState, Role};

/// What explains a volume's state to an administrator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RosterView {
    /// The holders of the newest roster.
    pub holders: NodeMask,
    /// Those that are present, with a record and a whole disk.
    pub usable: NodeMask,
    /// The voters that are present and do not vote.
    pub abstaining: NodeMask,
    /// Those of them that were restored.
    pub restored: NodeMask,
    /// Those of them that cannot store a vote.
    pub unwritable: NodeMask,
    /// The voters that are not in this node's configuration.
    pub unconfigured: NodeMask,
    /// The peers whose roster has diverged from this node's.
    pub diverged: NodeMask,
    /// The present node whose whole disk has the newest generation; of several, an UpToDate one.
    pub newest: Option<NodeId>,
    /// This Primary fails its I/O until it is demoted.
    pub deposed: bool,
    /// This Primary has a quorum, but only an absent holder can have its unflushed writes. A demotion ends the wait.
    pub awaits_unflushed: bool,
    /// This holder has a quorum only with the fence's vote.
    pub needs_fence: bool,
    /// The roster that this node has on stable storage, if it votes.
    pub record: Option<Roster>,
}

impl Core {
    pub(super) fn roster_view(&self, v: VolumeNr) -> RosterView {
        let (s, roster) = (&self.st, self.newest_roster(v));
        let (present, votes) = (self.present(s, v), self.prospective_votes(s, v));
        let abstaining = roster.map_or(present, |roster| roster.voters.and(present)).and(votes.not());
        let usable = roster.map_or(NodeMask::EMPTY, |roster| self.whole_holders(s, v, roster));
        let whole = self.whole_disks(s, v, present);
        let newest = whole.filter(|n| !self.precedes_any(n, v, whole));
        let configured = NodeMask(self.configured_mask()).with(self.me);
        RosterView {
            holders: roster.map_or(NodeMask::EMPTY, |roster| roster.holders),
            usable,
            abstaining,
            restored: abstaining.filter(|n| self.reports(n, v, ReportFlags::RESTORED)),
            unwritable: abstaining.filter(|n| self.report_of(n, v).incarnation == 0),
            unconfigured: roster.map_or(NodeMask::EMPTY, |roster| roster.voters).and(configured.not()),
            diverged: self.agreement(v).map_or(NodeMask::EMPTY, |a| a.diverged).and(configured),
            newest: newest.iter().min_by_key(|n| self.disk_of(s, *n, v) != DiskState::UpToDate),
            deposed: self.is_deposed(v),
            awaits_unflushed: roster.is_some_and(|roster| roster.is_quorum(votes, self.fenced(v)))
                && self.all_have_lost_writes(usable, v),
            needs_fence: usable.has(self.me) && self.lacks_second_vote(s, v),
            record: self.stored_voter(v).roster(),
        }
    }

    /// The holders that are present with a record and a whole disk, and have not resigned.
    pub(super) fn whole_holders(&self, s: &State, v: VolumeNr, roster: Roster) -> NodeMask {
        roster
            .holders
            .and(self.votes(s, v))
            .filter(|n| self.disk_of(s, n, v) > DiskState::Inconsistent && !self.has_resigned(n, v))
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

    fn all_have_lost_writes(&self, holders: NodeMask, v: VolumeNr) -> bool {
        !holders.is_empty() && holders.iter().all(|n| self.has_lost_writes(n, v))
    }

    fn whole_disks(&self, s: &State, v: VolumeNr, nodes: NodeMask) -> NodeMask {
        nodes.filter(|n| {
            self.has_disk(s, n, v)
                && self.disk_of(s, n, v) > DiskState::Inconsistent
                && !self.has_yielded(n, v)
        })
    }

    /// Whether one of the `others` has a later generation of this node's data.
    fn precedes_any(&self, n: NodeId, v: VolumeNr, others: NodeMask) -> bool {
        let ids =
            |n| if n == self.me { self.uuid_set(v) } else { self.told(n, v).map(|told| told.set.clone()) };
        let precedes = |m| ids(n).zip(ids(m)).is_some_and(|(one, other)| other.went_on_from(one.current));
        others.iter().any(precedes)
    }

    /// The whole holders of this roster. Without a quorum it may not be the newest, and a disk that has lost its record
    /// can prove that by its generation. `primary --force` there must not be served from an older disk.
    pub(super) fn credible_holders(&self, s: &State, v: VolumeNr, roster: Roster) -> NodeMask {
        let holders = self.whole_holders(s, v, roster);
        let blank = self.present(s, v).filter(|n| self.voter_of(n, v).0.is_none());
        if blank.is_empty() || roster.is_quorum(self.prospective_votes(s, v), self.fenced(v)) {
            return holders;
        }
        holders.filter(|n| !self.precedes_any(n, v, self.whole_disks(s, v, blank)))
    }

    pub(super) fn known_rosters(&self, v: VolumeNr) -> impl Iterator<Item = Roster> {
        let seats = self.pds.iter().filter(move |((_, vnr), _)| *vnr == v).map(|(_, p)| &p.link.seat);
        let is_stuck = |owner: &Owner| {
            owner.is_stuck(
                self.votes(&self.st, v),
                self.whole_holders(&self.st, v, owner.roster()),
                self.fenced(v),
            )
        };
        let proposed =
            self.owner(v).filter(|owner| owner.roster().decided || !is_stuck(owner)).map(Owner::roster);
        let own = [self.stored_voter(v).roster(), proposed, self.agreement(v).and_then(|a| a.decided)];
        seats.filter_map(Seat::reported_roster).chain(own.into_iter().flatten())
    }

    pub(super) fn newest_roster(&self, v: VolumeNr) -> Option<Roster> {
        self.known_rosters(v).reduce(Roster::newer)
    }

    /// Whether this disk, which may still be attaching, is the only one that has every write.
    pub(crate) fn is_only_holder(&self, v: VolumeNr) -> bool {
        self.roster_judges(v)
            && self.st.disk(v) != DiskState::Inconsistent
            && self.newest_roster(v).is_some_and(|roster| roster.holders == self.me.mask())
    }

    pub(super) fn note_decided(&mut self, v: VolumeNr) {
        let decided = self.known_rosters(v).filter(|roster| roster.decided).reduce(Roster::newer);
        let before = self.update_agreement(v, |a| std::mem::replace(&mut a.decided, decided)).flatten();
        if let Some(Roster { version, voters, holders, .. }) = decided.filter(|_| decided != before) {
            let (round, number) = (version.term.round, version.number);
            self.info(v, format!("roster {round}.{number}: voters={voters:?} holders={holders:?}"));
            if self.devs.len() > 1 {
                // See `awaits_complete_node`.
                self.rosters_due();
            }
        }
    }

    /// A node without peers is still being configured, or is meant to be alone. Its metadata tells which, and its promotion
    /// dissolves the roster.
    pub(super) fn roster_judges(&self, v: VolumeNr) -> bool {
        self.roster_decides(v) && !self.conns.is_empty()
    }

    /// Whether the volume has quorum in these states. `None` if no roster says so.
    pub(crate) fn roster_quorum(&self, s: &State, v: VolumeNr) -> Option<bool> {
        if self.is_deposed(v) && s.role == self.st.role {
            return Some(false);
        }
        if !self.roster_judges(v) {
            return None;
        }
        if self.fence_is_a_vote() && s.role != Role::Primary {
            return Some(true);
        }
        let Some(newest) = self.newest_roster(v) else { return Some(false) };
        let (votes, holders) = (self.prospective_votes(s, v), self.whole_holders(s, v, newest));
        if self.fence_is_a_vote() {
            // The fence can replace the peer's vote, but not the own.
            return Some(votes.has(self.me) || newest.is_quorum(votes, self.fenced(v)));
        }
        let follows = |n: NodeId| {
            self.reports(n, v, ReportFlags::LEADS) && s.pds.get(&(n, v)).is_some_and(|p| p.peer_quorum)
        };
        Some(match self.owner(v) {
            // It lacks data, not votes.
            _ if holders.is_empty() => newest.is_quorum(votes, None),
            _ if self.all_have_lost_writes(holders, v) || self.awaits_complete_node(s) => false,
            Some(owner) if self.is_primary() => {
                owner.can_decide(votes, None) || !owner.roster().decided && self.could_elect(v, votes)
            }
            _ => {
                newest.is_quorum(votes, None) && self.could_elect(v, votes)
                    || s.primary_peers().iter().any(follows)
            }
        })
    }

    /// The count that explains a lack of quorum, if votes are what is lacking.
    pub(crate) fn missing_votes(&self, s: &State, v: VolumeNr) -> Option<Explanation> {
        let voters = self.newest_roster(v)?.voters;
        let (visible, need) = (self.prospective_votes(s, v).and(voters).len(), voters.len() / 2 + 1);
        (visible < need).then(|| Explanation::Visible { visible, voters: voters.len(), need })
    }

    /// An election counts only what the voters have recorded, not a roster that this node has merely heard of.
    fn could_elect(&self, v: VolumeNr, votes: NodeMask) -> bool {
        let recorded = votes.iter().filter_map(|n| self.voter_of(n, v).roster()).reduce(Roster::newer);
        recorded.is_some_and(|roster| roster.is_quorum(votes, None))
    }

    /// A silent holder is removed while it still counts as connected, so it may still show its disk as UpToDate.
    pub(crate) fn is_unaware_of_removal(&self, n: NodeId, v: VolumeNr) -> bool {
        self.st.pdsk(n, v) == DiskState::Outdated
            && self.roster_judges(v)
            && !self.reports(n, v, ReportFlags::REMOVED)
    }

    /// Sets each whole disk to UpToDate if it is a holder, else to Outdated. Returns false if no roster says so.
    pub(crate) fn judge_by_roster(&self, s: &mut State, v: VolumeNr) -> bool {
        use crate::disk_event::DiskEvent::Judged;
        if !self.roster_judges(v) {
            return false;
        }
        let newest = self.newest_roster(v);
        let whole = newest.map_or(NodeMask::EMPTY, |roster| self.credible_holders(s, v, roster));
        // A crash may have taken unflushed writes that a survivor still has.
        let survivors = whole.filter(|n| !self.reports(n, v, ReportFlags::CRASHED));
        let differ = |n, m| self.differ(n, m, v);
        let learners = newest.map_or(NodeMask::EMPTY, |roster| self.learners_of(roster));
        let current = self.leadership(v).map_or(NodeMask::EMPTY, Leader::current);
        // Without a quorum option, the disk states say whether a node may be promoted. So a holder becomes UpToDate only if it knows.
        let uncertain = self.lacks_second_vote(s, v);
        // It finds out by calling fence-peer, which takes a Consistent disk. A refusal may outdate it.
        let refused = self.conns.values().any(|c| c.fence == Fence::Refused);
        let least = if refused { DiskState::Outdated } else { DiskState::Consistent };
        // A holder that has just returned still has marks, which its next order clears.
        let sources = || self.leader(v).map(|(n, _)| n).filter(|n| whole.has(*n)).map_or(whole, NodeId::mask);
        let equal = learners.filter(|n| !uncertain && self.learner_equals(s, n, v, sources()));
        let worth = |n: NodeId, disk: DiskState| {
            if equal.has(n) {
                DiskState::UpToDate
            } else if !whole.has(n) {
                DiskState::Outdated
            } else if uncertain {
                disk.max(least)
            } else if !survivors.or(current).has(n) && survivors.iter().any(|m| differ(n, m)) {
                DiskState::Consistent
            } else {
                DiskState::UpToDate
            }
        };
        let decided = self.agreement(v).and_then(|a| a.decided);
        if s.disk(v) > DiskState::Inconsistent {
            let lost_primary = !self.st.primary_peers().and(s.connected_mask().not()).is_empty();
            let crashed = !survivors.has(self.me) && self.st.disk(v) < DiskState::UpToDate;
            let doubtful = lost_primary || crashed || self.st.disk(v) < DiskState::Inconsistent;
            let best =
                if doubtful && s.role != Role::Primary { DiskState::Consistent } else { DiskState::UpToDate };
            s.disk_event(v, Judged(worth(self.me, s.disk(v).min(best))));
        }
        let connected = s.connected_mask();
        let informed = connected.iter().fold(NodeMask::EMPTY, |all, m| all.or(self.report_of(m, v).removed));
        let omits = |roster: Option<Roster>, n| roster.is_some_and(|roster| !roster.holders.has(n));
        for (n, p) in s.peers_of_mut(v).filter(|(n, _)| !self.is_client(*n, v)) {
            let fenced = self.conns.get(&n).is_some_and(|c| c.fence == Fence::Granted);
            if connected.has(n) {
                if p.pdsk > DiskState::Inconsistent && p.pdsk != DiskState::DUnknown {
                    p.disk_event(Judged(worth(n, p.pdsk)));
                }
            } else if !omits(newest, n) {
                if self.fence_is_a_vote() && !fenced {
                    p.disk_event(Judged(DiskState::DUnknown));
                }
            } else if omits(decided, n) && informed.has(n) && !learners.has(n) && !p.awaits_fencing {
                // As in DRBD, an absent disk is Outdated only if it knows that.
                p.disk_event(Judged(p.pdsk.min(DiskState::Outdated)));
            }
        }
        true
    }
}
