//! Of two nodes without a quorum, a successful `fence-peer` stands in for the peer's vote.
//!
//! That is safe if the fence is an arbiter: while it holds against one node, that node cannot fence the other. If the records show
//! that it was none, that is a split brain.

use super::peer::Fence;
use crate::config::QuorumOption;
use crate::connection::Phase;
use crate::core::Core;
use crate::state::State;
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::Roster;
use palisade_wire::enums::{ConnState, DiskState};
use palisade_wire::{ReportFlags, RosterReport};

impl Core {
    pub(crate) fn fence_is_a_vote(&self) -> bool {
        self.cfg.resource.quorum == QuorumOption::Off
    }

    /// The peer whose vote is not needed. A blank one with no newer data has decided nothing that still matters.
    pub(super) fn fenced(&self, v: VolumeNr) -> Option<NodeId> {
        let c = self.site_connections().next().filter(|_| self.fence_is_a_vote())?;
        let n = c.peer;
        let blank = self.present(&self.st, v).has(n) && self.report_of(n, v).voter.0.is_none();
        (c.fence == Fence::Granted || blank && self.has_nothing_newer(n, v)).then_some(n)
    }

    /// A holder's disk names the generation of its roster. A new or restored disk tells nothing, and then only a disk that has
    /// been UpToDate all along is sure that the peer has not gone on alone.
    fn has_nothing_newer(&self, n: NodeId, v: VolumeNr) -> bool {
        if self.st.pdsk(n, v) == DiskState::Inconsistent || self.reports(n, v, ReportFlags::RESTORED) {
            return self.st.disk(v) == DiskState::UpToDate;
        }
        self.has_disk(&self.st, n, v)
            && self.uuid_set(v).is_some_and(|own| own.knows(self.their_generation(n, v)))
    }

    /// Dissolves the roster if both nodes have continued alone, and no ancestry shows that. A restored record is merely old.
    pub(super) fn check_arbiter(&mut self, n: NodeId, v: VolumeNr, report: &RosterReport) {
        let ancestries = [self.me, n].map(|m| self.ancestry_of(m, v));
        let applies = !matches!(ancestries, [Some(own), Some(theirs)] if own.is_comparable(&theirs))
            && self.fence_is_a_vote()
            && self.roster_decides(v)
            && !self.is_older_than_seen(n, v, report);
        let Some((own, theirs)) = self.stored_voter(v).roster().zip(report.voter.roster()) else { return };
        if applies && (own.is_bypassed(self.me, &theirs) || theirs.is_bypassed(n, &own)) {
            self.dissolve_roster(
                v,
                "each node has fenced the other and continued alone; check the fence-peer handler",
            );
        }
    }

    /// There are two nodes, and this one has neither the vote of the other nor that of the fence.
    pub(super) fn lacks_second_vote(&self, s: &State, v: VolumeNr) -> bool {
        let suffices = |roster: Roster| roster.is_quorum(self.prospective_votes(s, v), self.fenced(v));
        self.fence_is_a_vote() && !self.newest_roster(v).is_some_and(suffices)
    }

    /// The connected peer, and a volume for which its vote is needed and it cannot give one.
    pub(crate) fn peer_without_vote(&self) -> Option<(NodeId, VolumeNr)> {
        let n = self.st.connected_mask().and(self.site()).iter().next()?;
        let lacks_vote = |v: &VolumeNr| {
            self.roster_decides(*v)
                && self.roster_view(*v).needs_fence
                && !self.prospective_votes(&self.st, *v).has(n)
        };
        self.vnrs().into_iter().find(lacks_vote).map(|v| (n, v))
    }

    /// A promotion has to fence such a peer, so it is disconnected first.
    pub(crate) fn expel_peer_without_vote(&mut self) {
        if let Some((n, v)) = self.peer_without_vote() {
            self.expel(n, v);
        }
    }

    fn expel(&mut self, n: NodeId, v: VolumeNr) {
        self.update_agreement(v, |a| a.shuns_peer = true);
        self.drop_link(n, ConnState::Timeout, "the peer cannot vote and must be fenced");
    }

    /// This Primary could serve with the fence's vote, and cannot without it.
    fn needs_fence(&self, n: NodeId, v: VolumeNr) -> bool {
        let Some(newest) = self.newest_roster(v) else { return false };
        let votes = self.votes(&self.st, v);
        let decides =
            |fenced| self.owner(v).map_or(newest.is_quorum(votes, fenced), |o| o.can_decide(votes, fenced));
        self.is_primary()
            && !decides(self.fenced(v).filter(|n| self.st.connected(*n)))
            && decides(Some(n))
            && self.usable_holders(v, newest).has(self.me)
    }

    /// Calls `fence-peer` if nothing else has. A peer that is connected and cannot vote is disconnected first.
    pub(super) fn seek_fence(&mut self, v: VolumeNr) {
        let Some(c) = self.site_connections().next().filter(|_| self.fence_is_a_vote()) else { return };
        let (n, fence, phase, timeout) = (c.peer, c.fence, c.link.phase, c.net.timeout);
        let (needed, now) = (self.needs_fence(n, v), self.now);
        let waits = needed && self.st.connected(n);
        let promotes = self.operations.iter().any(|op| matches!(op.change, Change::Promote { .. }));
        if !needed && !promotes || fence == Fence::Refused {
            self.stop_shunning(v);
        }
        let since = self.update_agreement(v, |a| {
            a.lacks_vote = waits.then(|| a.lacks_vote.unwrap_or(now));
            a.lacks_vote
        });
        if since.flatten().is_some_and(|since| self.has_come(v, since + timeout)) {
            self.expel(n, v);
        } else if needed && fence == Fence::NotAsked && phase < Phase::Protocol {
            self.fence_peer(n);
        }
        self.unfence_whole();
    }

    pub(super) fn stop_shunning(&mut self, v: VolumeNr) {
        if self.update_agreement(v, |a| std::mem::take(&mut a.shuns_peer)) == Some(true) {
            let waiting =
                NodeMask(self.configured_mask()).filter(|n| self.st.cstate(n) == ConnState::Unconnected);
            waiting.iter().for_each(|n| self.reconnect(n));
        }
    }

    /// A handshake would void the fence that this node has disconnected the peer for.
    pub(crate) fn shuns_peer(&self) -> bool {
        self.devs.values().any(|d| d.agreement.shuns_peer)
    }

    /// The fence has voted in the peer's place, so the peer must know all of that first.
    pub(crate) fn roster_allows_unfence(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.roster_in_force(v)
            || !self.fence_is_a_vote()
            || self.remote().has(n)
            || self.voter_of(n, v).may_be_unfenced(&self.voter(v))
    }
}
