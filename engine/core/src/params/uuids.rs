//! P_UUIDS110 and P_CURRENT_UUID: what a peer is shown, and what is learned from what it shows
//! (`spec/state-machine.md` §8.6 to §8.8, `spec/wire-protocol.md` §4.10).
//!
//! A disk that is on its way out must not speak for the volume, nor follow a generation.

use crate::connection::PeerDevice;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::device::Device;
use crate::disk_event::DiskEvent;
use crate::inference::diskless::SEEN_NEWER;
use crate::inference::state::Crash;
use crate::inference::told::PeerUuids;
use crate::io::Event;
use crate::ldev::add_bits;
use crate::rule::Rule;
use crate::state::State;
use crate::tables::finished::{self, Announce, FinishedAction};
use crate::tables::uuid::{self, Received, ReceivedCurrent, UuidSet, is_generation, is_just_created, same};
use crate::types::{NodeId, NodeMask, VolumeNr};
use crate::write::writes::Request;
use palisade_metadata::{DeviceFlags, PeerFlags};
use palisade_wire::enums::{DiskState, ReplState, Role, WireProtocol};
use palisade_wire::{CurrentUuid, Packet, UuidFlags, Uuids110};

impl Core {
    /// What a peer is shown (`spec/state-machine.md` §8.7), with the flags of §1.8.
    pub(crate) fn presented(&self, n: NodeId, v: VolumeNr) -> Option<(UuidSet, UuidFlags, u64)> {
        use ReplState as R;
        let d = self.devs.get(&v)?;
        // A disk that is on its way out does not speak for the volume.
        if matches!(self.st.disk(v), DiskState::Failed | DiskState::Detaching) {
            return None;
        }
        let set = self.uuid_set(v)?;
        let l = d.ldev.as_ref()?;
        let source = self.source_besides(n, v);
        let sources = self.peers_at(v, |r| matches!(r, R::SyncTarget | R::PausedSyncT | R::WFBitMapT));
        let target_of = sources
            .iter()
            .filter(|m| self.told(*m, v).is_some_and(|u| !same(u.set.current, set.current)))
            .fold(NodeMask::EMPTY, NodeMask::with);
        let shown = set.presented(self.known_nodes(v), source, target_of.0);
        let c = self.conns.get(&n)?;
        let disk = self.st.disk(v);
        let synchronous = c.net.protocol == WireProtocol::C;
        let lost_writes = self.pds.get(&(n, v)).is_some_and(|p| p.lost_writes)
            && self.follows(Rule::TellWhoMissedLostWrites);
        let inconsistent = disk == DiskState::Inconsistent
            || (matches!(disk, DiskState::Negotiating | DiskState::Attaching)
                && !l.sb.flags.contains(DeviceFlags::CONSISTENT));
        let ended = d.crash == Crash::Primary && synchronous && self.follows(Rule::CrashEndsWithheldWrites);
        let withheld = (d.primary_lost_quorum || lost_writes) && !ended;
        // The flag for this is RECONNECT: a crashed Primary becomes the target of a peer with that flag (§9.3 k).
        let intact = synchronous
            && self.follows(Rule::SurvivorSaysSo)
            && !self.st.connected(n)
            && d.crash == Crash::None
            && !d.primary_lost_quorum
            && l.sb.flags.contains(DeviceFlags::CONSISTENT | DeviceFlags::WAS_UP_TO_DATE);
        let reconnect = (intact || c.was_connected && !self.st.connected(n)) && !lost_writes;
        let mut flags = UuidFlags::empty();
        flags.set(UuidFlags::DISCARD_MY_DATA, c.discard_my_data);
        // A crashed replica is presented as a crashed Primary: nothing else makes equal generations compare their bits.
        let replica = d.crash == Crash::Replica && synchronous && self.follows(Rule::CrashedReplicaSaysSo);
        let crashed = d.crash == Crash::Primary || replica;
        // What the crash left is being replaced on an Inconsistent disk: with protocols A and B it would be a source.
        flags.set(UuidFlags::CRASHED_PRIMARY, crashed && !inconsistent);
        flags.set(UuidFlags::INCONSISTENT, inconsistent);
        flags.set(UuidFlags::STABLE, self.st.stable());
        flags.set(UuidFlags::RECONNECT, reconnect);
        flags.set(UuidFlags::PRIMARY_LOST_QUORUM, withheld);
        flags.set(UuidFlags::SYNC_TARGET, source.is_some());
        let bits = l.bits_towards(n);
        let (shown, flags) =
            if self.speaks_84(n) { self.seen_by_84(n, v, shown, flags) } else { (shown, flags) };
        Some((shown, flags, bits))
    }

