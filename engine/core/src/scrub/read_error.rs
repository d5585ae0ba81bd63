//! A read that the local disk fails is served by a peer, and the peer's data is written over the bad blocks, which lets the
//! disk remap them. `on-io-error` applies if that is impossible or fails, or if the disk fails too many reads.
//!
//! The peer answers after every earlier write. If a later one touches the range, nothing is rewritten.

use super::state::Cause;
use crate::core::Core;
use crate::types::{NodeId, NodeMask, VolumeNr};
use bytes::Bytes;
use palisade_wire::enums::{DiskState, WireProtocol};
use std::ops::Range;
use std::time::Duration;

/// Failed reads that are tolerated within [`ERROR_WINDOW`].
const ERRORS_MAX: usize = 16;
const ERROR_WINDOW: Duration = Duration::from_secs(3600);

impl Core {
    /// Counts a failed read, and returns whether the disk may stay.
    pub(super) fn tolerates_read_error(&mut self, v: VolumeNr) -> bool {
        let now = self.now;
        let Some(s) = self.scrubber(v) else { return false };
        s.read_errors.retain(|at| now.since(*at) < ERROR_WINDOW);
        let is_tolerated = s.read_errors.len() < ERRORS_MAX;
        if is_tolerated {
            s.read_errors.push_back(now);
        }
        is_tolerated
    }

    /// The local disk has lost these sectors.
    pub(crate) fn unreadable(&mut self, v: VolumeNr, range: Range<u64>) {
        self.update_disk(v, |l| l.mark_others(range, NodeMask::EMPTY));
        self.disk_error(v, false);
    }

    /// Returns whether a failed read of the front end is to be healed from `source`. If not, the caller reports the error.
    pub(crate) fn begin_healing(&mut self, v: VolumeNr, id: u64, range: Range<u64>, source: NodeId) -> bool {
        let heals =
            self.scrub_chunk.is_some() && self.may_heal_from(source, v) && self.tolerates_read_error(v);
        if heals && !self.being_written(v, &range) {
            self.update_device(v, |d| d.scrub.healing.insert(id, range));
        }
        heals
    }

    /// A peer has served a read.
    pub(crate) fn heal(&mut self, n: NodeId, v: VolumeNr, id: u64, data: &Bytes) {
        let range = self.scrubber(v).and_then(|s| s.healing.remove(&id));
        if let Some(range) = range.filter(|_| self.may_heal_from(n, v)) {
            self.rewrite(v, range.start, data.clone(), Cause::ReadError);
        }
    }

    pub(crate) fn end_healing(&mut self, v: VolumeNr, id: u64) {
        self.update_device(v, |d| d.scrub.healing.remove(&id));
    }

    fn may_heal_from(&self, n: NodeId, v: VolumeNr) -> bool {
        // With protocols A and B, a kernel may serve a read before an earlier write.
        let is_ordered =
            self.conns.get(&n).is_some_and(|c| c.link.scrub || c.net.protocol == WireProtocol::C);
        is_ordered
            && self.st.disk(v) == DiskState::UpToDate
            && self.is_at_rest(n, v)
            && self.st.primary_peers().is_empty()
            && self.transaction.is_none()
    }
}
