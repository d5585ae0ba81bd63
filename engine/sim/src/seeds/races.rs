//! Adds faults to a running plan, each right after a node has logged something.
//!
//! Handshakes, elections and the ends of resyncs take milliseconds, so a fault at a random time rarely meets one. The added steps
//! have fixed times: the plan that includes them gives the same run, and can be minimised like any other.

use super::Run;
use crate::plan::{Op, Step};
use crate::rng::Rng;
use crate::world::{MS, SECOND, US};

/// Keeps these random numbers apart from those of the plan.
const RACES: u64 = 0x72_6163_6573;
/// Faults that one run adds at most.
const FAULTS_MAX: u64 = 60;

#[derive(Clone)]
pub(super) struct Races {
    rng: Rng,
    faults_left: u64,
    /// The mean number of log lines between two faults.
    lines: u64,
    /// The next fault follows this line.
    line: Option<u64>,
}

impl Races {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ RACES);
        Self { faults_left: rng.range(2, FAULTS_MAX), lines: 4 << rng.below(4), line: None, rng }
    }
}

impl Run<'_> {
    /// Adds a fault and its repair if one is due. The plan began at `start`.
    pub(super) fn race(&mut self, start: u64) {
        let Some(races) = self.races.as_mut().filter(|races| races.faults_left > 0) else { return };
        let (rng, logged) = (&mut races.rng, self.w.lines_logged);
        if *races.line.get_or_insert_with(|| logged + 1 + rng.below(2 * races.lines)) > logged {
            return;
        }
        (races.line, races.faults_left) = (None, races.faults_left - 1);
        let mut at = self.w.now - start + 1;
        let load =
            Op::Load { count: rng.range(3, 20) as u32, gap: rng.range(10, 1000) * US, seed: rng.draw() };
        let mut steps = vec![Step { at, op: load }];
        let mut pause = [20 * US, 500 * US, 3 * MS, 30 * MS][rng.below(4) as usize];
        for op in self.plan.random_fault(rng) {
            at += 1 + rng.below(pause);
            steps.push(Step { at, op });
            pause = [3 * MS, 30 * MS, 300 * MS, 3 * SECOND][rng.below(4) as usize];
        }
        // A later step would move the end of the plan. The healing repairs what is left.
        let last = self.plan.steps.last().map_or(0, |step| step.at);
        for step in steps.into_iter().filter(|step| step.at < last) {
            self.w.plan(start + step.at, self.steps.len());
            self.steps.push(step);
        }
    }
}