    /// The peer has restarted, and may have lost writes that it had not flushed. Another replica that did not restart has
    /// them, if it was current when it left: nothing was completed since the generation of either ended.
    pub(crate) fn lost_its_cache(&self, n: NodeId, v: VolumeNr) -> bool {
        let left = self.pds.get(&(n, v)).and_then(|p| p.left);
        let restarted = left.is_some_and(|l| l.unflushed && l.restarted);
        if !restarted || !self.follows(Rule::LostCacheDoesNotServe) {
            return false;
        }
        let theirs = self.their_generation(n, v);
        let served = |last: u64| {
            let d = self.devs.get(&v);
            d.is_some_and(|d| same(last, d.exposed_uuid) || d.unproven.iter().any(|u| same(u.uuid, last)))
        };
        let knows = |m: NodeId, p: &PeerDevice| {
            let there = self.st.connected(m) && self.st.pdsk(m, v) >= DiskState::Consistent;
            let has_all = p.left.map_or(there, |left| (there || left.current) && !left.restarted);
            has_all && p.told.of_disk().map(|u| u.set.current).is_some_and(|u| same(u, theirs) || served(u))
        };
        self.pds.iter().any(|((m, pv), p)| *pv == v && *m != n && knows(*m, p))
    }

    /// The generation of a connecting peer that counts like the exposed one, because no write was completed since.
    pub(crate) fn unproven_match(&self, n: NodeId, v: VolumeNr) -> Option<u64> {
        let theirs = self.told(n, v)?.set.current;
        let unproven = self.devs.get(&v)?.unproven.iter().find(|u| same(u.uuid, theirs))?;
        let lacks_blocks = unproven.lacking.has(n) && self.follows(Rule::UnprovenNeedsAllBlocks);
        let matches = !lacks_blocks && self.follows(Rule::UnprovenGenerationMatches);
        // The peer would lack writes that are on their way to others. Withheld writes are issued anew.
        let lacks_writes = self.lost_its_cache(n, v) || !self.frozen() && self.has_open_writes(v);
        (matches && !self.st.connected(n) && !lacks_writes).then_some(theirs)
    }

    /// Writes of the application are on their way.
    pub(crate) fn has_open_writes(&self, v: VolumeNr) -> bool {
        self.writes.of(v).any(Request::is_open)
    }

    /// The own disk has got the data of a peer. No write was completed after the generation that both have, so this node
    /// has seen nothing newer.
    pub(crate) fn has_all_that_was_served(&mut self, v: VolumeNr) {
        let open_writes = self.has_open_writes(v);
        let Some(d) = self.devs.get_mut(&v).filter(|_| !open_writes) else { return };
        let own = d.current_uuid();
        if d.unproven.iter().any(|u| same(u.uuid, own)) {
            d.exposed_uuid = 0;
            d.unproven.clear();
        }
    }

