//! Volumes that are added to a resource in use.

use crate::harness::{Cluster, V, W, id};
use palisade_core::config::{DiskConfig, NetConfig, OnNoQuorum, QuorumOption, ResourceConfig};
use palisade_core::io::{BlockOp, BlockResult, Command, PeerSpec};
use palisade_metadata::PeerFlags;
use palisade_wire::Packet;
use palisade_wire::enums::{DiskState, ReplState, Role};

fn io_error() -> Command {
    Command::SetResource(ResourceConfig {
        quorum: QuorumOption::Majority,
        on_no_quorum: OnNoQuorum::IoError,
        ..ResourceConfig::default()
    })
}

/// What `drbdadm adjust` does on one node.
fn add(c: &mut Cluster, i: usize) {
    c.ok(i, Command::NewVolume { vnr: W, minor: 1 });
    c.attach_volume(i, W, DiskConfig::default());
}

fn write(c: &mut Cluster, i: usize) -> BlockResult {
    c.io(i, BlockOp::Write { sector: 0, data: vec![7; 4096].into(), fua: false })
}

#[test]
fn a_new_volume_does_not_disturb_the_others() {
    let mut c = Cluster::formed_with_quorum();
    for i in 0..3 {
        c.ok(i, io_error());
    }
    c.ok(0, Command::NewVolume { vnr: W, minor: 1 });
    assert_eq!(write(&mut c, 0), BlockResult::Done, "the volume exists on the Primary only");
    c.attach_volume(0, W, DiskConfig::default());
    assert_eq!(write(&mut c, 0), BlockResult::Done, "it has a disk on the Primary only");
    // Nodes that lose each other meanwhile find together again.
    c.cut_link(0, 1);
    c.heal();
    c.wait_connected();
    for i in [1, 2] {
        add(&mut c, i);
        assert_eq!(write(&mut c, 0), BlockResult::Done, "{i} nodes have it besides");
    }
    c.wait("the new volume is connected", |c| {
        (0..3).all(|i| {
            let s = c.nodes[i].core.state();
            s.disk(W) == DiskState::Inconsistent
                && (0..3).filter(|p| *p != i).all(|p| s.repl(id(p as u8), W) == ReplState::Established)
        })
    });
    // The node is Primary already; what is forced is the new volume's data.
    c.ok(0, Command::Promote { force: true });
    c.wait("the new volume is resynced", |c| {
        (0..3).all(|i| c.nodes[i].core.state().disk(W) == DiskState::UpToDate)
    });
    assert_eq!(write(&mut c, 0), BlockResult::Done);
    assert_eq!(c.disk(1), DiskState::UpToDate, "volume {V} had nothing to do with it");
}

#[test]
fn a_new_volume_starts_equal_where_the_administrator_says_so() {
    let mut c = Cluster::formed_with_quorum();
    for i in 0..3 {
        add(&mut c, i);
    }
    c.wait("the new volume is connected", |c| {
        (0..3).all(|i| c.nodes[i].core.state().disk(W) == DiskState::Inconsistent)
    });
    c.ok(0, Command::NewCurrentUuid { vnr: W, clear_bitmap: true, force_resync: false });
    c.wait("the new volume is UpToDate", |c| {
        (0..3).all(|i| c.nodes[i].core.state().disk(W) == DiskState::UpToDate)
    });
}

#[test]
fn without_volumes_nodes_know_each_others_role() {
    let mut c = Cluster::new(2, QuorumOption::Off);
    c.wait_connected();
    for i in 0..2 {
        c.ok(i, Command::Detach { vnr: V, force: false });
        c.ok(i, Command::DelVolume(V));
    }
    c.ok(1, Command::Promote { force: false });
    c.break_link(0, 1);
    c.settle();
    c.wait_connected();
    let role = |i: usize, peer| c.nodes[i].core.state().peer_role(id(peer));
    assert_eq!((role(0, 1), role(1, 0)), (Role::Primary, Role::Secondary));
}

/// `drbdadm adjust` after the administrator took the volume away on one node.
fn add_again(c: &mut Cluster, i: usize) {
    c.ok(i, Command::NewVolume { vnr: V, minor: 0 });
    c.attach(i);
}

fn take_away(c: &mut Cluster, i: usize) {
    c.ok(i, Command::Detach { vnr: V, force: false });
    c.ok(i, Command::DelVolume(V));
}

/// Both write in turn, and neither loses the other's writes.
fn assert_replicates(c: &mut Cluster) {
    c.wait("the volume is replicated again", Cluster::all_up_to_date);
    c.assert_equal();
    let primary = usize::from(c.nodes[1].core.state().role == Role::Primary);
    for (i, sector) in [(primary, 64), (1 - primary, 72), (primary, 80)] {
        c.ok(1 - i, Command::Demote { force: false });
        c.ok(i, Command::Promote { force: false });
        c.write(i, sector, 4096, sector as u8);
        c.assert_equal();
        c.break_link(0, 1);
        c.settle();
        c.wait("connected again", Cluster::all_up_to_date);
        assert_eq!(c.read(i, sector), sector as u8);
        c.assert_equal();
    }
}

