//! The family of clusters with a second site: the plans of [`Plan::lifecycle`], with one or two asynchronous replicas that have
//! faults of their own, fall behind, and are promoted.

use super::{NAMES, Op, Plan, Step};
use crate::node::NodeConfig;
use crate::rng::Rng;
use crate::world::MS;
use palisade_core::config::OnCongestion;

/// Keeps this family's random numbers apart from those of the plan that it is derived from.
const SITES: u64 = 0x73_6974_6573;

impl Plan {
    /// The plan of a seed of this family.
    #[must_use]
    pub fn sites(seed: u64) -> Self {
        let mut plan = Self::lifecycle(seed);
        let mut rng = Rng::new(seed ^ SITES);
        let main = plan.nodes.len();
        let count = main + 1 + usize::from(main == 3 && !plan.fencing && rng.chance(20));
        plan.add_site(count, rng.chance(60).then(|| rng.range(16, 400) as u32));
        let delay = [0, 5 * MS, 40 * MS][rng.below(3) as usize];
        for (a, b) in (0..main).flat_map(|a| (main..count).map(move |b| (a, b))) {
            plan.steps.extend([Op::Slow(a, b, delay), Op::Slow(b, a, delay)].map(|op| Step { at: 0, op }));
        }
        for _ in 0..rng.range(1, 6) {
            let (node, learner) = (rng.below(main as u64) as usize, count - 1);
            let ops = match rng.below(8) {
                0 => vec![Op::Crash(learner), Op::Restart(learner)],
                1 => vec![Op::Cut(node, learner), Op::Heal(node, learner)],
                2 => vec![Op::Reset(node, learner)],
                3 => vec![Op::Invalidate(learner)],
                _ => plan.random_fault(&mut rng),
            };
            plan.add_near_fault(&mut rng, &ops);
        }
        if rng.chance(40) {
            plan.steps.retain(|step| !matches!(step.op, Op::Outage(_)));
            plan.managed.extend(main..count);
            for _ in 0..rng.range(1, 4) {
                let ops: Vec<Op> = (0..count).map(Op::Demote).chain([Op::Promote(main)]).collect();
                plan.add_near_fault(&mut rng, &ops);
            }
        }
        plan.steps.sort_by_key(|step| step.at);
        plan
    }

    /// Adds replicas until there are `count` nodes. With a `fill`, Primaries pull ahead of the other site.
    pub(crate) fn add_site(&mut self, count: usize, fill: Option<u32>) {
        let Some(like) = self.nodes.iter().find(|node| node.sectors > 0).cloned() else { return };
        let names = &NAMES[self.nodes.len()..count];
        self.nodes.extend(names.iter().map(|name| NodeConfig {
            name: (*name).into(),
            site: 1,
            ..like.clone()
        }));
        let mut net = like.net[0].clone();
        if let Some(fill) = fill {
            (net.on_congestion, net.congestion_fill) = (OnCongestion::PullAhead, fill);
        }
        for node in &mut self.nodes {
            (node.net, node.max_peers) = (vec![net.clone(); count], 7);
        }
    }
}
