//! Engines that die at any moment, under load, and servers that are half broken.

use palisade_ocf_tests::{Turn, run, staged, top};

#[test]
fn no_acknowledged_write_is_lost_when_engines_are_killed() {
    let _turn = Turn::alone().unwrap();
    let stage = staged().unwrap().display().to_string();
    let program = top().join("ocf-tests/faults/kill-engines").display().to_string();
    let ran = run(&[program.as_str(), "--kills", "30", "--seed", "1", "--stage", &stage], "").unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
}

#[test]
fn the_status_predicts_the_failover_of_half_broken_servers() {
    let _turn = Turn::take().unwrap();
    let stage = staged().unwrap().display().to_string();
    let program = top().join("ocf-tests/faults/half-broken").display().to_string();
    let episodes = [
        "kill-corosync@active+full-system@tiebreaker/active",
        "abort-volume@active+kill-manager@standby/active",
    ];
    let ran = run(&[&[program.as_str(), "--stage", &stage, "--token", "3000"], &episodes[..]].concat(), "")
        .unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
}
