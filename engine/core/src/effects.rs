//! What follows from a state change that became current (`spec/state-machine.md` §5).

use crate::config::{Fencing, OnNoQuorum};
use crate::connection::{Follows, Left, VolumeLink};
use crate::core::Core;
use crate::core::tags::{AfterHandler, Todo};
use crate::device::Device;
use crate::inference::state::Crash;
use crate::io::{BlockResult, Output};
use crate::ldev::LastFlush;
use crate::params::has_data;
use crate::resync::is_syncing;
use crate::roster::peer::Fence;
use crate::rule::Rule;
use crate::state::{PdStates, State, is_target};
use crate::tables::uuid::{PRIMARY_BIT, is_just_created};
use crate::types::{NodeId, NodeMask, VolumeNr};
use palisade_metadata::{DeviceFlags, PeerFlags};
use palisade_wire::enums::{ConnState, DiskState, ReplState, Role};
use palisade_wire::{Dagtag, Packet, StateWord, UuidFlags};
use std::collections::BTreeSet;

/// How long a survivor waits for another's position in a lost Primary's stream, after the other has noticed the loss.
const RECONCILE_MAX: std::time::Duration = std::time::Duration::from_secs(5);

/// Whether a disk in this state gets a Primary's writes, and is left behind when that ends (`spec/state-machine.md`
/// §8.4).
fn gets_writes(d: DiskState) -> bool {
    d >= DiskState::Inconsistent && d != DiskState::DUnknown && d != DiskState::Outdated
}

impl Core {
    /// Does what follows from a change. Where the order matters:
    ///
    /// 1. What a lost peer had not confirmed is looked up before the end of its connection, which forgets it.
    /// 2. Connections end before new ones begin: what was true of a former link must not count for the next one.
    /// 3. `fencing_effects` notes whether a generation was due before the freeze, and `mark_generations` makes one due.
    /// 4. Crashes and lost quorum are settled before `write_flags` puts them into the superblock.
    /// 5. Identifiers go out before the states that make a peer compare them, and "I am Secondary" goes out last.
    pub(crate) fn effects(&mut self, old: &State, tag: &str) {
        self.log_change(old, tag);
        self.emit(Output::States(Box::new(self.st.clone())));
        for v in self.vnrs() {
            self.note_losses(v);
            self.roster_due(v);
            let q = self.quorum_of(&self.st, v);
            self.update_device(v, |d| {
                d.had_quorum = q.real;
                d.joining &= !q.have;
            });
        }
        let unconfirmed = self.note_lost_peers(old);
        self.links_change(old);
        self.note_disks_of_peers(old);
        for n in old.primary_peers().and(self.st.primary_peers().not()).iter() {
            self.vnrs().into_iter().for_each(|v| self.withdraw_inferred_marks(n, v));
        }
        self.note_lost_data(old);
        self.count_in_unproven();
        self.fencing_effects(old);
        self.mark_generations(old, &unconfirmed);
        self.generations_for_diskless_84();
        self.degraded(old);
        for v in self.vnrs() {
            self.both_up_to_date(v);
            self.quorum_marks(old, v);
        }
        self.replication_changes(old);
        for v in self.vnrs() {
            self.write_flags(v);
            self.disk_changes(old, v);
            let promoted = old.role != Role::Primary && self.is_primary();
            if self
                .st
                .peers_of(v)
                .any(|(n, p)| p.pdsk != old.pdsk(n, v) || promoted && self.resync_left_bits(n, v))
            {
                self.todo(Todo::Level(v));
            }
            if self.st.peers_of(v).any(|(n, p)| has_data(p.pdsk) && p.pdsk != old.pdsk(n, v)) {
                // The size of its data counts from here on.
                self.determine_size(v);
            }
            self.note_what_counts(old, v);
        }
        self.tell_peers(old);
        self.let_requests_go_on(old);
        self.front_ends();
        self.emit_events(old);
    }

