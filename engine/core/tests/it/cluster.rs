//! What a cluster does when nothing goes wrong but the things a test asks for.

use crate::harness::{Cluster, V, id};
use palisade_core::config::QuorumOption;
use palisade_core::io::{BlockOp, BlockResult, Command};
use palisade_core::status::WaitsFor;
use palisade_wire::Packet;
use palisade_wire::enums::{ConnState, DiskState, Role};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

#[test]
fn two_nodes_form_and_replicate() {
    let mut c = Cluster::formed(2);
    c.write(0, 0, 4096, 0xaa);
    c.write(0, 8192, 65536, 0xbb);
    assert_eq!(c.io(0, BlockOp::Flush), BlockResult::Done);
    c.assert_equal();
    assert_eq!(c.oos(0, 1), 0);
    c.ok(0, Command::Demote { force: false });
    c.ok(1, Command::Promote { force: false });
    c.write(1, 16, 512, 0xcc);
    c.assert_equal();
    assert_eq!(c.nodes[0].core.state().peer_role(id(1)), Role::Primary);
}

/// Each sign of life wakes two processes, of which a node can have hundreds.
#[test]
fn of_two_idle_nodes_only_one_asks_for_a_sign_of_life() {
    let mut c = Cluster::formed(3);
    let asked = Rc::new(RefCell::new(BTreeMap::new()));
    let seen = Rc::clone(&asked);
    c.lose(move |from, to, packet| {
        if matches!(packet, Packet::Ping) {
            *seen.borrow_mut().entry((from, to)).or_insert(0) += 1;
        }
        false
    });
    c.advance(Duration::from_secs(100));
    assert_eq!(*asked.borrow(), BTreeMap::from([((0, 1), 10), ((0, 2), 10), ((1, 2), 10)]));
}

#[test]
fn skip_initial_sync() {
    let mut c = Cluster::new(2, QuorumOption::Off);
    c.ok(0, Command::NewCurrentUuid { vnr: V, clear_bitmap: true, force_resync: false });
    c.wait("uptodate", Cluster::all_up_to_date);
    assert_eq!(c.oos(0, 1) + c.oos(1, 0), 0);
}

#[test]
fn a_node_that_was_away_gets_exactly_what_it_missed() {
    let mut c = Cluster::formed(3);
    c.write(0, 0, 4096, 1);
    // Its epoch ends: node 2 is known to have it for good.
    c.advance(Duration::from_millis(100));
    c.cut_link(0, 2);
    c.cut_link(1, 2);
    c.advance(Duration::from_secs(2));
    c.write(0, 80, 4096, 2);
    c.write(0, 8000, 8192, 3);
    assert_eq!(c.oos(0, 2), 12);
    c.advance(Duration::from_secs(1));
    assert_eq!(c.oos(1, 2), 12);
    c.heal();
    c.wait("resync", Cluster::all_up_to_date);
    c.assert_equal();
    c.advance(Duration::from_secs(2));
    for (i, p) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        assert_eq!(c.oos(i, p), 0, "{i} towards {p}");
    }
}

#[test]
fn the_survivors_of_a_lost_primary_go_on() {
    let mut c = Cluster::formed(3);
    c.write(0, 0, 4096, 1);
    c.cut_link(0, 1);
    c.cut_link(0, 2);
    c.wait("survivors", |c| c.disk(1) == DiskState::UpToDate && c.disk(2) == DiskState::UpToDate);
    c.ok(1, Command::Promote { force: false });
    c.write(1, 800, 4096, 7);
    assert_eq!(c.nodes[1].core.state().cstate(id(2)), ConnState::Connected);
    // The old Primary gives up and comes back as target.
    c.ok(0, Command::Demote { force: false });
    c.heal();
    c.wait("back", Cluster::all_up_to_date);
    c.assert_equal();
}

/// A node that was cut off takes its peers for connected until a ping goes unanswered. Whoever removes a fencing constraint
/// must not believe that.
#[test]
fn who_asks_for_the_peers_hears_of_a_loss_that_was_not_noticed() {
    let mut c = Cluster::formed(2);
    c.ok(1, Command::AskPeers);
    assert!(c.connected(1, 0));
    c.lose(|_, _, _| true);
    c.ok(1, Command::AskPeers);
    assert!(!c.connected(1, 0));
    c.lose_nothing();
    c.wait("back", Cluster::all_up_to_date);
    c.ok(1, Command::AskPeers);
}

/// A kernel answers pings that arrive together with a single ack.
#[test]
fn only_one_ping_to_a_kernel_is_in_flight() {
    let mut c = Cluster::speaking_84();
    c.wait_connected();
    c.hold(|from, _, packet| from == 0 && matches!(packet, Packet::Ping));
    let questions = [(); 3].map(|()| c.begin(0, Command::AskPeers));
    assert_eq!(c.held_packets(), 1);
    c.deliver();
    for question in questions {
        assert!(matches!(c.answer(0, question), Some(Ok(()))));
    }
}

