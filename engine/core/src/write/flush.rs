//! Flushes of the application (`spec/wire-protocol.md` §9.12).
//!
//! A flush is never done before the local cache is flushed and every replica under protocol C has acknowledged the
//! barrier behind the last write.

use super::flushes::FlushRequest;
use crate::core::Core;
use crate::core::tags::IoTag;
use crate::io::{BlockId, BlockResult};
use crate::ldev::LastFlush;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::DiskState;
use std::collections::BTreeMap;

impl Core {
    /// Everything completed before is stable when this completes.
    pub(super) fn start_flush(&mut self, v: VolumeNr, block: BlockId) {
        if !self.st.data_accessible(v) {
            return self.finish_block(v, block, BlockResult::IoError);
        }
        self.rhythm.flush();
        self.close_epoch();
        let awaited = self.conns.values().filter(|c| !self.is_fed_asynchronously(c.peer, v));
        let peers: BTreeMap<NodeId, u32> =
            awaited.filter_map(|c| Some((c.peer, c.sent_epochs.youngest()?))).collect();
        let local = self.st.disk(v) >= DiskState::Inconsistent && self.attached(v).is_some();
        // An UpToDate peer without open epoch has everything on stable storage already.
        let good = self.st.peers_with_data(v).any(|n| !peers.contains_key(&n));
        let id = self.id();
        let lost = self.regime(v).lost_peer_looks_equal(self, v);
        self.flushes.begin(id, FlushRequest { block, vnr: v, local_pending: local, good, peers, lost });
        if local {
            self.flush_disk(v, IoTag::AppFlush { id });
        }
        self.maybe_finish_flush(id);
    }

    /// No Primary writes any more, or the disk is about to be released.
    pub(crate) fn begin_last_flush(&mut self, v: VolumeNr) {
        if self.attached(v).is_some_and(|l| l.last_flush == LastFlush::Due) {
            let id = self.flush_disk(v, IoTag::LastFlush);
            self.update_disk(v, |l| l.last_flush = LastFlush::Runs(id.0));
        }
    }

    pub(crate) fn last_flush_done(&mut self, v: VolumeNr, id: u64, ok: bool) {
        if !ok {
            return self.disk_error(v, true);
        }
        // A Primary may have begun to write meanwhile.
        if let Some(l) = self.ldev(v).filter(|l| l.last_flush == LastFlush::Runs(id)) {
            l.last_flush = LastFlush::Done;
            self.write_flags(v);
        }
    }

    pub(crate) fn app_flush_done(&mut self, v: VolumeNr, id: u64, ok: bool) {
        self.flushes.flushed(id, ok);
        if ok {
            self.local_flush_completed(v, id);
        } else {
            self.disk_error(v, true);
        }
        self.maybe_finish_flush(id);
    }

    pub(super) fn barrier_acked(&mut self, n: NodeId, number: u32) {
        let is_up_to_date = |v| self.st.pdsk(n, v) == DiskState::UpToDate;
        for id in self.flushes.acked(n, number, is_up_to_date) {
            self.maybe_finish_flush(id);
        }
    }

    pub(super) fn maybe_finish_flush(&mut self, id: u64) {
        if let Some(v) = self.flushes.get(id).map(|f| f.vnr) {
            self.regime(v).complete_flush(self, id);
        }
    }
}