    /// Notes how each lost connection ended. Gives the volumes of which a lost peer had not confirmed all.
    fn note_lost_peers(&mut self, old: &State) -> BTreeSet<(NodeId, VolumeNr)> {
        let unconfirmed: BTreeSet<(NodeId, VolumeNr)> = self
            .pds
            .keys()
            .copied()
            .filter(|(n, _)| old.connected(*n) && !self.st.connected(*n))
            .filter(|(n, v)| self.has_unconfirmed(*n, *v) || self.gives_what_was_added(*n, *v))
            .collect();
        for ((n, v), p) in &mut self.pds {
            if old.connected(*n) && !self.st.connected(*n) {
                let current = old.pdsk(*n, *v) == DiskState::UpToDate;
                // It came back without its cache, and has not got the writes again.
                let lacks = !current && p.left.is_some_and(|l| l.unflushed && l.restarted);
                let primary = old.peer_role(*n) == Role::Primary;
                let unflushed = lacks || unconfirmed.contains(&(*n, *v)) || primary;
                p.left = Some(Left { unflushed, current, primary, restarted: false });
            }
        }
        unconfirmed
    }

    fn links_change(&mut self, old: &State) {
        // Writers and readers learn of lost links first, with the new suspension flags in force.
        for n in self.peers() {
            if old.connected(n) && !self.st.connected(n) {
                self.connection_lost(n, old);
            } else if (ConnState::Unconnected..ConnState::Connected).contains(&old.cstate(n))
                && self.st.cstate(n) == ConnState::Disconnecting
            {
                self.disconnected(n);
            }
        }
        for n in self.peers() {
            if !old.connected(n) && self.st.connected(n) {
                self.connection_established(n);
            }
        }
    }

    fn note_disks_of_peers(&mut self, old: &State) {
        let primaries = self.st.primary_peers();
        let positions = self.conns.values().filter(|c| primaries.has(c.peer)).map(|c| c.received.dagtag);
        let position = positions.max().unwrap_or(0);
        for ((n, v), p) in &mut self.pds {
            let promoted = self.st.peer_role(*n) == Role::Primary && old.peer_role(*n) != Role::Primary;
            if promoted && old.connected(*n) && self.st.pdsk(*n, *v) == DiskState::Diskless {
                p.told.begins_to_write();
            }
            if self.st.pdsk(*n, *v) == DiskState::UpToDate && old.pdsk(*n, *v) != DiskState::UpToDate {
                p.link.follows = Follows::From(position);
            }
            if self.st.pdsk(*n, *v) != DiskState::UpToDate && old.pdsk(*n, *v) == DiskState::UpToDate {
                self.writes.distrust(*n, *v);
            }
        }
    }

    /// What has changed: identifiers first, then states, and at last that this node is Secondary.
    fn tell_peers(&mut self, old: &State) {
        let got_stable = !old.stable() && self.st.stable();
        if !got_stable && old.primary_peers() != self.st.primary_peers() {
            // Peers without a connection to that Primary judge this node's disk by it.
            self.identifiers_first.extend(self.vnrs());
        }
        for v in self.vnrs() {
            // Others were shown the source's generation. Under a roster, no comparison follows that would correct it.
            let was_behind = old.peers_of(v).any(|(_, p)| p.repl == ReplState::Behind);
            let was_unfinished = old.is_sync_target(v) && self.st.disk(v) == DiskState::Inconsistent;
            if (was_behind || was_unfinished && self.regime(v).orders_resyncs()) && !self.st.is_sync_target(v)
            {
                self.identifiers_first.insert(v);
            }
        }
        for v in std::mem::take(&mut self.identifiers_first) {
            self.send_uuids_before_states(old, v);
        }
        self.send_states(old);
        if old.role == Role::Primary && !self.is_primary() {
            self.demoted();
        }
        if got_stable {
            for v in self.vnrs() {
                self.todo(Todo::SendUuids { vnr: v, except: None, got_stable: true });
            }
        }
    }