#[test]
fn quorum_majority_stops_the_minority() {
    let mut c = Cluster::formed_with_quorum();
    c.write(0, 0, 4096, 1);
    c.cut_link(0, 1);
    c.write(0, 0, 4096, 2);
    c.cut_link(0, 2);
    c.advance(Duration::from_secs(1));
    assert!(c.nodes[0].core.state().susp_quorum);
    c.ok(1, Command::Promote { force: false });
    c.write(1, 8, 4096, 3);
}

#[test]
fn detach_and_attach_resync_what_was_missed() {
    let mut c = Cluster::formed(2);
    c.ok(1, Command::Detach { vnr: V, force: false });
    c.wait("diskless", |c| c.disk(1) == DiskState::Diskless);
    c.write(0, 160, 4096, 9);
    c.attach(1);
    c.wait("attached", Cluster::all_up_to_date);
    c.assert_equal();
}

#[test]
fn invalidate_resyncs_everything() {
    let mut c = Cluster::formed(2);
    c.write(0, 160, 4096, 9);
    c.ok(1, Command::Invalidate { vnr: V, from: None, reset_bitmap: true });
    c.wait("resync", Cluster::all_up_to_date);
    c.assert_equal();
}

#[test]
fn invalidate_on_a_primary_says_to_demote_it() {
    let mut c = Cluster::formed(2);
    let refused = c.admin(0, Command::Invalidate { vnr: V, from: None, reset_bitmap: true }).unwrap_err();
    assert_eq!(refused.code, -6);
    assert!(refused.info.iter().any(|line| line.contains("Demote it first")), "{refused:?}");
}

#[test]
fn split_brain_is_refused_and_resolved_by_discarding() {
    let mut c = Cluster::formed(2);
    c.ok(0, Command::Demote { force: false });
    c.cut_link(0, 1);
    for i in 0..2 {
        c.ok(i, Command::Promote { force: false });
        c.write(i, 8 * i as u64, 4096, 1 + i as u8);
        c.ok(i, Command::Demote { force: false });
    }
    c.heal();
    c.wait("standalone", |c| {
        (0..2).all(|i| c.nodes[i].core.state().cstate(id(1 - i as u8)) == ConnState::StandAlone)
    });
    c.ok(1, Command::Connect { peer: id(0), discard_my_data: true, tentative: false });
    c.ok(0, Command::Connect { peer: id(1), discard_my_data: false, tentative: false });
    c.wait("resolved", Cluster::all_up_to_date);
    c.assert_equal();
}

#[test]
fn down_takes_everything_apart() {
    let mut c = Cluster::formed(3);
    c.ok(0, Command::Demote { force: false });
    for i in 0..3 {
        c.ok(i, Command::Down);
        assert_eq!(c.disk(i), DiskState::Diskless);
    }
}

#[test]
fn a_refused_down_is_answered() {
    let mut c = Cluster::formed(2);
    c.write(0, 160, 4096, 9);
    c.ok(0, Command::Detach { vnr: V, force: false });
    c.wait("diskless", |c| c.disk(0) == DiskState::Diskless);
    // The last data of a diskless Primary.
    let refused = c.admin(1, Command::Down).unwrap_err();
    assert_eq!(refused.code, -10, "{refused}");
    assert!(refused.info.contains(&"failed to disconnect".to_owned()), "{refused:?}");
    assert!(c.connected(1, 0) && c.disk(1) == DiskState::UpToDate);
    assert_eq!(c.read(0, 160), 9);
    c.ok(0, Command::Demote { force: false });
    c.ok(1, Command::Down);
    assert_eq!(c.disk(1), DiskState::Diskless);
}

/// udev and LVM read every device for a moment, also that of a node without a disk.
#[test]
fn leaving_the_last_data_waits_for_a_reader_that_may_go() {
    let detach = || Command::Detach { vnr: V, force: false };
    for (node, command) in [(1, Command::Down), (1, detach()), (0, Command::Down)] {
        let mut c = Cluster::formed(2);
        c.ok(0, Command::Demote { force: false });
        c.ok(0, detach());
        c.wait("diskless", |c| c.disk(0) == DiskState::Diskless);
        c.readers(0, 1);
        assert!(c.admin(node, command.clone()).is_err(), "the reader stays");
        c.readers(0, 0);

        c.readers(0, 1);
        let request = c.begin(node, command);
        c.advance(Duration::from_secs(1));
        assert_eq!(c.answer(node, request), None);
        c.readers(0, 0);
        c.advance(Duration::from_secs(5));
        assert_eq!(c.answer(node, request), Some(Ok(())));
    }
}

#[test]
fn what_peers_lack_is_told_in_runs() {
    let mut c = Cluster::formed(2);
    c.cut_link(0, 1);
    c.advance(Duration::from_secs(2));
    c.write(0, 1600, 8192, 1);
    let core = &c.nodes[0].core;
    assert_eq!(core.out_of_sync(V, None, 0..4096, 9), [(1600, false), (16, true), (2480, false)]);
    assert_eq!(core.out_of_sync(V, None, 0..4096, 2), [(1600, false), (16, true)]);
    assert_eq!(core.out_of_sync(V, None, 1604..1700, 9), [(12, true), (84, false)]);
}

