//! A node is still down after every other fault has ended. A majority with a holder has to work without it.

use super::Run;
use crate::world::{FrontOp, SECOND};
use palisade_core::status::{DeviceStatus, RosterState};
use palisade_wire::enums::DiskState;

/// Longest time until the other nodes are usable and UpToDate.
const RECOVERY_NS: u64 = 120 * SECOND;

impl Run<'_> {
    pub(super) fn outlast_outage(&mut self) {
        if self.absent.is_some() && self.w.is_guaranteed() && !self.failed() {
            self.w.say(|| "### repair the other nodes".to_owned());
            self.repair();
            if self.w.volumes().all(|v| self.w.has_majority_and_holder(v)) {
                self.await_recovery();
            }
        }
        self.absent = None;
    }

    fn await_recovery(&mut self) {
        let end = self.w.now + RECOVERY_NS;
        while !self.failed() {
            self.resume_everything();
            self.w.run_for(2 * SECOND);
            self.close_readers();
            self.demote_replaced_primaries();
            self.demote_primaries_without_their_writes();
            self.promote_managed();
            if self.others_are_up_to_date() && self.completes_writes() {
                return;
            }
            if self.w.now >= end {
                let status = self.w.status().replace('\n', " |");
                self.w.fail(format!("stuck: a majority with a holder does not recover: {status}"));
            }
        }
    }

    /// Pacemaker does that because they have no quorum.
    fn demote_primaries_without_their_writes(&mut self) {
        let waits =
            |d: &DeviceStatus| matches!(d.roster, Some(RosterState::InForce(view)) if view.awaits_unflushed);
        for n in self.w.primaries() {
            if self.w.core(n).is_some_and(|c| c.status().devices.iter().any(waits)) {
                self.give_up(n);
            }
        }
    }

    fn others_are_up_to_date(&self) -> bool {
        let mut replicas = self.repairable().into_iter().map(|n| &self.w.nodes[n]).filter(|n| n.diskful());
        replicas.all(|node| self.w.volumes().all(|v| node.disk(v) == DiskState::UpToDate))
    }

    fn completes_writes(&mut self) -> bool {
        let [n] = self.w.primaries()[..] else { return false };
        let write = FrontOp::Write { sector: 0, count: 8, fua: true };
        if self.w.nodes[n].openers == 0 {
            self.w.openers(n, 1);
        }
        let ids: Vec<u64> = self.w.volumes().map(|v| self.w.request(n, v, write)).collect();
        self.w.run_for(SECOND);
        let succeeded =
            |id| !self.w.nodes[n].requests.contains_key(id) && self.w.results.get(id) != Some(&false);
        ids.iter().all(succeeded)
    }
}