    /// Requests may have waited for what has changed.
    fn let_requests_go_on(&mut self, old: &State) {
        for v in self.vnrs() {
            let regained = old.devs.get(&v).is_some_and(|d| !d.quorum) && self.st.quorum(v);
            if regained && self.is_primary() && old.role == Role::Primary {
                self.todo(Todo::NewGeneration(v));
            }
        }
        if old.suspended() && !self.st.suspended() {
            self.todo(Todo::Thaw);
        }
        for v in self.vnrs() {
            self.todo(Todo::Kick(v));
            self.todo(Todo::KickPeers(v));
        }
    }

    /// `spec/state-machine.md` §8.4 and the immediate cases of §8.5.
    fn mark_generations(&mut self, old: &State, unconfirmed: &BTreeSet<(NodeId, VolumeNr)>) {
        if self.st.role != Role::Primary {
            return;
        }
        for v in self.vnrs_without_roster() {
            let (disk, old_disk) = (self.st.disk(v), old.disk(v));
            if old.role != Role::Primary {
                let seen = self.devs.get(&v).is_some_and(|d| !d.is_blank());
                if disk == DiskState::Diskless && seen && self.follows(Rule::NewPrimaryWorksOnNewest) {
                    // The data that it works on may have gone on since a Primary told it of any.
                    let told = self.st.peers_with_data(v).filter_map(|n| self.told(n, v));
                    let newer = told.map(|u| &u.set).find(|u| self.went_on(v, u)).map(|u| u.current);
                    if let Some(newer) = newer {
                        self.update_device(v, |d| d.exposed_uuid = newer);
                    }
                    // Peers know which data it had seen when it connected.
                    self.tell_exposed(v, self.weak_mask(v));
                }
                self.need_generation(v);
                continue;
            }
            if !self.st.data_accessible(v) && disk < DiskState::Inconsistent {
                // Another peer may become current before the next write. The disk that left and the peer that was lost
                // must not look as if they had that write.
                let lost =
                    self.st.peers_of(v).any(|(n, p)| gets_writes(old.pdsk(n, v)) && !gets_writes(p.pdsk));
                if old_disk > DiskState::Failed || lost {
                    self.need_generation(v);
                }
                continue;
            }
            let left =
                old_disk > DiskState::Failed && disk <= DiskState::Failed && self.st.data_accessible(v);
            let (mut due, mut now) = (left, left);
            for (n, p) in self.st.peers_of(v) {
                let before = old.pdsk(n, v);
                due |= gets_writes(before) && !gets_writes(p.pdsk);
                // An Inconsistent peer keeps its state when it is lost, and a Primary without a disk has no bitmap for it.
                due |= gets_writes(before)
                    && disk <= DiskState::Failed
                    && old.connected(n)
                    && !self.st.connected(n);
                due |= p.repl == ReplState::Ahead && old.repl(n, v) != ReplState::Ahead;
                now |= before == DiskState::UpToDate
                    && matches!(p.pdsk, DiskState::Failed | DiskState::Inconsistent)
                    && p.repl <= ReplState::Established;
                if unconfirmed.contains(&(n, v)) {
                    // Also if it counts as Inconsistent here: it may not have heard of the resync that made it so.
                    (due, now) = (true, true);
                    if let Some(p) = self.pds.get_mut(&(n, v)) {
                        p.lost_writes |= !self.st.quorum(v);
                    }
                }
            }
            if due {
                self.need_generation(v);
            }
            if now {
                self.todo(Todo::NewGeneration(v));
            }
        }
    }

    pub(crate) fn need_generation(&mut self, v: VolumeNr) {
        if self.regime(v).compares_generations()
            && let Some(d) = self.devs.get_mut(&v)
        {
            d.new_uuid_needed = true;
            d.asked_for_new_uuid.clear();
        }
    }

