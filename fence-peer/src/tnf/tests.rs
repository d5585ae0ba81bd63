//! The handler on a recorded machine; the cluster is the file `cib.xml`.

use std::time::Instant;

use palisade_pacemaker::Environment;

use super::intent::tests::bob;
use super::*;
use crate::testing::{Machine, call};

/// A machine without DRBD state, whose cluster says this.
fn machine(cib: &str) -> Machine {
    let machine = Machine::new();
    machine.cib(cib);
    defaults(&machine, "POLL_INTERVAL_SECONDS=0.02\nTIMEOUT_SECONDS=0.4\n");
    machine
}

fn defaults(machine: &Machine, text: &str) {
    std::fs::write(machine.host.defaults.join(DEFAULTS), text).unwrap();
}

fn fence(machine: &Machine, resource: &str) -> Verdict {
    let vars = [("DRBD_PEER_NODE_ID", "1"), ("DRBD_NODE_ID_1", "bob")];
    let environment = Environment::from_vars(vars);
    fence_peer(&call("tnf-drbd-fence.py", &[], environment), resource, &machine.host)
}

#[test]
fn the_clusters_intent_is_the_verdict() {
    let (outcome, why) = fence(&machine(&bob("false", "down", "down")), "down");
    assert_eq!((outcome, why.as_str()), (Outcome::PeerShot, "bob is down, as expected by the cluster"));
    let (outcome, why) = fence(&machine(&bob("true", "member", "member")), "down");
    assert_eq!(outcome, Outcome::Undecided);
    assert!(why.starts_with("the cluster does not intend to fence bob"), "{why}");
}

#[test]
fn a_connection_that_is_back_ends_it_with_0() {
    let machine = machine(&bob("false", "down", "member"));
    assert_eq!(fence(&machine, "r0").0, Outcome::Done);
}

#[test]
fn a_fencing_that_just_was_is_named() {
    let machine = machine(&bob("false", "down", "down"));
    machine.program(
        "stonith_admin",
        "echo \"<pacemaker-result><last-fenced when='$(date -u '+%F %T') +00:00'/></pacemaker-result>\"",
    );
    assert_eq!(fence(&machine, "down").1, "bob was fenced");
    machine.program("stonith_admin", "echo '<pacemaker-result/>'");
    assert_eq!(fence(&machine, "down").0, Outcome::PeerShot);
}

/// The reference script has no time limit for the whole run.
#[test]
fn weakness_1_19_waiting_has_an_end() {
    let begun = Instant::now();
    let (outcome, why) = fence(&machine(&bob("false", "down", "member")), "down");
    assert_eq!(outcome, Outcome::Undecided);
    // The message has the timeout in whole seconds.
    assert_eq!(why, "timed out after 0 s waiting for bob to be fenced");
    assert!(begun.elapsed() >= Duration::from_millis(400));
    let (outcome, why) = fence(&machine("<broken"), "down");
    assert_eq!(outcome, Outcome::Undecided);
    assert!(why.contains("waiting for the cluster to respond"), "{why}");
}

#[test]
fn what_happens_while_waiting_is_seen() {
    let machine = machine(&bob("false", "down", "member"));
    defaults(&machine, "POLL_INTERVAL_SECONDS=0.02\nTIMEOUT_SECONDS=20\n");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| fence(&machine, "down"));
        std::thread::sleep(Duration::from_millis(100));
        machine.cib(&bob("false", "down", "down"));
        assert_eq!(waiting.join().unwrap().0, Outcome::PeerShot);
    });
}

/// With the reference script, a lock file that is left behind blocks every later call.
#[test]
fn weakness_1_19_a_stale_lock_file_blocks_nobody() {
    let machine = machine(&bob("false", "down", "down"));
    let lock = machine.host.run.join(LOCK_FILE);
    for left_behind in ["", "1§1§old news", "garbage"] {
        std::fs::write(&lock, left_behind).unwrap();
        assert_eq!(fence(&machine, "down").0, Outcome::PeerShot, "{left_behind}");
    }
    assert!(lock.exists(), "it is never removed, so nobody locks a file that is gone");
}

#[test]
fn one_looks_and_the_others_take_its_verdict() {
    let machine = machine(&bob("false", "down", "member"));
    defaults(&machine, "POLL_INTERVAL_SECONDS=0.02\nTIMEOUT_SECONDS=120\n");
    let lock = machine.host.run.canonicalize().unwrap().join(LOCK_FILE);
    let contenders = || {
        let descriptors = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        descriptors.filter(|entry| entry.path().read_link().is_ok_and(|file| file == lock)).count()
    };
    let verdicts = std::thread::scope(|scope| {
        let all: Vec<_> = (0..4).map(|_| scope.spawn(|| fence(&machine, "down"))).collect();
        palisade_testing::Wait::seconds(60).until("all to open the lock file", || contenders() == 4);
        // The verdict must be newer than their start, and the time of a file lags by up to a tick.
        std::thread::sleep(Duration::from_millis(50));
        machine.cib(&bob("false", "down", "down"));
        all.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    assert!(verdicts.iter().all(|(outcome, _)| *outcome == Outcome::PeerShot), "{verdicts:?}");
    let own = verdicts.iter().filter(|(_, why)| !why.contains("another instance")).count();
    assert_eq!(own, 1, "{verdicts:?}");
}

#[test]
fn a_lock_that_is_held_costs_the_timeout() {
    let machine = machine(&bob("false", "down", "down"));
    let held = Lock::take(&machine.host.run.join(LOCK_FILE), Duration::ZERO).unwrap();
    assert_eq!(fence(&machine, "down").0, Outcome::Undecided);
    drop(held);
    assert_eq!(fence(&machine, "down").0, Outcome::PeerShot);
}

#[test]
fn other_events_end_with_0_and_wrong_calls_do_not() {
    let machine = machine(&bob("false", "down", "down"));
    let run = |args: &[&str]| run(&call("tnf-drbd-fence.py", args, Environment::default()), &machine.host);
    for args in [&["before-resync-target", "r0"][..], &["brand-new-event", "r0"], &["show-events"]] {
        assert_eq!(run(args), Outcome::Done, "{args:?}");
    }
    for args in [&[][..], &["fence-peer"], &["a", "b", "c"], &["fence-peer", "r0"]] {
        assert_eq!(run(args), Outcome::Undecided, "{args:?}");
    }
}
