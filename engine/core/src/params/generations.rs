//! Generation identifiers of this node: where they are kept, how a new one is made and announced
//! (`spec/state-machine.md` §8).
//!
//! When peers hear of a new one is in [`super::announced`]. Unless it is forced, none may begin while a handshake
//! shows the present one to a peer.

use crate::connection::Connection;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::device::{Device, Unproven};
use crate::inference::state::Crash;
use crate::inference::told::PeerUuids;
use crate::ldev::Then;
use crate::rule::Rule;
use crate::state::{PdStates, is_replica};
use crate::tables::uuid::{self, UuidSet, is_generation, same};
use crate::twopc::state::Change;
use crate::types::{NodeId, NodeMask, VolumeNr};
use crate::write::writes::Request;
use palisade_metadata::{PeerFlags, PeerSlot, Superblock};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{CurrentUuid, Packet, UuidFlags};

/// Generations without a completed write that are remembered. A peer at one that is not remembered counts as outdated.
const UNPROVEN_MAX: usize = 16;

/// Puts identifiers into a superblock.
pub(crate) fn name_generations(sb: &mut Superblock, s: &UuidSet) {
    sb.current_uuid = s.current;
    sb.history = s.history;
    for (i, p) in sb.peers.iter_mut().enumerate() {
        p.bitmap_uuid = s.bitmap[i];
        p.bitmap_dagtag = s.bitmap_dagtag[i];
    }
}

impl Core {
    /// Identifiers as this node keeps them.
    pub(crate) fn uuid_set(&self, v: VolumeNr) -> Option<UuidSet> {
        let l = self.attached(v)?;
        let mut s = UuidSet { current: l.sb.current_uuid, history: l.sb.history, ..UuidSet::default() };
        for (i, p) in l.sb.peers.iter().enumerate() {
            s.bitmap[i] = p.bitmap_uuid;
            s.bitmap_dagtag[i] = p.bitmap_dagtag;
        }
        Some(s)
    }

    /// Stores changed identifiers; they are on disk when the superblock is.
    pub(crate) fn store_uuids(&mut self, v: VolumeNr, s: &UuidSet) {
        self.update_disk(v, |l| name_generations(&mut l.sb, s));
        self.superblock_changed(v);
    }

    /// Node ids with a slot or known to exist.
    pub(crate) fn known_nodes(&self, v: VolumeNr) -> u64 {
        self.nodes_in_metadata(v, |p| p.slot().is_some() || p.flags.contains(PeerFlags::NODE_EXISTS))
    }

    /// Node ids with a slot.
    pub(crate) fn slot_mask(&self, v: VolumeNr) -> u64 {
        self.nodes_in_metadata(v, |p| p.slot().is_some())
    }

    pub(crate) fn nodes_in_metadata(&self, v: VolumeNr, are: fn(&PeerSlot) -> bool) -> u64 {
        let Some(l) = self.attached(v) else { return 0 };
        l.sb.peers.iter().enumerate().filter(|(_, p)| are(p)).fold(0, |m, (i, _)| m | 1 << i)
    }

    /// The generation of the peer this volume is sync target of. A source that asks knows it itself.
    pub(super) fn source_besides(&self, n: NodeId, v: VolumeNr) -> Option<u64> {
        use ReplState as R;
        let sources = self.peers_at(v, |r| matches!(r, R::SyncTarget | R::PausedSyncT | R::Behind));
        let source = sources.iter().next().filter(|source| *source != n)?;
        self.told(source, v).map(|u| u.set.current)
    }

    pub(super) fn pdsk_array(&self, v: VolumeNr) -> [DiskState; 32] {
        let mut a = [DiskState::DUnknown; 32];
        for (n, p) in self.st.peers_of(v) {
            // Who gets notes in the place of writes does not follow.
            a[n.idx()] = if p.repl == ReplState::Ahead { DiskState::Outdated } else { p.pdsk };
        }
        a
    }

    pub(crate) fn configured_mask(&self) -> u64 {
        self.conns.keys().fold(0, |m, n| m | n.mask().0)
    }

