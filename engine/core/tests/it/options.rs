//! What single options change. Each test fails if the core takes the option and acts by its default.

use crate::harness::{Cluster, DISK, Slow, V, W, id, net};
use palisade_core::auth::DigestAlg;
use palisade_core::config::{
    AfterSb, DiskConfig, NetConfig, PeerDeviceConfig, QuorumOption, RateConfig, ReadBalancing, ResourceConfig,
};
use palisade_core::io::{Backing, BlockOp, Command};
use palisade_metadata::{Bitmap, Geometry, Kind, Layout, Superblock, Version};
use palisade_wire::Packet;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Connected, UpToDate and idle, with these options on both sides; what was sent before is forgotten.
fn pair(resource: &ResourceConfig, net: &NetConfig) -> Cluster {
    let mut c = Cluster::formed(2);
    for i in 0..2 {
        c.ok(i, Command::SetResource(resource.clone()));
        c.ok(i, Command::SetNet { peer: id(1 - i as u8), net: Box::new(net.clone()) });
    }
    c.advance(SECOND * 2);
    c.sent.clear();
    c
}

fn sent(c: &Cluster, which: impl Fn(&Packet) -> bool) -> usize {
    c.sent.iter().filter(|s| which(&s.packet)).count()
}

fn peer_acks(c: &Cluster) -> usize {
    sent(c, |p| matches!(p, Packet::PeerAck(_)))
}

#[test]
fn replicas_hear_which_of_them_have_a_write() {
    let rare = ResourceConfig { peer_ack_delay: SECOND * 10, ..ResourceConfig::default() };
    let mut c = pair(&rare, &net());
    c.write(0, 0, 1 << 20, 1);
    c.advance(SECOND * 9);
    assert_eq!(peer_acks(&c), 0, "peer-ack-delay has not passed");
    c.advance(SECOND * 2);
    assert_eq!(peer_acks(&c), 1);

    let mut c = pair(&ResourceConfig { peer_ack_window_sectors: 2048, ..rare }, &net());
    c.write(0, 0, 1 << 20, 1);
    c.advance(SECOND);
    assert_eq!(peer_acks(&c), 1, "peer-ack-window is full");
}

#[test]
fn a_full_epoch_ends() {
    let mut c = pair(&ResourceConfig::default(), &NetConfig { max_epoch_size: 10, ..net() });
    for n in 0..35 {
        c.write(0, n * 8, 4096, 1);
    }
    assert_eq!(sent(&c, |p| matches!(p, Packet::Barrier(_))), 3);
}

#[test]
fn a_peer_that_finishes_no_write_is_dropped_after_ko_count_times_timeout() {
    let mut c = pair(&ResourceConfig::default(), &NetConfig { ko_count: 2, timeout: SECOND * 2, ..net() });
    c.slow(1, Slow::Write);
    c.lose(|_, _, p| matches!(p, Packet::ConnectionFeatures(_)));
    c.submit_write(0, 0, 1);
    c.advance(Duration::from_millis(3900));
    assert!(c.connected(0, 1));
    // An open epoch may last a second before the peer owes an answer.
    c.advance(Duration::from_millis(1200));
    assert!(!c.connected(0, 1));

    let mut c = pair(&ResourceConfig::default(), &NetConfig { ko_count: 0, ..net() });
    c.slow(1, Slow::Write);
    c.submit_write(0, 0, 1);
    c.advance(SECOND * 600);
    assert!(c.connected(0, 1), "0 waits for ever");
}

#[test]
fn a_peer_that_gives_no_sign_of_life_is_lost_after_ping_timeout() {
    let options = NetConfig { ping_int: SECOND * 2, ping_timeout: SECOND * 3, ..net() };
    let mut c = pair(&ResourceConfig::default(), &options);
    // The first time of the new length begins with an answer.
    c.advance(SECOND * 11);
    c.lose(|_, _, _| true);
    c.advance(Duration::from_millis(2900));
    assert!(c.connected(0, 1));
    c.advance(Duration::from_millis(2200));
    assert!(!c.connected(0, 1), "asked within two seconds, and an answer takes three at most");
}

