//! When a node leaves its Raft group for another one, or starts one.
//!
//! An epoch is the life of one Raft group. A new one begins where Raft cannot continue: one of two nodes is down, or the
//! majority is lost. A node moves by [merging](crate::merge) its record into the other group's and starting there with a new
//! Raft ID and an empty log. It never votes twice under one ID, and a needless move loses nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::record::Seen;

/// One Raft group. Nodes move towards the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Epoch {
    /// One more than that of the epoch which its founder left.
    pub number: u64,
    /// The Raft ID of its first node.
    pub founder: u64,
}

/// A node's place in a Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seat {
    /// The group.
    pub epoch: Epoch,
    /// Its Raft ID: random, and used with one log only.
    pub id: u64,
}

/// What a node reports about itself to the others.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Standing {
    /// Its identity.
    pub fingerprint: String,
    /// `None` without a usable store.
    pub seat: Option<Seat>,
    /// The fingerprint of its leader, if it has heard from one recently.
    pub leader: Option<String>,
    /// The Raft IDs of the voters. There are two sets while they change.
    pub voters: Vec<BTreeSet<u64>>,
    /// The Raft IDs of the nodes whose logs contradict its own, as after a restore from backups.
    #[serde(default)]
    pub diverged: BTreeSet<u64>,
    /// Its store is from a backup, and the tokens in it were neither confirmed by another member nor suspended yet.
    #[serde(default)]
    pub doubts_tokens: bool,
    /// What its record includes.
    pub seen: Seen,
    /// The nodes in its record.
    pub nodes: Vec<Node>,
}

impl Standing {
    /// Whether it leads, and a majority follows.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader.as_ref() == Some(&self.fingerprint)
    }

    /// Its Raft group.
    #[must_use]
    pub fn epoch(&self) -> Option<Epoch> {
        Some(self.seat?.epoch)
    }

    fn refuses(&self, other: &Self) -> bool {
        other.seat.is_some_and(|seat| self.diverged.contains(&seat.id))
    }
}

/// What a node knows after it has asked the other members.
pub struct Survey {
    /// Its own standing, from before it asked.
    pub own: Standing,
    /// The members that answered.
    pub peers: Vec<Standing>,
    /// The members that did not, each with the reason.
    pub absent: Vec<(Node, String)>,
}

impl Survey {
    fn all(&self) -> impl Iterator<Item = &Standing> {
        self.peers.iter().chain([&self.own])
    }

    /// Whether the nodes that answered include a majority of the voters.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        self.is_majority(self.all())
    }

    /// Whether some voter's log is acceptable to a majority.
    fn can_commit(&self) -> bool {
        let is_voter = |node: &&Standing| {
            node.seat.is_some_and(|seat| node.voters.iter().any(|ids| ids.contains(&seat.id)))
        };
        self.all().filter(is_voter).any(|leader| {
            self.is_majority(self.all().filter(|node| !node.refuses(leader) && !leader.refuses(node)))
        })
    }

    fn is_majority<'s>(&self, nodes: impl Iterator<Item = &'s Standing>) -> bool {
        let present: BTreeSet<u64> = nodes.filter_map(|node| Some(node.seat?.id)).collect();
        let is_majority = |voters: &BTreeSet<u64>| voters.intersection(&present).count() * 2 > voters.len();
        // A node that lags may still list voters that have been replaced.
        let is_current = |node: &&Standing| {
            self.all().all(|other| {
                other.epoch() != node.epoch()
                    || node.seen.covers(&other.seen)
                    || !other.seen.covers(&node.seen)
            })
        };
        self.all()
            .filter(is_current)
            .any(|node| !node.voters.is_empty() && node.voters.iter().all(is_majority))
    }

    /// The node that speaks for the greatest working epoch. In another epoch a follower can, because this node's record may
    /// say that the leader there was removed.
    fn leader(&self) -> Option<&Standing> {
        let speaks =
            |peer: &&Standing| peer.is_leader() || peer.leader.is_some() && peer.epoch() != self.own.epoch();
        self.peers.iter().filter(speaks).max_by_key(|peer| (peer.epoch(), peer.is_leader()))
    }

    /// Whether another node leads, but Raft has not brought this one any closer to it since its record was at `before`.
    #[must_use]
    pub fn is_left_out(&self, before: &Seen) -> bool {
        let lags = |leader: &Standing| leader.epoch() == self.own.epoch() && !before.covers(&leader.seen);
        self.own.seen == *before
            && self.leader().is_some_and(|leader| self.own.leader.is_none() || lags(leader))
    }

    /// Returns the node whose group this node has to join.
    ///
    /// `settled` is what its record included some seconds ago, so that any true leader has applied it since. `is_stranded`
    /// says that it [was left out](Self::is_left_out) for longer than an election takes. That happens when its own group has
    /// no majority, or when its log is from before the majority was restored from backups.
    #[must_use]
    pub fn destination(&self, settled: &Seen, is_stranded: bool) -> Option<&Standing> {
        let (own, leader) = (&self.own, self.leader()?);
        let must_move = if leader.epoch() == own.epoch() {
            let was_restored = !leader.seen.covers(settled);
            let is_unseated =
                leader.seen.covers(&own.seen) && leader.nodes.iter().all(|node| node.seat != own.seat);
            was_restored || is_unseated
        } else {
            leader.epoch() > own.epoch()
        };
        (must_move || is_stranded).then_some(leader)
    }

    /// Whether this node begins an epoch by itself. Raft cannot continue although all members answer, as after lost stores,
    /// or although a majority does, whose logs have diverged.
    #[must_use]
    pub fn must_found(&self) -> bool {
        let rank = |node: &Standing| (node.seat, node.fingerprint.clone());
        let is_stuck = if self.has_majority() {
            self.all().any(|node| !node.diverged.is_empty()) && !self.can_commit()
        } else {
            self.absent.is_empty()
        };
        is_stuck && self.peers.iter().all(|peer| rank(peer) < rank(&self.own))
    }

    /// Whether a command may begin an epoch here. Two nodes have no majority without each other.
    #[must_use]
    pub fn may_continue_alone(&self) -> bool {
        self.own.seat.is_some() && self.peers.is_empty() && self.absent.len() <= 1
    }

    /// Returns the first seat of an epoch that is greater than all known ones.
    #[must_use]
    pub fn founding_seat(&self, id: u64) -> Seat {
        let seats = self.all().flat_map(|node| node.nodes.iter().map(|known| known.seat).chain([node.seat]));
        let number = seats.flatten().map(|seat| seat.epoch.number).max().unwrap_or(0).saturating_add(1);
        Seat { epoch: Epoch { number, founder: id }, id }
    }
}
