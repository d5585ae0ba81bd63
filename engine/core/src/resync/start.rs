//! Entering and leaving a resync, on either side (`spec/state-machine.md` §11.2, §12.3).
//!
//! Whoever leaves gives back every range it held, except those the disk still writes to: no range may stay taken
//! for ever, none may be free under a write in flight.

use super::is_syncing;
use super::pace::Pace;
use super::state::{Ending, TargetPhase, TargetState};
use crate::connection::{OwnBitmap, PeerDevice, Preparation};
use crate::core::Core;
use crate::core::tags::Todo;
use crate::disk_event::DiskEvent;
use crate::io::Event;
use crate::rule::Rule;
use crate::state::{State, is_target};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::UuidFlags;
use palisade_wire::enums::{DiskState, ReplState};
use std::collections::{BTreeMap, BTreeSet};

impl Core {
    /// Prepares a full resync (`spec/state-machine.md` §12.3). Both sides set all bits, so no bitmaps are exchanged.
    /// Only the handler that may object is called.
    pub(crate) fn starting_sync(&mut self, n: NodeId, v: VolumeNr, target: bool) {
        // Other peers lack nothing because of that. Blocks that turn out to differ are marked for them when they arrive.
        // Under a roster, any holder may have to complete this resync.
        self.set_all_bits(v, (!target || !self.regime(v).orders_resyncs()).then_some(n));
        let to = if target { ReplState::WFBitMapT } else { ReplState::WFBitMapS };
        self.update_peer_device(n, v, |p| p.link.handshake.preparation = Some(Preparation::Whole));
        self.force("start-sync", |s| s.set_repl(n, v, to));
        self.resync_all_with_84(n, v);
        self.todo(Todo::BitmapDone(n, v));
    }

    /// The replication state that a peer is told. In a full resync it must not hear of an exchange of bitmaps, or it
    /// would wait for one.
    pub(crate) fn told_repl(&self, n: NodeId, v: VolumeNr, repl: ReplState) -> ReplState {
        let whole = self.pds.get(&(n, v)).is_some_and(|p| p.link.bitmap.own == OwnBitmap::Whole)
            && !self.speaks_84(n);
        match repl {
            ReplState::WFBitMapS if whole => ReplState::StartingSyncS,
            ReplState::WFBitMapT if whole => ReplState::StartingSyncT,
            other => other,
        }
    }

    /// Sets all bits of one slot or of all, crash-safe: FULL_SYNC stays in the superblock until the bitmap is on disk.
    pub(crate) fn set_all_bits(&mut self, v: VolumeNr, only: Option<NodeId>) {
        let me = self.me;
        let Some(l) = self.ldev(v) else { return };
        for n in NodeId::all().filter(|n| *n != me && only.is_none_or(|o| o == *n)) {
            l.demand_full_sync(n);
        }
        self.superblock_changed(v);
        self.write_bitmap(v);
    }

