//! Epochs of a writer at the replica (`spec/wire-protocol.md` §9.5): flushed, then acknowledged.

use super::received_epochs::Next;
use crate::core::Core;
use crate::core::tags::{IoTag, Todo};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::Packet;
use palisade_wire::enums::{ConnState, DiskState};
use std::collections::BTreeSet;

impl Core {
    pub(crate) fn got_barrier(&mut self, n: NodeId, barrier: u32) {
        self.update_connection(n, |c| c.received.epochs.barrier(barrier));
        self.oldest_epoch(n);
    }

    /// Finishes the oldest epoch when it is complete, and starts the next.
    pub(crate) fn oldest_epoch(&mut self, n: NodeId) {
        while let Some(next) = self.conns.get_mut(&n).and_then(|c| c.received.epochs.next()) {
            match next {
                Next::Flush(mut volumes) => {
                    volumes.retain(|v| self.devs.get(v).is_some_and(|d| d.cfg.disk_flushes));
                    self.flush_epoch(n, &volumes);
                    if !volumes.is_empty() {
                        return;
                    }
                }
                Next::Acknowledge(ack, begin) => self.answer_epoch(n, Packet::BarrierAck(ack), begin),
                Next::Refuse(ack, begin) => self.answer_epoch(n, Packet::BarrierNegAck(ack), begin),
            }
        }
    }

    fn answer_epoch(&mut self, n: NodeId, answer: Packet, begin: Vec<u64>) {
        self.send_control(n, None, answer);
        for id in begin {
            if let Some(v) = self.peer_writes.has_turn(id) {
                self.todo(Todo::KickPeers(v));
            }
        }
    }

    /// The writer must not take the oldest epoch for stable. DRBD can say that only by dropping the link, which would
    /// cost a roster this node's vote. A disk that remains needs a new link, too: that flushes it.
    fn cannot_flush_epoch(&mut self, n: NodeId, why: &str) {
        let is_gone = |v| self.st.disk(v) < DiskState::Inconsistent;
        let can_refuse = self.vnrs_without_roster().is_empty()
            && self.conns.get(&n).is_some_and(|c| c.link.roster && c.received.epochs.ended_within(is_gone));
        if !can_refuse {
            return self.drop_link(n, ConnState::BrokenPipe, why);
        }
        self.update_connection(n, |c| c.received.epochs.refuse());
        self.oldest_epoch(n);
    }

    /// Flushes the disks that the oldest epoch was written to.
    fn flush_epoch(&mut self, n: NodeId, volumes: &BTreeSet<VolumeNr>) {
        if volumes.iter().any(|v| self.st.disk(*v) < DiskState::Inconsistent) {
            let why = "the disk failed or was detached before a replicated epoch was flushed";
            return self.cannot_flush_epoch(n, why);
        }
        let serial = self.id();
        self.update_connection(n, |c| c.received.epochs.flushes(serial, volumes.len()));
        for v in volumes {
            self.flush_disk(*v, IoTag::EpochFlush { peer: n, serial });
        }
    }

    pub(crate) fn epoch_flushed(&mut self, v: VolumeNr, n: NodeId, serial: u64, ok: bool) {
        if !ok {
            self.disk_error(v, true);
        }
        match self.conns.get_mut(&n).and_then(|c| c.received.epochs.flushed(serial, ok)) {
            None => {}
            Some((false, _)) => self.cannot_flush_epoch(n, "flush of a replicated epoch failed"),
            Some((true, stable)) => {
                if let Some(stable) = stable {
                    self.send_control(n, None, Packet::ConfirmStable(stable));
                }
                self.oldest_epoch(n);
            }
        }
    }

    /// The log has no room for the next write of an open epoch: report what is stable, so that the writer
    /// sends its peer-ack (`spec/wire-protocol.md` §9.5).
    pub(crate) fn confirm_stable(&mut self, n: NodeId) {
        let unfinished = || self.peer_writes.unfinished(n);
        let part = self.conns.get_mut(&n).and_then(|c| c.received.epochs.flush_part(unfinished));
        if let Some(volumes) = part {
            self.flush_epoch(n, &volumes);
        }
    }
}
