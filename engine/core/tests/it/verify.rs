//! Online verify, checksum-based resync and the rate of a resync (`spec/state-machine.md` §11.3, §11.4, §12.2).

use crate::harness::{Cluster, EXTENT, Slow, V, id, net};
use palisade_core::auth::DigestAlg;
use palisade_core::config::{NetConfig, PeerDeviceConfig, QuorumOption, RateConfig};
use palisade_core::io::{BlockOp, BlockResult, Command, Stream};
use palisade_wire::enums::{ConnState, DiskState, ReplState};
use palisade_wire::{Packet, PeersInSync};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Every node with these options towards every other.
fn options(c: &mut Cluster, net: &NetConfig) {
    c.net = net.clone();
    for i in 0..c.nodes.len() {
        for p in (0..c.nodes.len()).filter(|p| *p != i) {
            c.ok(i, Command::SetNet { peer: id(p as u8), net: Box::new(net.clone()) });
        }
    }
}

fn verifying() -> NetConfig {
    NetConfig { verify_alg: Some(DigestAlg::Crc32c), ..net() }
}

fn verify(peer: u8, start: Option<u64>, stop: Option<u64>) -> Command {
    Command::Verify { vnr: V, peer: id(peer), start, stop }
}

/// Connected, UpToDate, with content and a verify-alg.
fn filled(n: u8) -> Cluster {
    let mut c = Cluster::formed(n);
    options(&mut c, &verifying());
    c.write(0, 0, 1 << 20, 7);
    c.advance(SECOND);
    c
}

/// Changes a block behind the engine's back.
fn damage(c: &mut Cluster, i: usize, sector: usize) {
    c.nodes[i].data[sector * 512] ^= 0xff;
}

fn ends(c: &mut Cluster) {
    c.wait("the end of the verify", |c| {
        (0..c.nodes.len()).all(|i| {
            (0..c.nodes.len() as u8).all(|p| !matches!(c.repl(i, p), ReplState::VerifyS | ReplState::VerifyT))
        })
    });
}

fn heard(c: &Cluster, i: usize) -> usize {
    c.nodes[i].handlers.iter().filter(|h| **h == "out-of-sync").count()
}

#[test]
fn engines_compare_large_ranges_and_only_the_blocks_of_a_range_that_differs() {
    let mut c = filled(2);
    let questions = |c: &mut Cluster| {
        c.sent.clear();
        c.ok(0, verify(1, Some(0), None));
        ends(c);
        c.sent.iter().filter(|s| matches!(s.packet, Packet::OvRequest(_) | Packet::OvDagtagReq(_))).count()
    };
    let blocks = c.nodes[0].data.len() / 4096;
    let when_equal = questions(&mut c);
    assert!(when_equal <= blocks / 32, "{when_equal} questions about {blocks} blocks");
    damage(&mut c, 1, 40);
    assert!((when_equal + 1..blocks / 8).contains(&questions(&mut c)));
    assert_eq!((c.oos(0, 1), c.oos(1, 0)), (4, 4));
}

#[test]
fn a_verify_finds_what_was_damaged_and_a_reconnect_repairs_exactly_that() {
    for asks in [0, 1] {
        let mut c = filled(2);
        c.ok(asks, verify(1 - asks as u8, None, None));
        ends(&mut c);
        for (i, repl) in [(asks, ReplState::VerifyS), (1 - asks, ReplState::VerifyT)] {
            assert!(c.nodes[i].states.iter().any(|s| s.repl(id(1 - i as u8), V) == repl));
        }
        assert_eq!((c.oos(0, 1), c.oos(1, 0), heard(&c, 0), heard(&c, 1)), (0, 0, 0, 0), "equal replicas");

        for sector in [40, 800, 808, 3200] {
            damage(&mut c, 1, sector);
        }
        c.ok(asks, verify(1 - asks as u8, None, None));
        ends(&mut c);
        assert_eq!((c.oos(0, 1), c.oos(1, 0), heard(&c, 0), heard(&c, 1)), (16, 16, 1, 1));
        // Nothing happens by itself: whose copy is right is not known.
        c.advance(SECOND * 60);
        assert_eq!((c.oos(0, 1), c.oos(1, 0)), (16, 16));

        c.sent.clear();
        c.ok(1, Command::Disconnect { peer: id(0), force: false });
        c.ok(1, Command::Connect { peer: id(0), discard_my_data: false, tentative: false });
        c.assert_heals();
        let sent: usize =
            c.sent.iter().filter(|s| matches!(s.packet, Packet::RsDataReply(_))).map(|s| s.data.len()).sum();
        assert_eq!(sent, 16 << 10);
    }
}

