//! The dialogue with a peer of DRBD 8.4. Both ends are cores that take the other for one, so each test also shows that
//! what this side sends is what it would accept. The real peer is in `ocf-tests/vmlab/test-peer84`.

use crate::harness::{Cluster, Slow, V, id};
use palisade_core::auth::DigestAlg;
use palisade_core::io::{BlockOp, BlockResult, Command, Stream};
use palisade_wire::enums::{DiskState, ReplState, Role};
use palisade_wire::{Cmd, Packet};
use std::time::Duration;

fn formed() -> Cluster {
    let mut c = Cluster::speaking_84();
    c.wait_connected();
    c.ok(0, Command::Promote { force: true });
    c.wait("initial sync", Cluster::all_up_to_date);
    c.assert_equal();
    c
}

/// Only what 8.4 knows was sent.
fn assert_dialect(c: &Cluster) {
    let ctx = palisade_wire::DecodeCtx {
        apv: 101,
        features: palisade_wire::Features::V84,
        ..palisade_wire::DecodeCtx::initial()
    };
    for s in &c.sent {
        let cmd = s.packet.cmd();
        assert!(cmd.is_agreed(&ctx) || cmd == Cmd::ConnectionFeatures, "{cmd} was sent");
    }
}

#[test]
fn initial_sync_and_writes() {
    let mut c = formed();
    for i in 0..20 {
        c.write(0, i * 16, 4096, i as u8);
    }
    c.assert_heals();
    assert!(c.sent.iter().any(|s| matches!(s.packet, Packet::SyncUuid(_))));
    assert_dialect(&c);
}

#[test]
fn roles_change_by_request() {
    let mut c = formed();
    assert!(c.admin(1, Command::Promote { force: false }).is_err(), "two Primaries");
    c.ok(0, Command::Demote { force: false });
    c.ok(1, Command::Promote { force: false });
    assert_eq!(c.nodes[0].core.state().peer_role(id(1)), Role::Primary);
    c.write(1, 0, 4096, 7);
    c.assert_heals();
    assert_dialect(&c);
}

/// The kernel takes any answer but yes for a refusal. udev reads a device for a moment whenever it changes.
#[test]
fn a_request_waits_for_a_reader_that_may_go() {
    let mut c = formed();
    c.ok(0, Command::Demote { force: false });
    c.readers(0, 1);
    let promotion = c.begin(1, Command::Promote { force: false });
    c.advance(Duration::from_secs(1));
    assert_eq!(c.answer(1, promotion), None);
    c.readers(0, 0);
    c.advance(Duration::from_secs(1));
    assert_eq!(c.answer(1, promotion), Some(Ok(())));
    let asked = c.sent.iter().filter(|s| s.from == 1 && matches!(s.packet, Packet::ConnStChgReq(_)));
    assert_eq!(asked.count(), 1);

    c.ok(1, Command::Demote { force: false });
    c.readers(0, 1);
    assert!(c.admin(1, Command::Promote { force: false }).is_err(), "it reads on");

    c.readers(0, 0);
    let promotion = c.begin(1, Command::Promote { force: false });
    c.advance(Duration::from_millis(100));
    assert_eq!(c.answer(1, promotion), Some(Ok(())), "the refused request is over");
}

#[test]
fn only_what_was_missed_is_resynced() {
    let mut c = formed();
    for primary in [0, 1] {
        c.ok(1 - primary, Command::Demote { force: false });
        c.ok(primary, Command::Promote { force: false });
        c.cut_link(0, 1);
        c.write(primary, 800, 4096, 9);
        c.sent.clear();
        c.heal();
        c.assert_heals();
        let moved: usize =
            c.sent.iter().filter(|s| matches!(s.packet, Packet::RsDataReply(_))).map(|s| s.data.len()).sum();
        assert_eq!(moved, 4096);
    }
}

/// The kernel's P_STATE comes before the bitmaps, and none when the resync is over.
#[test]
fn a_source_that_does_not_tell_of_the_end_is_not_given_up() {
    let mut c = formed();
    c.cut_link(0, 1);
    c.write(0, 800, 4096, 9);
    let connected = ReplState::Established.as_u8()..;
    c.lose(move |from, _, p| {
        let Packet::State(w) = p else { return false };
        from == 0 && connected.contains(&w.conn()) && w.conn() != ReplState::WFBitMapS.as_u8()
    });
    c.heal();
    c.wait("the resync", |c| c.disk(1) == DiskState::UpToDate && c.repl(1, 0) == ReplState::Established);
    c.sent.clear();
    c.advance(Duration::from_secs(30));
    assert!(!c.sent.iter().any(|s| matches!(s.packet, Packet::ConnectionFeatures(_))), "they connected anew");
}

