//! Small worlds, and everything that can go wrong in them: each fault at each moment at which something happens, each
//! packet late together with what follows it, and after that each other fault at each moment of what followed.
//!
//! Delays are fixed, so the same faults at the same moments give the same run.

use crate::node::NodeConfig;
use crate::plan::{Op, Plan, Step};
use crate::seeds::{Outcome, run_caught};
use crate::world::{MS, SECOND, Speed, US};
use palisade_core::config::{OnNoQuorum, QuorumOption};
use std::time::Duration;

/// When the Primary writes: its promotion is over.
const WRITES: u64 = 20 * MS;
/// How long an operation takes at most without faults.
const OPERATION: u64 = 200 * MS;
/// From the last fault on, a cluster manager lets this time pass before it wants another Primary.
const TAKES_OVER: u64 = 8 * SECOND;
/// A link that is so slow brings its packets after everything else that is under way, and before they are missed.
const LATE: u64 = 300 * MS;
/// Faults that follow later than this meet a cluster at rest.
const WINDOW: u64 = 7 * SECOND;

/// A world without faults.
#[derive(Clone, Debug)]
pub struct Small {
    /// What it is called.
    pub name: &'static str,
    plan: Plan,
}

impl Small {
    /// All of them: two replicas with a tiebreaker, and three replicas; first without the roster.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let frozen = OnNoQuorum::SuspendIo;
        vec![
            Self::new("tiebreaker", [8, 8, 0], frozen),
            Self::new("tiebreaker-io-error", [8, 8, 0], OnNoQuorum::IoError),
            Self::new("three-replicas", [8, 8, 8], frozen),
            Self::new("roster-tiebreaker", [8, 8, 0], frozen).guaranteed(&[]),
            Self::new("roster-three-replicas", [8, 8, 8], OnNoQuorum::IoError).guaranteed(&[]),
            Self::new("roster-invalidate", [8, 8, 0], frozen).guaranteed(&[Op::Invalidate(1), Op::Write(0)]),
            Self::new("roster-outdate", [8, 8, 0], frozen).guaranteed(&[Op::Outdate(1), Op::Write(0)]),
            Self::new("roster-grow", [8, 8, 0], frozen).guaranteed(&[
                Op::GrowUnzeroed(9 << 7),
                Op::Resize(0, false),
                Op::Write(0),
            ]),
            Self::new("roster-migration", [8, 8, 0], frozen)
                .guaranteed(&[
                    Op::Promote(1),
                    Op::Load { count: 4, gap: 100 * US, seed: 1 },
                    Op::DemoteOthers(1),
                    Op::Write(0),
                ])
                .with_two_primaries(),
            Self::new("site-switch", [8, 8, 0], frozen)
                .guaranteed(&[Op::Demote(0), Op::Promote(3), Op::Write(0)])
                .with_second_site(),
        ]
    }

    /// With the roster, and with these operations after the writes.
    fn guaranteed(mut self, operations: &[Op]) -> Self {
        let steps = (1..).zip(operations).map(|(n, op)| Step { at: WRITES + n * OPERATION, op: *op });
        self.plan.steps.extend(steps);
        Self { plan: self.plan.with_roster(), ..self }
    }

    fn with_two_primaries(mut self) -> Self {
        self.plan.allow_two_primaries();
        self
    }

    fn with_second_site(mut self) -> Self {
        self.plan.add_site(self.plan.nodes.len() + 1, None);
        self
    }

    /// Nodes with disks of so many blocks of 64 KiB.
    fn new(name: &'static str, disks: [u64; 3], on_no_quorum: OnNoQuorum) -> Self {
        let nodes = ["a", "b", "c"].into_iter().zip(disks).map(|(node, blocks)| {
            let mut node = NodeConfig::new(node, disks.len(), blocks << 7);
            node.resource.quorum = QuorumOption::Majority;
            node.resource.on_no_quorum = on_no_quorum;
            node.resource.twopc_timeout = Duration::from_secs(5);
            node.peer_device.rate.resync_rate = 102_400;
            node
        });
        let plan = Plan {
            seed: 0,
            nodes: nodes.collect(),
            speed: Speed {
                net: (100 * US, 100 * US),
                disk: (130 * US, 130 * US),
                meta: (170 * US, 170 * US),
                spikes: 0,
            },
            skip_initial_sync: true,
            careful: false,
            managed: Vec::new(),
            fencing: false,
            drbd84: false,
            steps: vec![
                Step { at: 0, op: Op::Promote(0) },
                Step { at: WRITES, op: Op::Write(0) },
                Step { at: WRITES + 150 * US, op: Op::Write(8) },
            ],
        };
        Self { name, plan }
    }

    /// What can go wrong there.
    fn faults(&self) -> Vec<Op> {
        let mut all = vec![Op::HealAll, Op::Promote(1), Op::Demote(0), Op::Write(0)];
        for (n, node) in self.plan.nodes.iter().enumerate() {
            all.extend([Op::Crash(n), Op::Kill(n), Op::Isolate(n), Op::Restart(n)]);
            if node.sectors > 0 {
                all.push(Op::FailDisk(n));
            }
            for m in 0..n {
                all.extend([Op::Cut(m, n), Op::CutOneWay(m, n), Op::CutOneWay(n, m), Op::Reset(m, n)]);
            }
        }
        all
    }

    /// The same world with small disks, up to the first promotion.
    #[must_use]
    pub fn at_first(&self) -> Plan {
        let mut plan = self.plan.clone();
        plan.steps.truncate(1);
        for n in &mut plan.nodes {
            n.disk.al_extents = 7;
            n.sectors = n.sectors.min(128);
        }
        plan
    }

    /// The plan with these faults, and somebody who goes on afterwards.
    #[must_use]
    pub fn with(&self, faults: &[Step]) -> Plan {
        let mut plan = self.plan.clone();
        plan.steps.extend(faults);
        let end = plan.steps.iter().map(|s| s.at).max().unwrap_or(0) + TAKES_OVER;
        let after = [(0, Op::Promote(1)), (SECOND, Op::Write(8)), (SECOND, Op::Write(16))];
        plan.steps.extend(after.map(|(later, op)| Step { at: end + later, op }));
        plan.steps.sort_by_key(|s| s.at);
        plan
    }

    /// Each fault that makes a difference after those before it, right after each moment of that run.
    #[must_use]
    pub fn next(&self, before: &[Step], run: &Outcome) -> Vec<Vec<Step>> {
        let from = before.last().map_or(0, |s| s.at);
        let down = |n: usize| before.iter().any(|s| matches!(s.op, Op::Crash(m) | Op::Kill(m) if m == n));
        let apart = before.iter().any(|s| matches!(s.op, Op::Cut(..) | Op::CutOneWay(..) | Op::Isolate(_)));
        let differs = |op: &Op| match op {
            Op::Restart(n) => down(*n),
            Op::Crash(n) | Op::Kill(n) => !down(*n),
            Op::HealAll => apart,
            _ => !before.iter().any(|s| s.op == *op),
        };
        let ops: Vec<Op> = self.faults().into_iter().filter(differs).collect();
        let in_time = |at: &u64| (from..from + WINDOW).contains(at);
        let moments = run.moments.iter().filter(|at| in_time(at));
        let faults = moments.flat_map(|at| ops.iter().map(move |op| Step { at: at + 1, op: *op }));
        let late = |(at, a, b): &(u64, usize, usize)| Step { at: *at, op: Op::Slow(*a, *b, LATE) };
        let packets = run.sent.iter().filter(|(at, ..)| in_time(at)).map(late).filter(|s| differs(&s.op));
        faults.chain(packets).map(|step| before.iter().copied().chain([step]).collect()).collect()
    }

    /// Runs the world with these faults.
    #[must_use]
    pub fn run(&self, faults: &[Step]) -> Outcome {
        run_caught(&self.with(faults))
    }
}
