//! The way of one block through a verify, on the side that asks (VerifyS) and on the one that answers (VerifyT).
//!
//! Both sides wait for a position in the Primary's stream, read, and digest. VerifyT answers with its digest, VerifyS
//! compares and tells the result. A write to the block in between makes either side skip it.
//!
//! At the automatic pace, VerifyS asks for a range of many blocks as if it were one. Unless the range is equal, it asks again
//! for each block, so that the results are as exact as DRBD's.

use super::state::{Block, Phase, Run};
use crate::core::Core;
use crate::core::tags::Purpose;
use crate::io::{IoError, Stream};
use crate::rule::Rule;
use crate::types::{BIO_SIZE_MAX, NodeId, SECTOR, VolumeNr};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{
    BlockAck, BlockReq, DagtagReq, Features, ID_IN_SYNC, ID_OUT_OF_SYNC, ID_SKIP, Packet, VerifyResult,
};
use std::ops::Range;

/// Questions of a peer that may be unanswered at a time.
const QUESTIONS_MAX: usize = 16384;
/// Sectors of the ranges under way at most, so that the peer takes a question about each of their blocks.
const IN_FLIGHT_MAX: u64 = QUESTIONS_MAX as u64 / 2 * 8;

/// What came out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verdict {
    Skipped,
    Equal,
    Different,
}

impl Verdict {
    /// As P_OV_RESULT_ID and P_OV_RESULT say it.
    fn numbers(self) -> (u32, u64) {
        match self {
            Self::Skipped => (VerifyResult::SKIPPED, ID_SKIP),
            Self::Equal => (VerifyResult::IN_SYNC, ID_IN_SYNC),
            Self::Different => (VerifyResult::OUT_OF_SYNC, ID_OUT_OF_SYNC),
        }
    }
}

impl Core {
    fn block(&mut self, n: NodeId, v: VolumeNr, sector: u64) -> Option<&mut Block> {
        self.run(n, v)?.blocks.get_mut(&sector)
    }

    /// VerifyS: asks for up to `quota` sectors: in ranges at the automatic pace, otherwise block by block. Returns the sectors
    /// asked for.
    pub(super) fn ask_to_verify(&mut self, n: NodeId, v: VolumeNr, quota: u64) -> u64 {
        let block = self.verify_extent(v).1;
        let Some(Run { pace, .. }) = self.run(n, v) else { return 0 };
        let (quota, size) = match pace.config() {
            None => {
                (quota.min(IN_FLIGHT_MAX.saturating_sub(pace.in_flight())), block.max(pace.request_max()))
            }
            Some(_) => (quota, block),
        };
        let mut asked = 0;
        while asked < quota {
            let id = self.id();
            let Some(run) = self.run(n, v).filter(|r| r.position < r.end) else { break };
            let (sector, sectors) = (run.position, size.min(run.end - run.position));
            run.position += sectors;
            asked += sectors;
            self.ask_about(n, v, id, sector, sectors);
        }
        asked
    }

    fn ask_about(&mut self, n: NodeId, v: VolumeNr, id: u64, sector: u64, sectors: u64) {
        let now = self.now;
        let Some(run) = self.run(n, v) else { return };
        let block = Block { id, sectors, phase: Phase::Asked, theirs: None, written: false };
        let r = BlockReq { sector, block_id: id, blksize: block.bytes() };
        run.blocks.insert(sector, block);
        run.pace.asked(sectors, id, now);
        let packet = self.with_dagtag(n, v, r).map_or(Packet::OvRequest(r), Packet::OvDagtagReq);
        self.send_data(n, Some(v), packet);
    }

    /// Whether a verdict on so many sectors leaves open which of their blocks it is about.
    fn is_inexact(&self, n: NodeId, v: VolumeNr, sectors: u64, verdict: Verdict) -> bool {
        verdict != Verdict::Equal && self.is_engine(n) && sectors > self.verify_extent(v).1
    }

    /// VerifyS: the name of the question about a block, for answers that do not repeat it.
    pub(crate) fn asked_to_verify(&self, n: NodeId, v: VolumeNr, sector: u64) -> u64 {
        let run = self.pds.get(&(n, v)).and_then(|p| p.verify.running.as_ref());
        run.and_then(|r| r.blocks.get(&sector)).map_or(0, |b| b.id)
    }

