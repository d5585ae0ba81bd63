//! Every case in which a violated promise does not fail a test, by name.
//!
//! No check is ever turned off. A violation is an [`Excuse`] if the product does not make that promise, a [`Known`]
//! failure if it should and the design cannot, and an error otherwise. A run counts the first two.

use std::collections::BTreeMap;
use std::fmt;
use strum::{EnumIter, EnumMessage, IntoEnumIterator, IntoStaticStr};

/// Why the product does not promise what was violated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, EnumIter, EnumMessage, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Excuse {
    /// A write that no flush has covered may be lost with the caches or the Primary, as on any disk.
    UnflushedWrite,
    /// Protocols A and B complete a write that no replica has stored.
    AsynchronousProtocol,
    /// With `fencing resource-only` a Primary continues to write while its peer is being fenced.
    ResourceOnlyFencing,
    /// A node that runs the kernel's DRBD does not follow the engine's rules (`docs/kernels.md`).
    KernelPeer,
    /// Without quorum or fencing a split brain is detected, not prevented.
    Unprotected,
    /// Without quorum or a roster a Secondary cannot know that it is cut off: fencing forbids its promotion, not its reads.
    ReaderWithoutQuorum,
    /// An administrator chose a side or forced a promotion, and discarded what only other disks had.
    DiscardedByAdministrator,
    /// The only disk that had the write was replaced.
    LastCopyReplaced,
    /// The roster's only holder lost its disk or its record, so no other disk is known to have every write.
    LastHolderReplaced,
    /// Most voters lost their record before any of them was readmitted, so they may have decided a roster that nobody knows.
    MajorityReplaced,
    /// The plan skipped a detach or an invalidate of the last UpToDate disk, which no administrator would give.
    LastCopySpared,
    /// The plan skipped a promotion that would be a split brain. Only with protocol A or B or a kernel peer, and only
    /// without quorum and fencing.
    PromotionWithheld,
}

/// A failure from `ocf-tests/failures-without-roster.txt`, which describes each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Known {
    /// The lost write is on a disk that its node was without.
    DisklessVote,
    /// The lost write was only in caches when they were lost, and a later flush succeeded.
    FlushAfterLostCache,
    /// The Primary served a peer's data after another node had completed writes.
    DeposedPrimaryResynced,
    /// The node read from an UpToDate disk, and was cut off from the Primary that wrote since.
    DeposedPrimaryRead,
    /// After a disk has failed or was replaced, all disks are attached and connected, one has every write, and none is UpToDate.
    NoReplicaTrusted,
    /// The lost write was not flushed by its own Primary, only by a successor without a disk.
    UnreconciledReplicasServe,
}

/// How often each exception was used.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// By excuse.
    pub excuses: BTreeMap<Excuse, u64>,
    /// By known failure.
    pub known: BTreeMap<Known, u64>,
}

impl Tally {
    /// Counts one use of an excuse.
    pub fn excuse(&mut self, excuse: Excuse) {
        *self.excuses.entry(excuse).or_default() += 1;
    }

    /// Counts one occurrence of a known failure.
    pub fn failure(&mut self, known: Known) {
        *self.known.entry(known).or_default() += 1;
    }

    /// Counts each exception of a run once, so that the sum is a number of runs.
    pub fn add_run(&mut self, run: &Self) {
        run.excuses.keys().for_each(|excuse| self.excuse(*excuse));
        run.known.keys().for_each(|known| self.failure(*known));
    }
}

impl fmt::Display for Tally {
    /// One line for each exception that was used.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (excuse, count) in &self.excuses {
            writeln!(f, "{count:>7} excused: {}", <&str>::from(excuse))?;
        }
        for (known, count) in &self.known {
            writeln!(f, "{count:>7} known failure: {}", <&str>::from(known))?;
        }
        Ok(())
    }
}

/// The name and the reason of every excuse.
pub fn excuses() -> impl Iterator<Item = (&'static str, &'static str)> {
    Excuse::iter().map(|excuse| (excuse.into(), excuse.get_documentation().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_failure_is_on_the_list() {
        let list = include_str!("../../../ocf-tests/failures-without-roster.txt");
        for known in Known::iter() {
            let entry = format!("{}: ", <&str>::from(known));
            assert!(list.lines().any(|line| line.starts_with(&entry)), "{known:?}");
        }
    }
}
