//! What a node stores: its vote, and what reveals a store that was restored from an older copy.
//!
//! Such a store is valid, but has forgotten votes and writes. Only a witness can tell: each node remembers the highest serial
//! that it has seen from each other node. One that is shown a higher serial than its own becomes a blank voter, which the
//! agreement handles like any lost record.

use crate::ancestry::Ancestry;
use crate::nodes::{NODES_MAX, NodeId};
use crate::voter::Voter;

/// A node's durable state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ledger {
    /// The vote as it was stored. Use [`Self::voter`].
    pub voter: Voter,
    /// Increases when the vote changes, and while data is written. It must not increase on a node that is alone, or a restored
    /// node could catch up with its witnesses before it meets one.
    pub serial: u32,
    /// The highest serial that this node has seen, by node id.
    pub seen: [u32; NODES_MAX],
    /// A witness has seen a higher serial, and the node has not been readmitted since.
    pub restored: bool,
    /// An administrator has outdated this holder's disk, and no roster has removed it yet.
    pub resigned: bool,
    /// What the recorded roster descends from. `None` if an engine that keeps none has proposed or stored it.
    pub ancestry: Option<Ancestry>,
}

impl Ledger {
    /// The vote that counts.
    #[must_use]
    pub fn voter(&self) -> Voter {
        if self.restored { Voter(None) } else { self.voter }
    }

    /// The highest serial that this node has seen from another.
    #[must_use]
    pub fn seen(&self, node: NodeId) -> u32 {
        self.seen[node.idx()]
    }

    /// Notes a node's serial.
    pub fn witness(&mut self, node: NodeId, serial: u32) {
        self.seen[node.idx()] = self.seen(node).max(serial);
    }

    /// Makes every earlier copy of the store recognisable.
    pub fn advance(&mut self) {
        self.serial = self.serial.saturating_add(1);
    }

    /// Replaces the vote.
    pub fn set_voter(&mut self, voter: Voter) {
        if voter != self.voter() {
            (self.voter, self.restored) = (voter, false);
            self.advance();
        }
    }

    /// A witness has seen this serial. Returns whether that shows the store to be older than it was.
    pub fn confront(&mut self, serial: u32) -> bool {
        let older = self.serial < serial;
        if older {
            (self.serial, self.restored) = (serial, self.voter.0.is_some());
        }
        older
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeMask, Roster};

    #[test]
    fn an_older_copy_is_blank_until_it_is_readmitted() {
        let voter = Voter::new(Roster::first(NodeMask(7), NodeMask(3)));
        let mut ledger = Ledger::default();
        ledger.set_voter(voter);
        let mut copy = ledger;
        ledger.advance();

        assert!(!ledger.confront(ledger.serial));
        assert!(copy.confront(ledger.serial));
        assert_eq!([ledger.voter(), copy.voter()], [voter, Voter(None)]);

        copy.set_voter(voter);
        assert_eq!((copy.voter(), copy.serial), (voter, ledger.serial + 1));
    }
}