    /// A Primary whose disk is not whole has worked on the data of a peer that is lost. Its disk does not name that.
    fn note_lost_data(&mut self, old: &State) {
        for v in self.vnrs() {
            let loses = old.data_accessible(v) && !self.st.data_accessible(v);
            if !loses || !self.is_primary() || self.st.disk(v) != DiskState::Inconsistent {
                continue;
            }
            let source = old.peers_of(v).find(|(_, p)| p.pdsk == DiskState::UpToDate).map(|(n, _)| n);
            if let Some(served) = source.map(|n| self.their_generation(n, v)).filter(|g| *g != 0) {
                self.update_device(v, |d| d.exposed_uuid = served);
            }
        }
    }

    fn quorum_marks(&mut self, old: &State, v: VolumeNr) {
        let had = old.devs.get(&v).is_none_or(|d| d.quorum);
        let has = self.st.quorum(v);
        let primary = self.is_primary();
        let Some(d) = self.devs.get_mut(&v) else { return };
        if had && !has && primary {
            d.primary_lost_quorum = true;
            let untold = |n: NodeId| self.attached(v).is_some_and(|l| l.sb.peers[n.idx()].bitmap_uuid == 0);
            let missed = |n: &NodeId| {
                !self.st.connected(*n)
                    && self.bits_towards(*n, v) > 0
                    && untold(*n)
                    && self.follows(Rule::LostBeforeQuorumMissedWrites)
            };
            for n in self.peers().into_iter().filter(missed).collect::<Vec<_>>() {
                self.update_peer_device(n, v, |p| p.lost_writes = true);
            }
            self.call_handler("quorum-lost", Some(v), None, AfterHandler::Nothing);
        } else if has {
            d.primary_lost_quorum = false;
        }
    }

    fn replication_changes(&mut self, old: &State) {
        use ReplState as R;
        for (n, v) in self.pds.keys().copied().collect::<Vec<_>>() {
            let (was, is) = (old.repl(n, v), self.st.repl(n, v));
            if was == is {
                continue;
            }
            if matches!(is, R::StartingSyncS | R::StartingSyncT | R::WFBitMapS | R::WFBitMapT) {
                // The new resync may set the bits of these ranges for reasons of its own.
                self.update_peer_device(n, v, |p| {
                    p.link.late_acks.iter_mut().for_each(|late| late.overwritten = true);
                });
            }
            let verified = matches!(was, R::VerifyS | R::VerifyT);
            if verified {
                self.verify_ends(n, v);
            }
            if was < R::Established && self.st.peer_role(n) == Role::Primary {
                self.primary_meets_targets(n, v);
            }
            match is {
                R::VerifyS | R::VerifyT => self.verify_begins(n, v, is == R::VerifyS),
                R::WFBitMapS => {
                    self.begin_exchange(n, v);
                    self.todo(Todo::SendBitmap(n, v));
                }
                R::WFBitMapT => {
                    self.begin_exchange(n, v);
                    self.resync_target_starts(n, v);
                }
                R::StartingSyncS | R::StartingSyncT => self.starting_sync(n, v, is == R::StartingSyncT),
                R::SyncTarget | R::PausedSyncT | R::SyncSource | R::PausedSyncS => {
                    self.resync_running(n, v, was);
                }
                R::Established => {
                    let drbd84 = self.speaks_84(n);
                    let ends = self.follows(Rule::EndAtTargetEndsSource);
                    self.update_peer_device(n, v, |p| {
                        p.link.was_filled |= is_target(was);
                        // The target decides about the end. A kernel that was the source does not say that it is over there
                        // as well; 8.4 need not say that it has begun.
                        if ends && is_target(was) && (drbd84 || is_syncing(p.link.peer_repl)) {
                            p.link.peer_repl = R::Established;
                        }
                    });
                    if is_syncing(was) {
                        self.resync_stopped(n, v, true);
                    } else if was > R::Established {
                        // What was prepared for a resync that does not come.
                        self.release_all(n, v);
                    }
                    if was < R::Established {
                        self.todo(Todo::Joins(n, v));
                        self.settle_bits(n, v);
                        if self.st.peer_role(n) == Role::Primary && !self.is_engine(n) {
                            // A kernel leaves it to the target to ask, and a Primary's data is what counts.
                            self.ask_for_data(n, v);
                        }
                    }
                    self.todo(Todo::Room(v));
                }
                R::Ahead | R::Behind if is_syncing(was) => self.resync_stopped(n, v, true),
                R::Off if was > R::Established && was < R::Ahead && !verified => {
                    self.resync_stopped(n, v, is_syncing(was));
                }
                _ => {}
            }
        }
    }

