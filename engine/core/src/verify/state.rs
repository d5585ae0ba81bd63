//! What a node keeps of a verify.

use crate::resync::pace::Pace;
use crate::types::{NodeId, SECTOR, Time};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// What is kept of verifies with a peer, also while none runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verify {
    /// Where the next one begins, unless it is told.
    pub(super) next: u64,
    /// Where it stops; `None`: at the end of the device.
    pub(super) stop: Option<u64>,
    /// Blocks found different and not resynced since.
    pub(super) found: u64,
    /// Those of them that were marked only because this peer was Primary, by a verify with another peer.
    pub(super) inferred: u64,
    pub(super) running: Option<Run>,
    pub(crate) last: Option<VerifyEnd>,
}

/// A verify on either side. Positions are sectors.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    /// This side asks.
    pub(super) asks: bool,
    pub(super) since: Time,
    pub(super) start: u64,
    /// Behind the last one.
    pub(super) end: u64,
    /// Behind the last one asked for, or answered to.
    pub(super) position: u64,
    /// Blocks under way, by their first sector.
    pub(super) blocks: BTreeMap<u64, Block>,
    /// Sectors with a result.
    pub(super) done: u64,
    pub(super) skipped: u64,
    /// Blocks that differ.
    pub(super) found: u64,
    /// Adjacent blocks that differ, not yet in the log.
    pub(super) differing: Range<u64>,
    pub(super) ranges: u32,
    pub(super) pace: Pace,
    pub(super) next_turn: Time,
    /// The last ping is out: its answer comes behind the results.
    pub(super) ending: bool,
}

impl Run {
    pub(super) fn new(now: Time, asks: bool, range: Range<u64>, pace: Pace) -> Self {
        Self {
            asks,
            since: now,
            start: range.start,
            end: range.end,
            position: range.start,
            blocks: BTreeMap::new(),
            done: 0,
            skipped: 0,
            found: 0,
            differing: 0..0,
            ranges: 0,
            pace,
            next_turn: now,
            ending: false,
        }
    }

    pub(super) fn left(&self) -> u64 {
        (self.end - self.start).saturating_sub(self.done)
    }

    /// Everything before this has a result.
    pub(super) fn reached(&self) -> u64 {
        self.blocks.keys().next().map_or(self.position, |first| self.position.min(*first))
    }
}

impl Verify {
    pub(crate) fn forget_found(&mut self) {
        self.restore_found(0);
    }

    pub(crate) fn restore_found(&mut self, blocks: u64) {
        (self.found, self.inferred) = (blocks, 0);
    }

    pub fn status(&self, now: Time) -> Option<VerifyStatus> {
        self.running.as_ref().map(|r| VerifyStatus {
            start: r.start,
            stop: self.stop.unwrap_or(u64::MAX),
            position: r.position,
            total: r.end - r.start,
            left: r.left(),
            skipped: r.skipped,
            ms: now.since(r.since).as_millis() as u64,
        })
    }
}

/// How far a block got.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// VerifyS: the answer is awaited.
    Asked,
    /// This node has to get as far in that Primary's stream as the peer is.
    Waiting(NodeId, u64),
    /// The own copy is read and digested.
    Reading,
}

/// A block under way.
#[derive(Clone, Debug)]
pub(crate) struct Block {
    /// As VerifyS named it.
    pub id: u64,
    pub(super) sectors: u64,
    pub(super) phase: Phase,
    /// VerifyS: the peer's digest; `None` on the side that answers.
    pub(super) theirs: Option<Bytes>,
    /// It was written to meanwhile.
    pub(super) written: bool,
}

impl Block {
    /// VerifyT owes an answer for it.
    pub fn is_answered_here(&self) -> bool {
        self.phase != Phase::Asked && self.theirs.is_none()
    }

    pub fn bytes(&self) -> u32 {
        (self.sectors * SECTOR) as u32
    }
}

/// The end of an online verify.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerifyEnd {
    /// When.
    pub at: Time,
    /// Everything that was to be compared has a result.
    pub complete: bool,
    /// Blocks that differed.
    pub found: u64,
}

/// An online verify, in sectors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerifyStatus {
    /// First sector.
    pub start: u64,
    /// The sector to stop at.
    pub stop: u64,
    /// Next sector.
    pub position: u64,
    /// Sectors to go through altogether.
    pub total: u64,
    /// Sectors without a result.
    pub left: u64,
    /// Skipped because they were written to.
    pub skipped: u64,
    /// Milliseconds since the start.
    pub ms: u64,
}
