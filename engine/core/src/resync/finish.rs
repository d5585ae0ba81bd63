//! How a resync ends at the target: flushes of the Primaries, a ping to the source, the own flush, new identifiers
//! (`spec/state-machine.md` §11.6, `spec/wire-protocol.md` §10.7).
//!
//! A disk must never be called UpToDate before what was resynced is on stable storage, nor while a P_OUT_OF_SYNC for an
//! earlier write may still arrive.

use super::state::{Ending, TargetState};
use crate::core::Core;
use crate::core::tags::{AfterHandler, IoTag, Todo};
use crate::device::Device;
use crate::disk_event::DiskEvent;
use crate::inference::own_disk::a_primary_works_on_other_data;
use crate::inference::state::Crash;
use crate::inference::told::PeerUuids;
use crate::rule::Rule;
use crate::tables::uuid::{TargetFinished, same};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState, Role};
use palisade_wire::{FlushAck, FlushForward, FlushRequests, Packet, UuidFlags};
use std::collections::BTreeSet;

/// Answers that are kept for one peer that is about to be connected.
const FORWARDS_MAX: usize = 64;

impl Core {
    /// Blocks or flushes are outstanding, besides the blocks that neither disk could read or write.
    fn is_unfinished(&self, n: NodeId, v: VolumeNr) -> bool {
        let Some(p) = self.pds.get(&(n, v)) else { return false };
        p.link.target.as_ref().is_some_and(|t| {
            let given_up = if t.failed { p.resync_failed_bits } else { 0 };
            self.bits_towards(n, v) > given_up || !t.pending.is_empty() || !t.flush_wait.is_empty()
        })
    }

    /// Takes the first step to the end of a resync as target, if nothing is left to do (§11.6).
    pub(crate) fn check_resync_end(&mut self, n: NodeId, v: VolumeNr) {
        if self.st.repl(n, v) != ReplState::SyncTarget {
            return;
        }
        // A source of 8.4 has always begun by now, and its P_STATE need not say so.
        let tells = !self.speaks_84(n) && self.follows(Rule::TargetWaitsForSourceToBegin);
        let st = &self.st;
        let Some(p) = self.pds.get_mut(&(n, v)) else { return };
        // Until the source has begun, it sends notes in the place of new writes. This disk would lack those writes.
        let source_waits =
            tells && matches!(p.link.peer_repl, ReplState::StartingSyncS | ReplState::WFBitMapS);
        let Some(t) = &mut p.link.target else { return };
        // Only a Primary has writes to flush, and only its own answer and those of UpToDate peers are awaited.
        t.flush_wait.retain(|(from, primary)| {
            st.peer_role(*primary) == Role::Primary
                && st.connected(*from)
                && (from == primary || st.pdsk(*from, v) == DiskState::UpToDate)
        });
        if t.ending == Ending::No && !source_waits && !self.is_unfinished(n, v) {
            self.regime(v).close_resync(self, n, v);
        }
    }

    pub(crate) fn resync_ping_answered(&mut self, n: NodeId, v: VolumeNr) {
        if self.target(n, v).is_some_and(|t| t.ending == Ending::Ping) {
            self.flush_resync(n, v);
        }
    }

    /// The last step before the end.
    pub(crate) fn flush_resync(&mut self, n: NodeId, v: VolumeNr) {
        let Some(t) = self.target(n, v) else { return };
        t.ending = Ending::Flush;
        let serial = t.start_serial;
        self.flush_disk(v, IoTag::ResyncFlush { peer: n, serial });
    }

    pub(crate) fn resync_flushed(&mut self, v: VolumeNr, n: NodeId, serial: u64, ok: bool) {
        let mark = self.take_mark(n, v, serial);
        let is_it = |t: &&mut TargetState| t.ending == Ending::Flush && t.start_serial == serial;
        let Some(t) = self.target(n, v).filter(is_it) else { return };
        t.ending = Ending::No;
        if !ok {
            self.disk_error(v, true);
        } else if self.st.repl(n, v) == ReplState::SyncTarget && !self.is_unfinished(n, v) {
            if self.grows_holder(n, v) {
                return self.end_growth(n, v);
            }
            if self.has_caught_up_with(n, v) {
                self.end_catch_up(v);
            } else if mark.is_some() != self.regime(v).orders_resyncs() {
                // The roster was dissolved during the flush.
                return self.todo(Todo::CheckResyncEnd(n, v));
            }
            self.target_finished(n, v);
            mark.into_iter().for_each(|mark| self.is_filled(v, mark));
        }
    }

