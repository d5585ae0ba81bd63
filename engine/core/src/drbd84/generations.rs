//! Generation identifiers as 8.4 knows them: one bitmap UUID, two former generations, four flags
//! (`spec/wire-protocol.md` §4.8, `spec/state-machine.md` §8.5, §9.3, §9.4).
//!
//! Each side decides alone who is resynced from whom. So this side must judge by exactly what it has shown.

use crate::connection::Connection;
use crate::core::Core;
use crate::inference::state::Crash;
use crate::rule::Rule;
use crate::tables::compare::Repair;
use crate::tables::uuid::{NOT_MEANINGFUL, UuidSet, is_generation, is_just_created, same};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState, Role};
use palisade_wire::{UuidFlags, Uuids, Uuids110};

/// Former generations in P_UUIDS.
const HISTORY: usize = 2;
/// Flags 8.4 knows.
const FLAGS: UuidFlags = UuidFlags::DISCARD_MY_DATA
    .union(UuidFlags::CRASHED_PRIMARY)
    .union(UuidFlags::INCONSISTENT)
    .union(UuidFlags::SKIP_INITIAL_SYNC);

impl Core {
    /// The own identifiers and flags as a peer of 8.4 sees them.
    pub(crate) fn seen_by_84(
        &self,
        n: NodeId,
        v: VolumeNr,
        mut set: UuidSet,
        mut flags: UuidFlags,
    ) -> (UuidSet, UuidFlags) {
        let slot = set.slot(n.get());
        // The slot for a peer that missed the start of a resync has the sync UUID.
        // The previous generation may then be only in another node's slot, and 8.4 would report unrelated data without it.
        let slots = self.uuid_set(v).map_or(set.bitmap, |own| own.bitmap);
        let known = set.history.iter().take(1).chain(&slots).chain(set.history.iter().skip(1)).copied();
        let told = |u: u64| u == NOT_MEANINGFUL || same(u, slot) || same(u, set.current);
        let mut former: Vec<u64> = Vec::new();
        for uuid in known.filter(|u| is_generation(*u) && !told(*u)) {
            if former.len() < HISTORY && !former.iter().any(|f| same(*f, uuid)) {
                former.push(uuid);
            }
        }
        former.resize(set.history.len(), 0);
        set.history.copy_from_slice(&former);
        set.bitmap = [NOT_MEANINGFUL; 32];
        set.bitmap[n.idx()] = if slot == NOT_MEANINGFUL { 0 } else { slot };
        // At equal generations 8.4 takes a disk with this flag for the source. So a crashed replica does not set it.
        // With two nodes there is no third one that is Primary, so both are always stable.
        let crashed =
            self.devs.get(&v).is_some_and(|d| d.crash == Crash::Primary) && !self.yields_to_84(n, v);
        flags.set(UuidFlags::CRASHED_PRIMARY, crashed);
        (set, (flags & FLAGS) | UuidFlags::STABLE)
    }

    pub(super) fn uuids_for_84(&self, n: NodeId, u: &Uuids110) -> Uuids {
        let slot = u.bitmap_uuids.iter().find(|(node, _)| *node == n.get()).map_or(0, |x| x.1);
        let former = |i: usize| u.history.get(i).copied().unwrap_or(0);
        Uuids {
            current: u.current,
            bitmap: if slot == NOT_MEANINGFUL { 0 } else { slot },
            history: [former(0), former(1)],
            dirty_bits: u.dirty_bits,
            flags: u.flags & FLAGS,
        }
    }

    /// P_UUIDS as P_UUIDS110. The peer has no third neighbour, so it is always stable.
    pub(super) fn uuids_of_84(&mut self, n: NodeId, v: VolumeNr, u: &Uuids) -> Uuids110 {
        // The disk of this Primary has failed, and the replica has begun a generation without it.
        let without_me = self.is_primary()
            && self.st.disk(v) < DiskState::UpToDate
            && self.st.connected(n)
            && self.st.peer_role(n) == Role::Secondary;
        let went_on = |own: u64| !same(u.current, own) && same(u.bitmap, own);
        if let Some(d) = self.devs.get_mut(&v).filter(|d| without_me && went_on(d.current_uuid())) {
            d.exposed_uuid = u.current;
            d.unproven.clear();
        }
        Uuids110 {
            current: u.current,
            dirty_bits: u.dirty_bits,
            flags: (u.flags & FLAGS) | UuidFlags::STABLE,
            node_mask: 0,
            bitmap_uuids: vec![(self.me.get(), u.bitmap)],
            history: u.history.to_vec(),
        }
    }

