//! Requests of the front end until they start: checks, the queue, what may overtake what.
//!
//! Each request is answered exactly once; a write must never overtake a request it overlaps.

use super::writes::Payload;
use crate::core::Core;
use crate::device::{Device, Waiting};
use crate::io::{BlockId, BlockOp, BlockResult, Output};
use crate::roster::is_of_guest;
use crate::types::{BATCH_SIZE_MAX, BIO_SIZE_MAX, SECTOR, VolumeNr};

impl Core {
    pub(crate) fn block_request(&mut self, id: BlockId, v: VolumeNr, op: BlockOp) {
        if let Some(refusal) = self.refuses(v, &op) {
            return self.answer_block_request(v, id, refusal);
        }
        if let Some(d) = self.devs.get_mut(&v) {
            d.sole_guest.take_if(|_| op.is_write() && !is_of_guest(id));
            d.app_pending += 1;
            d.waiting.push_back(Waiting { id, op, arrival: self.next_id });
        }
        self.kick(v);
    }

    /// Why a request is not taken at all.
    fn refuses(&self, v: VolumeNr, op: &BlockOp) -> Option<BlockResult> {
        let (sector, len) = op.range();
        let max = match op {
            BlockOp::Discard { .. } | BlockOp::WriteZeroes { .. } => BATCH_SIZE_MAX,
            _ => BIO_SIZE_MAX,
        };
        let fits = *op == BlockOp::Flush || len <= u64::from(max) && self.inside(v, sector, len as u32);
        if !fits || !self.devs.contains_key(&v) {
            Some(BlockResult::Invalid)
        } else if !self.is_primary() && !self.secondary_serves(v, op) {
            Some(BlockResult::NotPrimary)
        } else {
            // A new volume does not freeze the resource, so its own requests cannot wait for quorum.
            let new_without_quorum = !self.st.quorum(v) && self.devs.get(&v).is_some_and(Device::is_new);
            (self.io_must_fail() || new_without_quorum).then_some(BlockResult::IoError)
        }
    }

    pub(crate) fn finish_block(&mut self, v: VolumeNr, id: BlockId, r: BlockResult) {
        self.update_device(v, |d| d.app_pending = d.app_pending.saturating_sub(1));
        self.answer_block_request(v, id, r);
    }

    fn answer_block_request(&mut self, v: VolumeNr, id: BlockId, r: BlockResult) {
        if is_of_guest(id) { self.answer_guest(v, id, r) } else { self.emit(Output::BlockDone(id, r)) }
    }

    /// Answers suspend-io when everything that was in flight is complete, or withheld for another reason.
    pub(crate) fn answer_suspended(&mut self) {
        if self.suspending.is_empty() {
            return;
        }
        let writes = self.writes.iter().any(|(_, r)| r.is_open());
        let reads = self.reads.values().any(|r| !r.parked);
        let flushes = !self.flushes.is_empty() && !self.frozen();
        let forwarded = self.devs.values().any(|d| !d.guest.is_idle());
        if self.st.susp_user && (writes || reads || flushes || forwarded) {
            return;
        }
        for id in std::mem::take(&mut self.suspending) {
            self.answer(Some(id), Ok(()));
        }
    }

    /// Requests that did not start fail now.
    pub(crate) fn fail_waiting(&mut self, r: &BlockResult) {
        for v in self.vnrs() {
            let waiting: Vec<Waiting> =
                self.devs.get_mut(&v).map_or_default(|d| d.waiting.drain(..).collect());
            for w in waiting {
                self.finish_block(v, w.id, r.clone());
            }
            if *r == BlockResult::IoError {
                self.abandon_ready(v);
            }
        }
    }

    /// Fails the writes that are prepared but not submitted: nothing of them left this node.
    fn abandon_ready(&mut self, v: VolumeNr) {
        for id in self.devs.get_mut(&v).map_or_default(|d| std::mem::take(&mut d.ready)) {
            self.abandon(id);
        }
    }

    /// A forced demotion or a changed policy: everything pending completes with an error.
    pub(crate) fn fail_all_requests(&mut self) {
        self.fail_waiting(&BlockResult::IoError);
        self.vnrs().into_iter().for_each(|v| self.fail_forwarded(v));
        // Prepared, but nothing of them left this node: they must not be carried out after all.
        let prepared: Vec<u64> =
            self.devs.iter_mut().flat_map(|(_, d)| d.al_wait_app.drain(..).map(|x| x.1)).collect();
        for id in prepared {
            self.abandon(id);
        }
        let open = self.writes.iter().filter(|(_, r)| !r.completed);
        for id in open.map(|(id, _)| id).collect::<Vec<_>>() {
            self.complete(id, BlockResult::IoError);
        }
        for id in self.reads.keys().copied().collect::<Vec<_>>() {
            self.finish_read(id, BlockResult::IoError);
        }
        for f in self.flushes.end_all() {
            self.finish_block(f.vnr, f.block, BlockResult::IoError);
        }
    }