    /// Weak nodes: those that take no part in a new generation (`spec/state-machine.md` §8.6).
    pub(crate) fn weak_mask(&self, v: VolumeNr) -> u64 {
        let mut pdsk = self.pdsk_array(v);
        for (n, _) in self.st.peers_of(v) {
            let elsewhere = !self.equal_generation(n, v) && self.follows(Rule::ConsistentElsewhereIsWeak);
            if pdsk[n.idx()] == DiskState::Consistent && elsewhere {
                pdsk[n.idx()] = DiskState::Outdated;
            }
        }
        uuid::weak_nodes(self.me.get(), self.st.disk(v), self.configured_mask(), &pdsk)
    }

    /// Creates the pending generation (`spec/state-machine.md` §8.5); writes wait until it is on disk.
    pub(crate) fn new_generation(&mut self, v: VolumeNr, forced: bool) {
        if !forced && !self.generation_is_due(v) {
            return;
        }
        let Some(d) = self.devs.get_mut(&v) else { return };
        if !self.st.quorum(v) {
            d.asked_for_new_uuid.clear();
            return;
        }
        if !forced && !self.generation_may_begin(v) {
            return;
        }
        let Some(d) = self.devs.get_mut(&v) else { return };
        d.new_uuid_needed = false;
        // A disk that is on its way out takes no part in the new generation, and its metadata must not name it.
        let takes_part = self.st.disk(v) > DiskState::Failed && (forced || !self.works_on_sources(v));
        let Some(mut set) = self.uuid_set(v).filter(|_| takes_part) else {
            if let Some(in_use) = self.newer_generation_in_use(v).filter(|_| !self.st.is_sync_target(v)) {
                self.update_device(v, |d| {
                    if d.exposed_uuid == 0 {
                        d.exposed_uuid = in_use;
                    }
                });
            }
            self.new_exposed_generation(v);
            if self.follows(Rule::DisklessWritesNeedAllAnswers) {
                // What a lost peer did not confirm is completed on the word of the others. They may have crashed since.
                self.all_would_hear(v);
            }
            return;
        };
        let pdsk = self.pdsk_array(v);
        // Who takes part is judged by the generation that ends.
        let told = self.weak_mask(v);
        let weak = if forced {
            uuid::initial_resync_targets(self.peers_at(v, |r| r >= ReplState::Established).0, &pdsk)
        } else {
            told
        };
        let input = uuid::NewCurrent {
            own_id: self.me.get(),
            primary: self.is_primary(),
            dagtag: self.transfer_log.dagtag(),
            configured: self.configured_mask(),
            pdsk: &pdsk,
            weak,
            has_slot: self.slot_mask(v),
            max_peers: self.attached(v).map_or(0, |l| l.sb.max_peers as u8),
            random: self.rng.next_u64(),
            random_initial: self.rng.next_u64(),
            // Even if no slot is open: later holders have this disk's generation in their history, and would stay ahead.
            unseen: if forced { self.roster_was_just_dissolved(v) } else { self.somebody_unseen(v) },
        };
        let Some(g) = set.new_current(&input) else { return };
        self.remember_taken_back(v, &mut set);
        for (n, p) in self.towards_peers(v) {
            // The bitmap UUIDs of these peers record that they lack writes.
            if g.slots & n.mask().0 != 0 {
                p.lost_writes = false;
            }
            // An exchange of bitmaps goes on: the data is what it was.
            if same(p.link.bitmap.generation, g.old_current) {
                p.link.bitmap.generation = set.current;
            }
        }
        if let Some(d) = self.devs.get_mut(&v) {
            // Replicas that differ are left behind, whoever crashed.
            d.crash = Crash::None;
            if d.exposed_uuid != 0 {
                d.exposed_uuid = set.current;
            }
        }
        if !forced && self.follows(Rule::GenerationIsToldFirst) {
            self.hold_generation(v);
        }
        self.store_uuids(v, &set);
        self.gate_writes_on_superblock(v);
        self.info(v, format!("new current UUID: {:016X} weak: {told:016X}", set.current));
        if forced {
            self.when_durable(v, Then::AnnounceForced { weak: told });
        } else {
            self.takes_part(v, told, set.current);
            self.announce_generation(v, told, |disk| is_replica(disk).then_some(UuidFlags::NEW_DATAGEN));
            self.generation_announced(v);
            self.when_durable(v, Then::AnnounceGeneration { weak: told });
        }
    }

