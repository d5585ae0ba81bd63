//! The target: what to ask for next, and what becomes of the answers (`spec/state-machine.md` §11.3 to §11.5).
//!
//! A block counts as in sync only when its data is written here; it must never be asked for without its range held.

use super::pace::Policy;
use super::state::{Answer, Ending, TargetPhase, TargetRequest};
use super::window::{Load, TURN};
use super::{checksum, window};
use crate::config::PeerDeviceConfig;
use crate::core::Core;
use crate::core::tags::{IoTag, Purpose, Todo};
use crate::intervals::Holder;
use crate::io::{Event, IoError, Output};
use crate::rule::Rule;
use crate::types::{BIO_SIZE_MAX, NodeId, SECTOR, VolumeNr};
use bytes::Bytes;
use palisade_wire::enums::{ConnState, ReplState};
use palisade_wire::{BlockAck, BlockDesc, Packet};
use std::ops::Range;

impl Core {
    /// The resyncs that run here as target.
    pub(crate) fn running_targets(&self) -> impl Iterator<Item = (NodeId, VolumeNr)> {
        self.pds.keys().copied().filter(|(n, v)| self.st.repl(*n, *v) == ReplState::SyncTarget)
    }

    pub(crate) fn resync_timers(&mut self) {
        if self.resync_timer.is_none_or(|t| self.now < t) {
            return;
        }
        let targets: Vec<_> = self.running_targets().collect();
        self.resync_timer = (!targets.is_empty()).then_some(self.now + TURN);
        for (n, v) in targets {
            self.resync_turn(n, v);
        }
    }

    fn resync_turn(&mut self, n: NodeId, v: VolumeNr) {
        let (now, load) = (self.now, self.load(n, v, self.bits_towards(n, v)));
        let rate = self.pace_policy(n, v);
        let Some(t) = self.target(n, v) else { return };
        let quota = t.pace.turn(rate, now, load);
        self.ask(n, v, quota);
        self.event(Event::PeerDevice(n, v));
        self.todo(Todo::CheckResyncEnd(n, v));
    }

    /// Any rate option selects DRBD's controller, as with a kernel peer. The simulator needs its slow start, so that faults overlap
    /// with resyncs.
    #[must_use]
    pub fn with_kernel_pace(self) -> Self {
        Self { has_kernel_pace: true, ..self }
    }

    pub(crate) fn pace_policy(&self, n: NodeId, v: VolumeNr) -> Policy {
        let default = PeerDeviceConfig::default();
        let config = self.pds.get(&(n, v)).map_or(&default, |p| &p.cfg);
        Policy::new(config, self.is_engine(n) && !(self.has_kernel_pace && config.rate != default.rate))
    }

    /// What the pace of asking a peer depends on.
    pub(crate) fn load(&self, n: NodeId, v: VolumeNr, left: u64) -> Load {
        let d = self.devs.get(&v);
        Load {
            journal_in_use: d.and_then(|d| d.ldev.as_ref()).is_some_and(|l| l.al.is_in_use()),
            writing: self.writes.of(v).any(|r| !r.completed),
            moved: d.map_or(0, |d| d.application_sectors),
            left,
            max_buffers: self.conns.get(&n).map_or(2048, |c| c.net.max_buffers),
        }
    }

    /// Keeps requests on their way between the turns.
    fn refill(&mut self, n: NodeId, v: VolumeNr) {
        if self.st.repl(n, v) != ReplState::SyncTarget {
            return;
        }
        let load = self.load(n, v, 0);
        let Some(t) = self.target(n, v) else { return };
        let quota = t.pace.refill(load);
        let asked = self.ask(n, v, quota);
        if let Some(t) = self.target(n, v) {
            t.pace.refilled(asked);
        }
    }

