//! Lets the next engine of a Primary tell whether the data is still what its users have seen.

use crate::core::Core;
use crate::types::{NodeId, VolumeNr};
use std::collections::BTreeMap;

/// The promotion of a Primary, and the incarnation of each holder by its node ID.
pub type Tenure = (u64, BTreeMap<u8, u64>);

impl Core {
    /// `None` unless this node is Primary, and owns a volume of which it has no current copy.
    #[must_use]
    pub fn tenure_without_copy(&self, v: VolumeNr) -> Option<Tenure> {
        let roster = self.owner(v).filter(|_| self.is_primary())?.roster();
        let term = self.leadership(v).filter(|_| !roster.holders.has(self.me))?.term();
        let holders = roster.holders.iter().map(|n| (n.get(), self.incarnation(&self.st, n, v)));
        Some((term.promotion, holders.collect()))
    }

    /// Makes a takeover continue this tenure. The own vote may be older: a majority of the other nodes suffices to serve.
    pub fn inherit(&mut self, v: VolumeNr, (promotion, _): &Tenure) {
        self.update_agreement(v, |a| a.inherited = Some(*promotion));
    }

    /// The promotion under which the previous engine has served.
    pub(super) fn served_promotion(&self, v: VolumeNr) -> Option<u64> {
        self.agreement(v)?.inherited.or_else(|| self.vote(v)?.opened_in)
    }

    /// Whether another node is known to have led since. A promotion would only give this node a Primary whose I/O fails.
    #[must_use]
    pub fn was_replaced(&self, v: VolumeNr) -> bool {
        let newest = self.newest_roster(v).filter(|_| self.roster_judges(v) && !self.is_primary());
        newest
            .zip(self.served_promotion(v))
            .is_some_and(|(newest, served)| newest.version.term.promotion != served)
    }

    /// Whether no other node has led since, and no holder can have lost its write cache. `None` until a holder has reported.
    ///
    /// The election may still find a newer roster, so call [`Self::inherit`] before the promotion.
    #[must_use]
    pub fn can_continue(&self, v: VolumeNr, (promotion, incarnations): &Tenure) -> Option<bool> {
        let newest = self.newest_roster(v).filter(|_| self.roster_judges(v))?;
        let incarnation = |n| self.incarnation(&self.st, n, v);
        let present = newest.holders.and(self.present(&self.st, v)).filter(|n| incarnation(n) != 0);
        // Another node may not have heard of that promotion.
        let is_informed = present.iter().any(|n| incarnations.contains_key(&n.get()));
        let is_same = |n: NodeId| incarnations.get(&n.get()).is_none_or(|known| *known == incarnation(n));
        let is_own = newest.version.term.promotion == *promotion;
        is_informed.then(|| is_own && present.iter().all(is_same))
    }
}