    /// This disk is being resynced or is about to be, and its sources have the data that this node works on.
    fn works_on_sources(&self, v: VolumeNr) -> bool {
        (self.st.is_sync_target(v) || self.newer_generation_in_use(v).is_some())
            && self.st.peer_has_data(v)
            && self.st.peers_with_data(v).all(|n| self.is_engine(n))
            && self.follows(Rule::SourcesBeginGeneration)
    }

    /// The generation of the UpToDate peers, if the own disk has not reached it.
    fn newer_generation_in_use(&self, v: VolumeNr) -> Option<u64> {
        let own = self.uuid_set(v).filter(|_| self.st.disk(v) < DiskState::UpToDate)?;
        self.st
            .peers_with_data(v)
            .map(|n| self.their_generation(n, v))
            .find(|theirs| is_generation(*theirs) && !own.knows(*theirs))
    }

    /// Whether a generation is pending, and this node is the one to begin it.
    fn generation_is_due(&mut self, v: VolumeNr) -> bool {
        let Some(d) = self.devs.get(&v) else { return false };
        if !d.new_uuid_needed {
            // A diskless Primary has begun one, and its writes wait for the answers.
            if !d.asked_for_new_uuid.is_empty() {
                self.all_would_hear(v);
            }
            return false;
        }
        // Of a volume that never had data, no peer can have an older copy.
        let blank = d.ldev.is_some() && d.never_had_data();
        let needless = self.is_primary() && (blank || self.stays_with_84(v));
        if let Some(d) = self.devs.get_mut(&v).filter(|_| needless) {
            d.new_uuid_needed = false;
        }
        self.is_primary() && !needless
    }

    /// Whether nothing stands in the way of the pending generation now.
    fn generation_may_begin(&mut self, v: VolumeNr) -> bool {
        // A handshake shows the present generation to a peer, which would compare an outdated one at the commit.
        let handshaking = self.conns.values().any(|c| {
            c.link.handshake.params_sent && !self.st.connected(c.peer) && self.connect_veto(c.peer).is_none()
        });
        // Nothing is completed while the fate of a lost peer is open; it may come back without having missed anything.
        let no_data = !self.st.data_accessible(v) && self.follows(Rule::GenerationNeedsCurrentData);
        // A Primary that is about to be demoted by force completes nothing more. Its generation would be a split brain.
        let deposed = self.operations.iter().any(|o| o.change == Change::Demote { force: true });
        if handshaking || no_data || self.st.susp_fen || deposed {
            return false;
        }
        // A diskless Primary asks afterwards: it accepts a peer that missed a generation by `unproven`.
        !self.follows(Rule::GenerationNeedsAllAnswers)
            || self.st.disk(v) <= DiskState::Failed
            || self.all_would_hear(v)
    }

    /// A peer that is away may be a Primary that works without its disk, and lost its quorum.
    fn somebody_unseen(&self, v: VolumeNr) -> bool {
        let unseen =
            |n: NodeId| !self.st.connected(n) && !self.conns.get(&n).is_some_and(Connection::is_drbd84);
        self.st.peers_of(v).any(|(n, _)| unseen(n)) && self.follows(Rule::GenerationForUnseenPrimary)
    }

    /// Whether every connected peer has answered a ping since the generation became due; asks those who have not.
    ///
    /// A Primary that is cut off loses its peers one after the other. A generation begun in between, of which nobody
    /// hears, would be a split brain when it returns, though no write was completed in it.
    fn all_would_hear(&mut self, v: VolumeNr) -> bool {
        // Nobody waits for a peer that cannot keep up.
        let ahead = self.peers_at(v, |r| r == ReplState::Ahead);
        let peers = self.st.connected_mask().and(ahead.not());
        let mut asked = self.devs.get_mut(&v).map_or_default(|d| std::mem::take(&mut d.asked_for_new_uuid));
        asked.retain(|n, _| peers.has(*n));
        let mut all = true;
        for n in peers.iter() {
            let ping = *asked.entry(n).or_insert_with(|| self.ask_whether_there(n));
            all &= self.has_answered(n, ping);
        }
        if !all && let Some(d) = self.devs.get_mut(&v) {
            d.asked_for_new_uuid = asked;
        }
        all
    }