/// A write that is on one side already and not yet on the other is no difference, wherever the verify is.
#[test]
fn writes_meanwhile_are_no_differences() {
    for (asks, slow_node, slow) in [
        (0, 0, Slow::Read),
        (0, 1, Slow::Read),
        (0, 0, Slow::Digest),
        (0, 1, Slow::Digest),
        (1, 0, Slow::Read),
        (1, 1, Slow::Read),
        (1, 0, Slow::Digest),
        (1, 1, Slow::Digest),
        (0, 0, Slow::Write),
        (0, 1, Slow::Write),
        (1, 0, Slow::Write),
        (1, 1, Slow::Write),
    ] {
        let mut c = filled(2);
        c.slow(slow_node, slow);
        let early = c.submit_write(0, 8, 1);
        c.begin(asks, verify(1 - asks as u8, None, Some(4096)));
        c.advance(Duration::from_millis(150));
        let late: Vec<u64> = (0..20).map(|k| c.submit_write(0, k * 8, 100 + k as u8)).collect();
        c.advance(Duration::from_millis(50));
        c.release();
        for w in late.into_iter().chain([early]) {
            assert_eq!(c.completion(0, w), BlockResult::Done);
        }
        ends(&mut c);
        assert_eq!((c.oos(0, 1), c.oos(1, 0)), (0, 0), "{asks} asks, {slow:?} of {slow_node} is slow");
        c.assert_equal();
    }
}

#[test]
fn refusals() {
    let mut c = Cluster::formed(2);
    let code = |c: &mut Cluster, command| c.admin(0, command).unwrap_err().code;
    assert_eq!(code(&mut c, verify(1, None, None)), -14, "no verify-alg");
    assert_eq!(code(&mut c, verify(7, None, None)), 171);
    options(&mut c, &verifying());
    assert_eq!(code(&mut c, verify(1, Some(u64::MAX), None)), 162, "beyond the end");
    assert_eq!(code(&mut c, verify(1, Some(900), Some(100))), 162, "the stop is before the start");
    c.slow(1, Slow::Read);
    c.ok(0, verify(1, None, Some(u64::MAX)));
    assert_eq!(code(&mut c, verify(1, None, None)), -8);
    let other = NetConfig { verify_alg: Some(DigestAlg::Md5), ..net() };
    assert_eq!(code(&mut c, Command::SetNet { peer: id(1), net: Box::new(other.clone()) }), 149);
    c.release();
    ends(&mut c);
    c.ok(0, Command::Disconnect { peer: id(1), force: false });
    assert_eq!(code(&mut c, verify(1, None, None)), -15);
    // The peer has another one: they connect, and do not verify.
    c.ok(0, Command::SetNet { peer: id(1), net: Box::new(other) });
    c.ok(0, Command::Connect { peer: id(1), discard_my_data: false, tentative: false });
    c.wait_connected();
    assert_eq!(code(&mut c, verify(1, None, None)), -14);
    // Changed while connected, both have it.
    c.ok(0, Command::SetNet { peer: id(1), net: Box::new(verifying()) });
    c.ok(0, verify(1, None, None));
    ends(&mut c);
}

#[test]
fn a_part_of_the_device_and_where_the_last_one_stopped() {
    let mut c = filled(2);
    for sector in [40, 2400, 5000] {
        damage(&mut c, 1, sector);
    }
    c.ok(1, verify(0, Some(2050), Some(4096)));
    ends(&mut c);
    assert_eq!((c.oos(0, 1), c.oos(1, 0)), (4, 4), "only what is in between");
    assert_eq!(c.admin(1, verify(0, None, Some(100))).unwrap_err().code, 162, "before where it would resume");
    // Goes on there, and is interrupted.
    c.slow(0, Slow::Digest);
    c.begin(1, verify(0, None, None));
    c.advance(SECOND);
    assert_eq!(c.repl(1, 0), ReplState::VerifyS);
    c.break_link(0, 1);
    c.settle();
    c.release();
    c.wait_connected();
    // The differences of before are resynced now; the next verify goes on where this one was.
    c.wait("equal again", |c| c.oos(0, 1) == 0 && c.all_up_to_date());
    c.ok(1, verify(0, None, None));
    ends(&mut c);
    assert_eq!((c.oos(0, 1), c.oos(1, 0)), (4, 4), "the block behind the stop, not the first one");
    // At the end of the device it begins anew; a running one can be stopped.
    c.slow(0, Slow::Digest);
    c.ok(1, verify(0, None, None));
    c.advance(SECOND);
    c.ok(1, verify(0, None, Some(0)));
    c.release();
    ends(&mut c);
    assert_eq!(c.oos(1, 0), 8, "the first block was on its way");
}