    /// Metadata flags of a volume (`spec/state-machine.md` §5.1, `spec/metadata.md` §9).
    pub(crate) fn write_flags(&mut self, v: VolumeNr) {
        let st = &self.st;
        let disk = st.disk(v);
        if disk <= DiskState::Attaching || disk == DiskState::Negotiating {
            return;
        }
        let someone_primary = st.role == Role::Primary || !st.primary_peers().is_empty();
        let elsewhere = st.peers_of(v).any(|(n, p)| st.connected(n) && p.pdsk == DiskState::UpToDate);
        // The last flush covers only writes that the disk has completed.
        let writes_in_flight = self.writes.is_writing_locally(v)
            || self.peer_writes.of(v).next().is_some()
            || self.conns.values().any(|c| c.received.unacked().any(|u| u.vnr == v));
        let lost_writes = self.pds.iter().any(|((_, pv), p)| *pv == v && p.lost_writes);
        let Some(dev) = self.devs.get_mut(&v) else { return };
        let Some(l) = &mut dev.ldev else { return };
        let bitmap_written = l.bitmap_is_stored();
        let (mut awaits_bitmap, mut awaits_flush) = (false, false);
        let f = &mut l.sb.flags;
        f.set(DeviceFlags::AL_CLEAN, false);
        // A disk that was left behind before has nothing that a crash could take. One that was left behind after the crash
        // keeps the mark until it is resynced.
        let serves = st.role == Role::Primary && !matches!(disk, DiskState::Detaching | DiskState::Outdated);
        let served = f.contains(DeviceFlags::CRASHED_PRIMARY);
        f.set(DeviceFlags::PRIMARY_LOST_QUORUM, dev.primary_lost_quorum || lost_writes);
        if disk >= DiskState::Inconsistent {
            f.set(DeviceFlags::CONSISTENT, disk > DiskState::Inconsistent);
            f.set(DeviceFlags::WAS_UP_TO_DATE, disk > DiskState::Outdated && dev.outdating.is_none());
        } else if someone_primary && elsewhere {
            f.set(DeviceFlags::WAS_UP_TO_DATE, false);
        }
        if someone_primary && disk != DiskState::Detaching {
            f.set(DeviceFlags::PRIMARY_IND, true);
            l.last_flush = LastFlush::Due;
        } else if !writes_in_flight
            && dev.crash != Crash::Replica
            && (disk == DiskState::Detaching || (!someone_primary && disk >= DiskState::Inconsistent))
        {
            // Without this flag a crash would make the activity log void.
            awaits_bitmap = f.contains(DeviceFlags::PRIMARY_IND)
                && !bitmap_written
                && self.rules.follows(Rule::JournalCountsUntilBitmap);
            awaits_flush = f.contains(DeviceFlags::PRIMARY_IND)
                && l.last_flush != LastFlush::Done
                && self.rules.follows(Rule::PrimaryMarkUntilFlushed);
            f.set(DeviceFlags::PRIMARY_IND, awaits_bitmap || awaits_flush);
        }
        let crashed = dev.crash == Crash::Primary
            && (disk != DiskState::Outdated || self.rules.follows(Rule::CrashedUntilResynced));
        f.set(DeviceFlags::CRASHED_PRIMARY, crashed || serves || awaits_flush && served);
        f.set(DeviceFlags::HAVE_QUORUM, st.quorum(v));
        l.sb.members = self.members.0;
        self.write_flags_of_peers(v);
        self.superblock_changed(v);
        if awaits_bitmap {
            self.write_bitmap(v);
        }
        if awaits_flush {
            self.begin_last_flush(v);
        }
        if someone_primary {
            self.gate_writes_on_superblock(v);
        }
    }

