//! What a follower of the events sees, and in which order.

use crate::harness::{Cluster, V, id};
use palisade_core::io::{Command, Event};
use palisade_wire::enums::{ConnState, DiskState};

/// Three Secondaries; node 2 reaches only node 1.
fn chain() -> Cluster {
    let mut c = Cluster::formed(3);
    c.ok(0, Command::Demote { force: false });
    c.ok(2, Command::Disconnect { peer: id(0), force: false });
    c
}

/// `may_promote` depends on it.
#[test]
fn a_primary_beyond_a_neighbour_is_an_event() {
    let mut c = chain();
    c.ok(2, Command::Detach { vnr: V, force: false });
    c.nodes[2].events.clear();
    c.ok(0, Command::Promote { force: false });
    assert!(c.nodes[2].events.contains(&Event::PeerDevice(id(1), V)));
}

#[test]
fn a_replica_that_misses_the_primary_is_outdated_before_it_is_connected() {
    let mut c = chain();
    c.ok(2, Command::Disconnect { peer: id(1), force: false });
    c.ok(0, Command::Promote { force: false });
    c.nodes[2].states.clear();
    c.ok(2, Command::Connect { peer: id(1), discard_my_data: false, tentative: false });
    c.wait("connected", |c| c.connected(2, 1));
    let connected = c.nodes[2].states.iter().find(|s| s.connected(id(1))).unwrap();
    assert_eq!(connected.disk(V), DiskState::Outdated);
}

#[test]
fn a_forced_disconnect_is_a_network_failure_for_the_peer() {
    let mut c = Cluster::formed(2);
    c.ok(0, Command::Disconnect { peer: id(1), force: true });
    assert!(c.nodes[1].states.iter().any(|s| s.cstate(id(0)) == ConnState::NetworkFailure));
}