#[test]
fn who_gets_no_vote_gives_up_after_twopc_timeout() {
    let options = ResourceConfig { twopc_timeout: SECOND * 5, ..ResourceConfig::default() };
    let mut c = pair(&options, &net());
    c.lose(|_, _, p| matches!(p, Packet::TwopcYes(_)));
    let demotion = c.begin(0, Command::Demote { force: false });
    c.advance(SECOND * 9);
    assert!(c.answer(0, demotion).is_none());
    c.advance(SECOND * 15);
    assert!(matches!(c.answer(0, demotion), Some(Err(_))));
}

/// How often a node asks the others within ten seconds while one of them is busy with another change.
fn tries(twopc_retry_timeout: Duration) -> usize {
    let mut c = Cluster::formed(3);
    c.ok(0, Command::SetResource(ResourceConfig { twopc_retry_timeout, ..ResourceConfig::default() }));
    c.hold(|from, to, p| (from, to) == (2, 1) && matches!(p, Packet::TwopcCommit(_)));
    c.begin(2, Command::Disconnect { peer: id(0), force: false });
    c.sent.clear();
    c.begin(0, Command::Demote { force: false });
    c.advance(SECOND * 10);
    sent(&c, |p| matches!(p, Packet::TwopcPrepare(_)))
}

#[test]
fn a_node_tries_again_as_often_as_it_may() {
    let (often, rarely) = (tries(Duration::from_millis(100)), tries(SECOND * 5));
    assert!(often > rarely, "{often} times and {rarely} times");
}

#[test]
fn a_reader_has_auto_promote_timeout_to_go() {
    let options = ResourceConfig { auto_promote_timeout: SECOND * 5, ..ResourceConfig::default() };
    let mut c = pair(&options, &net());
    c.ok(0, Command::Demote { force: false });
    c.readers(1, 1);
    let promotion = c.begin(0, Command::Promote { force: false });
    c.advance(SECOND * 4);
    assert!(c.answer(0, promotion).is_none());
    c.advance(SECOND * 10);
    assert!(matches!(c.answer(0, promotion), Some(Err(_))));
}

/// Two disks went on apart, and only their histories have a generation in common.
#[test]
fn the_policies_for_a_split_brain_may_be_for_every_one() {
    for always_asbp in [false, true] {
        let mut c = pair(&ResourceConfig::default(), &net());
        c.cut_link(0, 1);
        c.ok(1, Command::Promote { force: false });
        c.write(0, 0, 4096, 1);
        c.write(1, 64, 65536, 2);
        for i in 0..2 {
            c.crash(i);
            c.edit_superblock(i, |sb| sb.history[0] = std::mem::take(&mut sb.peers[1 - i].bitmap_uuid));
        }
        c.net = NetConfig { always_asbp, after_sb_0pri: AfterSb::DiscardLeastChanges, ..net() };
        c.heal();
        c.start(0);
        c.start(1);
        c.advance(SECOND * 5);
        assert_eq!(c.connected(0, 1), always_asbp);
    }
}

#[test]
fn damaged_data_are_no_write() {
    let mut c = pair(&ResourceConfig::default(), &net());
    let checked = NetConfig { integrity_alg: Some(DigestAlg::Crc32c), ..net() };
    for i in 0..2 {
        c.ok(i, Command::SetNet { peer: id(1 - i as u8), net: Box::new(checked.clone()) });
    }
    c.hold(|_, _, p| matches!(p, Packet::Data(_)));
    c.submit_write(0, 0, 1);
    c.tamper(|data| *data = vec![2; data.len()].into());
    c.deliver();
    assert_ne!(c.byte(1, 0), 2);
    c.assert_heals();
    assert_eq!(c.byte(1, 0), 1);
}

#[test]
fn bitmaps_travel_as_configured() {
    for use_rle in [true, false] {
        let mut c = pair(&ResourceConfig::default(), &NetConfig { use_rle, ..net() });
        c.cut_link(0, 1);
        c.write(0, 0, 1 << 20, 1);
        c.heal();
        c.assert_heals();
        assert_eq!(sent(&c, |p| matches!(p, Packet::CompressedBitmap(_))) > 0, use_rle);
    }
}