    fn write_flags_of_peers(&mut self, v: VolumeNr) {
        let growing = |n: NodeId| {
            self.is_engine(n)
                && self.follows(Rule::GrowingPeerIsNotOutdated)
                && self.gives_what_was_added(n, v)
        };
        let exempt: Vec<NodeId> =
            self.peers().into_iter().filter(|n| growing(*n) || self.may_be_unfenced_soon(*n)).collect();
        let Some(l) = self.devs.get_mut(&v).and_then(|d| d.ldev.as_mut()) else { return };
        for (n, PdStates { repl, pdsk, .. }) in self.st.peers_of(v) {
            let Some(c) = self.conns.get(&n) else { continue };
            let p = &mut l.sb.peers[n.idx()];
            if p.slot().is_none() {
                continue;
            }
            p.flags.set(PeerFlags::CONNECTED, *repl > ReplState::Off);
            let behind = matches!(pdsk, DiskState::Inconsistent | DiskState::Outdated);
            p.flags.set(PeerFlags::OUTDATED, behind && !exempt.contains(&n));
            p.flags.set(PeerFlags::FENCING, c.net.fencing != Fencing::DontCare);
            if *pdsk >= DiskState::Inconsistent && *pdsk != DiskState::DUnknown {
                p.flags.set(PeerFlags::DEVICE_SEEN, true);
            } else if *pdsk == DiskState::Diskless && !c.diskful {
                p.flags.set(PeerFlags::DEVICE_SEEN, false);
            }
        }
    }

    fn disk_changes(&mut self, old: &State, v: VolumeNr) {
        let (was, is) = (old.disk(v), self.st.disk(v));
        if was == is {
            return;
        }
        if matches!(is, DiskState::Failed | DiskState::Detaching) {
            self.vote_leaves_disk(v);
            self.todo(Todo::DiskGone(v));
        }
        if is >= DiskState::Inconsistent && was < DiskState::Inconsistent {
            self.todo(Todo::KickPeers(v));
        }
        let target = self.st.is_sync_target(v);
        if let Some(d) = self.devs.get_mut(&v) {
            let left_behind = is == DiskState::Outdated && was >= DiskState::Consistent && !target;
            d.complete_in = if left_behind && d.crash == Crash::None { d.current_uuid() } else { 0 };
        }
        if is == DiskState::UpToDate {
            if let Some(d) = self.devs.get_mut(&v) {
                d.exposed_uuid = 0;
                d.unproven.clear();
            }
            self.may_be_superseded(v, false);
            self.todo(Todo::Level(v));
        }
        if was == DiskState::Negotiating {
            self.todo(Todo::AttachedSource(v));
        }
        self.determine_size(v);
    }

    /// The state word that a peer gets about a volume (`spec/wire-protocol.md` §5.1).
    pub(crate) fn state_word(&self, st: &State, n: NodeId, v: VolumeNr) -> StateWord {
        let p = st.pds.get(&(n, v));
        let repl = self.told_repl(n, v, p.map_or(ReplState::Off, |p| p.repl));
        let conn = if repl > ReplState::Off { repl.as_u8() } else { st.cstate(n).as_u8() };
        let mut disk = st.disk(v);
        if disk == DiskState::Attaching {
            // Not before the cluster agreed to it.
            disk = DiskState::Diskless;
        }
        StateWord(0)
            .with_role(st.role)
            .with_peer(st.peer_role(n))
            .with_conn(conn)
            .with_disk(disk)
            .with_pdsk(p.map_or(DiskState::DUnknown, |p| p.pdsk))
            .with_susp(st.susp_user || st.susp_quorum)
            .with_aftr_isp(p.is_some_and(|p| p.pause.after()))
            .with_peer_isp(p.is_some_and(|p| p.pause.peer))
            .with_user_isp(p.is_some_and(|p| p.pause.user))
            .with_susp_nod(st.susp_nod)
            .with_susp_fen(st.susp_fen)
            .with_quorum(st.quorum(v))
    }

