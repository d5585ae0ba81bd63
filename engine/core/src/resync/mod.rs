//! Resynchronisation: bitmap exchange, target, source, and how it ends
//! (`spec/state-machine.md` §11, `spec/wire-protocol.md` §8, §10).
//!
//! The target asks, the source answers. At the target, a request holds its range against everybody but the source; when
//! the answer is there, against everybody. The source holds the range from the read until the target's acknowledgement.
//! Each request names the position in the Primary's write stream that the target had reached, and the source answers
//! only when it has got as far. So resync data is never older than what it replaces.
//!
//! This file passes the packets on, and `state` has what either side keeps. Each step has its own file, in the
//! order `exchange`, `start`, `target` and `source`, `finish`. `position` has the wait for the Primary's stream.

mod checksum;
pub(crate) mod exchange;
mod finish;
mod granularity;
pub(crate) mod pace;
mod position;
mod source;
mod start;
pub(crate) mod state;
mod target;
mod thin;
mod unchanged;
pub(crate) mod window;

use crate::core::Core;
use crate::core::tags::Todo;
use crate::types::{NodeId, VolumeNr};
use palisade_metadata::Bitmap;
use palisade_wire::enums::ReplState;
use palisade_wire::{BlockReq, DagtagReq, Features};
use state::{SourceRequest, TargetRequest, TargetState};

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