#[test]
fn a_verify_ends_with_the_link_the_disk_or_when_the_peer_becomes_inconsistent() {
    let stuck = || {
        let mut c = filled(3);
        damage(&mut c, 1, 0);
        c.ok(0, verify(1, None, Some(8)));
        ends(&mut c);
        c.slow(1, Slow::Digest);
        c.ok(0, verify(1, None, None));
        c.advance(SECOND);
        c
    };
    let mut c = stuck();
    c.ok(0, Command::Disconnect { peer: id(1), force: false });
    assert_eq!(c.repl(0, 1), ReplState::Off);
    c.release();
    c.advance(SECOND);

    let mut c = stuck();
    c.begin(1, Command::Detach { vnr: V, force: false });
    c.release();
    c.wait("detached", |c| c.disk(1) == DiskState::Diskless);
    ends(&mut c);

    let mut c = stuck();
    c.begin(1, Command::Invalidate { vnr: V, from: Some(id(2)), reset_bitmap: true });
    ends(&mut c);
    c.release();
    c.assert_heals();
}

#[test]
fn a_verify_that_ends_between_two_questions_is_not_complete() {
    let mut c = filled(3);
    set_rate(&mut c, Some(RateConfig { plan_ahead: 0, resync_rate: 100, ..RateConfig::default() }));
    c.ok(0, verify(1, None, None));
    c.advance(SECOND);
    c.ok(1, Command::Invalidate { vnr: V, from: Some(id(2)), reset_bitmap: true });
    ends(&mut c);
    for node in &c.nodes[..2] {
        let last = node.core.status().connections[0].peer_devices[0].last_verify;
        assert!(!last.unwrap().complete);
    }
}

/// A third node, equal to both by its own bitmap, says that an area is in sync everywhere: it has not seen the
/// difference.
#[test]
pub(crate) fn what_was_found_is_not_cleared_by_hearsay() {
    let mut c = filled(3);
    damage(&mut c, 1, 40);
    c.ok(0, verify(1, None, None));
    ends(&mut c);
    assert_eq!((c.oos(0, 1), c.oos(1, 0)), (4, 4));
    let size = (EXTENT * 512) as u32;
    for to in [0, 1] {
        c.inject(2, to, Stream::Control, Packet::PeersInSync(PeersInSync { sector: 0, mask: 7, size }));
    }
    assert_eq!((c.oos(0, 1), c.oos(1, 0)), (4, 4));
    c.cut_link(0, 1);
    c.heal();
    c.assert_heals();
}

// ----- checksums -----

fn checksums() -> NetConfig {
    NetConfig { csums_alg: Some(DigestAlg::Sha1), ..net() }
}

/// Node 1 was away while node 0 wrote 1 MiB, of which only one block has other data than before.
fn mostly_equal(net: &NetConfig) -> Cluster {
    let mut c = Cluster::formed(2);
    options(&mut c, net);
    c.write(0, 0, 1 << 20, 7);
    c.cut_link(0, 1);
    c.write(0, 0, 1 << 20, 7);
    c.write(0, 800, 4096, 8);
    c.sent.clear();
    c
}

fn transferred(c: &Cluster) -> usize {
    c.sent.iter().filter(|s| matches!(s.packet, Packet::RsDataReply(_))).map(|s| s.data.len()).sum()
}

#[test]
fn equal_blocks_are_not_transferred() {
    let mut c = mostly_equal(&checksums());
    c.heal();
    c.assert_heals();
    assert_eq!(transferred(&c), 64 << 10, "the piece with the block that differs");
    let status = c.nodes[1].core.status();
    assert_eq!(status.connections[0].peer_devices[0].resync_equal_kib, 1024 - 64);

    let mut c = mostly_equal(&net());
    c.heal();
    c.assert_heals();
    assert_eq!(transferred(&c), 1 << 20, "without csums-alg everything is");
}

