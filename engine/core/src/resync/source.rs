//! The source: requests of targets, the reads for them, and their acknowledgements
//! (`spec/state-machine.md` §11.5, `spec/wire-protocol.md` §10).
//!
//! It must never answer from a range that is being written, nor before it is as far in the Primary's stream as the
//! target was when it asked.

use super::state::{LateAck, SourcePhase, SourceRequest};
use super::thin::all_zero;
use super::window::TURN;
use crate::core::Core;
use crate::core::tags::{IoTag, Todo};
use crate::intervals::{Holder, overlap};
use crate::io::{IoError, Stream};
use crate::rule::Rule;
use crate::types::{BIO_SIZE_MAX, NodeId, NodeMask, SECTOR, VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{BlockAck, BlockDesc, BlockReq, DagtagReq, Data, DpFlags, Packet, UuidFlags};
use std::ops::Range;

/// The first protocol version with P_RS_CANCEL_AHEAD.
const APV_CANCEL_AHEAD: u32 = 115;

fn acknowledges(a: &BlockAck, r: &DagtagReq) -> bool {
    (r.block_id, r.sector, r.blksize) == (a.block_id, a.sector, a.blksize)
}

impl Core {
    pub(crate) fn got_resync_request(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        r: &DagtagReq,
        digest: &Bytes,
        thin: bool,
    ) {
        use ReplState as R;
        if !self.inside(v, r.sector, r.blksize) || r.blksize > BIO_SIZE_MAX {
            return self.drop_link(n, ConnState::ProtocolError, "resync request out of range");
        }
        let repl = self.st.repl(n, v);
        // 8.4 does not ask again for what was cancelled. So its requests wait for the end of the pause.
        let paused = repl == R::PausedSyncS && self.speaks_84(n);
        if repl == R::Ahead && self.conns.get(&n).is_some_and(|c| c.apv >= APV_CANCEL_AHEAD) {
            return self.send_ack(n, v, r.sector, r.blksize, r.block_id, Packet::RsCancelAhead);
        }
        if !matches!(repl, R::SyncSource | R::WFBitMapS) && !paused {
            return self.send_ack(n, v, r.sector, r.blksize, r.block_id, Packet::RsCancel);
        }
        // While this disk is itself resynced, the request waits.
        let incomplete =
            self.st.disk(v) == DiskState::Inconsistent && !self.follows(Rule::ResyncedSourceLetsWait);
        if incomplete || self.st.disk(v) < DiskState::Inconsistent {
            return self.send_ack(n, v, r.sector, r.blksize, r.block_id, Packet::NegRsDreply);
        }
        let id = self.id();
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            if p.link.source.len() > 8192 {
                return self.drop_link(n, ConnState::ProtocolError, "too many resync requests");
            }
            let digest = digest.clone();
            p.link.source.insert(id, SourceRequest { asked: *r, phase: SourcePhase::Waiting, digest, thin });
        }
        self.serve_waiting(v);
    }

    /// Something is being written in the range, or was received and will be.
    pub(crate) fn being_written(&self, v: VolumeNr, range: &Range<u64>) -> bool {
        self.devs.get(&v).is_some_and(|d| {
            d.locks.overlapping(range.start, range.end).any(|(_, h)| h != Holder::ResyncRead)
                || self.peer_writes.waiting(v).any(|w| overlap(range, &sectors(w.sector, w.len)))
        })
    }

    /// A request of a target waits for nothing but writes in its range.
    fn waits_for_writes(&self, r: &SourceRequest) -> bool {
        let primary = NodeId::from_u32(r.asked.dagtag_node_id);
        r.phase == SourcePhase::Waiting && !primary.is_some_and(|node| self.behind(node, r.asked.dagtag))
    }

    /// A resync request waits only for writes in this range to end.
    pub(crate) fn resync_waits_for(&self, v: VolumeNr, start: u64, end: u64) -> bool {
        let waits = |r: &SourceRequest| overlap(&r.range(), &(start..end)) && self.waits_for_writes(r);
        self.pds.iter().any(|((n, pv), p)| {
            *pv == v && self.st.repl(*n, v) == ReplState::SyncSource && p.link.source.values().any(waits)
        })
    }

    /// A request is done with: its range is free.
    pub(super) fn source_request_ends(&mut self, n: NodeId, v: VolumeNr, id: u64) -> Option<SourceRequest> {
        let r = self.pds.get_mut(&(n, v))?.link.source.remove(&id)?;
        self.unlock(v, id, r.asked.sector);
        if r.phase == SourcePhase::Reading {
            self.source_read_ends(n, v);
        }
        Some(r)
    }

    /// The target does not see the application's reads here. So the source yields to them, and reads one block at a time.
    pub(crate) fn yields_to_reads(&self, n: NodeId, v: VolumeNr) -> bool {
        let is_read = self.devs.get(&v).and_then(|d| d.last_read).is_some_and(|at| self.now < at + TURN);
        is_read && self.pace_policy(n, v).is_automatic()
    }

    /// A request may have waited for that read.
    fn source_read_ends(&mut self, n: NodeId, v: VolumeNr) {
        if self
            .pds
            .get(&(n, v))
            .is_some_and(|p| p.link.source.values().any(|r| r.phase == SourcePhase::Waiting))
        {
            self.todo(Todo::KickPeers(v));
        }
    }

    /// Cancels requests that will not be answered. The target holds their ranges until it hears of that, also against a
    /// resync from another source.
    pub(super) fn cancel_requests(&mut self, n: NodeId, v: VolumeNr, reading: bool) {
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let is_open = |r: &SourceRequest| {
            r.phase == SourcePhase::Waiting || (reading && r.phase == SourcePhase::Reading)
        };
        let open: Vec<u64> = p.link.source.iter().filter(|(_, r)| is_open(r)).map(|(id, _)| *id).collect();
        for id in open {
            let Some(r) = self.source_request_ends(n, v, id) else { continue };
            if self.st.connected(n) {
                self.send_ack(n, v, r.asked.sector, r.asked.blksize, r.asked.block_id, Packet::RsCancel);
            }
        }
    }

    /// Reads for requests whose conditions are met.
    pub(crate) fn serve_waiting(&mut self, v: VolumeNr) {
        let requests =
            self.pds.iter().filter(|((_, pv), _)| *pv == v).flat_map(|(_, p)| p.link.source.values());
        let positions =
            requests.filter_map(|r| Some((NodeId::from_u32(r.asked.dagtag_node_id)?, r.asked.dagtag)));
        if let Some((node, dagtag)) = positions.filter(|(node, dagtag)| self.behind(*node, *dagtag)).max() {
            self.announce_wait(node, dagtag);
        }
        let is_ready = |r: &SourceRequest| self.waits_for_writes(r) && !self.being_written(v, &r.range());
        let mut ready = Vec::new();
        for ((n, pv), p) in &self.pds {
            if *pv == v && self.st.repl(*n, v) == ReplState::SyncSource {
                let is_reading = || p.link.source.values().any(|r| r.phase == SourcePhase::Reading);
                let most = if self.yields_to_reads(*n, v) { usize::from(!is_reading()) } else { usize::MAX };
                let requests = p.link.source.iter().filter(|(_, r)| is_ready(r));
                ready.extend(requests.take(most).map(|(id, _)| (*n, *id)));
            }
        }
        for (n, id) in ready {
            let Some(r) = self.source_request(n, v, id) else { continue };
            r.phase = SourcePhase::Reading;
            let (sector, len, range) = (r.asked.sector, r.asked.blksize, r.range());
            if let Some(d) = self.devs.get_mut(&v) {
                d.read_sectors += range.end - range.start;
                d.locks.insert(id, range.start, range.end, Holder::ResyncRead);
            }
            self.read_disk(v, IoTag::ResyncSourceRead { peer: n, id }, sector, len);
        }
    }

    pub(crate) fn source_read_done(
        &mut self,
        v: VolumeNr,
        n: NodeId,
        id: u64,
        result: Result<Bytes, IoError>,
    ) {
        let r = self.source_request(n, v, id).filter(|r| r.phase == SourcePhase::Reading);
        let Some(r) = r else { return };
        let asked = r.asked;
        match result {
            Ok(data) if r.digest.is_empty() => self.answer_block(n, v, id, data),
            Ok(data) => self.digest_for_target(v, n, id, data),
            Err(_) => {
                self.source_request_ends(n, v, id);
                self.send_ack(n, v, asked.sector, asked.blksize, asked.block_id, Packet::NegRsDreply);
                self.disk_error(v, false);
            }
        }
    }

    pub(super) fn answer_block(&mut self, n: NodeId, v: VolumeNr, id: u64, data: Bytes) {
        self.source_read_ends(n, v);
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let Some(r) = p.link.source.get_mut(&id) else { return };
        r.phase = SourcePhase::Answered;
        let DagtagReq { sector, block_id, blksize, .. } = r.asked;
        if r.thin && all_zero(&data) {
            self.answer_zeroes(n, v, BlockReq { sector, block_id, blksize });
        } else {
            let d = Data { sector, block_id, seq_num: 0, dp_flags: DpFlags::empty() };
            p.sent_sectors += u64::from(blksize) / SECTOR;
            let digest = self.integrity_digest(n, &data);
            self.send(n, Stream::Data, Some(v.0), Packet::RsDataReply(d), digest, data);
        }
        // Writes must not wait for the round trip to a learner. They follow the answer on the same stream.
        if self.is_primary()
            && self.is_fed_asynchronously(n, v)
            && let Some(r) = self.source_request_ends(n, v, id)
        {
            self.update_peer_device(n, v, |p| {
                p.link.late_acks.push(LateAck { asked: r.asked, overwritten: false });
            });
            self.kick_writes(v);
        }
    }

    /// Going Ahead stops the resync, but the target still writes and acknowledges the blocks that are in flight.
    pub(super) fn acks_outstanding_when_ahead(&self, n: NodeId, v: VolumeNr) -> Vec<LateAck> {
        let ahead = self.pds.get(&(n, v)).filter(|_| self.st.repl(n, v) == ReplState::Ahead);
        let requests = ahead.into_iter().flat_map(|p| p.link.source.values());
        let answered = requests.filter(|r| r.phase == SourcePhase::Answered);
        let earlier = ahead
            .filter(|_| self.is_fed_asynchronously(n, v))
            .into_iter()
            .flat_map(|p| p.link.late_acks.clone());
        earlier.chain(answered.map(|r| LateAck { asked: r.asked, overwritten: false })).collect()
    }

    /// The resync ends: its outstanding acknowledgements may still arrive during the next.
    pub(super) fn void_outstanding_acks(&mut self, n: NodeId, v: VolumeNr) {
        let Some(link) = self.pds.get_mut(&(n, v)).map(|p| &mut p.link) else { return };
        let answered = link.source.values().filter(|r| r.phase == SourcePhase::Answered).map(|r| r.asked);
        link.void_acks = answered.chain(link.late_acks.iter().map(|late| late.asked)).collect();
    }

    /// The application writes to this range: resync data that was sent for it is out of date, unless the peer `gets` the write.
    pub(crate) fn late_acks_meet_write(&mut self, v: VolumeNr, range: &Range<u64>, gets: NodeMask) {
        let of_volume = self.pds.iter_mut().filter(|((n, pv), _)| *pv == v && !gets.has(*n));
        for late in of_volume.flat_map(|(_, p)| &mut p.link.late_acks) {
            late.overwritten |= overlap(range, &sectors(late.asked.sector, late.asked.blksize));
        }
    }

    fn take_late_ack(&mut self, n: NodeId, v: VolumeNr, a: &BlockAck) -> Option<LateAck> {
        let all = &mut self.pds.get_mut(&(n, v))?.link.late_acks;
        let index = all.iter().position(|late| acknowledges(a, &late.asked))?;
        Some(all.remove(index))
    }

    pub(crate) fn got_resync_ack(&mut self, n: NodeId, v: VolumeNr, a: &BlockAck, ok: bool) {
        if let Some(late) = self.take_late_ack(n, v, a) {
            if ok && !late.overwritten {
                self.update_peer_device(n, v, |p| p.resync_done_sectors += u64::from(a.blksize) / SECTOR);
                self.now_in_sync_with(n, v, sectors(a.sector, a.blksize));
            } else if self.is_fed_asynchronously(n, v)
                && matches!(self.st.repl(n, v), ReplState::SyncSource | ReplState::PausedSyncS)
            {
                // The learner has cleared its marks for the whole range.
                self.send_data(
                    n,
                    Some(v),
                    Packet::OutOfSync(BlockDesc { sector: a.sector, blksize: a.blksize }),
                );
            }
            return;
        }
        let acknowledged = |r: &SourceRequest| r.phase == SourcePhase::Answered && acknowledges(a, &r.asked);
        // Acknowledgements come in the order of the answers: the oldest request that fits is meant.
        let requests = self.pds.get(&(n, v)).map(|p| &p.link.source);
        let id = requests.and_then(|all| all.iter().find(|(_, r)| acknowledged(r))).map(|(id, _)| *id);
        let Some(r) = id.and_then(|id| self.source_request_ends(n, v, id)) else {
            // Of a resync that was stopped here.
            let mut void = self.pds.get(&(n, v)).into_iter().flat_map(|p| &p.link.void_acks);
            if self.st.repl(n, v) == ReplState::SyncSource && !void.any(|asked| acknowledges(a, asked)) {
                self.drop_link(n, ConnState::ProtocolError, "unsolicited resync acknowledgement");
            }
            return;
        };
        if ok {
            let range = r.range();
            self.update_peer_device(n, v, |p| p.resync_done_sectors += range.end - range.start);
            self.now_in_sync_with(n, v, range.clone());
            self.area_finished(n, v, range);
        }
        self.kick_writes(v);
        self.serve_waiting(v);
    }

    /// The target says it is done.
    pub(crate) fn source_finished(&mut self, n: NodeId, v: VolumeNr) {
        let done = self.told(n, v).is_some_and(|u| !u.flags.contains(UuidFlags::SYNC_TARGET));
        // Bits that are left, here or there, were not resynced from here: the peer finished with another source, and may
        // differ from this node.
        let left = self.bits_towards(n, v) > 0 || self.their_bits(n, v) > 0;
        if done && self.equal_generation(n, v) && self.st.pdsk(n, v) >= DiskState::Outdated && !left {
            self.clear_slot(n, v);
            self.todo(Todo::SendUuids { vnr: v, except: Some(n), got_stable: false });
        }
        self.update_peer_device(n, v, |p| (p.link.filled_here, p.link.recheck.gave_up) = (true, false));
        self.write_bitmap(v);
    }
}