    /// Sends requests until `quota` sectors are asked for. Unless the rate is fixed, the last request may go beyond
    /// that. Returns the sectors asked for.
    fn ask(&mut self, n: NodeId, v: VolumeNr, quota: u64) -> u64 {
        let Some(t) = self.target(n, v) else { return 0 };
        let (rate, request_max, csums) = (t.pace.config(), t.pace.request_max(), t.csums.is_some());
        let (automatic, fixed) = (rate.is_none(), rate.is_some_and(|rate| rate.plan_ahead == 0));
        let thin = self.thin_sectors(n, v);
        let border = thin.unwrap_or(u64::from(BIO_SIZE_MAX) / SECTOR);
        let largest = if csums { checksum::REQUEST_MAX } else { border };
        let (quota, largest) = match thin {
            None => (quota, largest.min(request_max)),
            Some(_) if automatic || fixed => (quota, largest),
            // Small requests are to add up to as much as large ones would.
            Some(_) => (quota.div_ceil(request_max).saturating_mul(request_max), largest),
        };
        // Only a disk that comes back Inconsistent knows after a crash that it was being overwritten.
        let unrecorded =
            self.regime(v).orders_resyncs() && self.attached(v).is_some_and(|l| !l.superblock_is_stored());
        if self.orphans() || unrecorded {
            return 0;
        }
        let mut asked = 0;
        let mut skipped = 0;
        let mut last = None;
        while asked < quota {
            if automatic && self.target(n, v).is_some_and(|t| t.pending.len() >= window::REQUESTS_MAX) {
                break;
            }
            let largest = if fixed { largest.min(quota - asked) } else { largest };
            let Some((start, end)) = self.next_dirty(n, v, largest, border) else { break };
            let len = ((end - start) * SECTOR) as u32;
            let Some(d) = self.devs.get(&v) else { break };
            if d.locks.overlapping(start, end).next().is_some() {
                // Its bits stay; the next round over the bitmap finds it again.
                skipped += 1;
                if skipped > 1024 {
                    break;
                }
                continue;
            }
            let id = self.id();
            self.update_device(v, |d| d.locks.insert(id, start, end, Holder::ResyncAsked(n)));
            if let Some(t) = self.target(n, v) {
                t.pending.insert(id, TargetRequest { sector: start, len, phase: TargetPhase::Reading });
            }
            asked += end - start;
            last = Some(id);
            self.ask_when_recorded(n, v, id);
        }
        let now = self.now;
        if let Some((t, id)) = self.target(n, v).zip(last) {
            t.pace.asked(asked, id, now);
        }
        asked
    }

    /// Asks for a block.
    fn ask_when_recorded(&mut self, n: NodeId, v: VolumeNr, id: u64) {
        let waits = self.follows(Rule::AskWhenRecorded);
        let Some(l) = self.ldev(v) else { return };
        let changes = l.bitmap_changes;
        if changes.are_stored() || !waits {
            self.ask_source(n, v, id);
        } else if let Some(t) = self.target(n, v) {
            t.unrecorded.push((changes.made, id));
        }
    }

    /// The bitmap was written: asks for the blocks that waited for it.
    pub(crate) fn ask_recorded(&mut self, v: VolumeNr) {
        let durable = self.ldev(v).map_or(0, |l| l.bitmap_changes.stored);
        let mut recorded = Vec::new();
        for ((n, _), p) in self.pds.iter_mut().filter(|((_, pv), _)| *pv == v) {
            let Some(t) = &mut p.link.target else { continue };
            recorded.extend(t.unrecorded.extract_if(.., |(g, _)| *g <= durable).map(|(_, id)| (*n, id)));
        }
        for (n, id) in recorded {
            self.ask_source(n, v, id);
        }
    }

    fn ask_source(&mut self, n: NodeId, v: VolumeNr, id: u64) {
        let Some(t) = self.target(n, v) else { return };
        let Some((sector, len)) = t.pending.get(&id).map(|r| (r.sector, r.len)) else { return };
        if let Some(alg) = t.csums {
            self.sample(v, Purpose::ResyncRequest { peer: n, id }, sector, len, Some(alg));
        } else {
            self.request_block(n, v, id, Bytes::new());
        }
    }

    /// The next run of dirty blocks from the cursor on: at most so many sectors but one block at least, and not across
    /// a multiple of `border` sectors.
    fn next_dirty(&mut self, n: NodeId, v: VolumeNr, largest: u64, border: u64) -> Option<(u64, u64)> {
        let block = self.larger_block(n, v);
        let l = self.devs.get(&v)?.ldev.as_ref()?;
        let slot = l.slot(n)?;
        let t = self.pds.get_mut(&(n, v))?.link.target.as_mut()?;
        let per_bit = l.bitmap.sectors_per_bit();
        let max_bits = (border / per_bit).max(1);
        if t.pending.is_empty() && l.bitmap.next_set(slot, t.cursor).is_none() {
            t.cursor = 0;
        }
        let first = l.bitmap.next_set(slot, t.cursor)?;
        let run_end = l.bitmap.next_clear(slot, first).unwrap_or(l.bitmap.bits());
        let boundary = (first / max_bits + 1) * max_bits;
        let last = run_end.min(boundary).min(first + (largest / per_bit).max(1));
        // Whole blocks of a source that has larger ones.
        let unit = block / per_bit;
        let first = first / unit * unit;
        let last = last
            .next_multiple_of(unit)
            .min(first + u64::from(BIO_SIZE_MAX) / SECTOR / per_bit)
            .min(l.bitmap.bits());
        t.cursor = last;
        let r = l.bitmap.sectors_of_bits(first..last);
        Some((r.start, r.end))
    }