#[test]
fn either_disconnects() {
    let mut c = formed();
    for leaves in [0u8, 1] {
        c.ok(leaves as usize, Command::Disconnect { peer: id(1 - leaves), force: false });
        c.write(0, 160, 4096, 3 + leaves);
        c.ok(
            leaves as usize,
            Command::Connect { peer: id(1 - leaves), discard_my_data: false, tentative: false },
        );
        c.assert_heals();
    }
    assert_dialect(&c);
}

#[test]
fn a_resync_goes_on_after_an_interruption() {
    let mut c = formed();
    c.cut_link(0, 1);
    for i in 0..64 {
        c.write(0, i * 64, 4096, 5);
    }
    // The first answer is lost with the link.
    c.hold(|_, _, p| matches!(p, Packet::RsDataReply(_)));
    c.mend(0, 1);
    c.wait("resync", |c| c.held_packets() > 0);
    assert_eq!(c.repl(1, 0), ReplState::SyncTarget);
    c.break_link(0, 1);
    c.deliver();
    c.assert_heals();
}

#[test]
fn the_sync_uuid_is_lost() {
    let mut c = formed();
    c.cut_link(0, 1);
    c.write(0, 64, 4096, 5);
    c.hold(|_, _, p| matches!(p, Packet::SyncUuid(_)));
    c.mend(0, 1);
    c.wait("sync UUID", |c| c.held_packets() > 0);
    c.break_link(0, 1);
    c.sent.clear();
    c.deliver();
    c.assert_heals();
    let moved: usize =
        c.sent.iter().filter(|s| matches!(s.packet, Packet::RsDataReply(_))).map(|s| s.data.len()).sum();
    assert_eq!(moved, 4096, "the bitmap still counts");
}

#[test]
fn a_split_brain_is_never_merged() {
    let mut c = formed();
    c.cut_link(0, 1);
    c.write(0, 0, 4096, 1);
    c.ok(1, Command::Promote { force: true });
    c.write(1, 0, 4096, 2);
    c.heal();
    c.advance(Duration::from_secs(20));
    assert!(!c.connected(0, 1) && !c.connected(1, 0));
    assert_eq!((c.byte(0, 0), c.byte(1, 0)), (1, 2));
    // The administrator decides.
    c.ok(1, Command::Demote { force: false });
    for (i, discard_my_data) in [(0u8, false), (1, true)] {
        let peer = id(1 - i);
        c.ok(i as usize, Command::Disconnect { peer, force: false });
        c.ok(i as usize, Command::Connect { peer, discard_my_data, tentative: false });
    }
    c.assert_heals();
    assert_eq!(c.byte(1, 0), 1);
}

#[test]
fn crashes() {
    for dies in [0, 1] {
        let mut c = formed();
        c.write(0, 0, 4096, 1);
        c.crash(dies);
        if dies == 1 {
            c.write(0, 160, 4096, 2);
        }
        c.start(dies);
        c.assert_heals();
        if dies == 0 {
            // The survivor goes on alone, and the crashed Primary follows it.
            c.crash(0);
            c.ok(1, Command::Promote { force: true });
            c.start(0);
            c.assert_heals();
            c.write(1, 320, 4096, 3);
            c.assert_heals();
        }
    }
}

#[test]
fn detach_and_attach() {
    let mut c = formed();
    for i in [1, 0] {
        c.ok(i, Command::Detach { vnr: V, force: false });
        c.wait("detached", |c| c.disk(i) == DiskState::Diskless);
        c.write(0, 240, 4096, 6 + i as u8);
        assert_eq!(c.read(0, 240), 6 + i as u8);
        c.attach(i);
        c.assert_heals();
    }
    assert_dialect(&c);
}

#[test]
fn everything_is_resynced_on_demand() {
    let mut c = formed();
    c.ok(0, Command::Demote { force: false });
    for i in [0u8, 1] {
        c.ok(i as usize, Command::Invalidate { vnr: V, from: None, reset_bitmap: true });
        c.assert_heals();
        c.ok(i as usize, Command::InvalidateRemote { vnr: V, peer: id(1 - i), reset_bitmap: true });
        c.assert_heals();
    }
}