#[test]
fn a_disk_that_keeps_what_it_has_is_not_flushed() {
    let mut c = pair(&ResourceConfig::default(), &net());
    c.ok(1, Command::SetDisk { vnr: V, disk: DiskConfig { disk_flushes: false, ..DiskConfig::default() } });
    c.slow(1, Slow::Flush);
    c.write(0, 0, 4096, 1);
    c.io(0, BlockOp::Flush);
    assert_eq!(c.held(), 0);
}

#[test]
fn a_volume_uses_no_more_of_its_disk_than_it_is_told() {
    let mut c = pair(&ResourceConfig::default(), &net());
    c.ok(0, Command::NewVolume { vnr: W, minor: 1 });
    c.attach_volume(0, W, DiskConfig { size_sectors: 2048, ..DiskConfig::default() });
    let size = |c: &Cluster| c.nodes[0].core.status().devices.iter().find(|d| d.vnr == W).unwrap().size_kib;
    assert_eq!(size(&c), 1024);
}

/// Disks that do not promise zeroes, such as thin volumes of LVM.
#[test]
fn discards_reach_disks_without_a_promise_if_they_may() {
    let mut c = pair(&ResourceConfig::default(), &net());
    c.ok(0, Command::NewVolume { vnr: W, minor: 1 });
    let layout = Layout::compute(Kind::Internal, DISK, None, Geometry::new(3)).unwrap();
    let backing = Backing {
        superblock: Superblock::fresh(Version::V09, &layout),
        bitmap: Bitmap::new(3, 0, 4096).unwrap(),
        layout,
        logical_block_size: 512,
        physical_block_size: 4096,
        discard_granularity: 4096,
        discard_zeroes: false,
        newer: None,
    };
    c.ok(0, Command::Attach { vnr: W, backing: Box::new(backing), disk: DiskConfig::default() });
    for discard_zeroes_if_aligned in [true, false] {
        let disk = DiskConfig { discard_zeroes_if_aligned, ..DiskConfig::default() };
        c.ok(0, Command::SetDisk { vnr: W, disk });
        assert_eq!(c.nodes[0].core.limits(W).discard, discard_zeroes_if_aligned);
    }
}

#[test]
fn a_peer_that_is_not_to_be_read_from_is_not_asked() {
    for allow_remote_read in [true, false] {
        let mut c = pair(&ResourceConfig::default(), &NetConfig { allow_remote_read, ..net() });
        let disk = DiskConfig { read_balancing: ReadBalancing::PreferRemote, ..DiskConfig::default() };
        c.ok(0, Command::SetDisk { vnr: V, disk });
        c.read(0, 0);
        assert_eq!(sent(&c, |p| matches!(p, Packet::DataRequest(_))) == 1, allow_remote_read);
    }
}

// ----- resync -----

/// Node 1 is to get 12 MiB from node 0, whose disk reads nothing if it is stuck.
fn resyncing(rate: RateConfig, net: &NetConfig, is_stuck: bool) -> Cluster {
    resyncing_with(engines(), &PeerDeviceConfig { rate, ..PeerDeviceConfig::default() }, net, is_stuck)
}

/// The same between nodes that take each other for kernels, so that DRBD's controller sets the pace.
fn controlled(rate: RateConfig, net: &NetConfig, is_stuck: bool) -> Cluster {
    let opts = PeerDeviceConfig { rate, ..PeerDeviceConfig::default() };
    resyncing_with(Cluster::speaking_84(), &opts, &NetConfig { auth: None, ..net.clone() }, is_stuck)
}

fn engines() -> Cluster {
    Cluster::new(2, QuorumOption::Off)
}

