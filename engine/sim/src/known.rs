//! The evidence by which a violation counts as a [`Known`] failure.
//!
//! Each test names the cause, not just the symptom: a new fault with the same symptom has to remain an error.

use crate::exceptions::Known;
use crate::history::{Stale, Version};
use crate::node::{Node, Request};
use crate::world::{World, node_id};
use palisade_core::state::State;
use palisade_core::types::VolumeNr;
use palisade_wire::enums::{DiskState, Role};

impl World {
    /// The node is without this disk: marks the writes that the disk has and another one lacks.
    pub(crate) fn note_missing_disk(&mut self, n: usize, v: VolumeNr) {
        let nodes = &self.nodes;
        self.histories[usize::from(v.0)].disk_missing(|sector, stamps| {
            let has = |m: &Node| stamps.iter().any(|stamp| m.drive(v).has(sector, *stamp));
            has(&nodes[n]) && nodes.iter().any(|m| m.diskful() && !has(m))
        });
    }

    /// Notes a Primary that lacks an UpToDate disk, or serves a peer's data after another node has completed writes.
    pub(crate) fn note_states(&mut self, n: usize, s: &State) {
        let node = &mut self.nodes[n];
        let target = s.devs.iter().any(|(v, d)| d.disk != DiskState::UpToDate && s.data_accessible(*v));
        node.served_without_disk = s.role == Role::Primary
            && (node.served_without_disk && node.front_end
                || s.devs.values().any(|d| d.disk != DiskState::UpToDate));
        node.resynced_as_deposed = s.role == Role::Primary
            && (node.resynced_as_deposed || target && node.front_end && self.writer.0 > node.era);
    }

    pub(crate) fn was_resynced_as_deposed(&self, n: usize) -> Option<Known> {
        self.nodes[n].resynced_as_deposed.then_some(Known::DeposedPrimaryResynced)
    }

    /// The Primary's quorum includes a replica that is without its disk.
    pub(crate) fn counts_a_missing_disk(&self, n: usize, v: VolumeNr) -> Option<Known> {
        let voters = self.core(n).filter(|_| self.has_quorum_option())?.state().connected_mask();
        let missing = |m: &Node| m.diskful() && m.disk(v) <= DiskState::Failed;
        voters.iter().any(|m| missing(&self.nodes[m.idx()])).then_some(Known::DisklessVote)
    }

    /// The content came from an UpToDate disk, and every missing write is of a later Primary that did not reach this node.
    pub(crate) fn reads_while_cut_off(
        &self,
        n: usize,
        req: &Request,
        (sector, stamp): (u64, u64),
        stale: &Stale,
    ) -> bool {
        let (v, node) = (req.vnr, &self.nodes[n]);
        let Some(s) = self.core(n).map(palisade_core::Core::state) else { return false };
        let from_peer = s
            .peers_of(v)
            .any(|(m, p)| p.pdsk == DiskState::UpToDate && self.nodes[m.idx()].drive(v).has(sector, stamp));
        let elsewhere = |w: &Version| !w.reached.has(node_id(n)) && (!node.front_end || w.era > req.era);
        (node.disk(v) == DiskState::UpToDate || from_peer)
            && !stale.missing.is_empty()
            && stale.missing.iter().all(elsewhere)
    }
}

/// Why these writes are missing.
pub(crate) fn cause_of_loss(stale: &Stale) -> Option<Known> {
    stale.missing.iter().find_map(|w| {
        w.flushed_after_loss
            .then_some(Known::FlushAfterLostCache)
            .or(w.on_missing_disk.then_some(Known::DisklessVote))
            .or(w.flushed_by_diskless_successor.then_some(Known::UnreconciledReplicasServe))
    })
}
