//! Blocks that are marked between two idle UpToDate copies of one generation are compared before they are resynced.
//!
//! Such marks are usually stale: both copies got the blocks from a third node. A resync would make a good replica
//! Inconsistent, and clearing the marks on that third node's word could hide a difference. So the node that would be the
//! source reads each marked range from both disks, and clears the marks of those that are equal. The first difference starts
//! the resync after all, and so does a Primary.

use super::state::{Compared, Crash, Recheck};
use super::told::PeerUuids;
use crate::connection::PeerDevice;
use crate::core::Core;
use crate::core::tags::Purpose;
use crate::io::IoError;
use crate::rule::Rule;
use crate::types::{BIO_SIZE_MAX, NodeId, SECTOR, VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{BlockReq, Packet, UuidFlags};
use std::time::Duration;

/// How often the peer is told how many blocks are left. It asks for a resync if that number stays the same.
const PROGRESS: Duration = Duration::from_secs(1);

impl Core {
    /// Whether a resync can wait for the comparison. Neither copy may lack a completed write, because either can be promoted
    /// meanwhile.
    pub(crate) fn may_recheck(&self, n: NodeId, v: VolumeNr) -> bool {
        let (Some(d), Some(p), Some(c)) = (self.devs.get(&v), self.pds.get(&(n, v)), self.conns.get(&n))
        else {
            return false;
        };
        let peer_is_whole = |u: &PeerUuids| {
            u.flags.contains(UuidFlags::STABLE)
                && !u.flags.intersects(UuidFlags::CRASHED_PRIMARY | UuidFlags::PRIMARY_LOST_QUORUM)
        };
        let is_whole = d.crash == Crash::None && !d.primary_lost_quorum && !p.lost_writes;
        let is_idle = !self.is_primary() && self.st.primary_peers().is_empty() && !p.link.reconciliation;
        is_idle
            && is_whole
            && self.told(n, v).is_some_and(peer_is_whole)
            && !p.left.is_some_and(|left| left.restarted && left.unflushed)
            && self.st.disk(v) == DiskState::UpToDate
            && self.st.rests_beside(n, v, DiskState::UpToDate)
            && self.is_engine(n)
            && self.is_synchronous(n)
            && c.net.allow_remote_read
            && !p.link.recheck.gave_up
            && self.regime(v).infers_by(self, Rule::RecheckBeforeResync)
    }

    /// Compares the next marked range, unless one is being compared. Returns false if the blocks have to be resynced instead.
    pub(super) fn recheck(&mut self, n: NodeId, v: VolumeNr) -> bool {
        if !self.may_recheck(n, v) {
            return false;
        }
        if self.recheck_with(n, v).is_some_and(|r| r.range.is_some()) {
            return true;
        }
        if self.bits_towards(n, v) == 0 {
            // The peer compares the blocks that it has marked.
            return self.their_bits(n, v) > 0;
        }
        let Some(request) = self.next_marked(n, v) else { return false };
        if self.being_written(v, &sectors(request.sector, request.blksize)) {
            return false;
        }
        let written = self.devs.get(&v).map_or(0, |d| d.written_sectors);
        let range = Compared { request, theirs: Bytes::new(), written, interrupted: false };
        self.update_peer_device(n, v, |p| p.link.recheck.range = Some(range));
        self.update_connection(n, |c| c.reads.insert(request.block_id));
        self.send_data(n, Some(v), Packet::DataRequest(request));
        true
    }

    fn recheck_with(&mut self, n: NodeId, v: VolumeNr) -> Option<&mut Recheck> {
        Some(&mut self.pds.get_mut(&(n, v))?.link.recheck)
    }

    fn next_marked(&mut self, n: NodeId, v: VolumeNr) -> Option<BlockReq> {
        let (block_id, cursor) = (self.id(), self.recheck_with(n, v)?.cursor);
        let (bitmap, slot) = self.bitmap_slot(n, v)?;
        let first = bitmap.next_set(slot, cursor).or_else(|| bitmap.next_set(slot, 0))?;
        let most = (u64::from(BIO_SIZE_MAX) / SECTOR / bitmap.sectors_per_bit()).max(1);
        let limit = bitmap.bits().min(first + most);
        let end = (first..limit).find(|bit| bitmap.count(slot, *bit..bit + 1) == 0).unwrap_or(limit);
        let range = bitmap.sectors_of_bits(first..end);
        let blksize = u32::try_from((range.end - range.start) * SECTOR).ok()?;
        self.recheck_with(n, v)?.cursor = end;
        self.inside(v, range.start, blksize).then_some(BlockReq { sector: range.start, block_id, blksize })
    }

    /// The peer has answered a read that is not the application's. `None`: it has refused.
    pub(crate) fn recheck_answered(&mut self, n: NodeId, id: u64, data: Option<Bytes>) {
        let asked =
            |p: &PeerDevice| p.link.recheck.range.as_ref().map(|r| r.request).filter(|r| r.block_id == id);
        let found = self.pds.iter().find_map(|((m, v), p)| Some((*v, asked(p).filter(|_| *m == n)?)));
        let Some((v, request)) = found else { return };
        let data = data.filter(|_| self.may_recheck(n, v));
        match data.zip(self.recheck_with(n, v).and_then(|r| r.range.as_mut())) {
            Some((data, range)) => {
                range.theirs = data;
                self.sample(v, Purpose::Recheck { peer: n, id }, request.sector, request.blksize, None);
            }
            None => self.range_rechecked(n, v, id, None),
        }
    }

    pub(crate) fn recheck_read_done(&mut self, v: VolumeNr, n: NodeId, id: u64, own: Result<Bytes, IoError>) {
        if own.is_err() {
            self.disk_error(v, false);
        }
        self.range_rechecked(n, v, id, own.ok().as_ref());
    }

    fn range_rechecked(&mut self, n: NodeId, v: VolumeNr, id: u64, own: Option<&Bytes>) {
        let (now, written) = (self.now, self.devs.get(&v).map_or(0, |d| d.written_sectors));
        let Some(recheck) = self.recheck_with(n, v) else { return };
        let Some(range) = recheck.range.take_if(|r| r.request.block_id == id) else { return };
        let counts = !range.interrupted && range.written == written;
        let is_equal = own == Some(&range.theirs);
        recheck.gave_up |= counts && !is_equal;
        let progress_is_due = now.since(recheck.progress_told) >= PROGRESS;
        if counts && is_equal {
            self.update_disk(v, |l| l.set_in_sync(n, sectors(range.request.sector, range.request.blksize)));
            let left = self.bits_towards(n, v);
            if left == 0 {
                self.info(
                    (n, v),
                    "The blocks marked out of sync are identical on the peer; no resync is needed",
                );
            }
            if left == 0 || progress_is_due {
                self.update_peer_device(n, v, |p| p.link.recheck.progress_told = now);
                self.write_bitmap(v);
                self.send_uuids(n, v, UuidFlags::empty(), 0);
            }
        }
        if self.st.repl(n, v) == ReplState::Established {
            self.settle_bits(n, v);
        }
    }

    /// A state has changed: either disk may have been replaced or written.
    pub(crate) fn interrupt_rechecks(&mut self) {
        for (_, p) in self.pds.iter_mut() {
            p.link.recheck.range.iter_mut().for_each(|range| range.interrupted = true);
        }
    }

    /// The number of marked blocks has not changed for a while.
    pub(crate) fn recheck_stalled(&mut self, n: NodeId, v: VolumeNr) {
        self.update_peer_device(n, v, |p| p.link.recheck.gave_up |= p.link.recheck.range.is_some());
    }
}
