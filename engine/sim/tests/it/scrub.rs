//! Repairs among writes and faults never bring back old data. `palisade-sim seeds --scrub` runs more.

use palisade_sim::plan::Family;
use palisade_sim::seeds;

#[test]
fn repairs_hold_the_invariants() {
    // The first three have failed without one of the guards: the lock of a repair, and the watch for writes of a failed read
    // and of a scrub. The last has many failed reads.
    let (mut equal, mut repaired, mut rewritten) = (0, 0, 0);
    for seed in [2, 23, 26, 19] {
        let outcome = seeds::run_caught(&Family::Roster.plan(seed).with_scrub());
        assert_eq!(outcome.new_failure(), None, "palisade-sim replay {seed} --roster --scrub");
        equal += outcome.scrubs.equal;
        repaired += outcome.scrubs.repaired;
        rewritten += outcome.scrubs.rewritten;
    }
    assert!(equal > 0 && repaired > 0 && rewritten > 0, "{equal} {repaired} {rewritten}");
}
