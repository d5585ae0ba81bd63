//! The survivors of a lost Primary compare how far they got in its stream (`spec/wire-protocol.md` §10.8).
//!
//! A position must never be told before what it stands for is on stable storage: equal positions end in cleared bits.

use super::state::LostPosition;
use crate::connection::Connection;
use crate::core::Core;
use crate::core::tags::{IoTag, Todo};
use crate::rule::Rule;
use crate::state::State;
use crate::tables::uuid::same;
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::{DiskState, ReplState};
use palisade_wire::{CurrentUuid, Features, Packet, PeerDagtag, UuidFlags};
use std::collections::BTreeSet;

impl Core {
    /// When everything received from the lost Primary is written, flushes; then the survivors compare.
    pub(crate) fn reconcile_when_written(&mut self) {
        let waits = self.pds.values().any(|p| p.link.reconciliation);
        if !waits || self.reconcile_flushes.is_some() || self.orphans() {
            return;
        }
        let flushes = self.follows(Rule::FlushBeforePosition);
        let disks = if flushes { self.usable_disks() } else { Vec::new() };
        self.reconcile_flushes = Some(disks.len());
        for v in &disks {
            self.flush_disk(*v, IoTag::ReconcileFlush);
        }
        if disks.is_empty() {
            self.tell_position();
        }
    }

    fn usable_disks(&self) -> Vec<VolumeNr> {
        self.vnrs().into_iter().filter(|v| self.st.disk(*v) >= DiskState::Inconsistent).collect()
    }

    pub(crate) fn reconcile_flushed(&mut self, v: VolumeNr, ok: bool) {
        if !ok {
            self.disk_error(v, true);
        }
        let Some(open) = &mut self.reconcile_flushes else { return };
        *open = open.saturating_sub(1);
        if *open == 0 {
            self.tell_position();
        }
    }

    fn tell_position(&mut self) {
        self.reconcile_flushes = None;
        // Another Primary may have been lost while the flush ran.
        if self.orphans() {
            return;
        }
        let peers: BTreeSet<NodeId> =
            self.pds.iter().filter(|(_, p)| p.link.reconciliation).map(|((n, _), _)| *n).collect();
        for n in peers {
            self.send_peer_dagtag(n);
        }
    }

    /// Tells another survivor how far this node got in the lost Primary's stream.
    fn send_peer_dagtag(&mut self, m: NodeId) {
        let Some(&LostPosition { node: lost, dagtag, .. }) = self.lost_primary.as_ref() else { return };
        if !self.st.connected(m) || self.st.connected(lost) {
            return self.reconciled(m);
        }
        for v in self.usable_disks() {
            if !self.plays_kernel {
                self.send_uuids(m, v, UuidFlags::empty(), 0);
            } else {
                let (uuid, weak_nodes) = (self.my_generation(v), self.weak_mask(v));
                self.send_data(m, Some(v), Packet::CurrentUuid(CurrentUuid { uuid, weak_nodes }));
            }
        }
        self.send_data(m, None, Packet::PeerDagtag(PeerDagtag { dagtag, node_id: lost.get().into() }));
        self.update_connection(m, |c| c.link.position_told = true);
        self.compare_dagtags(m);
    }

    /// A survivor did not tell its position in time: it did not lose that Primary, or is gone itself. The bits decide
    /// then.
    pub(crate) fn reconcile_timer(&mut self) {
        if self.reconcile_until.is_none_or(|t| self.now < t) {
            return;
        }
        self.reconcile_until = None;
        let open: Vec<(NodeId, VolumeNr)> =
            self.pds.iter().filter(|(_, p)| p.link.reconciliation).map(|(k, _)| *k).collect();
        if open.is_empty() {
            return;
        }
        self.nobody_reconciles();
        self.recalc("reconciliation");
        for (n, v) in open {
            if self.st.repl(n, v) == ReplState::Established {
                self.settle_bits(n, v);
            }
        }
        self.queue_lost_peer();
    }

    fn reconciled(&mut self, n: NodeId) {
        for (_, p) in self.pds.iter_mut().filter(|((m, _), _)| *m == n) {
            p.link.reconciliation = false;
        }
    }

    /// Positions in the stream of a lost Primary do not matter any more.
    pub(crate) fn nobody_reconciles(&mut self) {
        for (_, p) in self.pds.iter_mut() {
            p.link.reconciliation = false;
        }
    }

    /// The lost Primary is connected again, and still Primary. It knows its writes, so positions do not matter.
    pub(crate) fn primary_is_back(&mut self, new: &State) {
        if self.lost_primary.as_ref().is_some_and(|l| new.primary_peers().has(l.node)) {
            self.nobody_reconciles();
        }
    }

    /// The own data of a volume is still what this node had when it lost a Primary.
    pub(crate) fn had_with_lost_primary(&self, v: VolumeNr) -> bool {
        let then = self.lost_primary.as_ref().and_then(|l| l.generations.get(&v));
        then.is_some_and(|u| self.is_at(v, *u))
    }