    /// VerifyT: a question.
    pub(crate) fn got_verify_request(&mut self, n: NodeId, v: VolumeNr, r: &DagtagReq) {
        if !self.inside(v, r.sector, r.blksize) || r.blksize > BIO_SIZE_MAX {
            return self.drop_link(n, ConnState::ProtocolError, "verify request out of range");
        }
        let answers = self.st.repl(n, v) == ReplState::VerifyT && self.st.disk(v) >= DiskState::Inconsistent;
        let Some(run) = self.run(n, v).filter(|_| answers) else {
            return self.send_ack(n, v, r.sector, r.blksize, r.block_id, Packet::RsCancel);
        };
        if run.blocks.len() >= QUESTIONS_MAX {
            return self.drop_link(n, ConnState::ProtocolError, "too many verify requests");
        }
        let first = run.position == 0 && run.blocks.is_empty();
        let phase = Phase::Waiting(NodeId::from_u32(r.dagtag_node_id).unwrap_or(n), r.dagtag);
        let sectors = u64::from(r.blksize) / SECTOR;
        let block = Block { id: r.block_id, sectors, phase, theirs: None, written: false };
        let before = run.blocks.insert(r.sector, block);
        run.position = run.position.max(r.sector + sectors);
        if first {
            run.start = r.sector;
            self.info((n, v), format!("Online Verify start sector: {}", r.sector));
        }
        // Who asks again has begun anew; the first question is answered, too.
        if let Some(b) = before {
            self.send_ack(n, v, r.sector, b.bytes(), b.id, Packet::RsCancel);
        }
        self.read_to_verify(n, v, r.sector);
    }

    /// VerifyS: an answer.
    pub(crate) fn got_verify_reply(&mut self, n: NodeId, v: VolumeNr, r: &DagtagReq, digest: &Bytes) {
        if !self.inside(v, r.sector, r.blksize) {
            return self.drop_link(n, ConnState::ProtocolError, "verify reply out of range");
        }
        let is_it = |b: &&mut Block| b.id == r.block_id && b.bytes() == r.blksize && b.phase == Phase::Asked;
        let Some(b) = self.block(n, v, r.sector).filter(is_it) else {
            // Of a verify that ended here: the peer is told so.
            let r = BlockReq { sector: r.sector, block_id: r.block_id, blksize: r.blksize };
            return self.send_verdict_on_block(n, v, r, Verdict::Skipped);
        };
        b.phase = Phase::Waiting(NodeId::from_u32(r.dagtag_node_id).unwrap_or(n), r.dagtag);
        b.theirs = Some(digest.clone());
        let sectors = b.sectors;
        if let Some(run) = self.run(n, v) {
            run.pace.answered(sectors);
        }
        self.read_to_verify(n, v, r.sector);
    }

    /// VerifyS: the peer does not compare this block.
    pub(crate) fn verify_declined(&mut self, n: NodeId, v: VolumeNr, a: &BlockAck) {
        if self.block(n, v, a.sector).is_some_and(|b| b.id == a.block_id) {
            self.block_is_done(n, v, a.sector, Verdict::Skipped);
        }
    }

    /// Blocks that waited for a position in a Primary's stream.
    pub(crate) fn verify_waiting(&mut self, v: VolumeNr) {
        let mut waiting = Vec::new();
        for ((n, pv), p) in self.pds.iter().filter(|((_, pv), _)| *pv == v) {
            let blocks = p.verify.running.iter().flat_map(|r| &r.blocks);
            let waits = blocks.filter(|(_, b)| matches!(b.phase, Phase::Waiting(..)));
            waiting.extend(waits.map(|(sector, _)| (*n, *pv, *sector)));
        }
        for (n, v, sector) in waiting {
            self.read_to_verify(n, v, sector);
        }
    }

