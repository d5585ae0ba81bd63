//! What has to wait for a disk or a peer. Each test holds that one back, and checks that the dependent step has not happened.

use super::{SECOND, demote, detach, quiet, sent_by};
use crate::harness::{Slow, V, id};
use palisade_core::config::PeerDeviceConfig;
use palisade_core::io::{BlockResult, Command};
use palisade_metadata::DeviceFlags;
use palisade_wire::Packet;
use palisade_wire::enums::DiskState;

/// Without the mark a power cut would take writes from a disk that looks clean.
#[test]
pub fn the_primary_mark_stays_until_the_last_flush_is_done() {
    let mut c = quiet(2);
    c.slow(1, Slow::Flush);
    demote(&mut c, 0);
    let marked = |flags: DeviceFlags| flags.contains(DeviceFlags::PRIMARY_IND);
    assert!(marked(c.superblock(1).unwrap().flags));
    c.release();
    assert!(!marked(c.superblock(1).unwrap().flags));
}

/// Equal positions clear bits, so what a position stands for must not be in a volatile cache.
#[test]
pub fn a_survivor_flushes_before_it_reports_its_position() {
    let mut c = quiet(3);
    c.slow(1, Slow::Flush);
    c.sent.clear();
    c.crash(0);
    let is_position = |p: &Packet| matches!(p, Packet::PeerDagtag(_));
    assert!(!sent_by(&c, 1, is_position));
    c.release();
    assert!(sent_by(&c, 1, is_position));
}

/// The neighbour may be cut off, and nothing else can change until that is noticed.
#[test]
pub fn a_node_that_waits_for_a_verdict_pings_the_neighbour_that_owes_it() {
    let mut c = quiet(3);
    c.cut_link(0, 2);
    c.advance(SECOND);
    // Only the PREPARE of node 0 reaches node 1, and node 2 starts its own change before it hears of that one.
    c.lose(|from, to, packet| match packet {
        Packet::TwopcPrepare(_) => (from, to) == (1, 2),
        Packet::Ping => false,
        _ => from == 0,
    });
    c.begin(0, Command::Detach { vnr: V, force: false });
    c.begin(2, Command::Detach { vnr: V, force: false });
    c.advance(SECOND);
    assert!(!c.connected(1, 0));
}

/// The attached disk would miss the write, and count as equal.
#[test]
pub fn a_write_waits_while_the_attached_disk_is_compared() {
    let mut c = quiet(2);
    detach(&mut c, 0, false);
    c.write(0, 0, 4096, 2);
    c.hold(|from, _, packet| from == 1 && !matches!(packet, Packet::TwopcYes(_) | Packet::PingAck));
    c.attach(0);
    assert_eq!(c.disk(0), DiskState::Negotiating);
    c.sent.clear();
    let write = c.submit_write(0, 8, 3);
    assert!(!sent_by(&c, 0, |p| matches!(p, Packet::Data(_))));
    c.deliver();
    assert_eq!(c.completion(0, write), BlockResult::Done);
    c.assert_heals();
}

/// The write reaches the source's disk after the target has fetched that block, and the acknowledgement has cleared its bit.
#[test]
pub fn a_write_that_outlives_its_primary_is_marked_when_it_completes() {
    let mut c = quiet(3);
    // The limit makes it take several turns, so the resync does not end while its acknowledgements are held.
    let opts = PeerDeviceConfig { max_rate_is_set: true, ..PeerDeviceConfig::default() };
    c.ok(2, Command::SetPeerDevice { vnr: V, peer: id(1), opts });
    c.hold(|from, _, packet| from == 2 && matches!(packet, Packet::RsWriteAck(_)));
    c.ok(2, Command::Invalidate { vnr: V, from: Some(id(1)), reset_bitmap: true });
    c.wait("the first block is resynced", |c| c.held_packets() > 0);
    c.lose(|_, to, packet| to == 2 && matches!(packet, Packet::Data(_) | Packet::OutOfSync(_)));
    c.submit_write(0, 0, 7);
    c.crash(0);
    c.deliver();
    c.advance(SECOND);
    assert!(c.byte(2, 0) == c.byte(1, 0) || c.oos(1, 2) > 0);
}

/// A third node has given the replica the current generation, and a write of the diskless Primary is still in flight.
#[test]
pub fn a_replica_that_lacks_a_write_in_flight_does_not_join_the_generation() {
    let mut c = quiet(3);
    detach(&mut c, 0, false);
    c.cut_link(1, 2);
    c.crash(2);
    c.write(0, 0, 4096, 1);
    c.advance(SECOND);
    let current = c.superblock(1).unwrap().current_uuid;
    c.edit_superblock(2, |sb| sb.current_uuid = current);
    c.slow(1, Slow::Write);
    c.submit_write(0, 0, 7);
    c.start(2);
    c.wait("connected", |c| c.connected(0, 2));
    assert_ne!(c.nodes[0].core.state().pdsk(id(2), V), DiskState::UpToDate);
}