#[test]
fn a_volume_that_a_secondary_deletes_and_adds_is_replicated_again() {
    let mut c = Cluster::formed(2);
    take_away(&mut c, 1);
    c.write(0, 8, 4096, 1);
    c.ok(1, Command::NewVolume { vnr: V, minor: 0 });
    c.write(0, 16, 4096, 2);
    c.attach(1);
    c.write(0, 24, 4096, 3);
    assert_replicates(&mut c);
}

#[test]
fn a_volume_that_one_of_two_secondaries_deletes_and_adds_is_replicated_again() {
    let mut c = Cluster::formed(2);
    c.ok(0, Command::Demote { force: false });
    take_away(&mut c, 0);
    add_again(&mut c, 0);
    c.ok(0, Command::Promote { force: false });
    c.write(0, 8, 4096, 1);
    assert_replicates(&mut c);
}

#[test]
fn a_volume_that_both_delete_and_add_is_replicated_again() {
    for order in [[0, 1], [1, 0]] {
        let mut c = Cluster::formed(2);
        c.ok(0, Command::Demote { force: false });
        take_away(&mut c, 0);
        take_away(&mut c, 1);
        for i in order {
            add_again(&mut c, i);
        }
        assert_replicates(&mut c);
    }
}

#[test]
fn a_volume_is_replicated_again_with_a_peer_of_drbd_84() {
    let mut c = Cluster::speaking_84();
    c.wait_connected();
    c.ok(0, Command::Promote { force: true });
    c.wait("initial sync", Cluster::all_up_to_date);
    take_away(&mut c, 1);
    c.write(0, 8, 4096, 1);
    add_again(&mut c, 1);
    c.write(0, 16, 4096, 2);
    assert_replicates(&mut c);
}

/// While a volume was away the peer's disk went too, or came back.
#[test]
fn what_a_peer_does_meanwhile_with_its_disk_is_known_when_a_volume_is_added_again() {
    let mut c = Cluster::formed(2);
    c.ok(0, Command::Demote { force: false });
    take_away(&mut c, 0);
    c.ok(1, Command::Detach { vnr: V, force: false });
    c.ok(0, Command::NewVolume { vnr: V, minor: 0 });
    assert_eq!(c.nodes[0].core.state().pdsk(id(1), V), DiskState::Diskless);
    c.attach(0);
    assert_eq!(c.disk(0), DiskState::UpToDate, "nobody else has a disk");
    c.attach(1);
    assert_replicates(&mut c);
}

#[test]
fn a_volume_that_is_deleted_and_added_across_a_new_connection_is_replicated_again() {
    let mut c = Cluster::formed(2);
    take_away(&mut c, 1);
    c.write(0, 8, 4096, 1);
    c.break_link(0, 1);
    c.settle();
    c.wait_connected();
    add_again(&mut c, 1);
    assert_replicates(&mut c);
}

/// The peer's answer to the new volume is still on its way when the disk is attached.
#[test]
fn a_disk_that_is_attached_before_the_peer_answers_is_compared_all_the_same() {
    let mut c = Cluster::formed(2);
    take_away(&mut c, 1);
    c.write(0, 8, 4096, 1);
    c.break_link(0, 1);
    c.settle();
    c.wait_connected();
    c.hold(|from, _, _| from == 0);
    c.ok(1, Command::NewVolume { vnr: V, minor: 0 });
    c.write(0, 16, 4096, 2);
    c.attach(1);
    let late = c.submit_write(0, 24, 3);
    assert_ne!(c.nodes[0].core.state().pdsk(id(1), V), DiskState::UpToDate, "its data is old");
    c.deliver();
    assert_eq!(c.completion(0, late), BlockResult::Done);
    assert_replicates(&mut c);
}

#[test]
fn whether_an_unknown_peer_has_a_disk_is_only_an_option() {
    let mut c = Cluster::new(2, QuorumOption::Off);
    c.wait_connected();
    let diskful = |diskful| Command::SetDiskful { peer: id(1), diskful };
    assert!(c.admin(0, diskful(false)).is_err(), "it has one");
    c.ok(0, Command::Disconnect { peer: id(1), force: false });
    assert!(c.admin(0, diskful(false)).is_err(), "it may have one");
    c.ok(0, Command::Detach { vnr: V, force: false });
    c.ok(0, diskful(false));
    c.ok(0, diskful(true));
}