    /// Prepared writes give back what they hold, and start anew: the disk is gone that they were prepared for, or they
    /// cannot proceed and a resync may need their ranges first.
    pub(crate) fn wait_again(&mut self, v: VolumeNr, mut prepared: Vec<u64>) {
        prepared.sort_unstable_by(|a, b| b.cmp(a));
        for id in prepared {
            let Some(r) = self.writes.withdraw(id).filter(|r| !r.completed) else { continue };
            self.update_device(v, |d| {
                d.locks.remove(id, r.sector);
                if r.al_held {
                    d.put_extents(r.sector, r.len);
                }
                d.waiting.push_front(Waiting { id: r.block, op: r.op(), arrival: id });
            });
        }
    }

    /// A prepared write that never was submitted.
    pub(super) fn abandon(&mut self, id: u64) {
        let Some(r) = self.writes.withdraw(id) else { return };
        if let Some(d) = self.devs.get_mut(&r.vnr) {
            d.locks.remove(id, r.sector);
            if r.al_held {
                d.put_extents(r.sector, r.len);
            }
        }
        if !r.completed {
            self.finish_block(r.vnr, r.block, BlockResult::IoError);
        }
    }

    /// Starts what can start, in order; a request overtakes only requests it does not overlap.
    pub(crate) fn kick(&mut self, v: VolumeNr) {
        if self.io_must_fail() && self.is_primary() || self.has_reader(v) && self.reader_lacks_vote(v) {
            self.fail_waiting(&BlockResult::IoError);
        }
        if !self.is_primary() {
            // They were still waiting for the activity log at the demotion.
            self.abandon_ready(v);
        }
        if self.st.suspended() || !self.st.data_accessible(v) {
            let prepared = self.devs.get_mut(&v).map_or_default(|d| std::mem::take(&mut d.ready));
            self.wait_again(v, prepared.into());
            self.return_suspended_requests(v);
        }
        if self.st.suspended() || !(self.is_primary() || self.has_reader(v)) {
            return;
        }
        if self.devs.get(&v).is_some_and(|d| d.new_uuid_needed && !d.ready.is_empty()) {
            self.new_generation(v, false);
        }
        while self.devs.get(&v).is_some_and(|d| !d.ready.is_empty()) && self.may_write(v) {
            let Some(id) = self.devs.get_mut(&v).and_then(|d| d.ready.pop_front()) else { break };
            self.submit(id);
        }
        if self.quiescing.is_some() {
            return;
        }
        let mut blocked: Vec<(u64, u64)> = Vec::new();
        let mut unsafe_read = None;
        let mut i = 0;
        while let Some(w) = self.devs.get(&v).and_then(|d| d.waiting.get(i)) {
            let (sector, len) = w.op.range();
            let end = sector + len / SECTOR;
            let writes = w.op.is_write();
            let overtakes = !blocked.iter().any(|(s, e)| sector < *e && *s < end);
            if overtakes && self.start(v, i, &mut unsafe_read) {
                continue;
            }
            if writes {
                blocked.push((sector, end));
            }
            i += 1;
            // A pending generation or a full log stops every write; looking further only costs time.
            if blocked.len() > 64 {
                break;
            }
        }
    }

    /// Tries to start the i-th waiting request; true if it left the queue. See [`Self::read_is_safe`] for `unsafe_read`.
    fn start(&mut self, v: VolumeNr, i: usize, unsafe_read: &mut Option<u64>) -> bool {
        if let Some(forwarded) = self.forward(v, i) {
            return forwarded;
        }
        let Some(w) = self.devs.get(&v).and_then(|d| d.waiting.get(i)) else { return false };
        let (sector, len) = w.op.range();
        let (id, len, arrival) = (w.id, len as u32, w.arrival);
        if is_of_guest(id) && self.awaits_guest(v, id) {
            return false;
        }
        let op = w.op.clone();
        // Without data the request fails below, whatever the roster says.
        if self.st.data_accessible(v) {
            let reads = matches!(op, BlockOp::Read { .. });
            if !if reads { self.read_is_safe(v, arrival, unsafe_read) } else { self.roster_admits(v) } {
                return false;
            }
            // A flush shows its user no data, and the kernel issues one when it sets up a loop device.
            if op != BlockOp::Flush {
                self.note_use(v);
            }
        }
        *unsafe_read = None;
        let payload = match op {
            BlockOp::Flush => {
                self.take_waiting(v, i);
                self.start_flush(v, id);
                return true;
            }
            BlockOp::Read { .. } => {
                self.take_waiting(v, i);
                self.start_read(v, id, sector, len);
                return true;
            }
            BlockOp::Discard { .. } if !self.limits(v).discard => {
                // A hint: nothing happens on any replica, so they stay equal.
                self.take_waiting(v, i);
                self.finish_block(v, id, BlockResult::Done);
                return true;
            }
            BlockOp::Write { data, fua, .. } => Payload::Data { data, fua },
            BlockOp::Discard { .. } => Payload::Discard,
            BlockOp::WriteZeroes { unmap, .. } => Payload::Zeroes { unmap },
        };
        self.start_write(v, i, id, sector, len, payload)
    }

    /// Puts a request back to the front of the queue.
    pub(crate) fn requeue(&mut self, v: VolumeNr, id: BlockId, op: BlockOp) {
        let arrival = self.next_id;
        self.update_device(v, |d| d.waiting.push_front(Waiting { id, op, arrival }));
    }

    pub(super) fn take_waiting(&mut self, v: VolumeNr, i: usize) {
        self.update_device(v, |d| d.waiting.remove(i));
    }
}
