//! Resynchronisation: bitmap exchange, target, source, and how it ends
//! (`spec/state-machine.md` §11, `spec/wire-protocol.md` §8, §10).
//!
//! The target asks, the source answers. At the target, a request holds its range against everybody but the source; when
//! the answer is there, against everybody. The source holds the range from the read until the target's acknowledgement.
//! Each request names the position in the Primary's write stream that the target had reached, and the source answers
//! only when it has got as far. So resync data is never older than what it replaces.
//!
//! This file has the state of a resync on either side, and passes its packets on. Each step has its own file, in the
//! order `exchange`, `start`, `target` and `source`, `finish`. `position` has the wait for the Primary's stream.

mod checksum;
pub(crate) mod exchange;
mod finish;
mod granularity;
mod pace;
mod position;
mod source;
mod start;
mod target;
mod thin;
mod unchanged;
mod window;

pub(crate) use checksum::ChecksumStep;
pub(crate) use pace::{Load, Pace};
pub(crate) use thin::Answer;

use crate::auth::DigestAlg;
use crate::core::{Core, Todo};
use crate::types::{NodeId, VolumeNr, sectors};
use bytes::Bytes;
use palisade_metadata::Bitmap;
use palisade_wire::enums::ReplState;
use palisade_wire::{BlockReq, DagtagReq, Features};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// Time between two turns of the rate controller.
pub(crate) const TURN: Duration = Duration::from_millis(100);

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
    fn range(&self) -> Range<u64> {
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
    pub closing: crate::roster::Closing,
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
    /// The own block while it is compared.
    pub data: Bytes,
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
    fn range(&self) -> Range<u64> {
        sectors(self.asked.sector, self.asked.blksize)
    }
}

impl Core {
    /// The bitmap of a volume, and the slot for a node in it.
    pub(crate) fn bitmap_slot(&mut self, n: NodeId, v: VolumeNr) -> Option<(&mut Bitmap, usize)> {
        let l = self.ldev(v)?;
        let slot = l.slot(n)?;
        Some((&mut l.bitmap, slot))
    }

    /// The resync with that peer, as target.
    pub(crate) fn target(&mut self, n: NodeId, v: VolumeNr) -> Option<&mut TargetState> {
        self.pds.get_mut(&(n, v))?.link.target.as_mut()
    }

    /// A request to that peer, which is the source.
    fn target_request(&mut self, n: NodeId, v: VolumeNr, id: u64) -> Option<&mut TargetRequest> {
        self.target(n, v)?.pending.get_mut(&id)
    }

    /// A request of that peer, which is the target.
    fn source_request(&mut self, n: NodeId, v: VolumeNr, id: u64) -> Option<&mut SourceRequest> {
        self.pds.get_mut(&(n, v))?.link.source.get_mut(&id)
    }

    /// Gives back the range of a request.
    fn unlock(&mut self, v: VolumeNr, id: u64, sector: u64) {
        self.update_device(v, |d| d.locks.remove(id, sector));
    }

    /// Writes may have waited for a range of the volume.
    pub(crate) fn kick_writes(&mut self, v: VolumeNr) {
        self.todo(Todo::Kick(v));
        self.todo(Todo::KickPeers(v));
    }

    /// The request with the position in the Primary's stream that this node has reached. `None`: the peer knows nothing of
    /// dagtags.
    pub(crate) fn with_dagtag(&self, n: NodeId, v: VolumeNr, r: BlockReq) -> Option<DagtagReq> {
        self.conns.get(&n).filter(|c| c.features.contains(Features::RESYNC_DAGTAG))?;
        let (node, dagtag) = self.position(v);
        let BlockReq { sector, block_id, blksize } = r;
        Some(DagtagReq { sector, block_id, blksize, dagtag_node_id: node.get().into(), dagtag })
    }
}

/// A request of a peer that knows nothing of dagtags: it depends on none.
pub(crate) fn without_dagtag(r: &BlockReq) -> DagtagReq {
    DagtagReq { sector: r.sector, block_id: r.block_id, blksize: r.blksize, dagtag_node_id: 0, dagtag: 0 }
}

/// A resync runs, or is paused.
pub(crate) fn is_syncing(r: ReplState) -> bool {
    use ReplState as R;
    matches!(r, R::SyncSource | R::SyncTarget | R::PausedSyncS | R::PausedSyncT)
}
