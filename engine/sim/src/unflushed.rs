//! When a completed write that no flush has covered may be lost: once no running, current replica has kept it, or a
//! majority could continue without those that have. Until then it has to be read like any other (`tests/it/oracle.rs`).

use crate::drive::Drive;
use crate::history::{Stale, Version, request_of};
use crate::node::Node;
use crate::world::{World, node_id};
use palisade_core::state::State;
use palisade_core::types::{NodeMask, VolumeNr};
use palisade_core::{Core, Roster};
use palisade_wire::enums::{DiskState, ReplState, Role};

impl World {
    /// A running replica is gone, with its machine or its disk. Only a flush makes a write outlive all who have it.
    pub(crate) fn lost_a_copy(&mut self, left_behind: NodeMask) {
        let (quorum, guaranteed) = (self.has_quorum_option(), self.is_guaranteed());
        for v in self.volumes() {
            let learners: NodeMask =
                (0..self.nodes.len()).filter(|m| self.is_learner(*m, v)).map(node_id).collect();
            let (nodes, history) = (&self.nodes, &mut self.histories[usize::from(v.0)]);
            let current = |m: usize| {
                nodes[m].disk(v) == DiskState::UpToDate && !left_behind.or(learners).has(node_id(m))
            };
            // With quorum, the nodes that lost power may form a majority with stale ones before the last replica that has
            // everything joins them. A node that sees a Primary does not help them.
            let sees_primary = |s: &State| s.primary_peers().iter().any(|p| nodes[p.idx()].core.is_some());
            let guards =
                |m: &usize| current(*m) || nodes[*m].core.as_ref().is_some_and(|c| sees_primary(c.state()));
            let voters = (0..nodes.len()).filter(|m| !learners.has(node_id(*m)));
            let enough = !quorum || voters.clone().filter(guards).count() * 2 > voters.clone().count();
            // Zeroes have no number: a replica may have them from before.
            history.cache_lost(|sector, stamp| {
                let has =
                    |d: &Drive| if guaranteed { d.has_kept(sector, stamp) } else { d.has(sector, stamp) };
                let holds = |m: usize| current(m) && nodes[m].joined && has(nodes[m].drive(v));
                stamp != 0 && enough && (0..nodes.len()).any(holds)
            });
            self.note_outvoted(v);
        }
    }

    /// Without a roster, nodes that have lost power restart as UpToDate. They may form a majority, also with replicas that have
    /// neither a disk nor a Primary.
    fn note_outvoted(&mut self, v: VolumeNr) {
        if !self.has_quorum_option() || self.is_guaranteed() {
            return;
        }
        let nodes = &self.nodes;
        let is_back = |m: &Node| m.core.is_some() && m.joined;
        let is_adrift = |m: &&Node| {
            let state = m.core.as_ref().map(|core| core.state());
            let has_primary = state.is_some_and(|s| s.role == Role::Primary || !s.primary_peers().is_empty());
            is_back(m) && m.diskful() && m.disk(v) <= DiskState::Failed && !has_primary
        };
        let adrift = nodes.iter().filter(is_adrift).count();
        self.histories[usize::from(v.0)].cache_lost(|_, stamp| {
            let has_lost = |m: &&Node| !is_back(m) && request_of(stamp) <= m.drive(v).lost_power_at;
            let lost = nodes.iter().filter(has_lost).count();
            lost == 0 || (lost + adrift) * 2 <= nodes.len()
        });
    }

    /// Peers that this Primary continued without. They may have later writes by chance, but the Primary's data wins.
    pub(crate) fn left_behind(&self, n: usize) -> NodeMask {
        match self.core(n) {
            Some(c) if self.nodes[n].front_end => {
                let s = c.state();
                let overwritten = s.pds.iter().filter(|(_, p)| p.repl > ReplState::Established);
                let kept = overwritten.fold(s.connected_mask(), |mask, ((m, _), _)| mask.without(*m));
                kept.with(node_id(n)).not()
            }
            _ => NodeMask::EMPTY,
        }
    }

    /// A replica without its disk may just have lost its Primary.
    pub(crate) fn note_voter_without_disk(&mut self, n: usize, s: &State) {
        if self.nodes[n].diskful() && s.primary_peers().is_empty() {
            for (v, _) in s.devs.iter().filter(|(_, d)| d.disk <= DiskState::Failed) {
                self.note_outvoted(*v);
            }
        }
    }

    /// A disk that has failed or is about to leave no longer serves, although the core has yet to release it.
    pub(crate) fn note_disks_leaving(&mut self, n: usize, s: &State) {
        let is_leaving = |disk| matches!(disk, DiskState::Failed | DiskState::Outdated);
        let leaving: Vec<VolumeNr> =
            s.devs.iter().filter(|(_, d)| is_leaving(d.disk)).map(|(v, _)| *v).collect();
        let before = std::mem::replace(&mut self.nodes[n].leaving, leaving);
        if self.is_guaranteed() && self.nodes[n].leaving.iter().any(|v| !before.contains(v)) {
            self.lost_a_copy(NodeMask::EMPTY);
        }
    }

    /// A new Primary completes its first request. It may have continued the term that it began as a steward.
    pub(crate) fn note_failover(&mut self, v: VolumeNr) {
        if let Some(roster) = self.newest_roster(v) {
            self.keep_only_what_holders_have(v, roster);
        }
    }

    /// A fail-over leaves out the Primary, so an unflushed write is certain only if a holder has kept it.
    pub(crate) fn keep_only_what_holders_have(&mut self, v: VolumeNr, roster: Roster) {
        let nodes = &self.nodes;
        let held =
            |sector, stamp| roster.holders.iter().any(|n| nodes[n.idx()].drive(v).has_kept(sector, stamp));
        self.histories[usize::from(v.0)].cache_lost(|sector, stamp| stamp != 0 && held(sector, stamp));
    }

    /// A Secondary that reaches no Primary has read from a replica that lost power. No flush can cover those writes any more.
    pub(crate) fn misses_lost_cache(&self, n: usize, v: VolumeNr, stale: &Stale) -> bool {
        let Some(s) = self.core(n).map(Core::state).filter(|_| self.is_guaranteed()) else { return false };
        let sources = s.connected_mask().with(node_id(n));
        let lost =
            |w: &Version| sources.iter().any(|m| w.was_cached_at(self.nodes[m.idx()].drive(v).lost_power_at));
        !self.nodes[n].front_end
            && s.primary_peers().is_empty()
            && !stale.missing.is_empty()
            && stale.missing.iter().all(lost)
    }

    /// Unflushed writes are certain only if `n` has them.
    pub fn only_copy(&mut self, n: usize) {
        for (drive, history) in self.nodes[n].drives.iter().zip(&mut self.histories) {
            history.cache_lost(|sector, stamp| stamp != 0 && drive.has(sector, stamp));
        }
    }
}
