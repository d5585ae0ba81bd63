//! Thin resync: areas that are all zero at the source are given back at the target instead of being transferred
//! (`spec/state-machine.md` §11.4, `spec/wire-protocol.md` §10.3).
//!
//! The target asks for areas of `rs-discard-granularity` bytes in a way that lets the source answer "all zero". What
//! is given back reads as zeroes, whatever the device does with a discard.

use super::state::TargetPhase;
use crate::core::Core;
use crate::types::{BIO_SIZE_MAX, NodeId, SECTOR, VolumeNr};
use palisade_wire::{BlockAck, BlockDesc, BlockReq, Features, Packet};

/// The first protocol version whose answer names the request.
const APV_NAMES_REQUESTS: u32 = 122;

impl Core {
    /// The size of a request that may be answered with "all zero", in sectors: `rs-discard-granularity`, rounded up to
    /// what the device gives back at once. `None`: it is off, or the device gives nothing back, or only more than a
    /// request.
    pub(super) fn thin_sectors(&self, n: NodeId, v: VolumeNr) -> Option<u64> {
        if !self.conns.get(&n)?.features.contains(Features::THIN_RESYNC) {
            return None;
        }
        let d = self.devs.get(&v)?;
        let l = d.ldev.as_ref()?;
        let block_bytes = u32::try_from(l.bitmap.sectors_per_bit() * SECTOR).ok()?;
        let unit = l.discard_granularity.checked_next_multiple_of(block_bytes)?;
        let wanted = d.cfg.rs_discard_granularity;
        if unit == 0 || unit > BIO_SIZE_MAX || wanted == 0 {
            return None;
        }
        let bytes = wanted.next_multiple_of(unit).min(BIO_SIZE_MAX / unit * unit);
        Some(u64::from(bytes) / SECTOR)
    }

    /// The peer's answers, and those to it, name the request.
    pub(crate) fn names_requests(&self, n: NodeId) -> bool {
        self.conns.get(&n).is_some_and(|c| c.apv >= APV_NAMES_REQUESTS)
    }

    /// As source: the block is all zero, and the target asked to be told so.
    pub(super) fn answer_zeroes(&mut self, n: NodeId, v: VolumeNr, r: BlockReq) {
        let BlockReq { sector, block_id, blksize } = r;
        let packet = if self.names_requests(n) {
            Packet::RsDeallocatedId(BlockAck { sector, block_id, blksize, seq_num: 0 })
        } else {
            Packet::RsDeallocated(BlockDesc { sector, blksize })
        };
        self.send_data(n, Some(v), packet);
    }

    /// As target: the request for this area, when an answer does not name it.
    pub(crate) fn asked_for(&self, n: NodeId, v: VolumeNr, area: &BlockDesc) -> u64 {
        let pending = self.pds.get(&(n, v)).and_then(|p| p.link.target.as_ref()).map(|t| &t.pending);
        let mut asked = pending.into_iter().flatten().filter(|(_, r)| {
            r.phase == TargetPhase::Asked && r.sector == area.sector && r.len == area.blksize
        });
        asked.next().map_or(0, |(id, _)| *id)
    }
}

/// Whether there is nothing but zeroes.
pub(super) fn all_zero(data: &[u8]) -> bool {
    data.chunks(4096).all(|piece| piece.iter().fold(0, |all, byte| all | byte) == 0)
}
