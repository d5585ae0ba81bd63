//! Telling third nodes that an area is equal everywhere: P_PEERS_IN_SYNC (`spec/state-machine.md` §11.8).
//!
//! Neither side may clear a bit for an area with writes whose fate is open.

use super::state::Crash;
use super::told::PeerUuids;
use crate::core::Core;
use crate::core::tags::Todo;
use crate::intervals::overlap;
use crate::ldev::Ldev;
use crate::rule::Rule;
use crate::state::is_target;
use crate::tables::uuid::is_generation;
use crate::types::{AL_EXTENT_SHIFT, NodeId, NodeMask, SECTOR, VolumeNr, sectors};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{Packet, PeersInSync};

/// Sectors in an activity-log extent, the step of P_PEERS_IN_SYNC.
const STEP: u64 = 1 << AL_EXTENT_SHIFT;

impl Core {
    /// A resync with a peer has finished part of the device: tells the peers that are equal there.
    pub(crate) fn area_finished(&mut self, n: NodeId, v: VolumeNr, range: std::ops::Range<u64>) {
        if self.conns.len() < 2 || !self.regime(v).clears_marks_by_hearsay() {
            return;
        }
        let size = self.devs.get(&v).map_or(0, |d| d.size);
        for step in range.start / STEP..range.end.div_ceil(STEP) {
            self.tell_in_sync(n, v, step * STEP..((step + 1) * STEP).min(size));
        }
    }

    fn tell_in_sync(&mut self, n: NodeId, v: VolumeNr, area: std::ops::Range<u64>) {
        use ReplState as R;
        let Some(l) = self.attached(v) else { return };
        if self.writes_open(v, &area) {
            return;
        }
        let clean = |m: NodeId| l.differs(m, area.clone()) == Some(false);
        if !clean(n) {
            return;
        }
        // A replica that is behind knows nothing of what the others wrote since.
        let current = self.st.disk(v) == DiskState::UpToDate;
        let mut mask = self.me.mask();
        let careful = self.follows(Rule::TellInSyncOnlyOfPeersAtRest);
        for (m, p) in self.st.peers_of(v) {
            // A peer that reported bits may differ here until they are resynced. One that is being resynced may get data
            // from yet another source.
            let reported =
                |u: &PeerUuids| careful && (u.dirty_bits > 0 || is_generation(u.set.slot(self.me.get())));
            let at_rest = p.repl == R::Established && current && !self.told(m, v).is_some_and(reported);
            let partner = m == n && p.repl >= R::Established;
            // It receives data by a resync that this node has no part in.
            let changes = careful && p.repl == R::Established && p.pdsk < DiskState::UpToDate;
            if (at_rest || partner) && p.pdsk >= DiskState::Inconsistent && !changes && clean(m) {
                mask = mask.with(m);
            }
        }
        let size = ((area.end - area.start) * SECTOR) as u32;
        let told = PeersInSync { sector: area.start, mask: mask.0, size };
        let peers = mask.without(self.me);
        if peers.iter().count() > 1 {
            for m in peers.iter() {
                self.send_control(m, Some(v), Packet::PeersInSync(told));
            }
        }
    }

    /// Writes in the area that not everybody has confirmed.
    fn writes_open(&self, v: VolumeNr, area: &std::ops::Range<u64>) -> bool {
        let hit = |sector: u64, len: u32| overlap(area, &sectors(sector, len));
        let extents = (area.start >> AL_EXTENT_SHIFT)..=(area.end.saturating_sub(1) >> AL_EXTENT_SHIFT);
        let hot = |l: &Ldev| extents.clone().any(|e| u32::try_from(e).is_ok_and(|e| l.al.in_use(e)));
        self.attached(v).is_some_and(hot)
            || self.writes.of(v).any(|r| r.submitted && hit(r.sector, r.len))
            || self.conns.values().any(|c| c.received.unacked().any(|u| u.vnr == v && hit(u.sector, u.len)))
    }

    pub(crate) fn got_peers_in_sync(&mut self, n: NodeId, v: VolumeNr, p: &PeersInSync) {
        let size = self.devs.get(&v).map_or(0, |d| d.size);
        let end = p.sector.saturating_add(u64::from(p.size) / SECTOR).min(size);
        if p.sector >= end
            || !self.regime(v).clears_marks_by_hearsay()
            || !NodeMask(p.mask).has(self.me)
            || self.writes_open(v, &(p.sector..end))
        {
            return;
        }
        let told = self.told(n, v).filter(|_| self.follows(Rule::InSyncNotForUnseenPrimary));
        let gone = told.map_or(NodeMask::EMPTY, PeerUuids::primaries).and(self.st.primary_peers().not());
        let crashed = self.devs.get(&v).is_some_and(|d| d.crash != Crash::None);
        let known = |m: &NodeId| {
            !crashed || self.st.connected(*m) || !self.follows(Rule::InSyncNotForAbsentAfterCrash)
        };
        let replaced = |m: &NodeId| {
            let filled = self.pds.get(&(*m, v)).is_some_and(|p| p.link.filled_here);
            *m != n && filled && is_target(self.st.repl(n, v)) && self.follows(Rule::InSyncNotForFilledHere)
        };
        let found = |m: &NodeId| self.verify_found(*m, v) > 0 && self.follows(Rule::VerifiedStaysMarked);
        let equal: Vec<NodeId> = NodeMask(p.mask)
            .and(gone.not())
            .without(self.me)
            .iter()
            .filter(|m| known(m) && !replaced(m) && !found(m))
            .collect();
        let careful = self.follows(Rule::InSyncNotBesideOwnBits);
        let Some(l) = self.ldev(v) else { return };
        if careful && l.differs(n, p.sector..end) != Some(false) {
            return;
        }
        let mut changed = 0;
        for m in equal {
            changed += l.set_in_sync(m, p.sector..end);
        }
        if changed > 0 {
            self.write_bitmap(v);
            self.see_ends(v);
            self.todo(Todo::Level(v));
        }
    }
}
