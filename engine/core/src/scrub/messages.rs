//! What the caller asks of a scrub, and what it is told.

use crate::types::{BIO_SIZE_MAX, NodeId, NodeMask};
use bytes::Bytes;

/// Bytes that the engine compares, records and repairs as one.
pub const CHUNK: u32 = BIO_SIZE_MAX;

/// What the caller asks for.
#[derive(Clone, Debug)]
pub enum Request {
    /// Compare a chunk, and repair it. Answered by one [`Event::Compared`], unless another such request replaces it.
    Compare {
        /// Number of the chunk.
        chunk: u64,
        /// The replica whose copy is right if nothing else decides.
        trusted: Option<NodeId>,
        /// It has been undecided. A majority that has formed since then does not count.
        disputed: bool,
    },
    /// Send this to a node of [`Core::scrub_peers`]. It arrives padded with spaces.
    Note {
        /// The receiver.
        peer: NodeId,
        /// Less than 1 MiB.
        text: Bytes,
    },
}

/// What the caller learns.
#[derive(Clone, Debug)]
pub enum Event {
    /// The answer to [`Request::Compare`].
    Compared(Outcome),
    /// A peer's [`Request::Note`].
    Note(Bytes),
    /// A block that the application could not read from the local disk was rewritten.
    Rewritten,
}

/// How the comparison of a chunk ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// All copies are equal, and their digest is recorded.
    Equal,
    /// The copies of these nodes were rewritten. Compare again to confirm that.
    Repaired(NodeMask),
    /// No copy is known to be right. Nothing was written.
    Undecided,
    /// The chunk is being written.
    Busy,
    /// The states of some node do not allow a scrub at the moment.
    Interrupted,
}

/// Why a volume cannot be scrubbed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// There is nothing to compare with.
    SingleReplica,
    /// This replica is disconnected, not UpToDate, or in a resync or verify.
    Replica(NodeId),
    /// This replica or Primary is kernel DRBD or an older engine.
    Unsupported(NodeId),
    /// No single stream orders the writes.
    TwoPrimaries,
    /// I/O is suspended.
    Suspended,
}

/// The nodes that take part in a scrub.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Team {
    /// The Primary, or else the synchronous replica with the lowest ID.
    pub coordinator: NodeId,
    /// All nodes that are configured with a disk.
    pub replicas: NodeMask,
}