    /// A Primary wrote blocks of which only notes came here.
    fn has_only_notes(&self, n: NodeId, v: VolumeNr) -> bool {
        let noted = |m: &NodeId| self.pds.get(&(*m, v)).is_some_and(|p| p.link.noted);
        self.st.primary_peers().without(n).iter().filter(noted).any(|m| match self.st.pdsk(m, v) {
            DiskState::UpToDate => self.bits_towards(m, v) > 0,
            // The other replicas have these blocks.
            DiskState::Failed | DiskState::Diskless => true,
            _ => false,
        })
    }

    fn target_finished(&mut self, n: NodeId, v: VolumeNr) {
        let Some(p) = self.pds.get(&(n, v)) else { return };
        let (Some(t), Some(source)) = (&p.link.target, p.told.of_disk().cloned()) else { return };
        let (failed, unseen_primary) = (t.failed, t.unseen_primary);
        // The data may be behind although the resync began with a stable source: this node may have lost a Primary that
        // the source still sees.
        let stable_before = self.devs.get(&v).is_some_and(|d| d.stable_resync);
        let noted = self.has_only_notes(n, v);
        let unstable = self.regime(v).resync_falls_short(self, n, v, t.unstable && !stable_before || noted);
        let mut source_disk = self.st.pdsk(n, v);
        let mut older = NodeMask::EMPTY;
        if failed {
            self.error((n, v), "Resync finished with failed blocks; the disk stays Inconsistent");
        } else {
            older = self.take_generation(n, v, &source, unstable);
            if unstable && !self.is_learner(self.me, v) {
                self.warn((n, v), "Peer was unstable during resync");
            }
            // Before the states, so that nobody compares a new state with old identifiers. Until its end, this node showed
            // the generation of its source. From an unstable one it has not got that.
            self.identifiers_first.insert(v);
            self.take_crash(v, &source, unstable);
        }
        let surpassed = self.surpassed_by(n, v, &source);
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.resync_failed_bits = 0;
            p.link.joined_behind &= failed;
            if !failed {
                p.told.has_filled(self.me, !unstable);
            }
        }
        if !failed && !unstable {
            self.update_device(v, |d| d.stable_resync = true);
            self.has_all_that_was_served(v);
        }
        // The source may not have heard of a Primary that went on without it.
        if self.with_facts(|f| a_primary_works_on_other_data(&self.st, f, v)) {
            source_disk = source_disk.min(DiskState::Outdated);
        }
        // The position in a lost Primary's stream says nothing about the source's data.
        self.lost_primary = None;
        self.force("resync-finished", |s| {
            s.set_repl(n, v, ReplState::Established);
            if failed {
                return;
            }
            s.disk_event(v, DiskEvent::Resynced { source: source_disk, unstable });
            for (m, p) in s.peers_of_mut(v) {
                if older.has(m) && p.repl < ReplState::Established {
                    p.disk_event(DiskEvent::LeftBehind);
                }
            }
            // Other sources have nothing left to give, unless they have gone on from this one, or a crash took writes from
            // it and not from them.
            for m in surpassed.into_iter().filter(|_| !unstable) {
                if s.repl(m, v) == ReplState::PausedSyncT {
                    s.set_repl(m, v, ReplState::Established);
                }
            }
        });
        self.call_handler("after-resync-target", Some(v), Some(n), AfterHandler::Nothing);
        self.superblock_changed(v);
        self.write_bitmap(v);
        if !failed
            && !unstable
            && unseen_primary
            && !self.is_engine(n)
            && self.follows(Rule::ReconnectIfSourceLostPrimary)
        {
            let why = "the sync source lost its connection to a Primary during the resync and may have \
                out-of-sync blocks";
            return self.connect_anew(n, why);
        }
        let next_source = self.st.is_sync_target(v);
        let compares = unstable && self.regime(v).infers_by(self, Rule::CompareWhenSourceCaughtUp);
        if compares && !noted && !next_source && !self.source_unstable(n, v) {
            self.compare_again(n, v);
        }
    }

    /// The peers that have nothing left to give after a resync from this source.
    fn surpassed_by(&self, source: NodeId, v: VolumeNr, theirs: &PeerUuids) -> Vec<NodeId> {
        // With protocols A and B a crashed Primary has what it completed alone.
        let alone = |m: NodeId| !self.is_synchronous(m) && self.peer_crashed(m, v);
        let spared = |m: NodeId| self.peer_was_spared(m, v) == Some(true);
        let newer = |m: NodeId| {
            !theirs.set.knows(self.their_generation(m, v)) && self.follows(Rule::NewerSourcesGoOn)
        };
        let useless = |m: NodeId| {
            self.st.pdsk(m, v) == DiskState::Inconsistent
                && self.st.pdsk(source, v) == DiskState::UpToDate
                && self.follows(Rule::CurrentSourceEndsIncompleteOnes)
        };
        let better = |m: NodeId| spared(m) || alone(m) || newer(m) && !useless(m);
        self.peers().into_iter().filter(|m| *m != source && !better(*m)).collect()
    }

    /// The own disk has the source's data, and so its generation. Returns the nodes that are known to be older.
    fn take_generation(&mut self, n: NodeId, v: VolumeNr, source: &PeerUuids, unstable: bool) -> NodeMask {
        let start_uuid = self.target(n, v).map_or(0, |t| t.start_uuid);
        // A second resync from a source that is not current says no more about the old disk than the first one did.
        let replaced = self.devs.get(&v).is_some_and(Device::is_blank)
            || self.uuid_set(v).is_some_and(|own| own.may_be_superseded());
        let Some(mut set) = self.uuid_set(v) else { return NodeMask::EMPTY };
        let mut older = 0;
        // A disk that only lacked what a resize added has followed the Primary meanwhile, and the source may not have said so.
        let followed = self.lacks_only_what_was_added(n, v) && set.went_on_from(source.set.current);
        if unstable || followed {
            set.resync_finished_unstable(self.me.get(), n.get());
        } else {
            let is_equal = |u: &PeerUuids| {
                same(u.set.current, source.set.current) && !u.flags.contains(UuidFlags::SYNC_TARGET)
            };
            let equal = self.pds.iter().filter(|((m, pv), p)| {
                *pv == v && self.st.connected(*m) && p.told.of_disk().is_some_and(is_equal)
            });
            let history = set.history;
            older = set.resync_finished_target(&TargetFinished {
                own_id: self.me.get(),
                primary: self.is_primary(),
                source: n.get(),
                source_uuids: &source.set,
                same_generation: equal.fold(NodeMask::EMPTY, |all, ((m, _), _)| all.with(*m)).0,
                start_uuid,
                dagtag: self.transfer_log.dagtag(),
            });
            if self.plays_kernel {
                // A kernel takes over its source's history, but does not add its own previous generation.
                set.history = history;
                for uuid in source.set.history.iter().rev() {
                    set.push_history(self.me.get(), *uuid);
                }
            }
        }
        let source_is_current = self.st.pdsk(n, v) == DiskState::UpToDate;
        set.set_may_be_superseded(!source_is_current && (replaced || source.set.may_be_superseded()));
        self.store_uuids(v, &set);
        if let Some((bitmap, slot)) = self.bitmap_slot(n, v) {
            bitmap.clear_all(slot);
        }
        NodeMask(older)
    }

    /// The own disk has what a crash left of the source's data. That holds for an unstable source as well.
    fn take_crash(&mut self, v: VolumeNr, source: &PeerUuids, unstable: bool) {
        if let Some(d) = self.devs.get_mut(&v) {
            let crashed = source.flags.contains(UuidFlags::CRASHED_PRIMARY);
            d.crash = if crashed { Crash::Primary } else { Crash::None };
        }
        let ended = !unstable && self.follows(Rule::ResyncEndsLostWrites);
        if ended && !source.flags.contains(UuidFlags::PRIMARY_LOST_QUORUM) {
            for p in self.pds.iter_mut().filter(|((_, pv), _)| *pv == v).map(|(_, p)| p) {
                p.lost_writes = false;
            }
        }
    }

    /// A Primary has connected while this volume is resynced from others. They may not know yet that this node lacks
    /// its last writes, so the flushes before the end are asked for again.
    pub(crate) fn primary_meets_targets(&mut self, n: NodeId, v: VolumeNr) {
        let targets =
            |m: &NodeId| matches!(self.st.repl(*m, v), ReplState::SyncTarget | ReplState::PausedSyncT);
        for m in self.peers().into_iter().filter(|m| *m != n && targets(m)).collect::<Vec<_>>() {
            self.request_flushes(m, v);
        }
    }

    pub(crate) fn request_flushes(&mut self, n: NodeId, v: VolumeNr) {
        // The own peer-acks go out first. One that says that this node lacks a write must not come after the resync of
        // it.
        self.close_epoch();
        self.flush_peer_acks();
        self.flush_sequence += 1;
        let sequence = self.flush_sequence;
        for p in self.pds.iter_mut().filter(|((_, pv), _)| *pv == v).map(|(_, p)| p) {
            // The answers come behind what was told until now.
            p.link.noted = false;
        }
        let modern = |n: &NodeId| self.conns.get(n).is_some_and(|c| c.apv >= 123);
        // Where a roster is in force, its owner says when the end has come.
        let asked = |n: &NodeId| modern(n) && !self.regime(v).orders_resyncs();
        let primaries: Vec<NodeId> = self.st.primary_peers().iter().filter(asked).collect();
        let mut wait = BTreeSet::new();
        for m in self.st.connected_mask().iter().filter(modern) {
            let current = self.st.pdsk(m, v) == DiskState::UpToDate;
            // A Primary can forward its answer only to whom it reaches.
            let reaches = |p: NodeId| self.told(m, v).is_none_or(|u| u.primaries().has(p));
            let answers = |p: &&NodeId| m == **p || current && reaches(**p);
            if self.st.repl(m, v) >= ReplState::Established {
                wait.extend(primaries.iter().filter(answers).map(|p| (m, *p)));
            }
        }
        if let Some(t) = self.target(n, v) {
            t.flush_sequence = sequence;
            t.flush_wait = wait;
        }
        for p in primaries {
            self.send_data(p, None, Packet::FlushRequests(FlushRequests { flush_sequence: sequence }));
        }
    }

    pub(crate) fn got_flush_requests(&mut self, n: NodeId, sequence: u64) {
        let dagtag = self.transfer_log.dagtag();
        self.update_connection(n, |c| c.link.flush_requests.push_back((sequence, dagtag)));
        self.close_epoch();
        self.flush_peer_acks();
        self.answer_flush_requests();
    }

    /// Answers when every peer-ack up to the noted position is out.
    pub(crate) fn answer_flush_requests(&mut self) {
        let oldest = self.transfer_log.oldest();
        let mut due = Vec::new();
        for (_, c) in self.conns.iter_mut() {
            let is_due = |(_, dagtag): &mut (u64, u64)| oldest.is_none_or(|o| o > *dagtag);
            while let Some((sequence, _)) = c.link.flush_requests.pop_front_if(is_due) {
                due.push((c.peer, sequence));
            }
        }
        if due.is_empty() {
            return;
        }
        self.flush_peer_acks();
        due.retain(|(n, _)| self.st.connected(*n));
        for (n, sequence) in due {
            for m in self.st.connected_mask().iter() {
                if m == n {
                    self.send_flush_ack(n, sequence, self.me);
                } else {
                    let f = FlushForward { flush_sequence: sequence, initiator_node_id: n.get().into() };
                    self.send_control(m, None, Packet::FlushForward(f));
                }
            }
        }
    }

    pub(crate) fn got_flush_forward(&mut self, n: NodeId, sequence: u64, initiator: u32) {
        let Some(i) = NodeId::from_u32(initiator) else { return };
        if self.st.connected(i) {
            self.send_flush_ack(i, sequence, n);
        } else if let Some(c) = self.conns.get_mut(&i)
            && c.link.is_up()
            && c.link.flush_forwards.len() < FORWARDS_MAX
        {
            c.link.flush_forwards.push((sequence, n));
        }
    }

    fn send_flush_ack(&mut self, to: NodeId, sequence: u64, primary: NodeId) {
        let a = FlushAck { flush_sequence: sequence, primary_node_id: primary.get().into() };
        self.send_data(to, None, Packet::FlushRequestsAck(a));
    }

    /// The peer has connected, and may have begun a resync before this node knew.
    pub(crate) fn pass_held_flush_acks_on(&mut self, n: NodeId) {
        let held = self.conns.get_mut(&n).map(|c| std::mem::take(&mut c.link.flush_forwards));
        for (sequence, primary) in held.into_iter().flatten() {
            self.send_flush_ack(n, sequence, primary);
        }
    }

    pub(crate) fn got_flush_ack(&mut self, n: NodeId, sequence: u64, primary: u32) {
        let Some(primary) = NodeId::from_u32(primary) else { return };
        let answers =
            |t: &mut TargetState| t.flush_sequence == sequence && t.flush_wait.remove(&(n, primary));
        let targets = self.pds.iter_mut().filter_map(|(key, p)| Some((*key, p.link.target.as_mut()?)));
        let check: Vec<_> = targets.filter_map(|(key, t)| answers(t).then_some(key)).collect();
        for (m, v) in check {
            self.todo(Todo::CheckResyncEnd(m, v));
        }
    }
}
