//! What a leader remembers, and the orders that follow from it.

use super::steps::Steps;
use crate::ancestry::Ancestry;
use crate::candidate::Candidate;
use crate::nodes::{NodeId, NodeMask};
use crate::owner::Owner;
use crate::roster::Term;
use crate::voter::Request;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Office {
    Candidate(Candidate),
    Owner(Owner),
}

/// A survey of the holders, or a round of a target. Both need marks that account for every write so far.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Inquiry {
    /// The writes up to this position have to be settled.
    Settling(u64),
    /// An answer with at least this serial counts.
    Asked(u64),
}

/// A candidate or an owner: a Primary, or a *steward*, a Secondary that leads only while there is something to repair.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Leader {
    pub(super) term: Term,
    pub(super) office: Office,
    pub(super) serves: bool,
    /// `None` until it is elected.
    pub(super) steps: Option<Steps>,
    /// The incarnation in which each node has promised this term, or waits to be admitted.
    pub(super) incarnations: BTreeMap<NodeId, u64>,
    /// Holders that had completed writes only in their cache when they ceased to be current, with that incarnation.
    pub(super) exposed: BTreeMap<NodeId, u64>,
    pub(super) admitting: NodeMask,
    pub(super) survey: Option<Inquiry>,
    /// The serial of the term's first survey. An answer to it accounts for the writes of all earlier terms.
    pub(super) first_survey: Option<u64>,
    /// The current holder that others are compared with.
    pub(super) source: Option<NodeId>,
    pub(super) equal_size: u64,
    pub(super) targets: NodeMask,
    /// The current holder that each target resyncs from.
    pub(super) sources: BTreeMap<NodeId, NodeId>,
    /// The targets that get every write from some position on.
    pub(super) rounds: BTreeMap<NodeId, Inquiry>,
    /// The size of the volume during these rounds. They do not cover space that is added later.
    pub(super) round_size: u64,
    /// The last number that a round was given.
    pub(super) round: u64,
    /// The learners that are sent every write, and lack no earlier one.
    pub(super) following: NodeMask,
    /// The serial of the order that each released learner has to carry out.
    pub(super) released: BTreeMap<NodeId, u64>,
}

/// What one node is to do.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Order {
    /// For its voter.
    pub request: Request,
    /// The holders that are equal, and the learners that follow them. They may clear their marks for each other.
    pub current: NodeMask,
    /// To a target, the one node that it resyncs from. To a source, itself.
    pub source: NodeMask,
    /// The nodes that are to resync from that source.
    pub targets: NodeMask,
    /// The targets that get every write, and whose source knows of all that they missed.
    pub closing: NodeMask,
    /// Increases whenever a target joins `closing`.
    pub round: u64,
}

impl Leader {
    pub(super) fn new(candidate: Candidate, serves: bool) -> Self {
        Self {
            term: candidate.term,
            office: Office::Candidate(candidate),
            serves,
            steps: None,
            incarnations: BTreeMap::new(),
            exposed: BTreeMap::new(),
            admitting: NodeMask::EMPTY,
            survey: None,
            first_survey: None,
            source: None,
            equal_size: 0,
            targets: NodeMask::EMPTY,
            sources: BTreeMap::new(),
            rounds: BTreeMap::new(),
            round_size: 0,
            round: 0,
            following: NodeMask::EMPTY,
            released: BTreeMap::new(),
        }
    }

    /// The term that it has or stands for.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Whether it has been Primary since it stood. Only then may the term have requests.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.serves
    }

    /// The node is Secondary. Only a Primary owes its users the writes that no flush has covered.
    pub fn demote(&mut self) {
        self.exposed.clear();
        self.serves = false;
    }

    /// `None` until it is elected.
    #[must_use]
    pub fn owner(&self) -> Option<&Owner> {
        match &self.office {
            Office::Owner(owner) => Some(owner),
            Office::Candidate(_) => None,
        }
    }

    /// See [`Owner::current`].
    #[must_use]
    pub fn current(&self) -> NodeMask {
        self.owner().map_or(NodeMask::EMPTY, Owner::current)
    }

    /// The size up to which the current holders are equal. The volume is larger while it grows.
    #[must_use]
    pub fn equal_size(&self) -> u64 {
        self.equal_size
    }

    /// What the voters are to store with its rosters.
    #[must_use]
    pub fn ancestry(&self) -> Option<Ancestry> {
        self.steps.as_ref().map(|steps| steps.ancestry)
    }

    /// Whether it has yet to take or confirm the step for its last writes, and can.
    #[must_use]
    pub fn owes_step(&self, written: u64) -> bool {
        self.owner().is_some_and(Owner::is_serving)
            && self.steps.as_ref().is_some_and(|steps| steps.lag(written))
    }

    /// The nodes that have promised its term, and have not been lost since.
    #[must_use]
    pub fn promised(&self) -> NodeMask {
        self.incarnations.keys().copied().collect::<NodeMask>().and(self.admitting.not())
    }

    /// Whether a disk with this incarnation may have lost writes that this Primary has completed and not flushed.
    #[must_use]
    pub fn has_lost_writes(&self, n: NodeId, incarnation: impl FnOnce() -> u64) -> bool {
        self.exposed.get(&n).is_some_and(|then| ![0, *then].contains(&incarnation()))
    }

    /// Whether a node gets the data of each write. A whole disk gets none until its resync has begun, so that it stays a
    /// consistent copy of older data.
    #[must_use]
    pub fn feeds(&self, n: NodeId, is_receptive: impl FnOnce() -> bool) -> bool {
        self.current().or(self.following).has(n)
            || self.rounds.contains_key(&n)
            || self.targets.has(n) && is_receptive()
    }

    pub(super) fn targets_of(&self, source: NodeId) -> NodeMask {
        self.sources.iter().filter(|(_, n)| **n == source).map(|(target, _)| *target).collect()
    }

    pub(super) fn end_refill(&mut self, target: NodeId) {
        self.targets = self.targets.without(target);
        self.sources.remove(&target);
        self.rounds.remove(&target);
    }

    /// What a node is to do. `last` is the last request of this term to its present incarnation, and `is_whole` says whether a
    /// holder can be used.
    #[must_use]
    pub fn order(&self, n: NodeId, last: Option<Request>, is_whole: impl Fn(NodeId) -> bool) -> Order {
        let request = match &self.office {
            Office::Candidate(candidate) => candidate.request(n),
            Office::Owner(owner) => owner.request(n, is_whole),
        };
        let source = self.sources.get(&n).copied().unwrap_or(n);
        let targets = self.targets_of(source);
        Order {
            request: request.or(last).unwrap_or(Request::Promise { term: self.term, seen: None }),
            current: self.current().or(self.following),
            source: source.mask().and(self.current()),
            targets,
            closing: targets.filter(|n| matches!(self.rounds.get(&n), Some(Inquiry::Asked(_)))),
            round: self.round,
        }
    }
}