    /// Reads the own copy when this node is as far as the peer was, unless it is just being written.
    fn read_to_verify(&mut self, n: NodeId, v: VolumeNr, sector: u64) {
        let Some(b) = self.block(n, v, sector) else { return };
        let Phase::Waiting(node, dagtag) = b.phase else { return };
        let (id, sectors, len, written) = (b.id, b.sectors, b.bytes(), b.written);
        let must_answer = b.theirs.is_none() && self.speaks_84(n);
        let being_written = self.being_written(v, &(sector..sector + sectors));
        self.announce_wait(node, dagtag);
        if self.behind(node, dagtag) || must_answer && being_written || self.answer_yields(n, v) {
            return;
        }
        // The peer got more from a Primary that this node has lost.
        let lacks = dagtag != 0
            && node != self.me
            && !self.st.connected(node)
            && self.conns.get(&node).is_none_or(|c| c.received.dagtag < dagtag);
        if lacks || self.misses_writes(v) || written || being_written {
            return self.conclude_block(n, v, sector, None);
        }
        if let Some(b) = self.block(n, v, sector) {
            b.phase = Phase::Reading;
        }
        self.update_device(v, |d| d.read_sectors += sectors);
        let alg = self.conns.get(&n).and_then(|c| c.net.verify_alg);
        self.sample(v, Purpose::Verify { peer: n, sector, id }, sector, len, alg);
    }

    /// VerifyS does not see the application's reads here. So VerifyT yields to them, and reads one range at a time.
    fn answer_yields(&mut self, n: NodeId, v: VolumeNr) -> bool {
        self.st.repl(n, v) == ReplState::VerifyT
            && self.yields_to_reads(n, v)
            && self.run(n, v).is_some_and(|r| r.blocks.values().any(|b| b.phase == Phase::Reading))
    }

    pub(crate) fn verify_sampled(
        &mut self,
        v: VolumeNr,
        n: NodeId,
        sector: u64,
        id: u64,
        digest: Result<Option<Bytes>, IoError>,
    ) {
        let Some(b) = self.block(n, v, sector).filter(|b| b.id == id) else { return };
        let (counts, has_failed) = (b.phase == Phase::Reading && !b.written, digest.is_err());
        self.conclude_block(n, v, sector, digest.ok().flatten().filter(|_| counts));
        if has_failed {
            self.disk_error(v, false);
        }
        if self.yields_to_reads(n, v) {
            self.verify_waiting(v);
        }
    }

    /// The own digest is there, or the block is skipped.
    fn conclude_block(&mut self, n: NodeId, v: VolumeNr, sector: u64, own: Option<Bytes>) {
        let Some(b) = self.block(n, v, sector) else { return };
        let r = BlockReq { sector, block_id: b.id, blksize: b.bytes() };
        if let Some(theirs) = b.theirs.clone() {
            let verdict = match own {
                None => Verdict::Skipped,
                Some(own) if own == theirs => Verdict::Equal,
                Some(_) if self.may_be_a_write(n) || self.awaits_repair(n, v) => Verdict::Skipped,
                Some(_) => Verdict::Different,
            };
            if !self.is_inexact(n, v, u64::from(r.blksize) / SECTOR, verdict) {
                self.send_verdict_on_block(n, v, r, verdict);
            }
            return self.block_is_done(n, v, sector, verdict);
        }
        // 8.4 waits for a digest of every block without end. It gets one when the write is over.
        if own.is_none()
            && self.speaks_84(n)
            && let Some(b) = self.block(n, v, sector)
        {
            b.phase = Phase::Waiting(n, 0);
            b.written = false;
            return;
        }
        let Some(digest) = own else {
            self.send_ack(n, v, sector, r.blksize, r.block_id, Packet::RsCancel);
            return self.block_is_done(n, v, sector, Verdict::Skipped);
        };
        if let Some(run) = self.run(n, v) {
            run.blocks.remove(&sector);
        }
        let packet = self.with_dagtag(n, v, r).map_or(Packet::OvReply(r), Packet::OvDagtagReply);
        self.send(n, Stream::Data, Some(v.0), packet, digest, Bytes::new());
    }

    /// A peer without dagtags does not say how far it is in the stream of a third node.
    fn may_be_a_write(&self, n: NodeId) -> bool {
        let dagtags = self.conns.get(&n).is_some_and(|c| c.features.contains(Features::RESYNC_DAGTAG));
        !dagtags && self.st.primary_peers().iter().any(|p| p != n)
    }

    fn send_verdict_on_block(&mut self, n: NodeId, v: VolumeNr, r: BlockReq, verdict: Verdict) {
        let BlockReq { sector, block_id, blksize } = r;
        let (result, old_id) = verdict.numbers();
        if !self.names_requests(n) {
            return self.send_ack(n, v, sector, blksize, old_id, Packet::OvResult);
        }
        let seq_num = self.next_seq(n, v);
        let packet = Packet::OvResultId(VerifyResult { sector, block_id, blksize, seq_num, result });
        self.send_control(n, Some(v), packet);
    }

