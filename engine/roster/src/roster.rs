//! Terms, and the rosters that are decided in them.

use crate::condition::Condition;
use crate::nodes::{NodeId, NodeMask};

/// The time in which one Primary may change the roster and the data. Terms are ordered by round first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Term {
    /// Higher than every round that the candidate has seen.
    pub round: u64,
    /// A random number that a node draws when it is promoted and keeps until it is demoted. It makes the term unique even
    /// if the node has lost its record.
    pub promotion: u64,
}

/// The bits of [`Term::promotion`] that name the last Primary. The others tell its stewards apart.
const TENURE: u64 = (1 << 40) - 1;

impl Term {
    /// The promotion of a new Primary.
    #[must_use]
    pub fn new_promotion(random: u64) -> u64 {
        random & TENURE
    }

    /// The promotion of a node that leads after this term without writing.
    #[must_use]
    pub fn steward_promotion(self, steward: NodeId, random: u64) -> u64 {
        let own = (random >> 46) << 6 | u64::from(steward.get()) << 1 | 1;
        own << TENURE.count_ones() | self.promotion & TENURE
    }

    /// Whether no Primary was promoted between the two terms.
    #[must_use]
    pub fn same_tenure(self, other: Self) -> bool {
        (self.promotion ^ other.promotion) & TENURE == 0
    }
}

/// Orders all rosters of a volume.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Version {
    /// The term whose owner proposed the roster.
    pub term: Term,
    /// Counts the proposals of that term, from 0.
    pub number: u64,
}

/// Who votes on a volume, and who has its data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Roster {
    /// Random, and the same for all rosters since the first. Rosters of different lineages must never meet.
    pub lineage: u64,
    /// Unique to this roster.
    pub version: Version,
    /// The nodes of which a quorum is a majority.
    pub voters: NodeMask,
    /// The voters whose disks have every flushed write.
    pub holders: NodeMask,
    /// Whether it is known to be decided. A roster without this flag may be decided as well.
    pub decided: bool,
}

impl Roster {
    /// The roster of a volume whose holders are equal and have never had a Primary.
    #[must_use]
    pub fn first(voters: NodeMask, holders: NodeMask) -> Self {
        Self { lineage: 0, version: Version::default(), voters: voters.or(holders), holders, decided: true }
    }

    /// The roster that an administrator puts in place of this one. The other nodes become voters again as they return.
    #[must_use]
    pub fn forced(self, term: Term, holders: NodeMask) -> Self {
        Self { lineage: self.lineage, version: Version { term, number: 0 }, ..Self::first(holders, holders) }
    }

    /// The one of the two that knows more.
    #[must_use]
    pub fn newer(self, other: Self) -> Self {
        if (other.version, other.decided) > (self.version, self.decided) { other } else { self }
    }

    /// Whether `votes` suffice for an election that finds this roster, if one of them is a holder. `fenced` is a node that
    /// is fenced now.
    #[must_use]
    pub fn is_quorum(&self, votes: NodeMask, fenced: Option<NodeId>) -> bool {
        self.is_unanimous(votes) || self.is_majority(votes, fenced)
    }

    /// Whether every later term starts from the data of the nodes in `equal`, so that a Secondary may read it. Those nodes
    /// know of no newer roster, have flushed every write, and do not differ.
    #[must_use]
    pub fn holders_agree(&self, equal: NodeMask) -> bool {
        Condition::AgreeOnlyIfDecided.met(self.decided)
            && Condition::AgreeOnlyByAllHolders.met(equal.contains(self.holders))
    }

    /// Whether `other` has left out `node`, although that has recorded this roster as decided and is its only holder. That
    /// cannot happen while a fence holds against only one node at a time; if it has, each side may have writes of its own.
    #[must_use]
    pub fn is_bypassed(&self, node: NodeId, other: &Self) -> bool {
        self.decided
            && self.holders == node.mask()
            && other.version > self.version
            && !other.holders.has(node)
    }

    /// A roster that follows a decided one is recorded by one of its holders first, so together they know of it.
    #[must_use]
    pub fn is_unanimous(&self, votes: NodeMask) -> bool {
        Condition::ElectAloneOnlyIfDecided.met(self.decided)
            && Condition::ElectAloneOnlyByAllHolders.met(votes.contains(self.holders))
    }

    /// Whether `votes` are a majority. Of two voters, a `fenced` one counts as if it had voted: only one can be fenced at a
    /// time, so the fence is a third vote. More voters have majorities that the fence knows nothing of.
    pub(crate) fn is_majority(&self, votes: NodeMask, fenced: Option<NodeId>) -> bool {
        let fenced = fenced.filter(|_| Condition::FenceOnlyOneOfTwo.met(self.voters.len() == 2));
        fenced.map_or(votes, |node| votes.with(node)).and(self.voters).len() * 2 > self.voters.len()
    }
}