    /// The source noted a block as out of sync. Behind the cursor its turn comes in the next round over the bitmap: an
    /// application that writes the same blocks again and again would keep the cursor there.
    pub(crate) fn resync_more(&mut self, n: NodeId, v: VolumeNr, sector: u64) {
        self.spoil_round(v);
        if let Some(t) = self.target(n, v) {
            t.ending = Ending::No;
            if sector < t.whole_up_to {
                t.whole_up_to = 0;
            }
        }
    }

    pub(crate) fn got_resync_answer(&mut self, n: NodeId, v: VolumeNr, a: &BlockAck, answer: Answer) {
        let Some(t) = self.target(n, v) else {
            // Of a resync that was stopped here; the source must get its acknowledgement all the same.
            return self.send_ack(n, v, a.sector, a.blksize, a.block_id, Packet::RsNegAck);
        };
        let is_it = |r: &&mut TargetRequest| {
            (r.sector, r.len) == (a.sector, a.blksize) && r.phase == TargetPhase::Asked
        };
        let Some(r) = t.pending.get_mut(&a.block_id).filter(is_it) else {
            return self.drop_link(n, ConnState::ProtocolError, "resync data does not match any request");
        };
        let sectors = u64::from(a.blksize) / SECTOR;
        let transferred = if answer == Answer::Zeroes { 0 } else { sectors };
        r.phase = TargetPhase::Received(answer);
        t.pace.answered(sectors);
        self.update_peer_device(n, v, |p| p.received += transferred);
        if let Some(d) = self.devs.get_mut(&v) {
            d.locks.remove(a.block_id, a.sector);
            // From here on nobody else starts in this range.
            d.locks.insert(a.block_id, a.sector, a.sector + sectors, Holder::ResyncWrite);
        }
        self.write_resync_data(n, v);
    }

    /// Writes answers whose range has no other I/O in progress.
    pub(crate) fn write_resync_data(&mut self, n: NodeId, v: VolumeNr) {
        let (Some(p), Some(d)) = (self.pds.get(&(n, v)), self.devs.get(&v)) else { return };
        let Some(t) = &p.link.target else { return };
        let is_ready = |id: u64, r: &TargetRequest| {
            matches!(r.phase, TargetPhase::Received(_))
                && d.locks.overlapping(r.sector, r.range().end).all(|(holder, _)| holder == id)
        };
        let ready: Vec<u64> =
            t.pending.iter().filter(|(id, r)| is_ready(**id, r)).map(|(id, _)| *id).collect();
        for id in ready {
            let compares = self.target(n, v).is_some_and(|t| t.compares);
            let Some(r) = self.target_request(n, v, id) else { continue };
            let TargetPhase::Received(answer) = std::mem::replace(&mut r.phase, TargetPhase::Writing) else {
                continue;
            };
            if compares {
                r.phase = TargetPhase::Comparing(answer);
                self.read_own_block(n, v, id);
            } else {
                self.write_answer(n, v, id, answer);
            }
        }
    }

    pub(super) fn write_answer(&mut self, n: NodeId, v: VolumeNr, id: u64, answer: Answer) {
        let Some(r) = self.target_request(n, v, id) else { return };
        let (sector, len) = (r.sector, r.len);
        self.scrub_meets_resync(v, &crate::types::sectors(sector, len));
        let io = self.io(v, IoTag::ResyncTargetWrite { peer: n, id });
        self.emit(match answer {
            Answer::Data(data) => Output::DiskWrite { id: io, vnr: v, sector, data, fua: false },
            Answer::Zeroes => Output::DiskZero { id: io, vnr: v, sector, len, unmap: true },
        });
    }

    /// A request is done with: its range is free.
    fn target_request_ends(&mut self, n: NodeId, v: VolumeNr, id: u64) -> Option<TargetRequest> {
        let now = self.now;
        let t = self.target(n, v)?;
        let r = t.pending.remove(&id)?;
        t.pace.settled(u64::from(r.len) / SECTOR, id, now);
        self.unlock(v, id, r.sector);
        Some(r)
    }

    pub(crate) fn target_write_done(&mut self, v: VolumeNr, n: NodeId, id: u64, result: Result<(), IoError>) {
        let Some(t) = self.target(n, v).filter(|t| t.pending.contains_key(&id)) else {
            // The resync was stopped while the write was on its way; its bits are still set.
            if let Some(sector) = self.devs.get_mut(&v).and_then(|d| d.stopped_writes.remove(&id)) {
                self.unlock(v, id, sector);
            }
            self.see_ends(v);
            return self.kick_writes(v);
        };
        let stable = !t.unstable;
        let Some(len) = t.pending.get(&id).map(|r| r.len) else { return };
        if let Some(d) = self.devs.get_mut(&v) {
            d.written_sectors += u64::from(len) / SECTOR;
            d.stable_resync &= stable;
        }
        if result.is_ok() {
            return self.target_block_done(n, v, id, true);
        }
        let Some(r) = self.target_request_ends(n, v, id) else { return };
        self.send_ack(n, v, r.sector, r.len, id, Packet::RsNegAck);
        self.disk_error(v, false);
        self.block_failed(n, v, r.len);
    }

