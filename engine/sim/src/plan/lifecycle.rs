//! The family of what administrators do to a volume with the guarantee: the initial sync, live migration, growth, `outdate` and `invalidate`.
//! These overlap with the faults of [`Plan::roster`], and none of them may end the guarantee.

use super::{DiskOp, Op, Plan, Step};
use crate::rng::Rng;
use crate::world::{MS, SECOND, US};

/// Keeps this family's random numbers apart from those of the plan that it is derived from.
const LIFECYCLE: u64 = 0x6c69_6665;

impl Plan {
    /// The plan of a seed of this family.
    #[must_use]
    pub fn lifecycle(seed: u64) -> Self {
        let mut plan = Self::roster(seed);
        let mut rng = Rng::new(seed ^ LIFECYCLE);
        let count = plan.nodes.len() as u64;
        if !plan.fencing && rng.chance(60) {
            plan.allow_two_primaries();
            for _ in 0..rng.range(2, 8) {
                let target = rng.below(count) as usize;
                plan.add_near_fault(&mut rng, &[Op::Promote(target), Op::DemoteOthers(target)]);
            }
        }
        // A copy from before the growth would have to be extended by hand.
        let restores = plan.steps.iter().any(|step| matches!(step.op, Op::Disk(_, _, DiskOp::Restore)));
        let mut sectors = plan.nodes.iter().map(|node| node.sectors).max().unwrap_or(0);
        for _ in 0..if restores { 0 } else { rng.below(3) } {
            sectors += [8, 512, 2 << 11][rng.below(3) as usize];
            let resize = Op::Resize(rng.below(count) as usize, false);
            plan.add_near_fault(&mut rng, &[Op::GrowUnzeroed(sectors), resize]);
        }
        for _ in 0..rng.below(4) {
            let a = rng.below(count) as usize;
            let b = (a + 1 + rng.below(count - 1) as usize) % plan.nodes.len();
            let op = [Op::Outdate(a), Op::Invalidate(a), Op::InvalidateRemote(a, b)][rng.below(3) as usize];
            plan.add_near_fault(&mut rng, &[op]);
        }
        // The faults begin during the initial sync.
        if rng.chance(15) {
            plan.skip_initial_sync = false;
            plan.steps.iter_mut().for_each(|step| step.at = step.at.saturating_sub(SECOND));
            for node in plan.nodes.iter_mut().filter(|node| node.sectors <= 1 << 11) {
                (node.peer_device.rate.plan_ahead, node.peer_device.rate.resync_rate) = (0, 500);
            }
        }
        plan.steps.sort_by_key(|step| step.at);
        plan
    }

    pub(crate) fn allow_two_primaries(&mut self) {
        self.nodes.iter_mut().flat_map(|node| &mut node.net).for_each(|net| net.two_primaries = true);
    }

    /// Adds these steps, with requests in flight, from shortly before a fault.
    pub(super) fn add_near_fault(&mut self, rng: &mut Rng, ops: &[Op]) {
        let faults: Vec<u64> = self.steps.iter().filter(|s| s.op.is_fault()).map(|s| s.at).collect();
        let pause = [10 * MS, 300 * MS, 3 * SECOND][rng.below(3) as usize];
        let fault = faults.get(rng.below(faults.len() as u64) as usize).unwrap_or(&SECOND);
        let mut at = fault.saturating_sub(rng.below(2 * pause));
        for op in ops.iter().copied() {
            let load = Op::Load { count: 20, gap: rng.range(100, 5000) * US, seed: rng.draw() };
            self.steps.extend([Step { at, op: load }, Step { at: at + 3 * MS, op }]);
            at += rng.range(MS, pause);
        }
    }
}
