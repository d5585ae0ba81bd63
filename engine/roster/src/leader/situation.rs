//! What a leader is told, and what it asks for.

use crate::ancestry::Ancestry;
use crate::nodes::{NodeId, NodeMask};
use crate::roster::{Roster, Term};
use crate::voter::{Request, Voter};

/// An order that a node has answered.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Answer {
    /// Increases with each order.
    pub serial: u64,
    /// The term of the order.
    pub term: Term,
    /// The incarnation that it was addressed to.
    pub incarnation: u64,
    /// What it asked of the voter.
    pub request: Option<Request>,
}

/// What a node has last reported.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    /// Its record on stable storage.
    pub voter: Voter,
    /// What that record descends from.
    pub ancestry: Option<Ancestry>,
    /// Changes whenever it may have lost a cache or its record; 0 if it cannot store a record.
    pub incarnation: u64,
    /// The last order that it answered before it was sent another.
    pub answer: Option<Answer>,
    /// The serial of the last order that it has carried out.
    pub carried_out: u64,
    /// The nodes for which it has marked blocks.
    pub differs: NodeMask,
    /// The node that resyncs it, or else those that could.
    pub sources: NodeMask,
    /// The round up to which this target has everything on stable storage, or 0.
    pub filled: u64,
    /// The size of its volume, or 0.
    pub size: u64,
}

impl Member {
    /// A node that has reported nothing.
    pub const UNKNOWN: Self = Self {
        voter: Voter(None),
        ancestry: None,
        incarnation: 0,
        answer: None,
        carried_out: 0,
        differs: NodeMask::EMPTY,
        sources: NodeMask::EMPTY,
        filled: 0,
        size: 0,
    };
}

/// One node's view of a volume.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// The node itself.
    pub me: NodeId,
    /// It is Primary.
    pub is_primary: bool,
    /// Each configured node, this one included.
    pub members: Vec<(NodeId, Member)>,

    /// The nodes of this site.
    pub site: NodeMask,
    /// Those of the other sites.
    pub remote: NodeMask,
    /// The nodes that are meant to have no disk.
    pub clients: NodeMask,
    /// The nodes that any present node has in its configuration.
    pub configured: NodeMask,

    /// This node and its connected peers.
    pub present: NodeMask,
    /// Those that have a record, and can change it.
    pub votes: NodeMask,
    /// Those that have owed an answer for too long. Nothing waits for them if it can be avoided.
    pub silent: NodeMask,
    /// The node that is fenced now.
    pub fenced: Option<NodeId>,

    /// The nodes that have a disk.
    pub attached: NodeMask,
    /// Those whose disk is not Inconsistent.
    pub whole: NodeMask,
    /// Those that an administrator has outdated.
    pub resigned: NodeMask,
    /// Those that may have lost their cache while a Primary wrote to them.
    pub crashed: NodeMask,
    /// Those that are to be removed, and not to be resynced.
    pub evicted: NodeMask,
    /// Those that have completed writes of this Primary only in their cache.
    pub unflushed: NodeMask,
    /// Those whose resync has begun, so that they may be sent writes.
    pub receptive: NodeMask,
    /// The targets that have fetched every block that they knew to differ.
    pub drained: NodeMask,
    /// The holders to which this node is copying the space that a resize has added.
    pub growing: NodeMask,
    /// The nodes whose reported ancestry is on stable storage.
    pub ancestry_stored: NodeMask,
    /// The nodes that keep no ancestry.
    pub without_ancestry: NodeMask,

    /// The remote nodes that vote with a whole disk, and are in no resync with this one.
    pub resting: NodeMask,
    /// Those that are shown as UpToDate.
    pub up_to_date: NodeMask,
    /// Those whose link cannot keep up.
    pub congested: NodeMask,
    /// The one that asks for the roster, and may have it.
    pub applicant: NodeMask,
    /// Those that are to be neither holders nor voters.
    pub outsiders: NodeMask,

    /// A Secondary's read waits for the holders.
    pub read_waits: bool,
    /// To remove an absent holder would leave no node with every volume of the resource.
    pub awaits_complete_node: bool,

    /// The position of this node's last write.
    pub position: u64,
    /// That of the oldest write of which it is not yet known who has it.
    pub unsettled: Option<u64>,
    /// Increases with each write to this volume.
    pub written: u64,
    /// It is time to record recent writes in the ancestry.
    pub step_is_due: bool,
}