/// 8.4 waits for the digest of every block it asks about.
#[test]
fn a_verify_meets_a_write() {
    let mut c = Cluster::speaking_84_with(|net| net.verify_alg = Some(DigestAlg::Crc32c));
    c.wait_connected();
    c.ok(0, Command::Promote { force: true });
    c.wait("initial sync", Cluster::all_up_to_date);
    c.slow(0, Slow::Write);
    let write = c.submit_write(0, 800, 7);
    c.sent.clear();
    c.ok(1, Command::Verify { vnr: V, peer: id(0), start: None, stop: None });
    c.advance(Duration::from_secs(3));
    assert_eq!(c.repl(1, 0), ReplState::VerifyS, "one block is being written");
    c.release();
    assert_eq!(c.completion(0, write), BlockResult::Done);
    c.wait("end of the verify", |c| c.repl(1, 0) == ReplState::Established);
    assert!(!c.sent.iter().any(|s| matches!(s.packet, Packet::RsCancel(_))));
    assert_eq!((c.oos(0, 1), c.oos(1, 0)), (0, 0));
    c.assert_heals();
}

/// 8.4 does not ask twice for a block in one resync.
#[test]
fn a_paused_source_cancels_nothing() {
    let mut c = formed();
    c.cut_link(0, 1);
    for i in 0..40 {
        c.write(0, i * 64, 4096, 5);
    }
    c.slow(0, Slow::Read);
    c.mend(0, 1);
    c.wait("requests", |c| c.held() > 0);
    c.sent.clear();
    c.ok(0, Command::PauseSync { vnr: V, peer: id(1) });
    c.release();
    c.advance(Duration::from_secs(1));
    c.ok(0, Command::ResumeSync { vnr: V, peer: id(1) });
    c.assert_heals();
    assert!(!c.sent.iter().any(|s| matches!(s.packet, Packet::RsCancel(_))));
}

/// The writer of 8.4 sends no peer-acks: the replica's activity log must not fill up.
#[test]
fn the_journal_of_a_replica_is_given_back() {
    let mut c = formed();
    for round in 0..4 {
        for extent in 0..3 {
            c.write(0, extent * 7000 + round * 8, 4096, 1);
        }
        let flush = c.io(0, BlockOp::Flush);
        assert_eq!(flush, BlockResult::Done);
    }
    c.crash(0);
    c.ok(1, Command::Promote { force: true });
    c.write(1, 0, 4096, 2);
}

#[test]
fn two_nodes_only() {
    let mut c = formed();
    let spec = palisade_core::io::PeerSpec {
        id: id(2),
        name: "n2".into(),
        net: crate::harness::net(),
        diskful: true,
    };
    let refused = c.admin(0, Command::NewPeer(spec.clone())).unwrap_err();
    assert!(refused.to_string().contains("8.4"), "{refused}");
    c.ok(0, Command::Disconnect { peer: id(1), force: false });
    c.ok(0, Command::NewPeer(spec));
    c.ok(0, Command::Connect { peer: id(1), discard_my_data: false, tentative: false });
    c.advance(Duration::from_secs(5));
    assert!(!c.connected(0, 1) && !c.linked(0, 1));
}

/// 8.4 knows the agreed version first, pings, and takes an answer with the header of another version for garbage.
#[test]
fn a_ping_that_comes_before_the_agreed_version_is_answered_after_it() {
    let mut c = formed();
    c.hold(|from, _, _| from == 0);
    c.break_link(0, 1);
    c.wait("a new connection", |c| c.held_packets() > 0);
    let before = c.sent.len();
    let count = |c: &Cluster, from: u8, cmd: Cmd| {
        c.sent[before..].iter().filter(|s| s.from == from && s.packet.cmd() == cmd).count()
    };
    c.inject(0, 1, Stream::Control, Packet::Ping);
    assert_eq!(count(&c, 1, Cmd::PingAck), 0);
    c.deliver();
    c.wait_connected();
    assert_eq!(count(&c, 1, Cmd::PingAck), count(&c, 0, Cmd::Ping) + 1);
    c.assert_heals();
}

/// 8.4 may have been without its disk when the write arrived, and never say so.
#[test]
fn a_peer_that_refuses_a_write_is_outdated() {
    let mut c = formed();
    c.slow(1, Slow::Write);
    let write = c.submit_write(0, 0, 7);
    c.lose(|from, _, packet| from == 1 && matches!(packet, Packet::State(_)));
    c.fail_held();
    assert_eq!(c.completion(0, write), BlockResult::Done);
    assert!(c.nodes[0].core.state().pdsk(id(1), V) < DiskState::UpToDate);
}
