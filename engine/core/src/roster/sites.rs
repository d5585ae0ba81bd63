//! Sites, and which options allow a roster.
//!
//! Nodes that are connected with protocol C form a *site*, and protocol A connects sites. One site has the voters and the
//! holders. The nodes of the others are *learners*: they record the rosters and receive the writes, but nothing waits for them.

use crate::config::{Fencing, QuorumOption};
use crate::connection::Connection;
use crate::core::Core;
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_roster::Roster;
use palisade_wire::ReportFlags;
use palisade_wire::enums::WireProtocol;

impl Connection {
    pub(crate) fn is_remote(&self) -> bool {
        self.net.protocol == WireProtocol::A
    }
}

impl Core {
    /// The nodes of other sites.
    pub(crate) fn remote(&self) -> NodeMask {
        self.conns.values().filter(|c| c.is_remote()).map(|c| c.peer).collect()
    }

    /// The nodes of this site.
    pub(super) fn site(&self) -> NodeMask {
        self.site_connections().fold(self.me.mask(), |site, c| site.with(c.peer))
    }

    pub(super) fn site_connections(&self) -> impl Iterator<Item = &Connection> {
        self.conns.values().filter(|c| !c.is_remote())
    }

    pub(super) fn learners_of(&self, roster: Roster) -> NodeMask {
        let remote = self.remote();
        if remote.contains(roster.holders) {
            self.site().or(remote.and(roster.voters.not()))
        } else {
            remote.and(roster.holders.not())
        }
    }

    pub(crate) fn is_learner(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.remote().is_empty() && self.roster(v).is_some_and(|roster| self.learners_of(roster).has(n))
    }

    /// Whether this node is a learner of some volume, and so cannot be Primary.
    pub(crate) fn learns_any(&self) -> bool {
        self.devs.keys().any(|v| self.is_learner(self.me, *v))
    }

    /// Whether a roster spans several sites.
    #[must_use]
    pub fn has_sites(&self) -> bool {
        self.conns.values().any(Connection::is_remote) && self.devs.keys().any(|v| self.roster_decides(*v))
    }

    /// The learners that are not asked about a change within this site. They learn of it from the states.
    pub(crate) fn bystanders(&self, change: Change) -> NodeMask {
        let remote = self.remote();
        let is_local = !matches!(change, Change::Negotiate(_) | Change::Resize(_))
            && !change.target().is_some_and(|n| remote.has(n));
        let votes_here = |v: &VolumeNr| self.roster(*v).is_some_and(|r| r.voters.and(remote).is_empty());
        remote.filter(|_| is_local && !self.devs.is_empty() && self.devs.keys().all(votes_here))
    }

    /// One owner, and a site that survives the loss of a node without the vote of another site.
    pub(super) fn options_allow_roster(&self, v: VolumeNr) -> bool {
        let allows = |c: &Connection| {
            c.net.protocol != WireProtocol::B
                // With fencing, two Primaries are those of a cluster file system, and each writes for itself.
                && (c.net.fencing == Fencing::DontCare || !c.net.two_primaries && !c.is_remote())
                && c.net.tiebreaker
                && c.net.allow_remote_read
        };
        matches!(self.cfg.resource.quorum, QuorumOption::Majority | QuorumOption::Off)
            && self.cfg.resource.quorum_minimum_redundancy == QuorumOption::Off
            && self.conns.values().all(allows)
            && self.sites_are_distinct(v)
            && (self.site_is_viable() || self.may_join_viable_site(v))
    }

    /// Either a majority in which every node counts, or two replicas that wait for a fence.
    pub(super) fn site_is_viable(&self) -> bool {
        let fences = |c: &Connection| c.net.fencing == Fencing::ResourceAndStonith && c.diskful;
        match self.site().len() {
            2 if self.fence_is_a_vote() => {
                self.site_connections().all(fences) && self.devs.values().all(|d| !d.client)
            }
            // Beside a remote node, `quorum majority` promises that one of the two may fail.
            2 => self.remote().is_empty(),
            count => count > 2 && !self.fence_is_a_vote(),
        }
    }

    fn may_join_viable_site(&self, v: VolumeNr) -> bool {
        let may_be_viable = |n| !self.has_reported(n, v) || self.reports(n, v, ReportFlags::VIABLE);
        let candidates = self.remote().filter(may_be_viable);
        match self.fence_is_a_vote() {
            true => self.site().len() == 1 && self.remote().len() >= 2 && !candidates.is_empty(),
            false => self.remote().len() >= 3 && !candidates.is_empty(),
        }
    }

    /// This site has a replica, as have the others, and its nodes agree on which nodes are remote.
    fn sites_are_distinct(&self, v: VolumeNr) -> bool {
        let (site, remote) = (self.site(), self.remote());
        let has_replica = |nodes: NodeMask| nodes.iter().any(|n| !self.is_client(n, v));
        let agrees = |n| self.seat(n, v).is_none_or(|seat| seat.annex.site.and(remote).is_empty());
        remote.is_empty() || has_replica(site) && has_replica(remote) && site.iter().all(agrees)
    }
}
