//! Only one node at a time may restart its engine, and none that the Primary needs.

use crate::harness::{Cluster, Slow, V, id};
use palisade_core::io::Command;
use palisade_core::tables::refusal::Refusal;
use palisade_wire::Packet;
use std::time::Duration;

fn is_told_to_wait(c: &mut Cluster, node: usize) -> bool {
    c.admin(node, Command::PlanRestart).is_err_and(|e| e.code == Refusal::ConcurrentChange.code())
}

#[test]
fn two_plans_that_cross_are_not_both_granted() {
    let mut c = Cluster::formed(3);
    c.hold(|_, _, packet| matches!(packet, Packet::Restart(_)));
    let plans = [1, 2].map(|node| (node, c.begin(node, Command::PlanRestart)));
    c.deliver();
    for (node, plan) in plans {
        assert!(matches!(c.answer(node, plan), Some(Err(_))));
    }
    c.ok(2, Command::PlanRestart);
    assert!(is_told_to_wait(&mut c, 1));
    c.ok(2, Command::CancelRestart);
    c.ok(1, Command::PlanRestart);
}

#[test]
fn a_restart_lasts_until_the_node_has_reached_every_peer() {
    let mut c = Cluster::formed(3);
    c.ok(1, Command::PlanRestart);
    c.cut_link(0, 1);
    c.crash(1);
    c.start(1);
    // With nothing to catch up on, only the Primary knows that the restart is not over.
    c.ok(1, Command::Detach { vnr: V, force: false });
    c.wait("the other Secondary", |c| c.connected(2, 1) && !c.nodes[2].core.is_restarting(id(1)));
    assert!(is_told_to_wait(&mut c, 2));
    c.heal();
    c.wait("the Primary", |c| !c.nodes[0].core.is_restarting(id(1)) && c.connected(0, 1));
    c.ok(2, Command::PlanRestart);
}

#[test]
fn a_restart_lasts_until_the_node_has_caught_up() {
    let mut c = Cluster::formed(3);
    c.ok(1, Command::PlanRestart);
    c.crash(1);
    c.wait("the loss", |c| !c.connected(0, 1));
    c.write(0, 0, 4096, 7);
    c.hold(|_, _, packet| matches!(packet, Packet::RsDataReply(_)));
    c.start(1);
    c.wait("the resync", |c| c.held_packets() > 0 && c.connected(0, 1) && c.connected(2, 1));
    assert!(is_told_to_wait(&mut c, 2));
    c.deliver();
    c.wait("its end", Cluster::all_up_to_date);
    c.ok(2, Command::PlanRestart);
}

#[test]
fn a_node_that_does_not_return_holds_nobody_up() {
    let mut c = Cluster::formed(3);
    c.ok(1, Command::PlanRestart);
    c.crash(1);
    assert!(is_told_to_wait(&mut c, 0));
    c.advance(Duration::from_secs(31));
    c.ok(0, Command::PlanRestart);
}

#[test]
fn a_primary_that_has_lost_a_peer_unnoticed_keeps_the_other() {
    let mut c = Cluster::formed_with_quorum();
    c.lose(|from, to, _| from != 1 && to != 1);
    let refusal = c.admin(1, Command::PlanRestart).unwrap_err();
    assert!(refusal.info.concat().contains("depends on this node"), "{refusal}");
    c.lose_nothing();
    c.wait("the lost peer", |c| c.connected(0, 2) && c.all_up_to_date());
    c.ok(1, Command::PlanRestart);
}

#[test]
fn a_primary_that_has_quiesced_returns_without_a_resync() {
    for quiesces in [false, true] {
        let mut c = Cluster::formed_with_quorum();
        c.write(0, 0, 4096, 1);
        if quiesces {
            c.ok(0, Command::Quiesce);
        }
        c.crash(0);
        c.hold(|_, _, packet| matches!(packet, Packet::RsDataReply(_)));
        c.start(0);
        c.advance(Duration::from_secs(2));
        assert_eq!(c.all_up_to_date(), quiesces);
        c.deliver();
        c.assert_heals();
    }
}

#[test]
fn quiescing_holds_new_writes_and_waits_for_earlier_ones() {
    for (node, slow) in [(0, Slow::Write), (0, Slow::Meta), (1, Slow::Write), (1, Slow::Flush)] {
        let mut c = Cluster::formed_with_quorum();
        c.write(0, 0, 4096, 1);
        c.slow(node, slow);
        c.submit_write(0, 8, 2);
        let quiesce = c.begin(0, Command::Quiesce);
        let late = c.submit_write(0, 16, 3);
        assert!(c.answer(0, quiesce).is_none(), "{slow:?}");
        // The engine may end at any step.
        c.crash(0);
        c.release();
        c.start(0);
        c.assert_heals();
        assert_eq!((c.result(0, late), c.byte(1, 0), c.byte(1, 16)), (None, 1, 0));
    }
}

#[test]
fn a_peer_that_stops_while_connecting_does_not_hold_up_a_takeover() {
    let mut c = Cluster::formed_with_quorum();
    c.crash(0);
    c.cut_link(0, 2);
    c.hold(|from, to, packet| (from, to) == (1, 0) && matches!(packet, Packet::TwopcYes(_)));
    c.start(0);
    c.ok(0, Command::ExpectTakeover(true));
    c.advance(Duration::from_millis(500));
    assert!(c.linked(0, 1) && !c.connected(0, 1));
    c.hold(|from, _, _| from == 1);
    c.mend(0, 2);
    c.advance(Duration::from_secs(4));
    assert!(c.connected(0, 2));
}
