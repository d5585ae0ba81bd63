//! Flushes of the application (`spec/wire-protocol.md` §9.12).
//!
//! A flush is never done before the local cache is flushed and every replica under protocol C has acknowledged the
//! barrier behind the last write.

use super::flushes::FlushRequest;
use crate::core::{Core, IoTag, Todo};
use crate::io::{BlockId, BlockOp, BlockResult};
use crate::ldev::LastFlush;
use crate::roster::Completion;
use crate::rule::Rule;
use crate::tables::uuid::{is_generation, same};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::DiskState;
use std::collections::BTreeMap;

impl Core {
    /// Everything completed before is stable when this completes.
    pub(super) fn start_flush(&mut self, v: VolumeNr, block: BlockId) {
        if !self.st.data_accessible(v) {
            return self.finish_block(v, block, BlockResult::IoError);
        }
        self.close_epoch();
        let awaited = self.conns.values().filter(|c| !self.is_fed_asynchronously(c.peer, v));
        let peers: BTreeMap<NodeId, u32> =
            awaited.filter_map(|c| Some((c.peer, c.sent_epochs.youngest()?))).collect();
        let local = self.st.disk(v) >= DiskState::Inconsistent && self.attached(v).is_some();
        // An UpToDate peer without open epoch has everything on stable storage already.
        let good = self.st.peers_with_data(v).any(|n| !peers.contains_key(&n));
        let id = self.id();
        let lost = !self.roster_in_force(v) && self.lost_peer_looks_equal(v);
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

    /// A replica that is away may lack writes, and has the present generation, as far as this disk records. One that lacks
    /// nothing is equal: a generation without it would look like a split brain.
    fn lost_peer_looks_equal(&self, v: VolumeNr) -> bool {
        if !self.follows(Rule::FlushLeavesLostPeersBehind) {
            return false;
        }
        let (Some(set), Some(d), Some(l)) = (self.uuid_set(v), self.devs.get(&v), self.attached(v)) else {
            return false;
        };
        let is_away = |n: NodeId| self.conns.get(&n).is_some_and(|c| c.diskful) && !self.st.connected(n);
        let is_written = [d.served_in, l.attached_in].iter().any(|g| same(*g, set.current));
        let was_flushed = |n| self.pds.get(&(n, v)).and_then(|p| p.left).is_some_and(|left| !left.unflushed);
        let may_lack = |n| l.bits_towards(n) > 0 || is_written && !was_flushed(n);
        self.peers().into_iter().any(|n| is_away(n) && !is_generation(set.slot(n.get())) && may_lack(n))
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

    /// A flush waits for every node that has unflushed writes. So all have confirmed it, unless one was lost.
    fn finish_flush_by_roster(&mut self, id: u64) {
        let Some(f) = self.flushes.get(id).filter(|f| !f.local_pending && f.peers.is_empty()) else { return };
        let (v, block) = (f.vnr, f.block);
        let confirmed = if f.lost { NodeMask::EMPTY } else { self.reachable() };
        self.flushes.end(id);
        match self.completion(v, confirmed) {
            Completion::Done => self.finish_block(v, block, BlockResult::Done),
            Completion::Fails => self.finish_block(v, block, BlockResult::IoError),
            Completion::Again => {
                self.requeue(v, block, BlockOp::Flush);
                self.todo(Todo::Kick(v));
            }
        }
    }

    pub(super) fn maybe_finish_flush(&mut self, id: u64) {
        let Some(f) = self.flushes.get(id) else { return };
        if self.roster_in_force(f.vnr) {
            return self.finish_flush_by_roster(id);
        }
        let up_to_date = self.st.disk(f.vnr) == DiskState::UpToDate;
        if f.waits(up_to_date, |n| self.is_synchronous(n)) || self.frozen() {
            return;
        }
        let (v, block) = (f.vnr, f.block);
        let waits = f.lost && self.follows(Rule::FlushWaitsForGeneration) && !self.may_write(v);
        // No generation starts without data.
        let bad = !f.good || self.io_must_fail() || waits && !self.st.data_accessible(v);
        if waits && !bad {
            // After a crash of this node the lost peer, whose cache may be lost, would look equal.
            return self.todo(Todo::NewGeneration(v));
        }
        self.flushes.end(id);
        self.finish_block(v, block, if bad { BlockResult::IoError } else { BlockResult::Done });
    }
}