    /// VerifyT: a result, as either packet says it. It counts also when the verify has ended here.
    pub(crate) fn got_verify_result(&mut self, n: NodeId, v: VolumeNr, sector: u64, len: u32, number: u64) {
        if !self.inside(v, sector, len) {
            return self.drop_link(n, ConnState::ProtocolError, "verify result out of range");
        }
        let all = [Verdict::Equal, Verdict::Different];
        let is = |verdict: &Verdict| {
            let (new, old) = verdict.numbers();
            number == u64::from(new) || number == old
        };
        let verdict = all.into_iter().find(is).unwrap_or(Verdict::Skipped);
        self.note_verdict(n, v, sector..sector + u64::from(len) / SECTOR, verdict);
    }

    fn block_is_done(&mut self, n: NodeId, v: VolumeNr, sector: u64, verdict: Verdict) {
        let (now, block) = (self.now, self.verify_extent(v).1);
        let Some(run) = self.run(n, v) else { return };
        let Some(b) = run.blocks.remove(&sector) else { return };
        run.pace.settled(b.sectors, b.id, now);
        let end = sector + b.sectors;
        if !self.is_inexact(n, v, b.sectors, verdict) {
            self.note_verdict(n, v, sector..end, verdict);
        } else if !b.is_answered_here() {
            for sector in (sector..end).step_by(block as usize) {
                let id = self.id();
                self.ask_about(n, v, id, sector, block.min(end - sector));
            }
        }
        self.refill_verify(n, v);
        self.check_verify_end(n, v);
    }

    /// Both sides count alike, and mark what differs.
    fn note_verdict(&mut self, n: NodeId, v: VolumeNr, range: Range<u64>, verdict: Verdict) {
        let mut blocks = 0;
        if verdict == Verdict::Different
            && let Some((bitmap, slot)) = self.bitmap_slot(n, v)
        {
            bitmap.set_out_of_sync(slot, range.clone());
            let touched = bitmap.bits_touching(range.clone());
            blocks = touched.end - touched.start;
            self.update_peer_device(n, v, |p| p.verify.inferred = 0);
            self.mark_towards_primary(n, v, &range);
            self.write_bitmap(v);
        }
        let Some(run) = self.run(n, v) else { return };
        let sectors = range.end - range.start;
        run.done += sectors;
        run.found += blocks;
        if verdict == Verdict::Skipped {
            run.skipped += sectors;
        }
        if blocks == 0 {
            return;
        }
        if run.differing.end == range.start && !run.differing.is_empty() {
            run.differing.end = range.end;
        } else {
            self.log_difference(n, v);
            if let Some(run) = self.run(n, v) {
                run.differing = range;
            }
        }
    }

    /// Two current replicas of the same Primary differ.
    fn mark_towards_primary(&mut self, n: NodeId, v: VolumeNr, range: &Range<u64>) {
        let primaries = self.st.primary_peers();
        let current = self.st.disk(v).min(self.st.pdsk(n, v)) == DiskState::UpToDate
            && self.follows(Rule::DifferenceMarkedForPrimary);
        let has_it = |m: &NodeId| current && *m != n && self.st.pdsk(*m, v) == DiskState::UpToDate;
        for m in primaries.iter().filter(has_it).collect::<Vec<_>>() {
            let Some((bitmap, slot)) = self.bitmap_slot(m, v) else { continue };
            let marked = bitmap.set_out_of_sync(slot, range.clone());
            self.update_peer_device(m, v, |p| {
                p.verify.found += marked;
                p.verify.inferred += marked;
            });
        }
    }

    /// A write begins: what is being compared there may be old on one side and new on the other.
    pub(crate) fn verify_meets_write(&mut self, v: VolumeNr, sector: u64, len: u32) {
        let end = sector + u64::from(len) / SECTOR;
        let first = sector.saturating_sub(u64::from(BIO_SIZE_MAX) / SECTOR);
        for (_, p) in self.pds.iter_mut().filter(|((_, pv), _)| *pv == v) {
            let Some(run) = &mut p.verify.running else { continue };
            for (_, b) in run.blocks.range_mut(first..end).filter(|(s, b)| *s + b.sectors > sector) {
                b.written = true;
            }
        }
    }
}
