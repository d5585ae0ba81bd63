//! Epochs, barriers and peer-acks: when a completed write may be forgotten (`spec/wire-protocol.md` §9.4, §9.5, §9.9).
//!
//! A write is never forgotten, and its extents never cool down, before every peer has confirmed it as stable or is
//! known to lack it.

use crate::core::Core;
use crate::core::tags::Todo;
use crate::types::{NodeId, NodeMask, Time, VolumeNr};
use palisade_wire::enums::ConnState;
use palisade_wire::{ConfirmStable, Packet, PeerAck};

impl Core {
    pub(crate) fn got_barrier_ack(&mut self, n: NodeId, barrier: u32, set_size: u32) {
        let number = barrier.swap_bytes();
        let Some(writes) = self.end_oldest_epoch(n, number, set_size) else { return };
        writes.into_iter().for_each(|id| self.leg_settled(n, id));
        self.barrier_acked(n, number);
        self.congestion_eases(n);
        self.advance_transfer_log();
    }

    /// The peer may lack the writes of that epoch, as after the loss of the link, but it keeps its vote.
    pub(crate) fn got_barrier_neg_ack(&mut self, n: NodeId, barrier: u32, set_size: u32) {
        if !self.vnrs_without_roster().is_empty() {
            return self.drop_link(n, ConnState::BrokenPipe, "the peer cannot flush a replicated epoch");
        }
        let Some(writes) = self.end_oldest_epoch(n, barrier.swap_bytes(), set_size) else { return };
        for id in &writes {
            if let Some((v, range)) = self.writes.unflushed(n, *id).map(|r| (r.vnr, r.sectors())) {
                self.update_disk(v, |l| l.set_out_of_sync(n, range));
                self.lose(n, v);
            }
        }
        writes.into_iter().for_each(|id| self.leg_settled(n, id));
        self.flushes.peer_lost(n);
        self.flushes.ids().into_iter().for_each(|id| self.maybe_finish_flush(id));
        self.congestion_eases(n);
        self.advance_transfer_log();
    }

    /// Returns its writes, or drops the link if the peer cannot mean that epoch.
    fn end_oldest_epoch(&mut self, n: NodeId, number: u32, set_size: u32) -> Option<Vec<u64>> {
        let writes = self.conns.get_mut(&n)?.sent_epochs.acked(number, set_size);
        if writes.is_none() {
            self.drop_link(n, ConnState::ProtocolError, "P_BARRIER_ACK out of order or with a wrong count");
        }
        writes
    }

    pub(crate) fn got_confirm_stable(&mut self, n: NodeId, stable: &ConfirmStable) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let Some(writes) = c.sent_epochs.confirmed(stable) else {
            let why = "P_CONFIRM_STABLE out of order or with a wrong count";
            return self.drop_link(n, ConnState::ProtocolError, why);
        };
        writes.into_iter().for_each(|id| self.leg_settled(n, id));
        self.congestion_eases(n);
        self.advance_transfer_log();
        self.flush_peer_acks();
    }

    /// The peer has the write on stable storage (or reported that it failed).
    fn leg_settled(&mut self, n: NodeId, id: u64) {
        self.writes.confirmed(n, id);
        self.maybe_complete(id);
        self.settle_request(id);
    }

    /// Forgets a write that is settled everywhere; its extents may cool down.
    pub(super) fn settle_request(&mut self, id: u64) {
        let Some(settled) = self.writes.settle(id, self.me) else { return };
        let w = settled.write;
        if w.al_held {
            self.update_device(w.vnr, |d| d.put_extents(w.sector, w.len));
        }
        self.todo(Todo::Kick(w.vnr));
        // A sync target that was lost meanwhile may have fetched these blocks again, from a source that lacked the write.
        let lost = w.peers.iter().filter(|l| l.gone && self.regime(w.vnr).orders_resyncs()).map(|l| l.node);
        let have = lost.fold(settled.have, NodeMask::without);
        self.transfer_log.settled(w.dagtag, have, settled.wait);
        self.advance_transfer_log();
    }

    fn advance_transfer_log(&mut self) {
        let due = self.transfer_log.advance(self.cfg.resource.peer_ack_window_sectors, self.now);
        self.send_peer_acks(due);
        self.answer_flush_requests();
        self.roster_log_advanced();
    }

    pub(crate) fn flush_peer_acks(&mut self) {
        let due = self.transfer_log.take_acks();
        self.send_peer_acks(due);
    }

    fn send_peer_acks(&mut self, due: impl IntoIterator<Item = (NodeId, PeerAck)>) {
        for (n, ack) in due {
            self.send_control(n, None, Packet::PeerAck(ack));
        }
    }

    pub(crate) fn peer_ack_deadline(&self) -> Option<Time> {
        self.transfer_log.owes_acks_since().map(|t| t + self.cfg.resource.peer_ack_delay)
    }

    pub(crate) fn peer_ack_timer(&mut self) {
        if self.peer_ack_deadline().is_some_and(|t| self.now >= t) {
            self.flush_peer_acks();
            self.answer_flush_requests();
        }
    }

    /// Writes were sent to the peer and it did not confirm them.
    pub(crate) fn has_unconfirmed(&self, n: NodeId, v: VolumeNr) -> bool {
        self.writes.of(v).any(|r| r.is_unconfirmed(n))
    }
}
