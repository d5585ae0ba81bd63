//! The writer's epochs towards the peers: when a barrier ends one (`spec/wire-protocol.md` §9.3, `open_epoch.rs`).

use crate::core::Core;
use crate::types::{NodeId, Time, VolumeNr};
use palisade_wire::{Barrier, Dagtag, Packet};
use std::time::Duration;

/// No epoch lasts longer: what is lost with a replica, and what waits for its flush, stays small.
const AGE_MAX: Duration = Duration::from_secs(1);

impl Core {
    /// A write is about to be sent: ends the epoch it must not belong to.
    pub(crate) fn close_epoch_before(&mut self, v: VolumeNr) {
        let full = self.conns.values().map(|c| c.net.max_epoch_size).min().unwrap_or(2048).max(1);
        if self.epoch.is_over(full) || self.epoch_holds_much(v) {
            self.close_epoch();
        }
    }

    /// A write was sent: ends its epoch if a flush is likely to follow. On a peer that offers no roster, later writes would
    /// wait for a needless barrier.
    pub(super) fn close_epoch_for_flush(&mut self) {
        if self.rhythm.write() && self.conns.values().all(|c| c.link.roster || !c.link.is_up()) {
            self.close_epoch();
        }
    }

    /// Half of the activity log is in use, and nothing that would give it back is on its way.
    fn epoch_holds_much(&self, v: VolumeNr) -> bool {
        self.attached(v).is_some_and(|l| l.al.is_crowded())
            && !self.conns.values().any(|c| c.sent_epochs.is_ending())
    }

    /// Ends the current epoch for every peer.
    pub(crate) fn close_epoch(&mut self) {
        if !self.epoch.end() {
            return;
        }
        for n in self.peers() {
            self.close_epochs_before(n, self.epoch.number());
            self.tell_own_position(n);
        }
    }

    /// A peer that does not get every write would not learn how far the stream is. As source of a resync it would wait
    /// for the position that its target has named (`resync/position.rs`).
    pub(crate) fn tell_own_position(&mut self, n: NodeId) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        let dagtag = self.transfer_log.dagtag();
        if c.link.tx_dagtag.is_some_and(|told| told != dagtag) {
            c.link.tx_dagtag = Some(dagtag);
            self.send_data(n, None, Packet::Dagtag(Dagtag { dagtag }));
        }
    }

    pub(crate) fn close_epochs_before(&mut self, n: NodeId, epoch: u32) {
        let Some(c) = self.conns.get_mut(&n) else { return };
        for b in c.sent_epochs.end_all_but(epoch, self.now) {
            // The number is opaque to the peer; kernels write it in host byte order.
            self.send_data(n, None, Packet::Barrier(Barrier { barrier: b.swap_bytes() }));
        }
    }

    /// Notes a write that is sent to a peer, in its epoch.
    pub(crate) fn sent_in_epoch(&mut self, n: NodeId, epoch: u32, id: u64, sectors: u64) {
        let now = self.now;
        self.update_connection(n, |c| c.sent_epochs.sent(epoch, id, sectors, now));
    }

    /// When the current epoch ends, if no write ends it before.
    pub(crate) fn epoch_deadline(&self) -> Option<Time> {
        // A peer that does not answer is noticed by the age of an epoch that has ended. So an open one lasts only a
        // part of the time that the peer has for an answer.
        let owed = self.conns.values().filter(|c| c.net.ko_count > 0);
        let age = owed.map(|c| c.net.timeout * c.net.ko_count / 4).min().unwrap_or(AGE_MAX).min(AGE_MAX);
        self.epoch.deadline(age)
    }

    /// Ends an epoch whose time has come.
    pub(crate) fn close_due_epoch(&mut self) -> bool {
        let due = self.epoch_deadline().is_some_and(|t| t <= self.now);
        if due {
            self.close_epoch();
        }
        due
    }
}