    /// Whether this Primary begins no generation because of a peer of 8.4. A peer that gets the writes could not follow
    /// into it. If this node has no disk, the replica begins the generation.
    pub(crate) fn stays_with_84(&self, v: VolumeNr) -> bool {
        if self.st.disk(v) <= DiskState::Failed && self.conns.values().any(Connection::is_drbd84) {
            return true;
        }
        self.st.peers_of(v).any(|(n, p)| {
            let gets_data = p.pdsk >= DiskState::Consistent || p.repl > ReplState::Established;
            self.st.connected(n) && gets_data && self.speaks_84(n)
        })
    }

    /// Called before this node sends its identifiers. Changes them so that both sides come to the result that DRBD 9
    /// would have.
    pub(crate) fn prepare_for_84(&mut self, n: NodeId) {
        if !self.speaks_84(n) {
            return;
        }
        for v in self.vnrs() {
            match self.st.disk(v) >= DiskState::Outdated {
                true if self.is_primary() => self.own_generation(n, v),
                true => self.settle_crash(n, v),
                false => {}
            }
        }
    }

    fn own_generation(&mut self, n: NodeId, v: VolumeNr) {
        if !self.follows(Rule::GenerationBefore84Compares) {
            return;
        }
        if self.bits_towards(n, v) > 0 && self.is_unmarked(n, v) {
            self.need_generation(v);
        }
        self.new_generation(v, false);
    }

    fn settle_crash(&mut self, n: NodeId, v: VolumeNr) {
        if !self.follows(Rule::CrashedYieldsBeside84) {
            return;
        }
        let (Some(set), Some(d)) = (self.uuid_set(v), self.devs.get(&v)) else { return };
        let Some((theirs, state)) = self.told_by_84(n, v).filter(|_| self.is_synchronous(n)) else { return };
        let equal = same(theirs.current, set.current)
            && !is_just_created(set.current)
            && set.slot(n.get()) == 0
            && theirs.bitmap_uuids.iter().all(|(_, slot)| *slot == 0);
        let usable = state.disk().is_some_and(|d| d >= DiskState::Consistent);
        match (d.crash, theirs.flags.contains(UuidFlags::CRASHED_PRIMARY)) {
            (Crash::None, true) if equal && self.st.disk(v) >= DiskState::Consistent => {
                self.new_generation(v, true);
            }
            (Crash::Primary, false) if equal && usable => {
                self.update_connection(n, |c| c.link.old.yields.insert(v));
            }
            _ => {}
        }
    }

    /// In the handshake, the own disk gives way: it crashed as Primary, and the peer's did not.
    pub(crate) fn yields_to_84(&self, n: NodeId, v: VolumeNr) -> bool {
        !self.st.connected(n) && self.conns.get(&n).is_some_and(|c| c.link.old.yields.contains(&v))
    }

    /// A diskless Primary of 8.4 writes to this node's disk, and has no metadata for a new generation. So this node
    /// begins it.
    pub(crate) fn generations_for_diskless_84(&mut self) {
        let due = |(n, v): &(NodeId, VolumeNr)| {
            self.speaks_84(*n)
                && self.st.primary_peers().has(*n)
                && self.st.pdsk(*n, *v) <= DiskState::Failed
                && self.st.disk(*v) == DiskState::UpToDate
                && self.is_unmarked(*n, *v)
                && self.conns.get(n).is_some_and(|c| c.diskful)
        };
        for (_, v) in self.st.pds.keys().copied().filter(due).collect::<Vec<_>>() {
            self.new_generation(v, true);
        }
    }

    /// One side missed the start or the end of a resync: mends its identifiers (`spec/state-machine.md` §9.3, §9.4).
    pub(crate) fn repair_identifiers(&mut self, n: NodeId, v: VolumeNr, repair: Repair) {
        let (me, peer) = (self.me.get(), n.get());
        let mut own = self.uuid_set(v);
        let theirs = self.pds.get_mut(&(n, v)).and_then(|p| p.told.slots_to_mend());
        match (repair, &mut own, theirs) {
            (Repair::OwnSlotToHistory, Some(own), _) => own.clear_slot(me, peer),
            (Repair::OwnHistoryToSlot, Some(own), _) => {
                own.slot_from_history(peer, self.transfer_log.dagtag());
            }
            (Repair::PeerSlotToHistory, _, Some(theirs)) => theirs.clear_slot(peer, me),
            (Repair::PeerHistoryToSlot, _, Some(theirs)) => theirs.slot_from_history(me, 0),
            _ => {}
        }
        if let Some(own) = own {
            self.store_uuids(v, &own);
        }
    }
}
