//! What a disk keeps track of, changed while it is attached (`al-extents`, `al-updates`, `bitmap`).

use crate::harness::{Cluster, EXTENT, Slow, V, id, net};
use palisade_core::config::{DiskConfig, QuorumOption};
use palisade_core::io::{BlockResult, Command, PeerSpec};
use palisade_metadata::{DeviceFlags, PeerFlags};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn set(c: &mut Cluster, disk: DiskConfig) {
    c.ok(0, Command::SetDisk { vnr: V, disk });
}

fn logs(c: &Cluster) -> bool {
    !c.superblock(0).unwrap().flags.contains(DeviceFlags::AL_DISABLED)
}

#[test]
fn a_log_that_begins_counts_once_earlier_writes_have_ended() {
    let mut c = Cluster::formed(2);
    set(&mut c, DiskConfig { al_updates: false, ..DiskConfig::default() });
    assert!(!logs(&c));
    c.slow(0, Slow::Write);
    let unlogged = c.submit_write(0, EXTENT, 3);
    set(&mut c, DiskConfig::default());
    let logged = c.submit_write(0, 0, 4);
    c.advance(SECOND);
    assert!(!logs(&c), "a crash has to resync what no log names");
    c.release();
    c.advance(SECOND);
    assert_eq!([unlogged, logged].map(|w| c.result(0, w).cloned()), [const { Some(BlockResult::Done) }; 2]);
    assert!(logs(&c));
    c.assert_equal();
}

/// The bitmap in memory alone knows what a peer that is away lacks of the writes without a log.
#[test]
fn a_log_that_begins_forgets_nothing_that_was_written_before() {
    let mut c = Cluster::formed(2);
    set(&mut c, DiskConfig { al_updates: false, ..DiskConfig::default() });
    c.cut_link(0, 1);
    c.write(0, EXTENT, 4096, 7);
    set(&mut c, DiskConfig::default());
    c.advance(SECOND);
    assert!(logs(&c));
    c.crash(0);
    c.start(0);
    assert!(c.oos(0, 1) >= 4, "the peer lacks a block");
    c.heal();
    c.assert_heals();
    assert_eq!(c.byte(1, EXTENT), 7);
}

#[test]
fn a_log_that_ends_is_written_until_the_superblock_says_so() {
    let mut c = Cluster::formed(2);
    c.slow(0, Slow::Meta);
    set(&mut c, DiskConfig { al_updates: false, ..DiskConfig::default() });
    let write = c.submit_write(0, EXTENT, 3);
    c.advance(SECOND);
    assert_eq!(c.result(0, write), None, "neither a log nor a superblock would tell of it after a crash");
    c.release();
    assert_eq!(c.completion(0, write), BlockResult::Done);
    assert!(!logs(&c));
    // The writes that were on the way at a crash may be on one disk only.
    c.crash(0);
    c.cut_link(0, 1);
    c.start(0);
    let kib = c.superblock(0).unwrap().effective_size_sectors / 2;
    assert_eq!(c.oos(0, 1), kib, "without a log everything is resynced");
    c.heal();
    c.assert_heals();
}

#[test]
fn a_log_gets_fewer_extents_under_load() {
    let mut c = Cluster::formed(2);
    for k in 0..3 {
        c.write(0, EXTENT * k, 4096, 1);
    }
    let slots = |c: &Cluster| c.superblock(0).unwrap().al_nr_extents;
    assert_eq!(slots(&c), 1237);
    c.slow(0, Slow::Write);
    let held = c.submit_write(0, 0, 2);
    set(&mut c, DiskConfig { al_extents: 67, ..DiskConfig::default() });
    c.release();
    assert_eq!(c.completion(0, held), BlockResult::Done);
    c.advance(SECOND);
    assert_eq!(slots(&c), 67);
    // The log still names what a crash leaves behind.
    c.slow(1, Slow::Write);
    c.submit_write(0, EXTENT, 9);
    c.crash(0);
    c.release();
    c.start(0);
    c.assert_heals();
}

#[test]
fn a_disk_alone_needs_no_bitmap_and_a_peer_gets_everything() {
    let mut c = Cluster::new(2, QuorumOption::Off);
    for i in 0..2 {
        c.ok(i, Command::Disconnect { peer: id(1 - i as u8), force: true });
    }
    c.ok(0, Command::DelPeer(id(1)));
    c.ok(0, Command::Detach { vnr: V, force: false });
    let alone = DiskConfig { bitmap: false, ..DiskConfig::default() };
    c.attach_with(0, alone.clone());
    c.ok(0, Command::Promote { force: true });
    c.write(0, 0, 65536, 5);
    let superblock = c.superblock(0).unwrap();
    assert!(!logs(&c));
    assert!(superblock.peers.iter().all(|p| p.slot().is_none() && p.flags.contains(PeerFlags::FULL_SYNC)));

    // After a crash nobody remembers what was written, whatever the options say.
    c.crash(0);
    c.ok(0, Command::NewVolume { vnr: V, minor: 0 });
    c.attach(0);
    c.ok(0, Command::Promote { force: true });
    c.ok(0, Command::Demote { force: false });
    c.ok(0, Command::Detach { vnr: V, force: false });
    c.attach_with(0, alone);
    c.ok(0, Command::Promote { force: false });
    c.write(0, EXTENT, 4096, 6);

    let peer = PeerSpec { id: id(1), name: "n1".into(), net: net(), diskful: true };
    c.ok(0, Command::NewPeer(peer));
    let kib = c.superblock(0).unwrap().effective_size_sectors / 2;
    assert_eq!(c.oos(0, 1), kib, "nobody knows what the peer lacks");
    for i in 0..2 {
        let peer = id(1 - i as u8);
        c.ok(i, Command::Connect { peer, discard_my_data: false, tentative: false });
    }
    c.assert_heals();
    assert!(logs(&c));
    assert_eq!((c.byte(1, 0), c.byte(1, EXTENT)), (5, 6));
}

/// A replacement with the first generation then gets only what was ever written.
#[test]
fn the_slot_of_a_forgotten_peer_counts_from_day_0() {
    let mut c = Cluster::formed(2);
    c.write(0, 0, 4096, 7);
    c.ok(0, Command::Disconnect { peer: id(1), force: false });
    c.ok(0, Command::DelPeer(id(1)));
    c.ok(0, Command::ForgetPeer(id(1)));
    let spec = palisade_core::io::PeerSpec {
        id: id(1),
        name: "new".into(),
        net: crate::harness::net(),
        diskful: true,
    };
    c.ok(0, Command::NewPeer(spec));
    assert_eq!(c.oos(0, 1), 4);
}
