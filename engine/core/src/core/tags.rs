//! What the core has begun and has to come back to: disk requests, reads, handlers and follow-up work.

use crate::auth::DigestAlg;
use crate::io::BlockId;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};

/// An operation that a disk has not answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Io {
    pub vnr: VolumeNr,
    pub tag: IoTag,
    pub since: Time,
}

/// What an I/O completion belongs to. Numbers are those of the requests, `serial` tells a flush from earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum IoTag {
    /// A write of the front end.
    AppWrite(u64),
    /// A read of the front end.
    AppRead(u64),
    /// A replicated write.
    PeerWrite(u64),
    /// A read for a peer's front end.
    PeerRead { peer: NodeId, id: u64 },
    /// A block that a target asked for.
    ResyncSourceRead { peer: NodeId, id: u64 },
    /// A block that a source gave.
    ResyncTargetWrite { peer: NodeId, id: u64 },
    /// The own copy of blocks that are compared.
    Sample { purpose: Purpose, alg: Option<DigestAlg> },
    /// Its digest.
    Digest(Purpose),
    /// A step of a repair.
    Scrub { id: u64, io: crate::scrub::state::ScrubIo },
    /// Before the epoch of a replicated write is called stable.
    EpochFlush { peer: NodeId, serial: u64 },
    /// A flush of the front end.
    AppFlush { id: u64 },
    /// Before a resync is called complete.
    ResyncFlush { peer: NodeId, serial: u64 },
    /// After the last write of a Primary.
    LastFlush,
    /// Before the position in a lost Primary's stream is told.
    ReconcileFlush,
    /// A write of the metadata.
    Meta,
    /// A write of the state file.
    Vote,
}

impl IoTag {
    /// The state file is not on the volume's disk, so a slow write of it says nothing about that disk. It must not be
    /// aborted with the disk's requests either: it could later replace the vote that was stored after it.
    pub(crate) fn is_on_disk(self) -> bool {
        self != Self::Vote
    }
}

/// Why blocks are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// An online verify, on either side.
    Verify { peer: NodeId, sector: u64, id: u64 },
    /// Marked blocks may be equal to a peer's.
    Recheck { peer: NodeId, id: u64 },
    /// A scrub examines a chunk.
    Scrub { id: u64 },
    /// A scrub checks the data that is to replace it.
    Repair { id: u64 },
    /// The target of a checksum-based resync asks for a block.
    ResyncRequest { peer: NodeId, id: u64 },
    /// Its source answers.
    ResyncAnswer { peer: NodeId, id: u64 },
    /// A target may already have what its source has sent.
    ResyncWrite { peer: NodeId, id: u64 },
}

/// Work that follows from a state change and is done after it (`spec/state-machine.md` §5.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Todo {
    /// Send the bitmap to start a resync.
    SendBitmap(NodeId, VolumeNr),
    /// The own bitmap and the peer's are merged: start the resync.
    BitmapDone(NodeId, VolumeNr),
    /// Requests and front-end queue of a volume may go on.
    Kick(VolumeNr),
    /// Replicated writes of a volume may go on.
    KickPeers(VolumeNr),
    /// Create a pending generation now.
    NewGeneration(VolumeNr),
    /// Resyncs from a disk that was just attached.
    AttachedSource(VolumeNr),
    /// See whether a detached or failed disk is idle.
    DiskGone(VolumeNr),
    /// Tell all peers the own UUIDs, except one.
    SendUuids { vnr: VolumeNr, except: Option<NodeId>, got_stable: bool },
    /// See whether the resync as target is complete.
    CheckResyncEnd(NodeId, VolumeNr),
    /// Exchange positions in the stream of a lost Primary.
    Reconcile,
    /// See whether all disks have more room than is used.
    Room(VolumeNr),
    /// Re-examine requests that were held while frozen.
    Thaw,
    /// Replication with a peer has begun. One that lacks nothing is current from now on.
    Joins(NodeId, VolumeNr),
    /// The own disk has become UpToDate: peers may lack bits of its data.
    Level(VolumeNr),
    /// The connection to a peer cannot keep up.
    Congested(NodeId),
    /// The next step of taking the resource down.
    Down,
    /// Something that the roster depends on has changed.
    Roster(VolumeNr),
}

/// What to do when a handler ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AfterHandler {
    /// It was only told.
    Nothing,
    /// before-resync-source or -target: the resync begins, or is refused.
    BeforeResync { peer: NodeId, vnr: VolumeNr, source: bool, exchange: u64 },
    /// The same before the resync of what a resize added.
    BeforeGrown { peer: NodeId, vnr: VolumeNr, serial: u64 },
    /// The disk is back at its last whole image.
    ImageRestored(VolumeNr),
    /// fence-peer or unfence-peer.
    ForPeer(NodeId),
    /// local-io-error: the disk goes when it ended.
    LocalIoError(VolumeNr),
}

/// A read of the front end.
#[derive(Clone, Debug)]
pub(crate) struct ReadRequest {
    pub block: BlockId,
    pub vnr: VolumeNr,
    pub sector: u64,
    pub len: u32,
    /// Peers that could not serve it.
    pub tried: NodeMask,
    pub local_failed: bool,
    /// The failure is not reported, because a peer serves the read and the blocks are rewritten.
    pub heals: bool,
    /// Waits for data to become accessible.
    pub parked: bool,
}
