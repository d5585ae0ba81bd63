//! The handler with a recorded ssh, and with the outdater of another thread.

use palisade_pacemaker::Environment;

use super::*;
use crate::testing::{Machine, call};

const SECTIONS: [&str; 7] = ["on", "alice", "10.0.0.1", "on", "bob", "10.0.0.2", "10.1.0.2"];

fn run(machine: &Machine, vars: &[(&str, &str)], args: &[&str]) -> Outcome {
    let environment = Environment::from_vars(vars.iter().copied());
    let config = machine.dir.path().join("outdater.toml").display().to_string();
    let args = [&["--config", config.as_str()], args].concat();
    outdate(&call("outdate-peer.sh", &args, environment), &machine.host)
}

/// An ssh whose answer depends on the address.
fn ssh(machine: &Machine, first: &str, second: &str) {
    machine.program("ssh", &format!("case $6 in 10.0.0.2) {first};; *) {second};; esac"));
}

#[test]
fn the_words_for_ssh_are_those_of_the_specification() {
    let machine = Machine::new();
    machine.program("ssh", "exit 0");
    let vars = [("DRBD_RESOURCE", "r 0;x"), ("DRBD_PEER", "bob")];
    assert_eq!(run(&machine, &vars, &SECTIONS[..6]), Outcome::PeerFenced);
    let call = "ssh -o BatchMode=yes -o ConnectTimeout=3 -- 10.0.0.2 drbdadm outdate 'r 0;x'";
    assert_eq!(machine.calls(), [call]);
}

/// Faults of the reference script: order, time limit, prompts (above), a default resource.
#[test]
fn weakness_1_18_outdate_peer() {
    let vars = [("DRBD_RESOURCE", "r0")];
    let machine = Machine::new();
    for (first, second) in [("exit 17", "exit 0"), ("exit 0", "exit 17")] {
        ssh(&machine, first, second);
        assert_eq!(run(&machine, &vars, &SECTIONS), Outcome::PeerPrimary);
    }
    let away = "echo 'ssh: connect to host x port 22: No route to host' >&2; exit 255";
    for (first, second) in [(away, "exit 0"), ("exit 0", away)] {
        ssh(&machine, first, second);
        assert_eq!(run(&machine, &vars, &SECTIONS), Outcome::PeerFenced);
    }
    ssh(&machine, away, away);
    assert_eq!(run(&machine, &vars, &SECTIONS), Outcome::PeerUnreachable);
    ssh(&machine, "exec sleep infinity", "exec sleep infinity");
    assert_eq!(run(&machine, &vars, &[&["--timeout", "1"], &SECTIONS[..]].concat()), Outcome::Undecided);
    assert_eq!(run(&machine, &[], &SECTIONS), Outcome::Usage);
}

#[test]
fn the_timeout_option_sets_the_deadline() {
    let machine = Machine::new();
    machine.program("ssh", "exit 0");
    let args = [&["--timeout", "3600"], &SECTIONS[..6]].concat();
    assert_eq!(run(&machine, &[("DRBD_RESOURCE", "r0")], &args), Outcome::PeerFenced);
    // The connection gets half of the time that is left.
    let line = machine.calls().concat();
    let seconds = line.split(' ').find_map(|word| word.strip_prefix("ConnectTimeout=")).unwrap();
    assert!((1500..=1800).contains(&seconds.parse::<u32>().unwrap()), "{line}");
}

#[test]
fn a_peer_that_lives_and_did_nothing_is_not_unreachable() {
    let machine = Machine::new();
    let away = "echo 'ssh: connect to host x port 22: No route to host' >&2; exit 255";
    for alive in ["echo 'Permission denied (publickey).' >&2; exit 255", "exit 11", "exit 127"] {
        ssh(&machine, alive, away);
        assert_eq!(run(&machine, &[("DRBD_RESOURCE", "r0")], &SECTIONS), Outcome::Undecided, "{alive}");
    }
}

#[test]
fn three_nodes_under_nine_ask_the_lost_one() {
    let machine = Machine::new();
    machine.program("ssh", "exit 0");
    let vars = [
        ("DRBD_RESOURCE", "r0"),
        ("DRBD_MY_NODE_ID", "0"),
        ("DRBD_PEER_NODE_ID", "2"),
        ("DRBD_NODE_ID_1", "bob"),
        ("DRBD_NODE_ID_2", "charlie"),
    ];
    let args = ["on", "alice", "1.1.1.1", "on", "bob", "1.1.1.2", "on", "charlie", "1.1.1.3"];
    assert_eq!(run(&machine, &vars, &args), Outcome::PeerFenced);
    assert!(machine.calls().len() == 1 && machine.calls()[0].contains(" 1.1.1.3 "), "{:?}", machine.calls());
}

#[test]
fn wrong_calls_end_with_10() {
    let machine = Machine::new();
    let vars = [("DRBD_RESOURCE", "r0")];
    for args in [&SECTIONS[..3], &SECTIONS[3..], &[], &["--via", "pigeon"]] {
        assert_eq!(run(&machine, &vars, args), Outcome::Usage, "{args:?}");
    }
    let bad = [("DRBD_RESOURCE", "--force")];
    assert_eq!(run(&machine, &bad, &SECTIONS), Outcome::Usage);
    assert!(machine.calls().is_empty());
}

#[test]
fn without_a_configuration_or_secret_no_outdater_is_asked() {
    let machine = Machine::new();
    let vars = [("DRBD_RESOURCE", "r0")];
    assert_eq!(run(&machine, &vars, &[&["--via", "outdater"], &SECTIONS[..]].concat()), Outcome::Undecided);
    let write = |text| std::fs::write(machine.dir.path().join("outdater.toml"), text).unwrap();
    write("secret-file = '/nonexistent'\n");
    assert_eq!(run(&machine, &vars, &SECTIONS), Outcome::Undecided);
    write("secret-file = 7\n");
    assert_eq!(run(&machine, &vars, &SECTIONS), Outcome::Undecided);
    // Asked for by name, ssh needs no configuration.
    machine.program("ssh", "exit 5");
    assert_eq!(run(&machine, &vars, &[&["--via", "ssh"], &SECTIONS[..]].concat()), Outcome::PeerInconsistent);
}