#[test]
fn a_new_peer_may_be_one_without_a_disk() {
    let mut c = Cluster::formed(2);
    c.ok(0, Command::Promote { force: false });
    let spec = PeerSpec { id: id(2), name: "new".into(), net: NetConfig::default(), diskful: true };
    c.ok(0, Command::NewPeer(spec));
    c.write(0, 8, 4096, 1);
    c.ok(0, Command::SetDiskful { peer: id(2), diskful: false });
    assert!(c.admin(0, Command::SetDiskful { peer: id(1), diskful: false }).is_err(), "it has one");
}

/// A removed peer that metadata remember with a disk would count as a voter, and could not come back without one.
#[test]
fn a_peer_without_a_disk_is_never_outdated() {
    let mut c = Cluster::formed(2);
    for i in 0..2 {
        // As drbdadm adds it.
        let spec = PeerSpec { id: id(2), name: "new".into(), net: NetConfig::default(), diskful: true };
        c.ok(i, Command::NewPeer(spec));
        c.ok(i, Command::SetDiskful { peer: id(2), diskful: false });
    }
    c.cut_link(0, 1);
    c.write(0, 8, 4096, 1);
    c.heal();
    c.wait("the resync ends", |c| c.disk(1) == DiskState::UpToDate && c.connected(0, 1));
    for i in 0..2 {
        assert_eq!(c.nodes[i].core.state().pdsk(id(2), V), DiskState::DUnknown, "node {i}");
        let flags = c.superblock(i).unwrap().peers[2].flags;
        assert!(!flags.intersects(PeerFlags::DEVICE_SEEN | PeerFlags::OUTDATED), "node {i}: {flags:?}");
    }
}

/// What the refusal tells the administrator to do.
#[test]
fn a_peer_that_is_forgotten_may_come_back_without_a_disk() {
    let mut c = Cluster::formed(3);
    let (peer, diskless) = (id(2), Command::SetDiskful { peer: id(2), diskful: false });
    let add = || {
        Command::NewPeer(PeerSpec { id: peer, name: "new".into(), net: NetConfig::default(), diskful: true })
    };
    c.ok(0, Command::Disconnect { peer, force: false });
    c.ok(0, Command::DelPeer(peer));
    c.ok(0, add());
    let refused = c.admin(0, diskless.clone()).unwrap_err().to_string();
    assert!(refused.contains("'drbdsetup forget-peer'"), "{refused}");
    c.ok(0, Command::DelPeer(peer));
    c.ok(0, Command::ForgetPeer(peer));
    c.ok(0, add());
    c.ok(0, diskless);
}

/// The volumes that a connect compares are those of its beginning.
#[test]
fn a_volume_added_while_the_nodes_connect_is_replicated() {
    for order in [[0, 1], [1, 0]] {
        let mut c = Cluster::formed(2);
        c.hold(|_, _, p| matches!(p, Packet::TwopcYes(_)));
        c.break_link(0, 1);
        c.wait("the answer of node 1 is on its way", |c| c.held_packets() > 0);
        assert_eq!((c.connected(0, 1), c.connected(1, 0)), (false, false));
        for i in order {
            add(&mut c, i);
        }
        c.deliver();
        c.wait_connected();
        c.wait("the new volume is connected", |c| {
            (0..2).all(|i| c.nodes[i].core.state().repl(id(1 - i as u8), W) == ReplState::Established)
        });
    }
}

/// A Primary without a disk has worked on no data in the new volume: it goes on from the one that is declared current.
#[test]
fn a_volume_that_is_added_beside_a_diskless_primary_gets_all_copies() {
    let mut c = Cluster::formed_with_quorum();
    c.ok(0, Command::Detach { vnr: V, force: false });
    c.ok(0, Command::NewVolume { vnr: W, minor: 1 });
    for i in [1, 2] {
        add(&mut c, i);
    }
    c.wait("the new volume is connected", |c| {
        let s = c.nodes[1].core.state();
        s.repl(id(0), W) == ReplState::Established && s.repl(id(2), W) == ReplState::Established
    });
    c.ok(1, Command::NewCurrentUuid { vnr: W, clear_bitmap: false, force_resync: true });
    c.wait("both copies are UpToDate", |c| {
        let s = c.nodes[0].core.state();
        s.pdsk(id(1), W) == DiskState::UpToDate && s.pdsk(id(2), W) == DiskState::UpToDate
    });
}

/// LINSTOR creates thin disks that are UpToDate from the start. Such a volume has data, and no quorum until a peer has it.
#[test]
fn a_new_volume_with_data_does_not_disturb_the_others() {
    let mut c = Cluster::formed_with_quorum();
    c.ok(0, io_error());
    c.prepare_up_to_date(0, W);
    add(&mut c, 0);
    let state = c.nodes[0].core.state();
    assert_eq!((state.disk(W), state.quorum(W)), (DiskState::UpToDate, false));
    assert_eq!(write(&mut c, 0), BlockResult::Done);
    c.cut_link(0, 1);
    c.wait("the replica that misses the Primary is outdated", |c| c.disk(1) == DiskState::Outdated);
}
