//! Runs the entry of the `conf_grammar` fuzz target on a stable toolchain, with limits on time and memory.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::panic)]

#[path = "../../../fuzz/entries/conf_check.rs"]
mod conf_check;
#[path = "../../../fuzz/entries/conf_grammar.rs"]
mod conf_grammar;

use std::time::Duration;

use nix::time::ClockId;
use palisade_conf::Config;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

const INPUTS: usize = 1000;
/// CPU time of one input.
const TIME_MAX: Duration = Duration::from_secs(10);
/// Peak memory of the whole process, which is why this file has one test.
const MEMORY_KIB_MAX: u64 = 64 << 10;

fn cpu_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().unwrap().into()
}

#[test]
fn generated_configurations_do_no_harm_and_many_load() {
    let (files, mut runner) = (conf_grammar::includes(), TestRunner::deterministic());
    // Short inputs are the likelier ones to load.
    let choices = (1..600_usize).prop_flat_map(|most| proptest::collection::vec(any::<u8>(), 1..=most));
    let mut loaded = 0;
    for _ in 0..INPUTS {
        let text = conf_grammar::configuration(&choices.new_tree(&mut runner).unwrap().current());
        let started = cpu_time();
        conf_check::check(&files, text.as_bytes());
        assert!(cpu_time() - started < TIME_MAX, "{text}");
        let config = Config::load(conf_check::MAIN, &files.clone().with(conf_check::MAIN, text));
        loaded += usize::from(config.is_ok_and(|config| !config.resources().is_empty()));
    }
    assert!(loaded > INPUTS / 10, "only {loaded} of {INPUTS} load");
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).unwrap();
    assert!(peak.trim().parse::<u64>().unwrap() < MEMORY_KIB_MAX, "peak memory: {peak} KiB");
}