    /// Tells the exposed generation to the peers that were shown an earlier one in the handshake. They have the data, and
    /// count as having the generation from here on.
    pub(crate) fn count_in_unproven(&mut self) {
        for (n, v) in self.pds.keys().copied().collect::<Vec<_>>() {
            let silent = !self.st.quorum(v) && self.follows(Rule::WithoutQuorumTellsNoGeneration);
            if !self.st.connected(n) || silent {
                continue;
            }
            let Some(p) = self.pds.get_mut(&(n, v)) else { continue };
            let shown = std::mem::take(&mut p.link.handshake.shown_unproven);
            let Some(d) = self.devs.get(&v).filter(|d| shown && !d.unproven.is_empty()) else { continue };
            if p.told.of_disk().is_none() {
                continue;
            }
            let uuid = d.exposed_uuid;
            p.told.takes_part(uuid);
            // Its disk is still shown as Outdated: that does not make it weak.
            let weak_nodes = self.weak_mask(v) & !n.mask().0;
            self.send_data(n, Some(v), Packet::CurrentUuid(CurrentUuid { uuid, weak_nodes }));
        }
    }

    /// A diskless Primary begins a generation that only the peers record, if a replica may be left behind
    /// (`spec/state-machine.md` §8.5).
    fn new_exposed_generation(&mut self, v: VolumeNr) {
        let exposed = self.devs.get(&v).map_or(0, Device::exposed);
        let diskful = |n: NodeId| self.conns.get(&n).is_none_or(|c| c.diskful);
        let has_unmarked = |n: NodeId, p: &PdStates| {
            let unmarked = |u: &PeerUuids, m: NodeId| m != n && u.set.slot(m.get()) == 0 && diskful(m);
            // A peer that attaches its disk reports its state before its identifiers.
            p.pdsk == DiskState::UpToDate
                && self.st.connected(n)
                && self.told(n, v).is_none_or(|u| NodeId::all().any(|m| unmarked(u, m)))
        };
        let absent_and_current = |n: NodeId, p: &PdStates| {
            let current = |u: &PeerUuids| {
                (u.set.current == 0 || same(u.set.current, exposed))
                    && !u.flags.contains(UuidFlags::SYNC_TARGET)
            };
            (p.pdsk < DiskState::Consistent || p.repl < ReplState::Established)
                && diskful(n)
                && self.told(n, v).is_none_or(current)
        };
        let left_behind = |(n, p)| has_unmarked(n, p) || absent_and_current(n, p);
        let knows_one_behind = |n: NodeId| {
            let mut others = self.conns.keys().filter(|m| **m != n);
            self.told(n, v).is_some_and(|u| others.any(|m| is_generation(u.set.slot(m.get()))))
        };
        // A disk that is not configured yet may have this generation too, if it was preset.
        let may_be_shared =
            self.devs.get(&v).is_some_and(|d| d.client) && !self.st.peers_with_data(v).any(knows_one_behind);
        if !self.st.peers_of(v).any(left_behind) && !may_be_shared && !self.somebody_unseen(v) {
            return;
        }
        let uuid = self.rng.next_u64() | uuid::PRIMARY_BIT;
        let weak = self.weak_mask(v);
        // Writes of the old generation end here for every replica.
        self.close_epoch();
        let epoch = self.epoch.number();
        // Who is there and not current lacks blocks, whatever its generation.
        let is_behind = |(n, p): &(NodeId, &PdStates)| {
            self.st.connected(*n) && matches!(p.pdsk, DiskState::Inconsistent | DiskState::Outdated)
        };
        let behind = self.st.peers_of(v).filter(is_behind);
        let lacking = behind.fold(NodeMask::EMPTY, |all, (n, _)| all.with(n));
        if let Some(d) = self.devs.get_mut(&v) {
            d.exposed_uuid = uuid;
            if is_generation(exposed) && d.unproven.len() < UNPROVEN_MAX {
                d.unproven.push(Unproven { uuid: exposed, epoch, lacking });
            }
        }
        self.takes_part(v, weak, uuid);
        // The generation tells what these peers lack.
        for (_, p) in self.towards_peers(v).filter(|(n, _)| weak & n.mask().0 != 0) {
            p.lost_writes = false;
        }
        self.info(v, format!("new exposed current UUID: {uuid:016X} weak: {weak:016X}"));
        self.tell_exposed(v, weak);
    }