    pub(crate) fn send_state(&mut self, n: NodeId, v: VolumeNr) {
        let word = self.state_word(&self.st, n, v);
        self.send_data(n, Some(v), Packet::State(word));
    }

    /// Nobody is to compare a new state with old identifiers. At the end of a resync a kernel takes care of that for its
    /// source alone.
    fn send_uuids_before_states(&mut self, old: &State, v: VolumeNr) {
        let ended = |n: &NodeId| is_target(old.repl(*n, v)) && self.st.repl(*n, v) == ReplState::Established;
        match self.peers().into_iter().find(ended).filter(|_| self.plays_kernel) {
            Some(source) => {
                self.send_uuids(source, v, UuidFlags::empty(), 0);
                self.todo(Todo::SendUuids { vnr: v, except: Some(source), got_stable: false });
            }
            None => self.send_uuids_to_all(v, None, false),
        }
    }

    fn send_states(&mut self, old: &State) {
        for (n, v) in self.st.pds.keys().copied().collect::<Vec<_>>() {
            if !self.st.connected(n) {
                continue;
            }
            let fresh = !old.connected(n);
            // The peer needs no news of its own role and disk.
            let mut mask = !(StateWord::PEER_MASK | StateWord::PDSK_MASK);
            // Nor does a kernel tell its target that the resync is over.
            let was_source = matches!(old.repl(n, v), ReplState::SyncSource | ReplState::PausedSyncS);
            if self.plays_kernel && was_source && self.st.repl(n, v) == ReplState::Established {
                mask &= !StateWord::CONN_MASK;
            }
            let changed = (self.state_word(&self.st, n, v).0 ^ self.state_word(old, n, v).0) & mask != 0;
            if fresh || changed {
                self.send_state(n, v);
            }
        }
    }

    fn demoted(&mut self) {
        for v in self.vnrs() {
            let Some(d) = self.devs.get_mut(&v) else { continue };
            d.new_uuid_needed = false;
            d.unproven.clear();
            if let Some(l) = &mut d.ldev {
                if !is_just_created(l.sb.current_uuid) {
                    l.sb.current_uuid &= !PRIMARY_BIT;
                }
                self.superblock_changed(v);
                self.write_bitmap(v);
            }
        }
        // "I am Secondary now", for all volumes (`spec/wire-protocol.md` §4.12).
        for n in self.st.connected_mask().iter() {
            self.send_data(n, None, Packet::State(StateWord(0).with_role(Role::Secondary)));
        }
    }

    /// Front ends are there exactly while Primary.
    fn front_ends(&mut self) {
        let want = self.is_primary();
        if want != self.front_end {
            self.front_end = want;
            self.emit(Output::FrontEnd { present: want });
        }
        if !want {
            if !self.devs.iter().all(|(v, d)| d.waiting.iter().all(|w| self.secondary_serves(*v, &w.op))) {
                self.fail_waiting(&BlockResult::NotPrimary);
            }
        } else if self.io_must_fail() {
            self.fail_waiting(&BlockResult::IoError);
        }
    }

    /// I/O of a Primary fails instead of waiting.
    pub(crate) fn io_must_fail(&self) -> bool {
        self.st.fail_io
            || self.cfg.resource.on_no_quorum == OnNoQuorum::IoError && self.short_of_quorum(&self.st)
    }

    /// See [`State::short_of_quorum`].
    pub(crate) fn short_of_quorum(&self, s: &State) -> bool {
        s.short_of_quorum(|v| self.devs.get(v).is_some_and(Device::is_new))
    }