#[test]
fn csums_after_crash_only() {
    let only = NetConfig { csums_after_crash_only: true, ..checksums() };
    let mut c = mostly_equal(&only);
    c.heal();
    c.assert_heals();
    assert_eq!(transferred(&c), 1 << 20, "nobody crashed");
    c.write(0, 0, 1 << 20, 9);
    c.crash(0);
    c.sent.clear();
    c.start(0);
    c.wait("UpToDate", Cluster::all_up_to_date);
    assert!(c.sent.iter().any(|s| matches!(s.packet, Packet::RsCsumDagtagReq(_))), "a Primary crashed");
    assert_eq!(transferred(&c), 0);
    c.assert_equal();
}

/// Writes of the source reach the target while it digests its copy.
#[test]
fn writes_during_a_checksum_resync() {
    for (node, slow) in
        [(0, Slow::Read), (0, Slow::Digest), (1, Slow::Read), (1, Slow::Digest), (1, Slow::Write)]
    {
        let mut c = mostly_equal(&checksums());
        c.slow(node, slow);
        c.heal();
        let writes: Vec<u64> = (0..30).map(|k| c.submit_write(0, k * 8, 50 + k as u8)).collect();
        c.advance(Duration::from_millis(250));
        c.release();
        for w in writes {
            assert_eq!(c.completion(0, w), BlockResult::Done);
        }
        c.assert_heals();
    }
}

#[test]
fn different_csums_algs_do_not_connect() {
    let mut c = Cluster::formed(2);
    c.cut_link(0, 1);
    c.ok(0, Command::SetNet { peer: id(1), net: Box::new(checksums()) });
    c.heal();
    c.wait("StandAlone", |c| c.nodes[0].core.state().cstate(id(1)) == ConnState::StandAlone);
}

// ----- rate -----

#[test]
fn a_fixed_rate_is_kept() {
    for kib_per_s in [250, 1000, 3000] {
        let mut c = Cluster::new(2, QuorumOption::Off);
        c.wait_connected();
        set_rate(&mut c, Some(RateConfig { plan_ahead: 0, resync_rate: kib_per_s, ..RateConfig::default() }));
        c.ok(0, Command::Promote { force: true });
        c.wait("a resync", |c| c.repl(1, 0) == ReplState::SyncTarget);
        let (before, seconds) = (c.oos(1, 0), 3);
        c.advance(SECOND * seconds);
        let done = (before - c.oos(1, 0)) / u64::from(seconds);
        let want = u64::from(kib_per_s);
        assert!(done.abs_diff(want) <= want / 10, "{done} instead of {want} KiB/s");
    }
}

/// Sets the rate options on both nodes; `None` removes them.
fn set_rate(c: &mut Cluster, rate: Option<RateConfig>) {
    for i in 0..2 {
        let opts = PeerDeviceConfig {
            rate: rate.unwrap_or_default(),
            max_rate_is_set: rate.is_some(),
            min_rate_is_set: rate.is_some(),
            ..PeerDeviceConfig::default()
        };
        c.ok(i, Command::SetPeerDevice { vnr: V, peer: id(1 - i as u8), opts });
    }
}

fn limited_to(max_rate: u32) -> Option<RateConfig> {
    Some(RateConfig { max_rate, ..RateConfig::default() })
}

/// Two nodes in a full resync that has just started.
fn resyncing_at(rate: Option<RateConfig>) -> Cluster {
    let mut c = Cluster::formed(2);
    set_rate(&mut c, rate);
    c.begin(0, Command::InvalidateRemote { vnr: V, peer: id(1), reset_bitmap: true });
    c.wait("a resync", |c| c.repl(1, 0) == ReplState::SyncTarget);
    c
}

