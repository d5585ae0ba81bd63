//! Combinations of faults that `palisade-sim search` has shown.

use palisade_sim::plan::{Op, Step};
use palisade_sim::search::Small;
use palisade_sim::seeds::orders::{Orders, groups};

/// World, faults with the microsecond they come at, and what went wrong.
type Found = (&'static str, &'static [(u64, Op)], &'static str);

const FOUND: [Found; 2] = [
    (
        "three-replicas",
        &[(670, Op::Reset(0, 2)), (6_640, Op::Reset(0, 1))],
        "a replica without connection to the Primary took itself for current, because another one was",
    ),
    (
        "tiebreaker",
        &[(20_000, Op::CutOneWay(0, 1)), (520_200, Op::Isolate(0))],
        "the tiebreaker had not heard of the generation in which writes were acknowledged, and voted for an older disk",
    ),
];

#[test]
fn they_stay_mended() {
    for (world, faults, fault) in FOUND {
        let small = Small::all().into_iter().find(|w| w.name == world).unwrap();
        let steps: Vec<Step> = faults.iter().map(|(us, op)| Step { at: us * 1000 + 1, op: *op }).collect();
        let outcome = small.run(&steps);
        assert_eq!((outcome.failure, outcome.administrator), (None, false), "{world}: {fault}");
    }
}

/// A sample of the single faults. `palisade-sim search 1` tries all of them.
#[test]
fn one_fault_leaves_no_trace() {
    for world in Small::all() {
        let all = world.next(&[], &world.run(&[]));
        for steps in all.iter().step_by((all.len() / 50).max(37) | 1) {
            let outcome = world.run(steps);
            assert_eq!((outcome.failure, outcome.administrator), (None, false), "{}: {steps:?}", world.name);
        }
    }
}

/// `palisade-sim orders` tries more operations, also at the same time.
#[test]
fn packets_may_come_in_any_order() {
    let plan = Small::all()[0].at_first();
    for words in [["write", "crash"], ["demote", "promote"]] {
        let groups = groups(&words, plan.nodes.len()).unwrap();
        let found = Orders { plan: &plan, groups: &groups, together: 1 }.search(2);
        assert!(found.failures.is_empty(), "{words:?}: {found:#?}");
        assert!(found.states > 1_000, "{words:?}: only {} states", found.states);
    }
}
