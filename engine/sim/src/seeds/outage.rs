//! One fault lasts after all others have ended. A majority with a holder has to recover in spite of it.

use super::{Run, SLOW_METADATA_NS};
use crate::plan::{DiskOp, Op, Outage};
use crate::world::{FrontOp, SECOND};
use palisade_core::Core;
use palisade_core::STORE_RETRY;
use palisade_core::status::{DeviceStatus, RosterState};
use palisade_wire::enums::DiskState;

/// Longest time until the unaffected nodes are usable and UpToDate.
const RECOVERY_NS: u64 = 120 * SECOND;

impl Run<'_> {
    pub(super) fn begin_outage(&mut self, outage: Outage) {
        self.w.outage = Some(outage);
        match outage {
            Outage::Node(n) => self.step(Op::Crash(n)),
            Outage::Link(a, b) => self.step(Op::Cut(a, b)),
            Outage::Disks(n) => self.w.volumes().for_each(|v| self.disk_step(n, v, DiskOp::ForceDetach)),
        }
    }

    pub(super) fn outlast_outage(&mut self) {
        if let Some(outage) = self.w.outage.filter(|_| self.w.is_guaranteed() && self.w.failure.is_none()) {
            self.w.say(|| "### repair everything else".to_owned());
            let is_slow = self.w.nodes.iter().any(|node| node.metadata_slow > 0);
            let retries = self.w.nodes.iter().flat_map(|node| &node.drives).any(|drive| drive.vote_failed);
            self.repair();
            // A record that is still being written, or whose write is retried, may remove a holder.
            if is_slow {
                self.w.run_for(SLOW_METADATA_NS);
            }
            if retries {
                self.w.run_for(STORE_RETRY.as_secs() * SECOND + SECOND);
            }
            let takes_disk = |op| {
                matches!(
                    op,
                    Op::Disk(..)
                        | Op::RestartWithoutDisks(_)
                        | Op::Outdate(_)
                        | Op::Invalidate(_)
                        | Op::InvalidateRemote(..)
                )
            };
            let disks_are_intact = !self.steps.iter().any(|step| takes_disk(step.op));
            if disks_are_intact && self.plan_leaves_a_holder(outage)
                || self.w.can_recover_from(outage, disks_are_intact)
            {
                self.await_recovery(outage);
            }
        }
        self.w.outage = None;
    }

    /// A healed cluster owes recovery from the loss of any one node, whatever its records say.
    pub(super) fn repeat_outage(&mut self) {
        let lost = self.steps.iter().find_map(|step| match step.op {
            Op::Outage(Outage::Node(n)) => Some(n),
            _ => None,
        });
        if let Some(n) =
            lost.filter(|n| self.has_majority_without(*n) && self.w.is_guaranteed() && !self.failed())
        {
            self.begin_outage(Outage::Node(n));
            self.await_recovery(Outage::Node(n));
        }
    }

    fn has_majority_without(&self, n: usize) -> bool {
        self.count() > 2 && self.w.site_of(n).len() as usize == self.count()
    }

    /// Whether the injected faults alone show that: the lost node has no disk, or nothing has happened before its loss that
    /// could have made it the only holder. Otherwise that depends on a race, and only the records tell.
    fn plan_leaves_a_holder(&self, outage: Outage) -> bool {
        let Outage::Node(n) = outage else { return false };
        let lost_at =
            self.steps.iter().find(|step| matches!(step.op, Op::Outage(_))).map_or(0, |step| step.at);
        let removes = |op: Op| op.is_fault() && !matches!(op, Op::Outage(_)) || matches!(op, Op::Resize(..));
        let is_first = self.plan.skip_initial_sync
            && !self.steps.iter().any(|step| step.at <= lost_at && removes(step.op));
        self.has_majority_without(n) && (is_first || !self.w.nodes[n].diskful())
    }

    fn await_recovery(&mut self, outage: Outage) {
        let end = self.w.now + RECOVERY_NS;
        while !self.failed() {
            self.resume_everything();
            self.w.run_for(2 * SECOND);
            self.close_readers();
            self.demote_replaced_primaries();
            self.demote_primaries_without_data(outage);
            self.promote_managed();
            if self.others_are_up_to_date(outage) && self.completes_writes() {
                return;
            }
            if self.w.now >= end {
                let status = self.w.status().replace('\n', " |");
                self.w.fail(format!("stuck: a majority with a holder does not recover: {status}"));
            }
        }
    }

    /// Pacemaker demotes every Primary that lacks quorum or data. Here, only one that has a reason may lack them.
    fn demote_primaries_without_data(&mut self, outage: Outage) {
        let awaits_unflushed =
            |d: &DeviceStatus| matches!(d.roster, Some(RosterState::InForce(view)) if view.awaits_unflushed);
        for n in self.w.primaries() {
            let is_cut_off = |c: &Core| {
                matches!(outage, Outage::Link(a, b) if a == n || b == n)
                    && !self.w.volumes().all(|v| c.state().quorum(v) && c.state().data_accessible(v))
            };
            if self
                .w
                .core(n)
                .is_some_and(|c| is_cut_off(c) || c.status().devices.iter().any(awaits_unflushed))
            {
                self.give_up(n);
            }
        }
    }

    fn others_are_up_to_date(&self, outage: Outage) -> bool {
        let others = (0..self.count()).filter(|n| !outage.nodes().contains(n));
        let mut replicas = others.map(|n| &self.w.nodes[n]).filter(|n| n.diskful());
        replicas.all(|node| self.w.volumes().all(|v| node.disk(v) == DiskState::UpToDate))
    }

    fn completes_writes(&mut self) -> bool {
        let primaries = self.w.primaries();
        if primaries.is_empty() || primaries.len() > 1 && !self.w.migrates() {
            return false;
        }
        // A guest waits for the link to its host.
        let are_apart = matches!(self.w.outage, Some(Outage::Link(a, b)) if primaries.contains(&a) && primaries.contains(&b));
        primaries.into_iter().filter(|n| !self.completes_write(*n)).count() <= usize::from(are_apart)
    }

    fn completes_write(&mut self, n: usize) -> bool {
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
