//! Node ids, and sets of them.

use std::fmt;

/// Number of node ids in a cluster (`spec/wire-protocol.md` §1.1, `DRBD_PEERS_MAX`).
pub const NODES_MAX: usize = 32;

/// A node of the resource, 0..=31.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeId(u8);

impl NodeId {
    /// The id, or `None` when it is not in 0..=31.
    #[must_use]
    pub const fn new(id: u8) -> Option<Self> {
        if (id as usize) < NODES_MAX { Some(Self(id)) } else { None }
    }

    /// The same from a number of any origin.
    #[must_use]
    pub fn from_u32(id: u32) -> Option<Self> {
        u8::try_from(id).ok().and_then(Self::new)
    }

    /// The number, 0..=31.
    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// The number as an index into arrays of `NODES_MAX` entries.
    #[must_use]
    pub const fn idx(self) -> usize {
        self.0 as usize
    }

    /// The mask with only this node's bit.
    #[must_use]
    pub const fn mask(self) -> NodeMask {
        NodeMask(1 << self.0)
    }

    /// Every node id, ascending.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..NODES_MAX as u8).map(Self)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A set of nodes: bit n is node n. Masks of the wire may name more than 32 bits (complements do).
#[derive(Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct NodeMask(pub u64);

impl FromIterator<NodeId> for NodeMask {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        nodes.into_iter().fold(Self::EMPTY, Self::with)
    }
}

impl NodeMask {
    /// The nodes of the set that satisfy a condition.
    #[must_use]
    pub fn filter(self, condition: impl Fn(NodeId) -> bool) -> Self {
        self.iter().filter(|n| condition(*n)).collect()
    }

    /// No node.
    pub const EMPTY: Self = Self(0);

    /// Whether the node is in the set.
    #[must_use]
    pub const fn has(self, n: NodeId) -> bool {
        self.0 & (1 << n.0) != 0
    }
    /// The set with the node.
    #[must_use]
    pub const fn with(self, n: NodeId) -> Self {
        Self(self.0 | (1 << n.0))
    }
    /// The set without the node.
    #[must_use]
    pub const fn without(self, n: NodeId) -> Self {
        Self(self.0 & !(1 << n.0))
    }
    /// Union.
    #[must_use]
    pub const fn or(self, o: Self) -> Self {
        Self(self.0 | o.0)
    }
    /// Intersection.
    #[must_use]
    pub const fn and(self, o: Self) -> Self {
        Self(self.0 & o.0)
    }
    /// Complement, over all 64 bits.
    #[must_use]
    pub const fn not(self) -> Self {
        Self(!self.0)
    }
    /// Whether no bit is set.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }
    /// Whether every node of the other set is in this one.
    #[must_use]
    pub const fn contains(self, o: Self) -> bool {
        o.0 & !self.0 == 0
    }
    /// The number of bits that are set.
    #[must_use]
    pub const fn len(self) -> u32 {
        self.0.count_ones()
    }
    /// The nodes of the set, ascending; bits above 31 are skipped.
    pub fn iter(self) -> impl Iterator<Item = NodeId> {
        Nodes(self.0 as u32)
    }
}

/// The nodes of a set that have yet to be visited.
struct Nodes(u32);

impl Iterator for Nodes {
    type Item = NodeId;

    fn next(&mut self) -> Option<NodeId> {
        let lowest = NodeId::new(self.0.trailing_zeros() as u8)?;
        self.0 &= self.0 - 1;
        Some(lowest)
    }
}

impl fmt::Debug for NodeMask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}
