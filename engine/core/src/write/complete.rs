//! The answers of the legs, and the completion to the front end (`spec/state-machine.md` §13, §16).
//!
//! A write is never reported as done unless an UpToDate disk that is still there has it; what is withheld by a freeze
//! is issued anew after the thaw.

use super::writes::{Leg, Payload, Request};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::disk_event::DiskEvent;
use crate::io::{BlockResult, IoError};
use crate::types::{NodeId, NodeMask, SECTOR, VolumeNr, sectors};
use palisade_wire::BlockAck;
use palisade_wire::enums::{ConnState, DiskState, WireProtocol};

impl Core {
    pub(crate) fn app_write_done(&mut self, v: VolumeNr, id: u64, result: Result<(), IoError>) {
        let Some(r) = self.writes.written(id, result.is_ok()) else { return };
        let (sector, len, completed) = (r.sector, r.len, r.completed);
        if completed && let Some(d) = self.devs.get_mut(&v) {
            // A forced demotion has completed it. Another node may be Primary, and its writes wait for this range.
            d.locks.remove(id, sector);
            self.todo(Todo::KickPeers(v));
        }
        if result.is_err() {
            self.local_write_failed(v, sector, len);
        } else {
            self.local_write_completed(v);
        }
        self.regime(v).complete_write(self, id);
        self.settle_request(id);
        self.todo(Todo::Kick(v));
        if !self.is_primary() || self.st.disk(v) == DiskState::Detaching {
            // The last flush has waited for this write.
            self.write_flags(v);
        }
    }

    /// A write ack of any kind.
    pub(crate) fn got_write_ack(
        &mut self,
        n: NodeId,
        v: VolumeNr,
        a: &BlockAck,
        received_only: bool,
        in_sync: bool,
    ) {
        let (range, equal, answers) = match self.writes.acked(n, v, a, received_only) {
            Ok((r, answers)) => (r.sectors(), in_sync && r.local != Some(Leg::Failed), answers),
            Err(invalid) => return self.drop_link(n, ConnState::ProtocolError, &invalid.to_string()),
        };
        if answers {
            self.answered(n, v);
        }
        if equal {
            self.update_disk(v, |l| l.set_in_sync(n, range));
            self.source_made_progress(n, v);
        }
        self.maybe_complete(a.block_id);
    }

    pub(crate) fn got_neg_ack(&mut self, n: NodeId, v: VolumeNr, a: &BlockAck) {
        let size = self.devs.get(&v).map_or(0, |d| d.size);
        let end = a.sector.saturating_add(u64::from(a.blksize) / SECTOR).min(size);
        if a.sector < end {
            self.update_disk(v, |l| l.set_out_of_sync(n, a.sector..end));
        }
        self.writes.refused(n, a.block_id);
        self.lose(n, v);
        // 8.4 had no disk when this write arrived, and the disks were compared before it said so.
        if self.speaks_84(n) && self.is_primary() && self.st.rests_beside(n, v, DiskState::UpToDate) {
            self.need_generation(v);
            self.force("neg-ack", |s| s.peer_disk_event(n, v, DiskEvent::LeftBehind));
            self.new_generation(v, false);
        }
        self.answered(n, v);
        self.maybe_complete(a.block_id);
    }

    fn answered(&mut self, n: NodeId, v: VolumeNr) {
        self.update_peer_device(n, v, |p| p.link.pending = p.link.pending.saturating_sub(1));
    }

    /// Completes a write to the front end when every leg it needs has answered.
    pub(super) fn maybe_complete(&mut self, id: u64) {
        if let Some(v) = self.writes.get(id).filter(|r| !r.completed).map(|r| r.vnr) {
            self.regime(v).complete_write(self, id);
        }
    }

    /// Completes what waited for the generation that leaves a lost peer behind.
    pub(crate) fn complete_after_new_uuid(&mut self, v: VolumeNr) {
        let ids = self.devs.get_mut(&v).map_or_default(|d| std::mem::take(&mut d.after_new_uuid));
        for id in ids {
            self.maybe_complete(id);
        }
        for id in self.flushes.with_loss(v) {
            self.maybe_finish_flush(id);
        }
    }

