//! What a source and a target keep of a resync.

use super::pace::Pace;
use crate::auth::DigestAlg;
use crate::types::{NodeId, sectors};
use bytes::Bytes;
use palisade_wire::DagtagReq;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// How far a request of the target got.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum TargetPhase {
    /// The range is held; the source was not asked yet.
    Reading,
    Asked,
    /// Answered; waits for I/O in progress in its range.
    Received(Answer),
    /// The own block is read: it may be equal.
    Comparing(Answer),
    Writing,
}

/// A request of the target.
#[derive(Clone, Debug)]
pub(crate) struct TargetRequest {
    pub sector: u64,
    pub len: u32,
    pub phase: TargetPhase,
}

impl TargetRequest {
    pub(super) fn range(&self) -> Range<u64> {
        sectors(self.sector, self.len)
    }
}

/// How far the end of a resync got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    No,
    /// A ping is out: a dead source must be noticed first.
    Ping,
    /// The own disk is being flushed.
    Flush,
}

/// A resync as target.
#[derive(Clone, Debug)]
pub(crate) struct TargetState {
    pub start_uuid: u64,
    /// Tells this resync's flush from an earlier one's.
    pub start_serial: u64,
    pub unstable: bool,
    /// For a while the source had a Primary that this node did not see.
    pub unseen_primary: bool,
    /// A resize added what is behind this sector, and nothing else is missing here. 0 in any other resync.
    pub whole_up_to: u64,
    /// The disk was a whole copy before, of older data: the sectors that had been written to it then.
    pub was_whole: Option<u64>,
    pub cursor: u64,
    pub pending: BTreeMap<u64, TargetRequest>,
    /// Requests that wait until the bitmap on disk says that their blocks are missing: its generation, the request.
    pub unrecorded: Vec<(u64, u64)>,
    pub pace: Pace,
    /// Blocks are asked for by their digest.
    pub csums: Option<DigestAlg>,
    /// Both disks are of one generation: answers are compared with the own blocks.
    pub compares: bool,
    pub failed: bool,
    pub ending: Ending,
    /// Where a roster is in force, how far the end is.
    pub closing: Closing,
    /// P_FLUSH_REQUESTS_ACKs that are awaited: (from, primary).
    pub flush_wait: BTreeSet<(NodeId, NodeId)>,
    pub flush_sequence: u64,
}

/// How far a request at the source got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SourcePhase {
    /// Waits for the start of the resync, the Primary's stream, or writes in its range.
    Waiting,
    Reading,
    /// Answered; the range is held until the acknowledgement.
    Answered,
}

/// A request at the source.
#[derive(Clone, Debug)]
pub(crate) struct SourceRequest {
    /// As it came. The target may use its id again once it has sent the acknowledgement. The next request can arrive
    /// before that acknowledgement, because they travel on different streams.
    pub asked: DagtagReq,
    pub phase: SourcePhase,
    /// Of the target's block; empty if it wants the data in any case.
    pub digest: Bytes,
    /// The target wants to be told if the block is all zero.
    pub thin: bool,
}

/// A request that was answered, and not yet acknowledged, whose range is no longer locked: the source has gone Ahead, or the
/// target is a learner.
#[derive(Clone, Debug)]
pub(crate) struct LateAck {
    pub asked: DagtagReq,
    /// The range was written after the answer was read, so the acknowledgement must not clear its bits.
    pub overwritten: bool,
}

impl SourceRequest {
    pub(super) fn range(&self) -> Range<u64> {
        sectors(self.asked.sector, self.asked.blksize)
    }
}

/// How far a target has come in its round.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Closing {
    #[default]
    Fetching,
    Drained,
    /// It flushes for this mark.
    Flushing(u64),
    /// This learner may have blocks that are newer than the writes of its round. It needs another round.
    Spoiled,
}

/// The resync of what was added, which both sides begin without an exchange of bitmaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Grown {
    /// The handler runs; or, as target, it agreed and the source has not begun. The volume had `before` sectors.
    Waits { source: bool, agreed: bool, serial: u64, before: u64 },
    /// This node is the source and the target has not said that it began.
    Begun,
    /// It has.
    Runs,
}

/// What a source answers to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Answer {
    Data(Bytes),
    /// The area is all zero.
    Zeroes,
}
