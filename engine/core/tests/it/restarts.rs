//! Only one node at a time may restart its engine.

use crate::harness::{Cluster, id};
use palisade_core::io::Command;
use palisade_wire::Packet;
use std::time::Duration;

fn may_restart(c: &mut Cluster, node: usize) -> bool {
    c.ok(node, Command::PlanRestart(true));
    c.ok(node, Command::AskPeers);
    let is_allowed = c.nodes[node].core.may_restart();
    c.ok(node, Command::PlanRestart(is_allowed));
    c.settle();
    is_allowed
}

#[test]
fn two_plans_that_cross_are_not_both_allowed() {
    let mut c = Cluster::formed(3);
    c.hold(|_, _, packet| matches!(packet, Packet::Restart(_) | Packet::Ping));
    let questions = [1, 2].map(|node| {
        c.ok(node, Command::PlanRestart(true));
        (node, c.begin(node, Command::AskPeers))
    });
    c.deliver();
    for (node, question) in questions {
        assert!(matches!(c.answer(node, question), Some(Ok(()))));
        assert!(!c.nodes[node].core.may_restart());
        c.ok(node, Command::PlanRestart(false));
    }
    c.settle();
    assert!(may_restart(&mut c, 2));
    assert!(!may_restart(&mut c, 1));
}

#[test]
fn a_restart_lasts_until_the_node_has_reached_every_peer() {
    let mut c = Cluster::formed(3);
    assert!(may_restart(&mut c, 1));
    c.cut_link(0, 1);
    c.crash(1);
    c.start(1);
    c.wait("the other Secondary", |c| c.connected(2, 1) && !c.nodes[2].core.is_restarting(id(1)));
    assert!(!may_restart(&mut c, 2));
    c.heal();
    c.wait("the Primary", Cluster::all_up_to_date);
    assert!(may_restart(&mut c, 2));
}

#[test]
fn a_node_that_does_not_return_holds_nobody_up() {
    let mut c = Cluster::formed(3);
    assert!(may_restart(&mut c, 1));
    c.crash(1);
    assert!(!may_restart(&mut c, 0));
    c.advance(Duration::from_secs(31));
    assert!(may_restart(&mut c, 0));
}