    /// Sends the own identifiers (or, diskless, the exposed one) to a peer.
    pub(crate) fn send_uuids(&mut self, n: NodeId, v: VolumeNr, extra: UuidFlags, mask: u64) {
        let Some((set, flags, bits)) = self.presented(n, v) else {
            let unproven = self.unproven_match(n, v);
            self.update_peer_device(n, v, |p| p.link.handshake.shown_unproven |= unproven.is_some());
            let uuid = unproven.unwrap_or_else(|| self.devs.get(&v).map_or(0, Device::exposed));
            let weak_nodes = if self.is_primary() { self.weak_mask(v) } else { 0 };
            return self.send_data(n, Some(v), Packet::CurrentUuid(CurrentUuid { uuid, weak_nodes }));
        };
        let flags = flags | extra;
        let node_mask = if mask != 0 {
            mask
        } else if !flags.contains(UuidFlags::STABLE) {
            self.st.primary_peers().0
        } else if self.is_primary() && !self.st.connected(n) {
            self.weak_mask(v)
        } else {
            0
        };
        let known = NodeMask(self.known_nodes(v)).iter();
        let bitmap_uuids = known.map(|m| (m.get(), set.bitmap[m.idx()])).collect();
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.link.handshake.sent = Some((set.current, set.bitmap[n.idx()], bits));
            p.sent_slot = set.bitmap[n.idx()];
        }
        let (current, history) = (set.current, set.history.to_vec());
        let shown = Uuids110 { current, dirty_bits: bits, flags, node_mask, bitmap_uuids, history };
        self.send_data(n, Some(v), Packet::Uuids110(shown));
    }

    pub(crate) fn send_uuids_to_all(&mut self, v: VolumeNr, except: Option<NodeId>, got_stable: bool) {
        let peers = self.peers_at(v, |r| self.attached(v).is_some() && r >= ReplState::Established);
        for n in peers.iter().filter(|n| Some(*n) != except) {
            // A kernel has a peer without a disk say which generation that has seen.
            let asks = self.plays_kernel && self.st.stable() && self.st.pdsk(n, v) == DiskState::Diskless;
            let extra = if got_stable || asks { UuidFlags::GOT_STABLE } else { UuidFlags::empty() };
            self.send_uuids(n, v, extra, 0);
        }
    }

    pub(crate) fn got_uuids(&mut self, n: NodeId, v: VolumeNr, u: &Uuids110) {
        // A peer of 8.4 has no third neighbour, and so nothing that one could lack.
        let others = if self.speaks_84(n) { 0 } else { uuid::NOT_MEANINGFUL };
        let mut set = UuidSet { current: u.current, bitmap: [others; 32], ..UuidSet::default() };
        for (i, x) in &u.bitmap_uuids {
            set.bitmap[*i as usize] = *x;
        }
        for (a, b) in set.history.iter_mut().zip(&u.history) {
            *a = *b;
        }
        self.note_nodes(v, u);
        let unseen = self.source_unstable(n, v);
        if let Some(t) = self.target(n, v) {
            t.unseen_primary |= unseen;
        }
        let got_stable = u.flags.contains(UuidFlags::GOT_STABLE);
        let differed = !self.equal_generation(n, v);
        if self.told(n, v).is_some_and(|old| (old.flags ^ u.flags).contains(UuidFlags::STABLE)) {
            // `may_promote` depends on it.
            self.event(Event::PeerDevice(n, v));
        }
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            if let Some(left) = p.left.as_mut().filter(|_| !u.flags.contains(UuidFlags::RECONNECT)) {
                left.restarted = true;
            }
            let Uuids110 { dirty_bits, flags, node_mask, .. } = *u;
            p.told.names_generations(PeerUuids { set, dirty_bits, flags, node_mask });
            p.link.handshake.identifiers_received = true;
        }
        if !self.regime(v).compares_generations() {
            return self.send_held_params(n);
        }
        self.stable_peer = got_stable.then_some((n, v));
        self.take_resynced_generation(n, v);
        // A kernel that follows a Primary to a new generation keeps the previous one in its history.
        let seen = self.devs.get(&v).filter(|d| d.ldev.is_none()).map_or(0, |d| d.exposed_uuid);
        if !self.is_primary()
            && !self.is_engine(n)
            && self.st.pdsk(n, v) == DiskState::UpToDate
            && is_generation(seen)
            && let Some(u) = self.told(n, v).filter(|u| u.set.went_on_from(seen))
        {
            let current = u.set.current;
            self.update_device(v, |d| d.exposed_uuid = current);
        }
        if self.st.repl(n, v) < ReplState::Established {
            self.take_again(v, u.current);
            self.has_caught_up(n, v);
            return self.send_held_params(n);
        }
        if u.flags.contains(UuidFlags::SKIP_INITIAL_SYNC) {
            return self.skip_initial_sync(n, v, u.current);
        }
        self.follow_generation(n, v, u.current, u.flags.contains(UuidFlags::NEW_DATAGEN), u.node_mask);
        self.detect_finished(n, v, false);
        self.recalc("uuids");
        let established = self.st.repl(n, v) == ReplState::Established;
        let both_current = self.st.disk(v).min(self.st.pdsk(n, v)) == DiskState::UpToDate;
        if established && differed && both_current && self.is_primary() && self.unexplained_bits(n, v) {
            // The peer has followed into this Primary's generation. From here on, bits between the two count.
            self.settle_bits(n, v);
        }
        if u.dirty_bits == 0 && self.unexplained_bits(n, v) && self.may_recheck(n, v) {
            // The peer has compared the blocks that it had marked. Those marked here are next.
            self.settle_bits(n, v);
        }
        // The peer was forced to be UpToDate while both were Inconsistent.
        let forced = self.st.disk(v) == DiskState::Inconsistent
            && self.st.pdsk(n, v) == DiskState::UpToDate
            && !self.st.is_sync_target(v)
            && self.attached(v).is_some_and(|l| !l.passed_on_error);
        let both_stable = got_stable && self.st.stable();
        if established && both_stable {
            self.send_uuids(n, v, UuidFlags::RESYNC, 0);
        }
        if established && (both_stable || forced || u.flags.contains(UuidFlags::RESYNC)) {
            self.reconsider(n, v);
        }
        self.stable_peer = None;
        self.todo(Todo::CheckResyncEnd(n, v));
    }

    /// Nodes that a peer mentions exist (`spec/metadata.md` §9.2).
    fn note_nodes(&mut self, v: VolumeNr, u: &Uuids110) {
        let skip = u.flags.unallocated_slot();
        for (node, _) in u.bitmap_uuids.iter().filter(|(node, _)| Some(*node) != skip) {
            self.note_node(v, *node);
        }
        self.superblock_changed(v);
    }

    fn note_node(&mut self, v: VolumeNr, node: u8) {
        let known = self.ldev(v).and_then(|l| l.sb.peers.get_mut(usize::from(node)));
        if let Some(p) = known.filter(|p| p.slot().is_none()) {
            p.flags.insert(PeerFlags::NODE_EXISTS);
        }
    }

    /// A diskless peer's exposed generation, or a new one of a diskless Primary.
    pub(crate) fn got_current_uuid(&mut self, n: NodeId, v: VolumeNr, u: &CurrentUuid) {
        self.note_node(v, n.get());
        // A kernel that has lost a Primary names the generation of its disk so, before its position.
        let of_disk = self.st.repl(n, v) >= ReplState::Established
            && self.st.peer_role(n) == Role::Secondary
            && self.st.pdsk(n, v) > DiskState::Failed;
        if of_disk {
            return;
        }
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.told.names_exposed(u.uuid);
            p.link.handshake.identifiers_received = true;
        }
        self.send_held_params(n);
        self.superblock_changed(v);
        if self.st.repl(n, v) >= ReplState::Established
            && u.uuid != 0
            && self.regime(v).compares_generations()
        {
            let primary = self.st.peer_role(n) == Role::Primary;
            self.follow_generation(n, v, u.uuid, primary, u.weak_nodes);
            // A kernel takes any other generation that a peer without a disk has seen for a newer one.
            let other = self.st.pdsk(n, v) == DiskState::Diskless && !same(u.uuid, self.my_generation(v));
            if other && !primary && self.plays_kernel && self.st.disk(v) == DiskState::UpToDate {
                self.force("left-behind", |s| s.disk_event(v, DiskEvent::LeftBehind));
            }
            if self.is_told_to_be_behind(n, v) {
                self.warn((n, v), SEEN_NEWER);
                self.force("superseded", |s| s.disk_event(v, DiskEvent::LeftBehind));
            }
            self.recalc("current-uuid");
        }
    }

    /// A connected peer knows what this node has seen, and has become UpToDate in spite of it: the cluster goes on from
    /// its data.
    pub(crate) fn note_what_counts(&mut self, old: &State, v: VolumeNr) {
        if !self.regime(v).infers_by(self, Rule::UpToDatePeerCounts) {
            return;
        }
        let became =
            |n: &NodeId| old.repl(*n, v) == ReplState::Established && old.pdsk(*n, v) != DiskState::UpToDate;
        let Some(n) = self.current_peers(v).iter().find(|n| became(n) && !self.speaks_84(*n)) else { return };
        // A forced promotion also leads from Inconsistent to UpToDate, but its UUIDs precede the state.
        let uuids_due = old.pdsk(n, v) == DiskState::Inconsistent
            && self.st.peer_role(n) == Role::Secondary
            && !self.is_engine(n)
            && self.follows(Rule::NextWordOfKernelCounts);
        self.update_peer_device(n, v, |p| p.link.uuids_due = uuids_due);
        if !uuids_due || self.devs.get(&v).is_some_and(|d| d.exposed_uuid == 0) {
            self.expose_generation_of(n, v);
        }
    }

    /// Handles the first UUIDs of a kernel after its resync. They do not show that the new generation descends from the
    /// previous one: a kernel does not put that one into its history.
    fn take_resynced_generation(&mut self, n: NodeId, v: VolumeNr) {
        let due = self.pds.get_mut(&(n, v)).is_some_and(|p| std::mem::take(&mut p.link.uuids_due));
        if !due || self.st.pdsk(n, v) != DiskState::UpToDate {
            return;
        }
        // A Primary may have started another generation while these UUIDs were in flight.
        let theirs = self.their_generation(n, v);
        let is_newer = |m: NodeId| self.told(m, v).is_some_and(|u| u.set.went_on_from(theirs));
        if !self.st.peers_with_data(v).any(is_newer) {
            self.expose_generation_of(n, v);
        }
    }

    /// A node without a disk adopts the generation that this peer named last.
    fn expose_generation_of(&mut self, n: NodeId, v: VolumeNr) {
        let current = self.told(n, v).map(|u| u.set.current);
        // A Primary without a disk has worked on no data yet in a volume that was added.
        let may_choose =
            |d: &&mut Device| d.ldev.is_none() && (self.st.role == Role::Secondary || d.exposed_uuid == 0);
        if let Some(current) = current
            && let Some(d) = self.devs.get_mut(&v).filter(may_choose)
        {
            d.exposed_uuid = current;
        }
    }

    /// A peer told its current UUID (`spec/state-machine.md` §8.6).
    fn follow_generation(&mut self, n: NodeId, v: VolumeNr, current: u64, new_datagen: bool, weak: u64) {
        use ReplState as R;
        // The comparison finds out which generation an attaching disk has.
        if matches!(self.st.disk(v), DiskState::Attaching | DiskState::Negotiating) {
            return;
        }
        // A disk on its way out gets none of the writes of the new generation.
        let leaving = matches!(self.st.disk(v), DiskState::Detaching | DiskState::Failed);
        let Some(mut set) = self.uuid_set(v).filter(|_| !leaving) else {
            // Without a disk, a Secondary notes any generation that a Primary works on. If it was made current by
            // force, NEW_DATAGEN is missing.
            if self.st.peer_role(n) == Role::Primary && (new_datagen || !self.is_primary()) {
                self.update_device(v, |d| d.exposed_uuid = current);
            }
            return;
        };
        // Only a generation that a Primary announces as new is followed. The comparison decides about all others. A
        // weak node gets no writes of the new generation, and does not follow.
        let weak_here = weak & self.me.mask().0 != 0;
        let left = set.went_on_from(current) && self.follows(Rule::NoWayBackToLeftGeneration);
        if !new_datagen || weak_here || left {
            let left_out = new_datagen && weak_here && self.follows(Rule::LeftOutIsOutdated);
            if left_out && self.st.disk(v) == DiskState::UpToDate && !set.knows(current) {
                self.force("moved-on", |s| s.disk_event(v, DiskEvent::LeftBehind));
            }
            return;
        }
        let whole = self.peers().into_iter().any(|m| self.lacks_only_what_was_added(m, v));
        let is_source = |r| matches!(r, R::SyncTarget | R::PausedSyncT | R::Behind | R::WFBitMapT);
        // A target that has lost its source still lacks the generation that the new one follows.
        let abandoned = self.st.disk(v) == DiskState::Inconsistent
            && self
                .devs
                .get(&v)
                .and_then(|d| d.newer.as_ref())
                .is_some_and(|newer| same(newer.own, set.current));
        let sync_target = !whole && (abandoned || !self.peers_at(v, is_source).is_empty());
        let received = set.receive_new_current(&ReceivedCurrent {
            own_id: self.me.get(),
            own_role: self.st.role,
            own_disk: self.st.disk(v),
            sync_target,
            current,
            weak,
            dagtag: self.conns.get(&n).map_or(0, |c| c.received.dagtag),
            configured: self.configured_mask(),
            pdsk: &self.pdsk_array(v),
            has_slot: self.slot_mask(v),
        });
        if received != Received::Adopted {
            return;
        }
        let diskless = self.st.pdsk(n, v) == DiskState::Diskless;
        self.store_uuids(v, &set);
        self.write_flags(v);
        self.gate_writes_on_superblock(v);
        self.info((n, v), format!("receiver updated UUIDs to {current:016X}"));
        // The sender gets them too: older identifiers may be on their way to it.
        for m in self.peers_at(v, |r| r >= R::Established).iter() {
            if !self.speaks_84(m) {
                self.send_uuids(m, v, UuidFlags::empty(), 0);
            }
        }
        // The diskless Primary counts this disk in, so the disk has its data.
        let settled = !self.pds.values().any(|p| p.link.reconciliation);
        if settled && diskless && self.st.disk(v) == DiskState::Consistent {
            self.force("counted-in", |s| s.disk_event(v, DiskEvent::IsCurrent));
        }
    }

    /// What a UUID packet tells about resyncs that ended (`spec/state-machine.md` §8.8). Gives the node that was the source
    /// of one and missed its end, if the two are connecting.
    pub(super) fn detect_finished(&mut self, n: NodeId, v: VolumeNr, handshaking: bool) -> Option<NodeId> {
        // For 8.4 the comparison does this by rules of its own.
        if self.speaks_84(n) || !self.regime(v).compares_generations() {
            return None;
        }
        let mut set = self.uuid_set(v)?;
        let (shown, my_flags, my_bits) = self.presented(n, v)?;
        let p = self.pds.get(&(n, v))?;
        let u = p.told.of_disk()?;
        let det = finished::detect_finished_resyncs(&finished::Detect {
            apv: self.conns.get(&n).map_or(0, |c| c.apv),
            own_id: self.me.get(),
            sender: n.get(),
            handshaking,
            mine: &shown,
            theirs: &u.set,
            sync_target_flag: (u.flags | my_flags).contains(UuidFlags::SYNC_TARGET),
            my_slot_sent: p.sent_slot,
            any_bits: my_bits > 0 || u.dirty_bits > 0,
            known: self.known_nodes(v),
            syncing_with: self.peers_at(v, |r| r > ReplState::Established).0,
        });
        if det.actions.is_empty() {
            return None;
        }
        let missed = |by| det.actions.contains(&by);
        let missed = match missed(FinishedAction::MarkPeerMissedEnd) {
            true => Some(n),
            false => missed(FinishedAction::MarkSelfMissedEnd).then_some(self.me),
        };
        let mut filled = Vec::new();
        for a in &det.actions {
            match *a {
                FinishedAction::ClearSlot(x) => {
                    set.clear_slot(self.me.get(), x);
                    filled.extend(NodeId::new(x));
                }
                FinishedAction::CopySlot { from, to } => {
                    set.copy_slot(self.me.get(), from, to);
                    if let (Some(f), Some(t)) = (NodeId::new(from), NodeId::new(to))
                        && let Some(l) = self.ldev(v)
                        && let (Some(f), Some(t)) = (l.slot(f), l.slot(t))
                    {
                        add_bits(&mut l.bitmap, f, t);
                    }
                }
                _ => {}
            }
        }
        self.store_uuids(v, &set);
        self.write_bitmap(v);
        for n in filled {
            self.was_filled_elsewhere(n, v);
        }
        let except = match det.announce {
            Announce::Nobody => return missed,
            Announce::AllButSender => Some(n),
            Announce::All => None,
        };
        self.todo(Todo::SendUuids { vnr: v, except, got_stable: false });
        missed
    }

    /// Another node has resynced this peer. If it is not connected here, it may be promoted without this node.
    fn was_filled_elsewhere(&mut self, n: NodeId, v: VolumeNr) {
        let behind = matches!(self.st.pdsk(n, v), DiskState::Outdated | DiskState::Inconsistent);
        let connects = self.conns.get(&n).is_some_and(|c| c.link.handshake.params_sent);
        if !behind || connects || !self.follows(Rule::FilledElsewhereIsUnknown) {
            return;
        }
        self.force("filled-elsewhere", |s| s.peer_disk_event(n, v, DiskEvent::Unreachable));
        self.fence_lost_peer(n);
    }

    /// The peer declared all replicas equal (`spec/state-machine.md` §7.10).
    fn skip_initial_sync(&mut self, n: NodeId, v: VolumeNr, current: u64) {
        let fresh = self.attached(v).is_some_and(|l| is_just_created(l.sb.current_uuid));
        if !fresh {
            return;
        }
        self.info((n, v), "Accepted new current UUID, preparing to skip initial sync");
        self.declare_equal(v, current);
        self.force("skip-initial-sync", |s| {
            s.disk_event(v, DiskEvent::IsCurrent);
            s.peer_disk_event(n, v, DiskEvent::IsCurrent);
        });
    }

    /// The new disks of all connected peers take this generation for theirs. DRBD 8.4 does not tell that.
    fn peers_accept(&mut self, v: VolumeNr, current: u64) {
        for n in self.st.connected_mask().iter() {
            self.update_peer_device(n, v, |p| p.told.accepts_declared(current));
        }
    }

    /// All bits and bitmap UUIDs cleared, one current UUID.
    pub(crate) fn declare_equal(&mut self, v: VolumeNr, current: u64) {
        let Some(mut set) = self.uuid_set(v) else { return };
        let old = set.current;
        set = UuidSet { current, history: set.history, ..UuidSet::default() };
        set.push_history(self.me.get(), old);
        if let Some(l) = self.ldev(v) {
            for s in 0..l.bitmap.slots() {
                l.bitmap.clear_all(s);
            }
        }
        self.store_uuids(v, &set);
        self.peers_accept(v, current);
        self.write_bitmap(v);
    }
}
