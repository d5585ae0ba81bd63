//! Some seeds with faults hold every invariant. The tiers of `ocf-tests/tiers.toml` run more.

use palisade_sim::plan::{Family, Plan};
use palisade_sim::seeds;

const SEEDS: u64 = 6;

fn hold(family: Family, seeds: u64) {
    let half = |first: u64| {
        (first..=seeds)
            .step_by(2)
            .filter_map(|s| {
                seeds::run_caught(&family.plan(s)).new_failure().map(|f| format!("seed {s}: {f}"))
            })
            .collect::<Vec<_>>()
    };
    let (mut odd, even) = std::thread::scope(|s| {
        let odd = s.spawn(|| half(1));
        let even = half(2);
        (odd.join().unwrap(), even)
    });
    odd.extend(even);
    assert!(
        odd.is_empty(),
        "{} of {seeds} seeds failed (palisade-sim replay SEED{}):\n{}",
        odd.len(),
        family.option(),
        odd.join("\n")
    );
}

#[test]
fn seeds_hold_the_invariants() {
    hold(Family::Faults, SEEDS);
}

#[test]
fn fencing_seeds_hold_the_invariants() {
    hold(Family::Fencing, SEEDS);
}

#[test]
fn resizing_seeds_hold_the_invariants() {
    hold(Family::Resize, SEEDS);
}

#[test]
fn seeds_of_drbd84_hold_the_invariants() {
    hold(Family::Drbd84, SEEDS);
}

#[test]
fn seeds_beside_a_kernel_hold_the_invariants() {
    hold(Family::Kernel9, SEEDS);
}

#[test]
fn seeds_of_common_clusters_hold_the_invariants() {
    hold(Family::Clusters, SEEDS);
}

#[test]
fn a_seed_is_a_run() {
    let run = || seeds::run_caught(&Plan::new(5));
    let (a, b) = (run(), run());
    assert_eq!((a.counts, a.status, a.failure), (b.counts, b.status, b.failure));
}