    /// Frozen for a reason that decides whether unconfirmed writes may complete.
    pub(crate) fn frozen(&self) -> bool {
        self.st.susp_fen || self.st.susp_quorum || self.st.susp_nod
    }

    pub(crate) fn complete(&mut self, id: u64, result: BlockResult) {
        let Some(r) = self.writes.completed(id) else { return };
        let (v, block, sector, epoch, submitted) = (r.vnr, r.block, r.sector, r.epoch, r.submitted);
        let (everywhere, is_fua) = (r.is_answered(), matches!(r.payload, Payload::Data { fua: true, .. }));
        // A forced demotion completes writes the disk still has: their range stays taken.
        if r.local != Some(Leg::Pending) {
            self.update_device(v, |d| d.locks.remove(id, sector));
        }
        if submitted {
            self.note_served(v);
            // A barrier after every write would cost the holders a flush each. A learner needs only the order that flushes ask for.
            let has_cache =
                || self.regime(v).has_owner() && self.devs.get(&v).is_some_and(|d| d.cfg.disk_flushes);
            self.epoch.completed(epoch, everywhere || !is_fua && has_cache(), self.now);
        }
        self.finish_block(v, block, result);
        self.settle_request(id);
        self.todo(Todo::Kick(v));
        self.todo(Todo::KickPeers(v));
    }

    /// Suspension ended: waiting requests go on.
    pub(crate) fn thaw(&mut self) {
        self.writes.thawed();
        for id in self.flushes.ids() {
            self.maybe_finish_flush(id);
        }
        for v in self.vnrs() {
            self.todo(Todo::Kick(v));
            self.retry_reads(v);
        }
    }

    /// Puts a write that was not completed back to the front of the queue: whoever did not get it may get it again.
    pub(crate) fn issue_again(&mut self, id: u64) {
        let Some(op) = self.writes.get(id).map(Request::op) else { return };
        let Some(r) = self.writes.completed(id) else { return };
        let (v, sector, epoch) = (r.vnr, r.sector, r.epoch);
        let block = r.block;
        self.update_device(v, |d| d.locks.remove(id, sector));
        self.requeue(v, block, op);
        self.epoch.completed(epoch, false, self.now);
        self.settle_request(id);
    }

    /// A peer was lost: its legs are lost, its blocks out of sync.
    pub(crate) fn writer_lost_peer(&mut self, n: NodeId) {
        self.transfer_log.link_lost(n);
        for v in self.vnrs() {
            self.guest_lost_peer(n, v);
            self.host_lost_peer(n, v);
        }
        let sent = self.conns.get_mut(&n).map_or_default(|c| std::mem::take(&mut c.sent_epochs));
        // Such a peer says nothing of a write before the end of its epoch.
        let silent = self.conns.get(&n).is_some_and(|c| c.net.protocol == WireProtocol::A);
        for id in self.writes.link_lost(n, sent.writes()) {
            let Some(r) = self.writes.get(id) else { continue };
            let (v, range, epoch, completed) = (r.vnr, r.sectors(), r.epoch, r.completed);
            self.update_disk(v, |l| l.set_out_of_sync(n, range));
            if silent && completed && self.st.disk(v) <= DiskState::Failed {
                // It may have been on the own disk alone, which is gone: the peer does not count as having it.
                self.update_device(v, |d| {
                    let before = d.unproven.iter_mut().filter(|g| g.has_writes_of(epoch));
                    before.for_each(|g| g.lacking = g.lacking.with(n));
                });
            }
            // It completes when this loss has had its effect on the generation.
            self.update_device(v, |d| d.after_new_uuid.push(id));
            self.todo(Todo::Kick(v));
            self.settle_request(id);
        }
        for v in self.flushes.peer_lost(n) {
            self.todo(Todo::Kick(v));
        }
    }

    /// The local disk could not write (`spec/state-machine.md` §13.1).
    fn local_write_failed(&mut self, v: VolumeNr, sector: u64, len: u32) {
        self.update_disk(v, |l| l.mark_others(sectors(sector, len), NodeMask::EMPTY));
        self.disk_error(v, false);
    }
}