#[test]
fn writes_lost_with_the_quorum_are_issued_again() {
    let mut c = Cluster::formed_with_quorum();
    c.write(0, 0, 4096, 1);
    // Sent into a dead cable on both links: nobody else gets it.
    c.lose(|from, to, _| from == 0 || to == 0);
    let lost = c.submit_write(0, 64, 5);
    c.cut_link(0, 1);
    c.cut_link(0, 2);
    c.lose_nothing();
    c.advance(Duration::from_secs(2));
    assert_eq!(c.result(0, lost), None, "completed without quorum");
    c.heal();
    c.wait("uptodate", Cluster::all_up_to_date);
    assert_eq!(c.result(0, lost), Some(&BlockResult::Done));
    c.assert_equal();
    assert_eq!(c.byte(1, 64), 5);
}

/// DRBD 9.2 loses an answer that comes while it still forwards the question.
#[test]
pub(crate) fn an_answer_that_was_lost_is_given_again() {
    let mut c = Cluster::formed(3);
    c.cut_link(0, 2);
    c.wait("node 2 is outdated", |c| c.disk(2) == DiskState::Outdated);
    let lost = std::cell::Cell::new(false);
    c.lose(move |from, _, p| from == 2 && matches!(p, Packet::TwopcYes(_)) && !lost.replace(true));
    let demotion = c.begin(0, Command::Demote { force: false });
    c.advance(Duration::from_secs(3));
    assert_eq!(c.answer(0, demotion), Some(Ok(())));
}

/// A node that cannot be promoted names the peer that it waits for.
#[test]
fn an_outdated_node_waits_for_the_peer_that_may_be_newer() {
    let mut c = Cluster::formed(2);
    c.cut_link(0, 1);
    c.advance(Duration::from_secs(2));
    c.ok(1, Command::Outdate(V));
    let waits_for = |c: &Cluster| c.nodes[1].core.status().connections[0].waits_for;
    assert_eq!(waits_for(&c), Some(WaitsFor::PeerData));
    c.heal();
    assert_eq!(waits_for(&c), None);
}

/// The refusal travels on another stream than the data that one side compares.
#[test]
fn both_sides_call_the_handler_for_a_split_brain() {
    let mut c = Cluster::formed(2);
    c.ok(0, Command::Demote { force: false });
    c.cut_link(0, 1);
    for i in 0..2 {
        c.ok(i, Command::Promote { force: false });
        c.write(i, 8 * i as u64, 4096, 1 + i as u8);
        c.ok(i, Command::Demote { force: false });
    }
    c.hold(|from, _, p| from == 1 && matches!(p, Packet::Sizes(_) | Packet::Uuids110(_) | Packet::State(_)));
    c.mend(0, 1);
    assert!(c.held_packets() > 0);
    c.deliver();
    c.wait("standalone", |c| {
        (0..2).all(|i| c.nodes[i].core.state().cstate(id(1 - i as u8)) == ConnState::StandAlone)
    });
    for node in &c.nodes {
        assert!(node.handlers.contains(&"split-brain"), "{:?}", node.handlers);
    }
}

/// After the loss of a Primary no disk is current for a moment. A reader that waited for that loss may ask again.
#[test]
fn a_read_that_comes_too_early_after_a_lost_primary_is_no_error() {
    let mut c = Cluster::formed_with_quorum();
    c.hold(|_, _, packet| matches!(packet, Packet::TwopcPrepare(_) | Packet::State(_)));
    c.crash(0);
    c.settle();
    assert_eq!((c.disk(1), c.disk(2)), (DiskState::Consistent, DiskState::Consistent));
    c.readers(1, 1);
    assert_eq!(c.io(1, BlockOp::Read { sector: 0, len: 4096 }), BlockResult::NotPrimary);
    c.deliver();
    c.wait("the disks are current", |c| c.disk(1) == DiskState::UpToDate);
    c.read(1, 0);
}

/// Node 1 gives up its connect to node 2 for that of node 0, and node 2 forwards the request only afterwards.
#[test]
fn a_late_connect_request_does_not_end_a_newer_connection() {
    let mut c = Cluster::new(3, QuorumOption::Off);
    c.cut_links(&[(0, 1), (1, 2)]);
    c.advance(Duration::from_secs(2));
    c.hold(|from, to, packet| {
        (from, to) == (1, 2) && matches!(packet, Packet::TwopcPrepare(_) | Packet::TwopcAbort(_))
    });
    c.mend(1, 2);
    c.wait("the request", |c| c.held_packets() > 0);
    c.mend(0, 1);
    c.wait("the newer connection", |c| c.connected(0, 1) && c.connected(1, 0));
    c.lose(|from, to, packet| {
        assert!(from + to != 1 || !matches!(packet, Packet::ConnectionFeatures(_)), "they reconnected");
        false
    });
    c.deliver();
    c.wait_connected();
}
