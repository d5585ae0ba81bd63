//! The oracle does not excuse a lost write that a flush has covered, or that a running majority has kept.
//!
//! Each case erases a write behind the engines' backs after a fault, and reads it.

use palisade_core::RuleSet;
use palisade_sim::scenario;

/// A Primary `a` with two more replicas, under the guarantee.
const CLUSTER: &str = "nodes a b c; roster a b c; option all quorum majority; up; wait connected; \
    new-current-uuid a clear-bitmap; wait uptodate; run 2s; guarantee; promote a";

/// The violation after these commands, with a semicolon between two, if the disks then lose the block that `reader` reads.
fn violation(commands: &str, reader: &str) -> Option<String> {
    let run = |commands: &str| {
        let text = format!("{CLUSTER}; {commands}; read {reader} 0 4k").replace("; ", "\n");
        scenario::run(&text, false, RuleSet::empty()).err().map(|failure| format!("{failure:#}"))
    };
    assert_eq!(run(commands), None, "{commands}");
    run(&format!("{commands}; erase a 0 4k; erase b 0 4k; erase c 0 4k"))
}

#[test]
fn a_write_that_a_running_majority_has_kept_must_be_read() {
    let cases = [
        ("write a 0 4k; fail-disk b; write a 8k 4k", "a"),
        ("write a 0 4k; detach b", "a"),
        ("write a 0 4k; detach a", "a"),
        ("write a 0 4k; crash b; write a 8k 4k", "a"),
        ("write a 0 4k; crash a; run 20s; promote b; read b 8k 4k", "b"),
    ];
    for (commands, reader) in cases {
        assert!(
            violation(commands, reader).is_some_and(|text| text.contains("wrong data read")),
            "{commands}"
        );
    }
}

#[test]
fn only_a_flush_makes_a_write_outlast_every_cache() {
    let blackout = "crash a b c; restart a b c; wait uptodate; promote a";
    assert_eq!(violation(&format!("write a 0 4k; {blackout}"), "a"), None);
    for write in ["write a 0 4k fua", "write a 0 4k; flush a"] {
        let found = violation(&format!("{write}; {blackout}"), "a");
        assert!(found.is_some_and(|text| text.contains("wrong data read")), "{write}");
    }
}
