//! Online verify: both sides digest their copy of every block, the side that asks compares
//! (`spec/state-machine.md` §12.2, `spec/wire-protocol.md` §10.9).
//!
//! It never holds a write up, and it must never report a difference that is only a write on its way: a block that is
//! written to between the question and the comparison is skipped. Each side reads when it is as far in the Primary's
//! stream as the other was, so what came before is in both copies.
//!
//! What was found stays marked until it is resynced; whose copy is right is for the administrator to say.
//!
//! This file has the start of a verify, its end and its pace. `blocks` has the way of one block,
//! `algorithms` the names of the digests.

mod algorithms;
mod blocks;
pub(crate) mod state;

pub(crate) use algorithms::set_digest_lens;

use crate::core::tags::AfterHandler;
use crate::core::{AdminError, Core};
use crate::io::{AdminId, Event};
use crate::resync::pace::Pace;
use crate::resync::window::TURN;
use crate::tables::refusal::{ConfigError, Refusal};
use crate::twopc::state::Change;
use crate::types::{NodeId, Time, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{Packet, UuidFlags};
use state::{Run, VerifyEnd};
use std::ops::Range;

/// Ranges of one verify that are named in the log.
const RANGES_LOGGED_MAX: u32 = 1000;

impl Core {
    fn run(&mut self, n: NodeId, v: VolumeNr) -> Option<&mut Run> {
        self.pds.get_mut(&(n, v))?.verify.running.as_mut()
    }

    /// The size of a volume and the sectors of its blocks.
    fn verify_extent(&self, v: VolumeNr) -> (u64, u64) {
        let d = self.devs.get(&v);
        let block = d.and_then(|d| d.ldev.as_ref()).map_or(8, |l| l.bitmap.sectors_per_bit());
        (d.map_or(0, |d| d.size), block)
    }

    /// An administrator's verify. One that runs is told where to stop.
    pub(crate) fn verify(
        &mut self,
        id: AdminId,
        v: VolumeNr,
        n: NodeId,
        start: Option<u64>,
        stop: Option<u64>,
    ) -> Option<Result<(), AdminError>> {
        let (size, block) = self.verify_extent(v);
        let Some(p) = self.pds.get_mut(&(n, v)) else {
            return Some(Err(crate::core::admin_error::unknown_peer()));
        };
        let verify = &mut p.verify;
        if let Some(run) = &mut verify.running {
            let (ReplState::VerifyS, Some(stop)) = (self.st.repl(n, v), stop) else {
                return Some(Err(Refusal::ResyncRunning.into()));
            };
            verify.stop = Some(stop);
            run.end = end_of(stop, block, size).max(run.position);
            return Some(Ok(()));
        }
        let first = start.unwrap_or(if verify.next < size { verify.next } else { 0 });
        let invalid = match stop {
            _ if start.is_some_and(|start| start >= size) => {
                Some(format!("The start sector is beyond the end of the device ({size} sectors)."))
            }
            Some(stop) if stop < first => {
                Some(format!("The verify would start at sector {first}, after the stop sector. Use --start."))
            }
            _ => None,
        };
        if let Some(why) = invalid {
            let mut refused = AdminError::from(ConfigError::InvalidRequest);
            refused.info.push(why);
            return Some(Err(refused));
        }
        verify.next = first / block * block;
        verify.stop = stop;
        let change = Change::Resync { peer: n, vnr: v, to: ReplState::VerifyS };
        self.queue_operation(change, Some(id), false);
        None
    }

    /// VerifyS or VerifyT was entered.
    pub(crate) fn verify_begins(&mut self, n: NodeId, v: VolumeNr, asks: bool) {
        let (now, (size, block)) = (self.now, self.verify_extent(v));
        let pace = Pace::new(self.pace_policy(n, v), now);
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let verify = &mut p.verify;
        // The other side learns of the start by the first request, of the stop when it comes.
        let range = if asks {
            let start = if verify.next < size { verify.next } else { 0 };
            let stop = verify.stop.map_or(size, |stop| end_of(stop, block, size));
            start..stop.max(start)
        } else {
            verify.stop = None;
            0..size
        };
        let start = range.start;
        verify.running = Some(Run::new(now, asks, range, pace));
        if asks {
            self.info((n, v), format!("Starting Online Verify from sector {start}"));
        }
    }

    /// VerifyS or VerifyT was left, for whatever reason.
    pub(crate) fn verify_ends(&mut self, n: NodeId, v: VolumeNr) {
        let size = self.verify_extent(v).0;
        // A disk that is behind lacks these blocks anyway, and gets them from whoever resyncs it.
        let expected = self.st.disk(v).min(self.st.pdsk(n, v)) < DiskState::UpToDate;
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let Some(run) = p.verify.running.take() else { return };
        // The side that answers is not told where the verify is to stop.
        let is_at_end = run.position >= run.end || !run.asks && !expected;
        let complete = is_at_end && run.blocks.is_empty() && self.st.connected(n);
        p.verify.last = Some(VerifyEnd { at: self.now, complete, found: run.found });
        let reached = run.reached();
        p.verify.next = if reached < size { reached } else { 0 };
        if !expected {
            p.verify.found += run.found;
        }
        // Who asked waits for an answer to each of its questions.
        for (sector, b) in run.blocks.iter().filter(|(_, b)| b.is_answered_here()) {
            if self.st.connected(n) {
                self.send_ack(n, v, *sector, b.bytes(), b.id, Packet::RsCancel);
            }
        }
        let ms = self.now.since(run.since).as_millis().max(1) as u64;
        let how = if complete { "done" } else { "aborted" };
        let (seconds, rate) = (ms.div_ceil(1000), run.done / 2 * 1000 / ms);
        self.info((n, v), format!("Online verify {how} (total {seconds} sec; {rate} K/sec)"));
        if run.skipped > 0 {
            let text = format!("Online verify skipped {} KB that were being written", run.skipped / 2);
            self.info((n, v), text);
        }
        if reached < size {
            self.info((n, v), format!("Online Verify reached sector {reached}"));
        }
        if run.found > 0 {
            self.warn((n, v), format!("Online verify found {} 4k blocks out of sync!", run.found));
            self.write_bitmap(v);
            self.call_handler("out-of-sync", Some(v), Some(n), AfterHandler::Nothing);
        }
        self.event(Event::PeerDevice(n, v));
    }

    /// The side that asks has a result for everything: a ping makes sure that the other has them, too.
    fn check_verify_end(&mut self, n: NodeId, v: VolumeNr) {
        let free = self.conns.get(&n).is_some_and(|c| c.link.ping_sent.is_none());
        let asks = self.st.repl(n, v) == ReplState::VerifyS;
        let complete = |r: &&mut Run| !r.ending && r.position >= r.end && r.blocks.is_empty();
        if let Some(run) = self.run(n, v).filter(|r| asks && free && complete(r)) {
            run.ending = true;
            self.ping(n);
        }
    }

    pub(crate) fn verify_ping_answered(&mut self, n: NodeId, v: VolumeNr) {
        if self.run(n, v).is_some_and(|r| r.ending) {
            self.force("resync-finished", |s| s.set_repl(n, v, ReplState::Established));
        }
    }

    /// Whether a P_STATE of the peer ends the verify. To be called before `conn` is noted as the peer's state.
    pub(crate) fn peer_ended_verify(&self, n: NodeId, v: VolumeNr, conn: Option<ReplState>) -> bool {
        let answered = self.pds.get(&(n, v)).is_some_and(|p| p.link.peer_repl == ReplState::VerifyT);
        let repl = self.st.repl(n, v);
        let ends = repl == ReplState::VerifyT || repl == ReplState::VerifyS && answered;
        conn == Some(ReplState::Established) && ends
    }

    // ----- what was found -----

    /// Blocks towards a peer that a verify found different.
    pub(crate) fn verify_found(&self, n: NodeId, v: VolumeNr) -> u64 {
        self.pds.get(&(n, v)).map_or(0, |p| p.verify.found + p.verify.running.as_ref().map_or(0, |r| r.found))
    }

    /// What was found does not count when its bits are cleared: a resync, or writes, made the blocks equal.
    pub(crate) fn forget_what_verify_found(&mut self) {
        for ((n, v), p) in &mut self.pds {
            let l = self.devs.get(v).and_then(|d| d.ldev.as_ref());
            p.verify.found = p.verify.found.min(l.map_or(0, |l| l.bits_towards(*n)));
            p.verify.inferred = p.verify.inferred.min(p.verify.found);
        }
    }

    /// Without this, the marks would pass for a lost Primary's writes after a restart. The roster then copies them from any
    /// holder, which may be the damaged one.
    pub(crate) fn store_what_verify_found(&mut self) {
        let found = self.pds.iter().filter(|(_, p)| p.verify.found > 0).map(|(key, _)| *key);
        for (n, v) in found.collect::<Vec<_>>() {
            if self.verify_found(n, v) == self.bits_towards(n, v)
                && self.ldev(v).is_some_and(|l| l.seal_verify_marks(n))
            {
                self.meta_next(v);
            }
        }
    }

    /// A scrub has found these sectors equal on all replicas.
    pub(crate) fn clear_verify_marks(&mut self, v: VolumeNr, sectors: &Range<u64>) {
        for n in self.peers() {
            if self.verify_found(n, v) > 0
                && self.ldev(v).is_some_and(|l| l.set_in_sync(n, sectors.clone()) > 0)
            {
                self.write_bitmap(v);
            }
        }
    }

    /// A peer has become Secondary. Marks for a Primary ask for its blocks, but between Secondaries they would send this
    /// node's, which may be the damaged ones.
    pub(crate) fn withdraw_inferred_marks(&mut self, n: NodeId, v: VolumeNr) {
        let inferred = self.pds.get(&(n, v)).map_or(0, |p| p.verify.inferred);
        let are_current =
            self.st.disk(v) == DiskState::UpToDate && self.st.rests_beside(n, v, DiskState::UpToDate);
        if inferred > 0 && inferred == self.bits_towards(n, v) && are_current {
            self.update_peer_device(n, v, |p| p.verify.forget_found());
            self.clear_slot(n, v);
            self.send_uuids(n, v, UuidFlags::empty(), 0);
        }
    }

    /// Puts the adjacent blocks that differ in the log.
    pub(crate) fn log_difference(&mut self, n: NodeId, v: VolumeNr) {
        let Some(run) = self.run(n, v) else { return };
        let range = std::mem::take(&mut run.differing);
        if range.is_empty() {
            return;
        }
        run.ranges += 1;
        let mut text =
            format!("Out of sync: start={}, size={} (sectors)", range.start, range.end - range.start);
        match run.ranges {
            n if n > RANGES_LOGGED_MAX => return,
            RANGES_LOGGED_MAX => text += "; there may be more, which are not listed",
            _ => {}
        }
        self.warn((n, v), text);
    }

    // ----- pace -----

    pub(crate) fn verify_deadline(&self) -> Option<Time> {
        self.pds.values().filter_map(|p| Some(p.verify.running.as_ref()?.next_turn)).min()
    }

    pub(crate) fn verify_timers(&mut self) {
        let now = self.now;
        if self.verify_deadline().is_none_or(|at| at > now) {
            return;
        }
        for (n, v) in self.pds.keys().copied().collect::<Vec<_>>() {
            let Some(run) = self.run(n, v).filter(|r| r.next_turn <= now) else { continue };
            run.next_turn = now + TURN;
            self.verify_turn(n, v);
            // Positions in a Primary's stream may have been reached without a write here.
            self.verify_waiting(v);
            self.check_verify_end(n, v);
            self.event(Event::PeerDevice(n, v));
        }
    }

    fn may_ask(&self, n: NodeId, v: VolumeNr) -> bool {
        self.st.pds.get(&(n, v)).is_some_and(|p| p.repl == ReplState::VerifyS && !p.pause.any())
    }

    fn verify_turn(&mut self, n: NodeId, v: VolumeNr) {
        if !self.may_ask(n, v) {
            return;
        }
        let (now, block) = (self.now, self.verify_extent(v).1);
        let left = self.run(n, v).map_or(0, |r| r.left() / block);
        let (load, rate) = (self.load(n, v, left), self.pace_policy(n, v));
        let Some(run) = self.run(n, v) else { return };
        let quota = run.pace.turn(rate, now, load);
        self.ask_to_verify(n, v, quota);
    }

    /// Keeps questions on their way between the turns.
    fn refill_verify(&mut self, n: NodeId, v: VolumeNr) {
        if !self.may_ask(n, v) {
            return;
        }
        let load = self.load(n, v, 0);
        let Some(run) = self.run(n, v) else { return };
        let quota = run.pace.refill(load);
        let asked = self.ask_to_verify(n, v, quota);
        if let Some(run) = self.run(n, v) {
            run.pace.refilled(asked);
        }
    }
}

/// Whole blocks are compared, also the one that `stop` is in.
fn end_of(stop: u64, block: u64, size: u64) -> u64 {
    stop.min(size).next_multiple_of(block).min(size)
}