    /// Tells all peers which generation this Primary without a disk works on.
    pub(crate) fn tell_exposed(&mut self, v: VolumeNr, weak_nodes: u64) {
        let uuid = self.devs.get(&v).map_or(0, Device::exposed);
        for n in self.st.connected_mask().iter() {
            self.send_data(n, Some(v), Packet::CurrentUuid(CurrentUuid { uuid, weak_nodes }));
        }
    }

    /// Notes the new generation for the peers that take part in it. They follow, unless they lose their disk before.
    fn takes_part(&mut self, v: VolumeNr, weak: u64, current: u64) {
        for (n, p) in self.towards_peers(v) {
            if weak & n.mask().0 == 0 {
                p.told.takes_part(current);
            }
        }
    }

    /// Tells the peers of a new generation, with the flags that `flags` gives for the state of a peer's disk, if any.
    fn announce_generation(
        &mut self,
        v: VolumeNr,
        weak: u64,
        flags: impl Fn(DiskState) -> Option<UuidFlags>,
    ) {
        // Writes of the old generation end here for every replica.
        self.close_epoch();
        for n in self.peers_at(v, |r| r >= ReplState::Established).iter() {
            if let Some(flags) = flags(self.st.pdsk(n, v)) {
                self.send_uuids(n, v, flags, weak);
            }
        }
    }

    /// The generation is on disk: tells those who have no disk.
    pub(crate) fn generation_is_durable(&mut self, v: VolumeNr, weak: u64) {
        self.announce_generation(v, weak, |disk| (!is_replica(disk)).then_some(UuidFlags::NEW_DATAGEN));
        self.voters_told(v);
        self.todo(Todo::Kick(v));
    }

    /// This data was made current by force, and is on disk: only peers that have the very same data follow.
    pub(crate) fn announce_forced(&mut self, v: VolumeNr, weak: u64) {
        let along = self.follows(Rule::ForcedTakesEqualsAlong);
        let follows = |disk| {
            if along && disk == DiskState::UpToDate { UuidFlags::NEW_DATAGEN } else { UuidFlags::empty() }
        };
        self.announce_generation(v, weak, |disk| Some(follows(disk)));
        self.todo(Todo::Kick(v));
    }

    /// Clears bits and bitmap UUID towards a peer that is known to be equal.
    pub(crate) fn clear_slot(&mut self, n: NodeId, v: VolumeNr) {
        if let Some(p) = self.pds.get_mut(&(n, v)) {
            p.lost_writes = false;
            p.told.is_equal();
        }
        if let Some(mut set) = self.uuid_set(v) {
            set.clear_slot(self.me.get(), n.get());
            self.store_uuids(v, &set);
        }
        if let Some((bitmap, slot)) = self.bitmap_slot(n, v)
            && bitmap.weight(slot) > 0
        {
            bitmap.clear_all(slot);
            self.mark_open_writes(n, v);
            self.write_bitmap(v);
        }
    }

    /// Marks the writes on their way that a peer does not get. It lacks them, whatever it was found equal in before.
    pub(super) fn mark_open_writes(&mut self, n: NodeId, v: VolumeNr) {
        let gets = |r: &Request| r.peers.iter().any(|l| l.node == n && !l.gone);
        let open = self.writes.of(v).filter(|r| r.submitted && !gets(r));
        let ranges: Vec<_> = open.map(Request::sectors).collect();
        if let Some(l) = self.ldev(v) {
            for range in ranges {
                l.set_out_of_sync(n, range);
            }
        }
    }
}
