//! Reads bypass the core in simulated runs, and the oracle finds a front end that misuses its grant.

use palisade_core::RuleSet;
use palisade_sim::plan::Plan;
use palisade_sim::{scenario, seeds};

#[test]
fn each_defect_of_a_front_end_returns_wrong_data() {
    let cases = [
        (include_str!("../../scenarios/bypass-ends-with-the-lease.txt"), "bypass-ignores-expiry a"),
        (include_str!("../../scenarios/bypass-revoked-during-a-read.txt"), "bypass-ignores-revocation a"),
    ];
    for (text, defect) in cases {
        let failure = scenario::run(&text.replace("bypass a", defect), false, RuleSet::empty()).unwrap_err();
        assert!(format!("{failure:#}").contains("wrong data read"), "{defect}: {failure:#}");
    }
}

#[test]
fn a_seed_with_grants_uses_them() {
    let outcome = seeds::run_caught(&Plan::roster(15));
    assert_eq!(outcome.new_failure(), None);
    assert!(outcome.bypassed_reads > 0);
}
