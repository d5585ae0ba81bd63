//! Adds faults to a running plan, each right after a node has logged something.
//!
//! Handshakes, elections and the ends of resyncs take milliseconds, so a fault at a random time rarely meets one. The added steps
//! have fixed times: the plan that includes them gives the same run, and can be minimised like any other.

use super::Run;
use crate::plan::{Op, Plan, Step};
use crate::rng::Rng;
use crate::world::{MS, SECOND, US};

/// Keeps these random numbers apart from those of the plan.
const RACES: u64 = 0x72_6163_6573;
/// How long faults are added.
const DURATION: u64 = 12 * SECOND;
/// Faults that one run adds at most.
const FAULTS_MAX: u64 = 36;
/// A cluster that logs nothing for so long gets a fault all the same.
const QUIET_MAX: u64 = 500 * MS;

#[derive(Clone)]
pub(super) struct Races {
    rng: Rng,
    faults: u64,
    /// A run repeats a few faults, so that it tries many orders of those, and the cluster keeps working.
    repertoire: Vec<Vec<Op>>,
    /// The mean number of log lines between two faults.
    lines: u64,
    /// The next fault follows this line, or comes at this time.
    due: (u64, u64),
}

impl Races {
    pub(super) fn new(plan: &Plan) -> Self {
        let mut rng = Rng::new(plan.seed ^ RACES);
        let mut repertoire: Vec<_> = (0..rng.range(2, 6)).map(|_| plan.random_fault(&mut rng)).collect();
        if rng.chance(50) {
            repertoire
                .push(plan.managed.iter().map(|n| Op::Promote(*n)).filter(|_| rng.chance(70)).collect());
        }
        Self { lines: 8 << rng.below(4), faults: 0, repertoire, due: (0, 0), rng }
    }

    /// The plan, cut or extended to [`DURATION`]. The healing makes up for repairs that are cut off.
    pub(super) fn fit(plan: &Plan) -> Plan {
        let early = plan.steps.iter().copied().filter(|step| step.at < DURATION);
        Plan { steps: early.chain([Step { at: DURATION, op: Op::HealAll }]).collect(), ..plan.clone() }
    }
}

impl Run<'_> {
    /// Adds a fault and its repair if one is due. The plan began at `start`.
    pub(super) fn race(&mut self, start: u64) {
        let (logged, now) = (self.w.lines_logged, self.w.now);
        let Some(races) = self.races.as_mut().filter(|races| logged >= races.due.0 || now >= races.due.1)
        else {
            return;
        };
        let rng = &mut races.rng;
        races.faults += 1;
        races.due = (logged + 1 + rng.below(2 * races.lines), now + QUIET_MAX);
        let mut at = self.w.now - start + 1;
        let load =
            Op::Load { count: rng.range(3, 20) as u32, gap: rng.range(10, 1000) * US, seed: rng.draw() };
        let mut steps = vec![Step { at, op: load }];
        let mut pause = [20 * US, 500 * US, 3 * MS, 30 * MS][rng.below(4) as usize];
        let ops = &races.repertoire[rng.below(races.repertoire.len() as u64) as usize];
        for op in ops.iter().copied() {
            at += 1 + rng.below(pause);
            steps.push(Step { at, op });
            pause = [3 * MS, 30 * MS, 300 * MS, SECOND][rng.below(4) as usize];
        }
        // An attach has no effect before the disk is released, and a cluster without disks has no races.
        steps.extend(ops.last().map(|op| Step { at: at + rng.range(200 * MS, SECOND), op: *op }));
        if races.faults == FAULTS_MAX {
            self.races = None;
        }
        // A later step would move the end of the plan.
        for step in steps.into_iter().filter(|step| step.at < DURATION) {
            self.w.plan(start + step.at, self.steps.len());
            self.steps.push(step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeds::{run, run_with_races};

    #[test]
    fn the_returned_plan_repeats_the_run() {
        for seed in [1, 2, 6] {
            let plan = Plan::roster(seed);
            let (longer, outcome) = run_with_races(&plan);
            assert!(longer.steps.len() > plan.steps.len());
            assert_eq!(outcome.failure, None);
            assert_eq!(run(&longer, false).counts, outcome.counts);
        }
    }
}