    /// The own block has the source's data. If it was `changed` for that, others may lack it.
    pub(super) fn target_block_done(&mut self, n: NodeId, v: VolumeNr, id: u64, changed: bool) {
        let Some(r) = self.target_request_ends(n, v, id) else { return };
        let range = r.range();
        self.update_peer_device(n, v, |p| p.resync_done_sectors += range.end - range.start);
        if changed {
            self.others_may_lack(n, v, range.clone());
        }
        self.now_in_sync_with(n, v, range.clone());
        self.send_ack(n, v, r.sector, r.len, id, Packet::RsWriteAck);
        self.area_finished(n, v, range);
        self.see_ends(v);
        self.kick_writes(v);
        self.serve_waiting(v);
        self.winding_down(n, v);
        self.refill(n, v);
    }

    /// The end of a resync may have waited for a write of another one.
    pub(crate) fn see_ends(&mut self, v: VolumeNr) {
        for n in self.peers() {
            self.todo(Todo::CheckResyncEnd(n, v));
        }
    }

    /// When a paused target has no requests out, the resync from another source may run.
    fn winding_down(&mut self, n: NodeId, v: VolumeNr) {
        let idle = self.target(n, v).is_some_and(|t| t.pending.is_empty());
        if idle && self.st.repl(n, v) == ReplState::PausedSyncT {
            self.recalc("resync-idle");
        }
    }

    /// A block is equal to the peer's. Whether others have it too is for P_PEERS_IN_SYNC to say.
    pub(super) fn now_in_sync_with(&mut self, n: NodeId, v: VolumeNr, range: Range<u64>) {
        if let Some((bitmap, slot)) = self.bitmap_slot(n, v) {
            bitmap.set_in_sync(slot, range);
        }
        self.source_made_progress(n, v);
    }

    /// A block was written with the data of source `n`. Peers that are resynced from here have this node's bitmap of before.
    fn others_may_lack(&mut self, n: NodeId, v: VolumeNr, range: Range<u64>) {
        use ReplState as R;
        let reports = self.follows(Rule::ReportBlocksToWaitingTargets);
        let Some(l) = self.devs.get_mut(&v).and_then(|d| d.ldev.as_mut()) else { return };
        let blksize = u32::try_from((range.end - range.start) * SECTOR).unwrap_or(u32::MAX);
        let block = BlockDesc { sector: range.start, blksize };
        l.mark_others(range, n.mask());
        let is_target = |r: R| matches!(r, R::SyncSource | R::PausedSyncS | R::WFBitMapS);
        let targets =
            self.st.peers_of(v).filter(|(m, p)| *m != n && is_target(p.repl) && l.slot(*m).is_some());
        // Also if the bit was set already: the acknowledgement that clears it may be on its way.
        let targets = targets.map(|(m, _)| m).filter(|_| reports);
        for m in targets.collect::<Vec<_>>() {
            self.send_data(m, Some(v), Packet::OutOfSync(block));
        }
    }

    /// P_RS_CANCEL (try again later) or P_NEG_RS_DREPLY (failed).
    pub(crate) fn resync_refused(&mut self, n: NodeId, v: VolumeNr, id: u64, failed: bool) {
        let Some(r) = self.target_request_ends(n, v, id) else { return };
        if failed {
            return self.block_failed(n, v, r.len);
        }
        self.request_settled(n, v);
    }

    /// A block was not read there, or not written here. The resync ends without it.
    fn block_failed(&mut self, n: NodeId, v: VolumeNr, len: u32) {
        if let Some(t) = self.target(n, v) {
            t.failed = true;
        }
        let per_bit = self.ldev(v).map_or(8, |l| l.bitmap.sectors_per_bit());
        let bits = (u64::from(len) / SECTOR).div_ceil(per_bit);
        self.update_peer_device(n, v, |p| p.resync_failed_bits += bits);
        self.request_settled(n, v);
    }

    /// A request came to an end without a write here.
    fn request_settled(&mut self, n: NodeId, v: VolumeNr) {
        self.todo(Todo::CheckResyncEnd(n, v));
        self.kick_writes(v);
        self.winding_down(n, v);
    }

    pub(crate) fn got_in_sync(&mut self, n: NodeId, v: VolumeNr, id: u64) {
        let Some(r) = self.target_request_ends(n, v, id) else { return };
        let sectors = u64::from(r.len) / SECTOR;
        if let Some(t) = self.target(n, v) {
            t.pace.answered(sectors);
        }
        self.update_peer_device(n, v, |p| p.resync_equal_sectors += sectors);
        self.now_in_sync_with(n, v, r.range());
        self.request_settled(n, v);
        self.refill(n, v);
    }
}