#[test]
fn a_new_limit_is_not_charged_for_what_was_copied_before() {
    for before in [None, limited_to(0)] {
        let mut c = Cluster::formed(2);
        set_rate(&mut c, before);
        c.slow(0, Slow::Read);
        c.begin(0, Command::InvalidateRemote { vnr: V, peer: id(1), reset_bitmap: true });
        c.wait("a request", |c| c.held() > 0);
        let total = c.oos(1, 0);
        while total - c.oos(1, 0) < 4096 {
            c.release_one();
        }
        set_rate(&mut c, limited_to(200));
        c.advance(SECOND);
        c.release();
        let left = c.oos(1, 0);
        c.advance(SECOND * 5);
        let done = left - c.oos(1, 0);
        assert!((800..=1200).contains(&done), "{done} of {left} KiB in 5 s after {before:?}");
    }
}

/// A request of the usual size would use up so much of the limit that the pause after it looks like a stall.
#[test]
fn a_low_limit_does_not_cause_a_reconnect() {
    let mut c = resyncing_at(limited_to(20));
    for _ in 0..6 {
        let left = c.oos(1, 0);
        c.advance(SECOND * 10);
        let done = left - c.oos(1, 0);
        assert!((160..=240).contains(&done), "{done} KiB in 10 s");
    }
}

/// Each of these rates brings less than one sector in a turn.
#[test]
fn the_lowest_rates_make_progress() {
    let initial = Some(RateConfig { resync_rate: 1, ..RateConfig::default() });
    for rate in [limited_to(1), limited_to(4), initial] {
        let mut c = resyncing_at(rate);
        let left = c.oos(1, 0);
        c.advance(SECOND * 15);
        assert!(left - c.oos(1, 0) >= 12, "{rate:?}");
    }
}

/// KiB/s of a resync while the application writes, and the KiB that are left after six seconds.
fn beside_a_writer(min_rate: u32) -> (u64, u64) {
    let mut c = Cluster::formed(2);
    set_rate(&mut c, Some(RateConfig { min_rate, ..RateConfig::default() }));
    let write = |c: &mut Cluster, k| {
        c.slow(1, Slow::Write);
        c.submit(0, BlockOp::Write { sector: 2 * EXTENT, data: vec![k; 65536].into(), fua: false });
    };
    write(&mut c, 0);
    c.begin(0, Command::InvalidateRemote { vnr: V, peer: id(1), reset_bitmap: true });
    c.wait("a resync", |c| c.repl(1, 0) == ReplState::SyncTarget);
    let before = c.oos(1, 0);
    for k in 0..60u8 {
        // One write is always on its way.
        c.advance(Duration::from_millis(100));
        c.release();
        write(&mut c, k);
    }
    c.release();
    let left = c.oos(1, 0);
    c.assert_heals();
    ((before - left) / 6, left)
}

/// The resync gets `c-min-rate` and not much more (`spec/state-machine.md` §11.3).
#[test]
fn the_application_comes_first() {
    let (done, left) = beside_a_writer(250);
    assert!((50..1000).contains(&done) && left > 0, "{done} KiB/s beside the application");
    assert_eq!(beside_a_writer(0).1, 0, "it never slows down");
}

/// What one of two replicas missed because it lost the Primary is no difference, and the verify is not in the way when
/// they settle who got further.
#[test]
fn a_primary_that_is_lost_meanwhile() {
    for asks in [1, 2] {
        let mut c = filled(3);
        let answers = 3 - asks;
        c.slow(answers, Slow::Digest);
        c.ok(asks, verify(answers as u8, None, None));
        // Node 1 gets nothing more.
        c.lose(|from, to, _| (from, to) == (0, 1));
        for k in 0..20 {
            c.submit_write(0, k * 8, 90 + k as u8);
        }
        c.advance(Duration::from_millis(100));
        c.cut_link(0, 1);
        c.release();
        ends(&mut c);
        assert_eq!((heard(&c, 1), heard(&c, 2)), (0, 0), "{asks} asks");
        c.lose_nothing();
        c.heal();
        c.assert_heals();

        c.slow(answers, Slow::Digest);
        c.ok(asks, verify(answers as u8, None, None));
        c.lose(|from, to, _| (from, to) == (0, 1));
        for k in 0..20 {
            c.submit_write(0, k * 8, 50 + k as u8);
        }
        c.lose_nothing();
        c.crash(0);
        c.release();
        c.wait("the survivors agree", |c| c.repl(1, 2) == ReplState::Established && c.oos(1, 2) == 0);
        assert!(c.nodes[1].data == c.nodes[2].data, "{asks} asks");
        assert_eq!((heard(&c, 1), heard(&c, 2)), (0, 0), "{asks} asks");
    }
}