fn resyncing_with(mut c: Cluster, opts: &PeerDeviceConfig, net: &NetConfig, is_stuck: bool) -> Cluster {
    c.wait_connected();
    for i in 0..2 {
        let peer = id(1 - i as u8);
        c.ok(i, Command::SetNet { peer, net: Box::new(net.clone()) });
        c.ok(i, Command::SetPeerDevice { vnr: V, peer, opts: opts.clone() });
    }
    if is_stuck {
        c.slow(0, Slow::Read);
    }
    c.ok(0, Command::Promote { force: true });
    c
}

/// Sectors that a resync asks for before anything comes.
fn on_their_way(fill_target: u32, max_buffers: u32) -> u32 {
    let rate = RateConfig { fill_target, max_rate: 0, ..RateConfig::default() };
    let mut c = controlled(rate, &NetConfig { max_buffers, ..net() }, true);
    c.advance(SECOND * 5);
    let asked = |p: &Packet| if let Packet::RsDataRequest(r) = p { r.blksize / 512 } else { 0 };
    c.sent.iter().map(|s| asked(&s.packet)).sum()
}

#[test]
fn a_resync_keeps_on_its_way_what_it_may() {
    assert!(on_their_way(4000, 2048) >= 4000, "c-fill-target");
    assert!(on_their_way(4000, 64) < 4000, "max-buffers");
}

/// KiB that a resync has left to do after some time.
fn left(rate: RateConfig, time: Duration) -> u64 {
    let mut c = resyncing(rate, &net(), false);
    c.advance(time);
    c.oos(1, 0)
}

#[test]
fn a_resync_is_never_faster_than_its_maximum() {
    let left = |max_rate: u32| left(RateConfig { max_rate, ..RateConfig::default() }, SECOND * 5);
    assert_eq!(left(0), 0, "no maximum");
    assert!(left(500) > 6000, "{} KiB are left after five seconds", left(500));
}

#[test]
fn a_default_maximum_counts_only_if_it_is_set() {
    let left = |max_rate_is_set| {
        let mut c = resyncing_with(
            engines(),
            &PeerDeviceConfig { max_rate_is_set, ..PeerDeviceConfig::default() },
            &net(),
            false,
        );
        c.advance(Duration::from_millis(10));
        c.oos(1, 0)
    };
    assert_eq!(left(false), 0);
    assert!(left(true) >= 1024, "100 MiB/s allow 10 MiB in a turn");
}

#[test]
fn a_source_reads_one_block_at_a_time_while_its_application_reads() {
    let reads_in_flight = |application_reads| {
        let mut c = resyncing(RateConfig::default(), &net(), true);
        c.advance(Duration::from_millis(10));
        // Each answer doubles the window.
        for _ in 0..3 {
            if application_reads {
                c.submit(0, BlockOp::Read { sector: 20_000, len: 512 });
            }
            c.release_up_to(c.held());
        }
        let held = c.held();
        c.release();
        c.wait("the resync", Cluster::all_up_to_date);
        held
    };
    assert!(reads_in_flight(false) > 1);
    assert_eq!(reads_in_flight(true), 1);
}

#[test]
fn a_resync_that_may_delay_its_data_more_asks_for_more() {
    let left = |delay_target: u32| {
        let rate = RateConfig { fill_target: 0, delay_target, max_rate: 0, ..RateConfig::default() };
        let mut c = controlled(rate, &net(), false);
        c.advance(Duration::from_millis(100));
        c.oos(1, 0)
    };
    assert!(left(1) > left(100), "{} and {} KiB are left", left(1), left(100));
}

#[test]
fn tuning_for_a_kernel_does_not_slow_engines_down() {
    let left_after_six_trips = |rate| {
        let mut c = resyncing(rate, &net(), true);
        c.advance(Duration::from_millis(10));
        (0..6).for_each(|_| c.release_up_to(c.held()));
        c.oos(1, 0)
    };
    let default = RateConfig::default();
    for tuned in [
        RateConfig { max_rate: 4 << 20, ..default },
        RateConfig { resync_rate: 300 << 10, ..default },
        RateConfig { fill_target: 2048, min_rate: 0, ..default },
    ] {
        assert_eq!(left_after_six_trips(tuned), left_after_six_trips(default), "{tuned:?}");
    }
}
