//! How a resync with a peer of 8.4 begins and ends. The source makes up a generation for the time of the resync, the
//! sync UUID, and the target takes it as its own (`spec/wire-protocol.md` §4.11, §10.5).
//!
//! The source must have the sync UUID on disk before it sends it. The target must have it before it asks for a block.
//! After an interruption both know the resync by it.

use crate::core::Core;
use crate::inference::equal::EqualBits;
use crate::ldev::Then;
use crate::twopc::state::Change;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{Packet, StateWord, SyncUuid};

impl Core {
    /// The bitmaps are exchanged and nobody objects. Returns whether the resync begins in the way of 8.4.
    pub(crate) fn begins_with_sync_uuid(&mut self, n: NodeId, v: VolumeNr, source: bool) -> bool {
        if !self.speaks_84(n) {
            return false;
        }
        if source {
            let random = self.rng.next_u64();
            let Some(mut set) = self.uuid_set(v) else { return true };
            let uuid = set.sync_uuid_for_legacy_target(n.get(), random, self.transfer_log.dagtag());
            self.store_uuids(v, &set);
            self.when_durable(v, Then::SyncUuid { peer: n, uuid });
            return true;
        }
        self.force("receive-bitmap", |s| s.set_repl(n, v, ReplState::WFSyncUUID));
        if let Some(uuid) = self.conns.get_mut(&n).and_then(|c| c.link.old.sync_uuids.remove(&v)) {
            self.got_sync_uuid(n, v, uuid);
        }
        true
    }

    /// As source: the sync UUID is on disk.
    pub(crate) fn send_sync_uuid(&mut self, n: NodeId, v: VolumeNr, uuid: u64) {
        if !matches!(self.st.repl(n, v), ReplState::WFBitMapS | ReplState::Ahead) || !self.speaks_84(n) {
            return;
        }
        self.send_data(n, Some(v), Packet::SyncUuid(SyncUuid { uuid }));
        self.whole_resync_began(n, v);
        self.force("receive-bitmap", |s| s.set_repl(n, v, ReplState::SyncSource));
    }

    /// As target: the source begins.
    pub(super) fn got_sync_uuid(&mut self, n: NodeId, v: VolumeNr, uuid: u64) {
        if self.st.repl(n, v) != ReplState::WFSyncUUID {
            if let Some(c) = self.conns.get_mut(&n).filter(|_| self.pds.contains_key(&(n, v))) {
                c.link.old.sync_uuids.insert(v, uuid);
            }
            return;
        }
        if let Some(mut set) = self.uuid_set(v) {
            set.current = uuid;
            set.set_slot(n.get(), 0, 0);
            self.store_uuids(v, &set);
        }
        self.whole_resync_began(n, v);
        self.force("receive-sync-uuid", |s| s.set_repl(n, v, ReplState::SyncTarget));
    }

    fn whole_resync_began(&mut self, n: NodeId, v: VolumeNr) {
        self.update_connection(n, |c| c.link.old.whole.remove(&v));
    }

    /// Both sides set all bits: there are no bitmaps to exchange.
    pub(crate) fn resync_all_with_84(&mut self, n: NodeId, v: VolumeNr) {
        let old = self.speaks_84(n);
        if let Some(c) = self.conns.get_mut(&n).filter(|_| old) {
            c.link.old.whole.insert(v);
        }
    }

    /// Bits between equal generations. 8.4 would leave them alone, and can only be asked for a resync of everything.
    pub(crate) fn level_with_84(&mut self, n: NodeId, v: VolumeNr, bits: EqualBits) {
        let to =
            if bits == EqualBits::MineToSend { ReplState::StartingSyncS } else { ReplState::StartingSyncT };
        self.queue_operation(Change::Resync { peer: n, vnr: v, to }, None, false);
    }

    /// Each side decided alone who is the source. If both came to the same role, they disconnect.
    pub(super) fn check_direction(&mut self, n: NodeId, v: VolumeNr, w: StateWord) {
        let (mine, its) = (self.st.repl(n, v), ReplState::from_u8(w.conn()));
        if its == Some(mine) && matches!(mine, ReplState::WFBitMapS | ReplState::WFBitMapT) {
            let text = format!(
                "Both nodes are {mine}: they disagree on the resync direction. Connect one of them with \
                 --discard-my-data"
            );
            self.error((n, v), text);
            self.disconnect_now(n);
        }
    }

    /// A target of 8.4 tells the end of a resync by P_STATE alone. It has taken over this node's current UUID by then.
    pub(super) fn resync_ended_at_84(&mut self, n: NodeId, v: VolumeNr, w: StateWord) {
        let ended = matches!(self.st.repl(n, v), ReplState::SyncSource | ReplState::PausedSyncS)
            && w.conn() == ReplState::Established.as_u8()
            && w.disk().is_some_and(|d| d >= DiskState::Outdated && d != DiskState::DUnknown);
        let (me, generation) = (self.me, self.my_generation(v));
        if let Some(p) = self.pds.get_mut(&(n, v)).filter(|_| ended) {
            p.told.was_filled_84(me, generation);
        }
    }
}