    pub(crate) fn resync_target_starts(&mut self, n: NodeId, v: VolumeNr) {
        let source_slot = self.told(n, v).map_or(0, |u| u.set.bitmap[self.me.idx()]);
        let compares = self.equal_generation(n, v) && self.follows(Rule::EqualBlockIsNotPassedOn);
        let Some(mut set) = self.uuid_set(v) else { return };
        let former = set.current;
        let start_uuid = set.resync_starting_target(source_slot);
        self.store_uuids(v, &set);
        if start_uuid != former && self.regime(v).orders_resyncs() {
            // A node that is forced later has to know this generation, or the two would look unrelated.
            self.todo(Todo::SendUuids { vnr: v, except: Some(n), got_stable: false });
        }
        let t = TargetState {
            start_uuid,
            start_serial: self.id(),
            unstable: self.source_unstable(n, v),
            unseen_primary: false,
            whole_up_to: 0,
            was_whole: self
                .devs
                .get(&v)
                .filter(|_| self.st.disk(v) > DiskState::Inconsistent)
                .map(|d| d.written_sectors),
            cursor: 0,
            pending: BTreeMap::new(),
            unrecorded: Vec::new(),
            pace: Pace::new(self.pace_policy(n, v), self.now),
            csums: self.resync_digest(n, v),
            compares,
            failed: false,
            ending: Ending::No,
            closing: crate::resync::state::Closing::default(),
            flush_wait: BTreeSet::new(),
            flush_sequence: 0,
        };
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            let former = p.link.target.replace(t);
            self.release(v, former);
        }
    }

    /// The source may itself be behind a Primary that this node does not see (§11.9).
    pub(crate) fn source_unstable(&self, n: NodeId, v: VolumeNr) -> bool {
        self.told(n, v).is_none_or(|u| {
            let stable = u.flags.contains(UuidFlags::STABLE) || NodeMask(u.node_mask).has(self.me);
            !stable && self.st.primary_peers().is_empty()
        })
    }

    /// SyncSource/SyncTarget (or paused) was entered.
    pub(crate) fn resync_running(&mut self, n: NodeId, v: VolumeNr, was: ReplState) {
        let (now, target) = (self.now, is_target(self.st.repl(n, v)));
        let bits = self.bits_towards(n, v);
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        let fresh = match &p.link.target {
            Some(t) if target => t.flush_sequence == 0,
            _ => !is_syncing(was),
        };
        if fresh {
            p.resync_total_bits = bits;
            p.resync_start = now;
            p.resync_done_sectors = 0;
            p.resync_equal_sectors = 0;
            let role = if target { "SyncTarget" } else { "SyncSource" };
            let text = format!("Began resync as {role} (will sync {} KB [{bits} bits set]).", bits * 4);
            self.info((n, v), text);
            if target {
                // The source is about to clear its marks, so nothing else would show what an earlier copy of this disk lacks.
                self.advance_serial(v);
                self.request_flushes(n, v);
            }
        }
        self.resync_timer = Some(now);
        if target {
            self.todo(Todo::CheckResyncEnd(n, v));
        } else if let Some(disk) = self.pds.get_mut(&(n, v)).and_then(|p| p.link.target_done.take()) {
            self.force("peer-state", |s| {
                s.set_repl(n, v, ReplState::Established);
                s.peer_disk_event(n, v, DiskEvent::Judged(disk));
            });
            self.source_finished(n, v);
        } else if self.st.repl(n, v) != ReplState::PausedSyncS {
            self.serve_waiting(v);
        } else if !self.speaks_84(n) {
            self.cancel_requests(n, v, false);
        }
        self.event(Event::PeerDevice(n, v));
    }

    /// The resync ended or was aborted, perhaps before it `began`.
    pub(crate) fn resync_stopped(&mut self, n: NodeId, v: VolumeNr, began: bool) {
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        // A full resync ended before it began. Equal generations would say that there is nothing to do, so the disk has
        // to become Inconsistent.
        let given_up = p.link.bitmap.own == OwnBitmap::Whole && !began && p.link.target.is_some();
        if began {
            self.resync_stopped_early(n, v);
        }
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        p.link.grown = None;
        let ms = self.now.since(p.resync_start).as_millis().max(1) as u64;
        let (kib, equal) = (p.resync_done_sectors / 2, p.resync_equal_sectors / 2);
        self.cancel_requests(n, v, true);
        let late_acks = self.acks_outstanding_when_ahead(n, v);
        self.void_outstanding_acks(n, v);
        self.release_all(n, v);
        self.update_peer_device(n, v, |p| p.link.late_acks = late_acks);
        let (seconds, rate) = (ms / 1000, kib * 1000 / ms);
        self.info(
            (n, v),
            match began {
                true => format!("Resync done or stopped (total {seconds} sec; {kib} KB; {rate} K/sec)"),
                false => "Resync stopped before data transfer started".to_owned(),
            },
        );
        if began && equal > 0 {
            let total = kib + equal;
            let percent = equal * 100 / total;
            let text = format!(
                "{percent} % had equal checksums, eliminated: {equal}K; transferred {kib}K total {total}K"
            );
            self.info((n, v), text);
        }
        self.write_bitmap(v);
        self.kick_writes(v);
        self.event(Event::PeerDevice(n, v));
        if given_up {
            self.force("resync-stopped", |s| s.disk_event(v, DiskEvent::LosesBlocks));
        }
        self.recalc("resync-stopped");
    }

    /// If a resync ends before it has written anything, the disk is the copy that it was before.
    fn resync_stopped_early(&mut self, n: NodeId, v: VolumeNr) {
        let by_bitmaps = |p: &&PeerDevice| p.link.bitmap.own != OwnBitmap::Whole;
        let Some(p) = self.pds.get(&(n, v)).filter(by_bitmaps) else { return };
        let was_whole = p.link.target.as_ref().filter(|t| t.whole_up_to == 0).and_then(|t| t.was_whole);
        let unchanged = was_whole.is_some() && was_whole == self.devs.get(&v).map(|d| d.written_sectors);
        // Writes may be on their way to a learner that has reported its disk as Inconsistent.
        if unchanged
            && !self.is_learner(self.me, v)
            && self.st.disk(v) == DiskState::Inconsistent
            && !self.st.is_sync_target(v)
        {
            self.force("resync-stopped", |s| s.disk_event(v, DiskEvent::Judged(DiskState::Outdated)));
        }
    }

    /// Gives back the ranges held for a peer whose link is gone.
    pub(crate) fn drop_resync_locks(&mut self, n: NodeId, old: &State) {
        for v in self.vnrs() {
            if is_syncing(old.repl(n, v)) {
                self.resync_stopped_early(n, v);
            }
            self.release_all(n, v);
            // Requests may have waited for the lost peer's stream.
            self.serve_waiting(v);
        }
        for (_, p) in self.pds.iter_mut() {
            if let Some(t) = &mut p.link.target {
                t.flush_wait.retain(|(from, primary)| *from != n && *primary != n);
            }
        }
    }

    /// Gives back the ranges of all requests, on either side.
    pub(crate) fn release_all(&mut self, n: NodeId, v: VolumeNr) {
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        p.link.late_acks.clear();
        let (target, source) = (p.link.target.take(), std::mem::take(&mut p.link.source));
        self.release(v, target);
        for (id, r) in source {
            self.unlock(v, id, r.asked.sector);
        }
    }

    /// Gives back the ranges of a target. One that it is writing to is free when the disk is done with it.
    fn release(&mut self, v: VolumeNr, target: Option<TargetState>) {
        for (id, r) in target.into_iter().flat_map(|t| t.pending) {
            if r.phase != TargetPhase::Writing {
                self.unlock(v, id, r.sector);
            } else if let Some(d) = self.devs.get_mut(&v) {
                d.stopped_writes.insert(id, r.sector);
                // It lands all the same, and makes this disk differ from every other.
                if let Some(l) = &mut d.ldev {
                    l.mark_others(r.range(), NodeMask::EMPTY);
                }
            }
        }
    }
}
