//! Checksum-based resync: the target sends the digest of its own block, the source only data that differs
//! (`spec/wire-protocol.md` §10.2, `spec/state-machine.md` §11.4).
//!
//! The ranges are held as in any resync. What the source writes meanwhile reaches the target as well, so equal digests
//! mean equal blocks whenever the target read its own; nobody else may write there.

use super::state::{SourcePhase, TargetPhase};
use crate::auth::DigestAlg;
use crate::connection::Connection;
use crate::core::Core;
use crate::core::tags::Purpose;
use crate::io::Stream;
use crate::types::{NodeId, SECTOR, VolumeNr};
use bytes::Bytes;
use palisade_wire::{BlockReq, Packet};

/// Sectors of a request with a digest at most: one block that differs costs the transfer of all.
pub(super) const REQUEST_MAX: u64 = 128;

impl Core {
    /// The algorithm for a resync that begins now, if it is to use one.
    pub(super) fn resync_digest(&self, n: NodeId, v: VolumeNr) -> Option<DigestAlg> {
        if self.marks_are_unverified(n, v) {
            return self.conns.get(&n)?.csums_alg();
        }
        let net = &self.conns.get(&n)?.net;
        let crashed = self.devs.get(&v).is_some_and(|d| d.crash != crate::inference::state::Crash::None)
            || self.peer_crashed(n, v)
            || self.lost_primary.as_ref().is_some_and(|l| !self.st.connected(l.node));
        net.csums_alg.filter(|_| crashed || !net.csums_after_crash_only)
    }

    /// Asks the source for a range that is held, with the digest of the own block if there is one.
    pub(crate) fn request_block(&mut self, n: NodeId, v: VolumeNr, block_id: u64, digest: Bytes) {
        let r = self.target_request(n, v, block_id).filter(|r| r.phase == TargetPhase::Reading);
        let Some(r) = r else { return };
        r.phase = TargetPhase::Asked;
        let plain = BlockReq { sector: r.sector, block_id, blksize: r.len };
        let area = |t| plain.sector.is_multiple_of(t) && u64::from(plain.blksize) / SECTOR == t;
        let thin = digest.is_empty() && self.thin_sectors(n, v).is_some_and(area);
        let packet = match (self.with_dagtag(n, v, plain), thin, digest.is_empty()) {
            (Some(after), true, _) => Packet::RsThinDagtagReq(after),
            (Some(after), false, true) => Packet::RsDagtagReq(after),
            (Some(after), false, false) => Packet::RsCsumDagtagReq(after),
            (None, true, _) => Packet::RsThinReq(plain),
            (None, false, true) => Packet::RsDataRequest(plain),
            (None, false, false) => Packet::CsumRsRequest(plain),
        };
        self.send(n, Stream::Data, Some(v.0), packet, digest, Bytes::new());
    }

    /// As source: the block was read for a request with a digest.
    pub(super) fn digest_for_target(&mut self, v: VolumeNr, n: NodeId, id: u64, data: Bytes) {
        let alg = self.conns.get(&n).and_then(Connection::csums_alg);
        self.sample_data(v, Purpose::ResyncAnswer { peer: n, id }, Ok(data), alg);
    }

    pub(crate) fn compare_block(
        &mut self,
        v: VolumeNr,
        n: NodeId,
        id: u64,
        data: Bytes,
        own: Option<&Bytes>,
    ) {
        let r = self.source_request(n, v, id).filter(|r| r.phase == SourcePhase::Reading);
        let Some(r) = r else { return };
        if own != Some(&r.digest) {
            return self.answer_block(n, v, id, data);
        }
        let Some(r) = self.source_request_ends(n, v, id) else { return };
        let range = r.range();
        self.update_peer_device(n, v, |p| p.resync_equal_sectors += range.end - range.start);
        // No acknowledgement follows.
        self.send_ack(n, v, r.asked.sector, r.asked.blksize, r.asked.block_id, Packet::RsIsInSync);
        self.now_in_sync_with(n, v, range.clone());
        self.area_finished(n, v, range);
        self.kick_writes(v);
    }
}
