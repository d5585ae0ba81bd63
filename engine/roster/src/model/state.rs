//! A state of the modelled cluster.
//!
//! The protocol does not look at data, so it is enough to follow one write to one block: if any write can be lost, the
//! checker finds the run in which this one is.

use crate::{Candidate, NodeId, NodeMask, Owner, Roster, Term, Version, Voter};

/// Whether a disk has the write.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Block {
    /// What a read returns.
    pub cached: bool,
    /// What a power cut leaves.
    pub stored: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Node {
    pub voter: Voter,
    /// `None` on a node without a disk.
    pub disk: Option<Block>,
}

/// A Primary runs apart from the voters: one without a disk is the general case. Its death is a run without further steps.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Primary {
    Candidate(Candidate),
    Owner {
        owner: Owner,
        /// The nodes that have restarted and not reconnected.
        unnoticed: NodeMask,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Phase {
    Issued,
    Completed,
    Flushed,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Write {
    /// The term in which it was issued.
    pub term: Term,
    pub phase: Phase,
    /// Who has confirmed the write; once it has completed, the flush.
    pub confirmed: NodeMask,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct State<const NODES: usize, const PRIMARIES: usize> {
    pub nodes: [Node; NODES],
    pub primaries: [Primary; PRIMARIES],
    pub write: Option<Write>,
    /// The node that the cluster manager has fenced.
    pub fenced: NodeMask,
    /// The nodes whose disks have failed. They continue to vote.
    pub detached: NodeMask,
    /// The newest decided roster. Only the checks know it.
    pub decided: Roster,
    /// A Primary has continued after another one's roster was decided.
    pub interleaved: bool,
    /// A roster got its first record when none of its holders had a disk.
    pub stranded: bool,
    /// The faults and proposals that remain.
    pub budget: Budget,
}

/// What makes the state space finite. Lost, late and repeated messages and dying Primaries are not limited.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Budget {
    /// Rosters besides the first of each term.
    pub proposals: u8,
    /// Restarts of a node, with or without its cache.
    pub crashes: u8,
    /// Nodes that lose their record and their disk.
    pub wipes: u8,
    /// Disks that fail under a running node. They may be attached again.
    pub detaches: u8,
    /// Elections of a running Primary.
    pub renewals: u8,
}

pub fn ids(count: usize) -> impl Iterator<Item = NodeId> {
    NodeId::all().take(count)
}

pub fn mask(nodes: impl Iterator<Item = NodeId>) -> NodeMask {
    nodes.fold(NodeMask::EMPTY, NodeMask::with)
}

impl Owner {
    pub(super) fn term(&self) -> Term {
        self.roster.version.term
    }

    /// Whether it has decided a roster, and so may have issued requests.
    pub(super) fn has_decided(&self) -> bool {
        self.base.version.term == self.term()
    }
}

impl<const NODES: usize, const PRIMARIES: usize> State<NODES, PRIMARIES> {
    /// Each owner, with the nodes that would execute a request of it now.
    pub fn owners(&self) -> impl Iterator<Item = (&Owner, NodeMask)> {
        self.primaries.iter().filter_map(|primary| match primary {
            Primary::Owner { owner, unnoticed } => {
                Some((owner, self.accepting(owner.term()).and(unnoticed.not())))
            }
            Primary::Candidate(_) => None,
        })
    }

    pub fn accepting(&self, term: Term) -> NodeMask {
        mask(ids(NODES).filter(|n| self.nodes[n.idx()].voter.accepts(term)))
    }

    /// Whether a voter has this roster or a newer one.
    pub fn is_recorded(&self, version: Version) -> bool {
        self.nodes.iter().filter_map(|node| node.voter.roster()).any(|roster| roster.version >= version)
    }

    pub fn disks(&self, selected: impl Fn(Block) -> bool) -> NodeMask {
        mask(ids(NODES).filter(|n| self.nodes[n.idx()].disk.is_some_and(&selected)))
    }

    /// The state with its nodes renumbered in a fixed order, so that states which differ only by names are explored once.
    pub fn sorted(mut self) -> Self {
        let mut memberships = [0u64; NODES];
        self.shared_masks(|mask| {
            ids(NODES)
                .for_each(|n| memberships[n.idx()] = memberships[n.idx()] << 1 | u64::from(mask.has(n)));
        });
        let mut order: [usize; NODES] = std::array::from_fn(|n| n);
        order.sort_by_key(|n| {
            let Node { voter, disk } = self.nodes[*n];
            (disk, memberships[*n], voter.0.map(|r| (r.promised, r.roster.version, r.roster.decided)))
        });
        if order.is_sorted() {
            return self;
        }
        let rename =
            |old: &mut NodeMask| *old = mask(ids(NODES).filter(|n| old.0 >> order[n.idx()] & 1 == 1));
        self.shared_masks(rename);
        self.nodes = order.map(|n| self.nodes[n]);
        for record in self.nodes.iter_mut().filter_map(|node| node.voter.0.as_mut()) {
            [&mut record.roster.voters, &mut record.roster.holders].into_iter().for_each(rename);
        }
        self
    }

    /// Visits every set of nodes outside of the voters' records.
    fn shared_masks(&mut self, mut visit: impl FnMut(&mut NodeMask)) {
        let mut all = |masks: &mut [&mut NodeMask]| masks.iter_mut().for_each(|mask| visit(mask));
        all(&mut [&mut self.fenced, &mut self.detached, &mut self.decided.voters, &mut self.decided.holders]);
        if let Some(write) = &mut self.write {
            all(&mut [&mut write.confirmed]);
        }
        // The patterns name every field, so that a new one cannot be forgotten.
        for primary in &mut self.primaries {
            match primary {
                Primary::Candidate(Candidate { term: _, promised, newest, renews: _ }) => {
                    all(&mut [promised]);
                    if let Some(Roster { voters, holders, .. }) = newest {
                        all(&mut [voters, holders]);
                    }
                }
                Primary::Owner { owner, unnoticed } => {
                    let Owner { roster, base, listed, recorded, admitted, current, targets } = owner;
                    all(&mut [&mut roster.voters, &mut roster.holders, &mut base.voters, &mut base.holders]);
                    all(&mut [listed, recorded, admitted, current, targets, unnoticed]);
                }
            }
        }
    }
}