    /// Who does not get the writes of this node, if it is a Primary that reaches `reach`. Without data or quorum it writes
    /// nothing.
    pub(crate) fn left_out(&self, s: &State, reach: NodeMask) -> NodeMask {
        let quorate = !self.short_of_quorum(s) || !self.follows(Rule::WithoutQuorumLeavesNobody);
        let writes = quorate && s.devs.keys().any(|v| s.data_accessible(*v));
        if writes { reach.not() } else { NodeMask::EMPTY }
    }

    fn connection_established(&mut self, n: NodeId) {
        self.members = self.members.with(n);
        self.forget_positions(|primary| primary == n);
        let dagtag = self.transfer_log.dagtag();
        if let Some(c) = self.conns.get_mut(&n) {
            c.was_connected = true;
            c.connects += 1;
            c.fence = Fence::NotAsked;
            c.discard_my_data = false;
            c.link.tx_dagtag = Some(dagtag);
        }
        // The peer counts the stream from this position (`spec/wire-protocol.md` §4.4).
        self.send_data(n, None, Packet::Dagtag(Dagtag { dagtag }));
        self.pass_held_flush_acks_on(n);
        // The size that the peer has in use counts from here, before bitmaps are exchanged.
        for v in self.vnrs() {
            self.determine_size(v);
            if self.attached(v).is_none() && self.follows(Rule::DisklessGenerationAtOnce) {
                self.todo(Todo::NewGeneration(v));
            }
            // A volume that was added while the nodes connected: the peer has not heard of it, or ignored what it was
            // told. From here it is treated like one that is added now.
            if self.pds.get(&(n, v)).is_some_and(|p| p.link.handshake.negotiated.is_none()) {
                self.send_volume_params(n, v);
            }
        }
    }

    /// Forgets what peers told of their positions in the streams of these Primaries.
    pub(crate) fn forget_positions(&mut self, of: impl Fn(NodeId) -> bool) {
        for (_, c) in &mut self.conns {
            c.link.peer_dagtag.take_if(|(primary, _)| of(*primary));
        }
    }

    /// Everything that ends with a connection.
    fn connection_lost(&mut self, n: NodeId, old: &State) {
        let peer_was_primary = old.peer_role(n) == Role::Primary;
        let cstate = self.st.cstate(n);
        let ungraceful = !matches!(cstate, ConnState::Disconnecting | ConnState::TearDown);
        self.remember_last_extents(n);
        self.writer_lost_peer(n);
        self.replica_lost_peer(n, old);
        self.reads_lost_peer(n);
        self.drop_resync_locks(n, old);
        for v in self.vnrs() {
            self.update_peer_device(n, v, |p| p.link = VolumeLink::default());
            self.generation_unheard(n, v);
        }
        self.transaction_lost_peer(n);
        if ungraceful && self.members.has(n) {
            self.queue_lost_peer();
        }
        if ungraceful && peer_was_primary {
            for m in self.st.connected_mask().without(n).iter() {
                let diskful = self.conns.get(&m).is_some_and(|c| c.diskful);
                for v in self.vnrs_without_roster() {
                    // Who was resynced from the lost Primary's crashed disk has no position in its stream.
                    let usable = diskful
                        && self.st.pdsk(m, v) >= DiskState::Consistent
                        && (self.plays_kernel || !self.peer_crashed(m, v));
                    self.update_peer_device(m, v, |p| p.link.reconciliation |= usable);
                }
            }
            // A position in the stream of another Primary compares nothing.
            self.forget_positions(|primary| primary != n);
            self.reconcile_until = Some(self.now + self.longest_ping_timeout() + RECONCILE_MAX);
            self.todo(Todo::Reconcile);
        }
        self.disconnected(n);
        self.fence_lost_peer(n);
        self.leave_who_is_older(n);
    }

    fn disconnected(&mut self, n: NodeId) {
        self.call_handler("disconnected", None, Some(n), AfterHandler::Nothing);
    }

    /// Connected nodes, self included.
    pub(crate) fn reachable(&self) -> NodeMask {
        self.st.connected_mask().with(self.me)
    }
}