    fn is_at(&self, v: VolumeNr, generation: u64) -> bool {
        self.devs.get(&v).is_some_and(|d| same(d.current_uuid(), generation))
    }

    /// The position to name in a handshake: of a Primary that is still lost, in the generation that is still the own.
    fn position_to_name(&self, n: NodeId) -> Option<(NodeId, u64)> {
        let l = self.lost_primary.as_ref()?;
        let is_lost = !self.st.primary_peers().has(l.node);
        let same_data = l.generations.iter().all(|(v, u)| self.is_at(*v, *u));
        (l.node != n && is_lost && same_data).then_some((l.node, l.dagtag))
    }

    /// This node has lost a Primary. A kernel is to say first whether it has lost that one, too.
    pub(crate) fn asks_for_position(&self, n: NodeId) -> bool {
        let reconciles = |c: &Connection| !c.alike && c.features.contains(Features::RECONCILE_RECONNECT);
        self.conns.get(&n).is_some_and(reconciles)
            && self.unidentified(n).next().is_some()
            && self.position_to_name(n).is_some()
            && self.follows(Rule::KernelNamesPositionFirst)
    }

    /// Before the volumes' packets of a handshake (`ff:RECONCILE_RECONNECT`): survivors that were apart when they lost
    /// the Primary compare how far they got.
    pub(crate) fn name_lost_primary(&mut self, n: NodeId) {
        let position = self.position_to_name(n);
        let waits = self.follows(Rule::KernelNamesPositionFirst);
        let Some(c) = self.conns.get_mut(&n) else { return };
        let lost_it_too = |lost| c.link.handshake.position_received.is_some_and(|(other, _)| other == lost);
        let counts = |lost| c.alike || !waits || lost_it_too(lost);
        c.link.handshake.position_named =
            position.filter(|(lost, _)| c.features.contains(Features::RECONCILE_RECONNECT) && counts(*lost));
        if let Some((lost, dagtag)) = c.link.handshake.position_named {
            self.send_data(n, None, Packet::PeerDagtag(PeerDagtag { dagtag, node_id: lost.get().into() }));
        }
    }

    pub(crate) fn got_peer_dagtag(&mut self, n: NodeId, lost: u32, dagtag: u64) {
        let Some(lost) = NodeId::from_u32(lost) else { return };
        let connected = self.st.connected(n);
        let Some(c) = self.conns.get_mut(&n) else { return };
        if !connected {
            c.link.handshake.position_received = Some((lost, dagtag));
            return;
        }
        c.link.peer_dagtag = Some((lost, dagtag));
        if self.st.connected(lost) {
            // This node may not have noticed the loss yet.
            self.ping(lost);
        }
        self.compare_dagtags(n);
    }

    /// Both survivors have all that the lost Primary had sent to either.
    fn clear_suspected(&mut self, n: NodeId, v: VolumeNr) {
        if !self.follows(Rule::ClearOnlyWhatLossSet) {
            return self.clear_slot(n, v);
        }
        let suspected =
            self.lost_primary.as_mut().and_then(|l| l.suspected.remove(&(n, v))).unwrap_or_default();
        if let Some((bitmap, slot)) = self.bitmap_slot(n, v) {
            for bits in suspected {
                bitmap.clear_range(slot, bits);
            }
        }
        self.write_bitmap(v);
        self.send_uuids(n, v, UuidFlags::empty(), 0);
        self.todo(Todo::Level(v));
    }

    fn compare_dagtags(&mut self, n: NodeId) {
        let Some(&LostPosition { node: lost, dagtag: mine, .. }) = self.lost_primary.as_ref() else { return };
        // An engine that has both positions acts on them. It would wait for a bitmap forever if this node did not, only
        // because the lost node has restarted and connected in between.
        let engine = self.conns.get(&n).is_some_and(|c| c.alike);
        let is_back = if engine { self.st.primary_peers().has(lost) } else { self.st.connected(lost) };
        if is_back || !self.st.connected(n) {
            return;
        }
        let Some(link) = self.conns.get_mut(&n).map(|c| &mut c.link).filter(|l| l.position_told) else {
            return;
        };
        let Some((_, theirs)) = link.peer_dagtag.take_if(|(of, _)| *of == lost) else { return };
        link.position_told = false;
        // Ends a verify between the two.
        self.recalc("reconciliation");
        self.reconciled(n);
        for v in self.vnrs() {
            let usable = self.st.disk(v) >= DiskState::Consistent
                && self.st.pdsk(n, v) >= DiskState::Consistent
                && self.st.repl(n, v) == ReplState::Established;
            if !usable || !self.equal_generation(n, v) {
                continue;
            }
            if mine == theirs {
                self.clear_suspected(n, v);
                continue;
            }
            let to = if mine > theirs { ReplState::WFBitMapS } else { ReplState::WFBitMapT };
            let text = format!(
                "reconciliation resync after the loss of node {lost}: local position {mine}, peer position {theirs}"
            );
            self.info((n, v), text);
            self.force("reconciliation", |s| s.set_repl(n, v, to));
        }
        self.recalc("reconciled");
        self.queue_lost_peer();
    }
}