/// Every replica of a site votes, and clients only to break a tie. Otherwise clients that are down would cost the replicas
/// their quorum.
#[must_use]
pub fn wanted_voters(site: NodeMask, clients: NodeMask) -> NodeMask {
    let replicas = site.and(clients.not());
    match replicas.len() {
        2 => site,
        count => site.and(clients).iter().take(usize::from(count % 2 == 0)).fold(replicas, NodeMask::with),
    }
}

impl Situation {
    pub(super) fn of(&self, n: NodeId) -> &Member {
        self.members.iter().find(|(m, _)| *m == n).map_or(&Member::UNKNOWN, |(_, member)| member)
    }

    /// The voters that can answer.
    pub(super) fn reachable(&self) -> NodeMask {
        self.votes.and(self.silent.not())
    }

    pub(crate) fn whole_holders(&self, roster: Roster) -> NodeMask {
        roster.holders.and(self.votes).and(self.whole).and(self.resigned.not())
    }

    pub(super) fn differ(&self, one: NodeId, other: NodeId) -> bool {
        self.of(one).differs.has(other) || self.of(other).differs.has(one)
    }

    /// The highest term that a present node knows of.
    #[must_use]
    pub fn highest_term(&self, newest: Roster) -> Term {
        self.present.iter().filter_map(|n| self.of(n).voter.promised()).fold(newest.version.term, Term::max)
    }

    /// The voters that no present node has in its configuration, and the clients that are not to vote. A client votes until
    /// the replica that takes its place does. A node that is alone may still be starting.
    pub(super) fn retired_voters(&self, roster: Roster) -> NodeMask {
        let wanted = wanted_voters(self.site, self.clients);
        let needless =
            if roster.voters.contains(wanted) { self.site.and(wanted.not()) } else { NodeMask::EMPTY };
        let retired = roster.voters.and(self.configured.not().or(needless.and(roster.holders.not())));
        let outsiders = roster.voters.and(self.outsiders).and(roster.holders.not());
        if self.present.len() > 1 { retired.or(outsiders) } else { outsiders }
    }

    /// Whether a leader would have something to do: a present node could vote or hold the data and does not, two holders
    /// differ, or a node is to leave.
    #[must_use]
    pub fn needs_repair(&self, newest: Roster) -> bool {
        let whole = self.whole_holders(newest);
        let follows = |n| !whole.is_empty() && !whole.iter().any(|m| self.differ(n, m));
        let equal = self.resting.and(newest.holders.not()).filter(follows).or(whole);
        let missing_voters = wanted_voters(self.site, self.clients).and(newest.voters.not());
        let needs = |n: NodeId| {
            self.of(n).voter.0.is_none()
                || missing_voters.has(n)
                || self.attached.has(n) && !equal.or(self.evicted).has(n)
                || equal.has(n) && !self.of(n).differs.and(equal).is_empty()
        };
        !self.retired_voters(newest).is_empty()
            || !newest.holders.contains(self.applicant)
            || !self.outsiders.and(newest.holders).is_empty()
            || self.present.iter().any(|n| self.of(n).incarnation != 0 && needs(n))
    }
}

/// Something that the caller is to do before it sends the next orders.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Tell the replicas who has each settled write, so that they have marked who lacks it by the time they obey.
    SendPeerAcks,
    /// Run the step again when a write is settled.
    AwaitWrites,
    /// Disconnect the learners that delay that for long.
    HurryLearners,
    /// Have every present node answer an order with at least this serial.
    Confirm(u64),
    /// Run the step again.
    Repeat,
}

/// What a call has led to.
#[derive(Clone, Debug)]
pub struct Effects {
    /// Higher than the serial of every order so far. Later orders have at least this one.
    pub next_serial: u64,
    /// In this order.
    pub actions: Vec<Action>,
}

impl Effects {
    /// No effects yet.
    #[must_use]
    pub fn new(next_serial: u64) -> Self {
        Self { next_serial, actions: Vec::new() }
    }

    pub(super) fn serial(&mut self) -> u64 {
        self.next_serial += 1;
        self.next_serial - 1
    }

    /// A serial that every node is to answer.
    pub(super) fn confirm(&mut self) -> u64 {
        let serial = self.serial();
        self.actions.push(Action::Confirm(serial));
        serial
    }

    /// Whether every write up to this position is settled. `oldest` is [`Situation::unsettled`].
    pub fn has_settled(&mut self, oldest: Option<u64>, position: u64) -> bool {
        let settled = oldest.is_none_or(|oldest| oldest > position);
        self.actions.push(if settled { Action::SendPeerAcks } else { Action::AwaitWrites });
        settled
    }
}
