//! A stale replica returns to each set of working links among three and four replicas, with and without a Primary. If it
//! reaches a current replica, it gets the data.

use crate::story::Story;
use palisade_sim::node::VOLUME;

const NODES: [&str; 4] = ["a", "b", "c", "d"];

fn check(count: usize, graph: u32, has_primary: bool) {
    let pairs: Vec<(usize, usize)> = (0..count).flat_map(|b| (0..b).map(move |a| (a, b))).collect();
    let works = |pair| pairs.iter().position(|p| *p == pair).is_some_and(|i| graph >> i & 1 == 1);
    let stale = count - 1;
    let mut story = Story::with_roster(&NODES[..count], &[]);
    story.must(&format!("guarantee; promote a; crash {}; run 15s; write a 0 4k fua", NODES[stale]));
    if !has_primary {
        story.must("demote a; run 1s");
    }
    for (a, b) in pairs.iter().filter(|pair| !works(**pair)) {
        story.must(&format!("cut {} {}", NODES[*a], NODES[*b]));
    }
    story.must(&format!("run 15s; restart {}; run 120s", NODES[stale]));

    let has_data = story.runner.world().nodes[stale].drive(VOLUME).data.current[0] != 0;
    let is_current = |story: &Story, n: usize| {
        let status = story.runner.status();
        status.lines().any(|line| line.starts_with(NODES[n]) && line.contains("UpToDate"))
    };
    if !has_data && (0..stale).any(|n| works((n, stale)) && is_current(&story, n)) {
        story.fail("the stale replica reaches a current one, and lacks the data");
    }
    story.must("heal; run 30s; demote a; wait uptodate; check");
}

#[test]
fn a_stale_replica_resyncs_from_any_current_one() {
    let graphs =
        [(3, 1 << 3), (4, 1 << 6)].into_iter().flat_map(|(count, all)| (0..all).map(move |g| (count, g)));
    let cases = graphs.flat_map(|(count, graph)| [false, true].map(|primary| (count, graph, primary)));
    let failed: Vec<_> =
        cases.filter(|(n, g, p)| std::panic::catch_unwind(|| check(*n, *g, *p)).is_err()).collect();
    assert_eq!(failed, []);
}
