//! The roster between engines: enabled and disabled one node at a time, and kept by a node without a disk.

#![allow(clippy::unwrap_used)]

mod support;

use palisade_control::{Command, Guarantee};
use support::{Cluster, Setup, until};

fn setup() -> Setup {
    Setup { nodes: 3, clients: &[2], quorum: "majority", ..Setup::default() }
}

fn restart(cluster: &mut Cluster, n: usize, roster: bool) {
    cluster.nodes[n].down();
    cluster.nodes[n].set_roster(roster);
    cluster.nodes[n].apply_al();
    cluster.up(n);
    cluster.connected();
    cluster.in_sync();
}

fn write(cluster: &mut Cluster, n: usize, byte: u8) {
    cluster.nodes[n].promote_when_possible();
    let mut device = cluster.nodes[n].nbd();
    device.write(0, &[byte; 4096]).unwrap();
    device.flush().unwrap();
    drop(device);
    until("the close", || (cluster.nodes[n].status().devices[0].open == Some(false)).then_some(()));
    cluster.nodes[n].ok(Command::Secondary { force: false });
}

#[test]
fn it_is_enabled_and_disabled_one_node_at_a_time() {
    let mut cluster = Cluster::start(&setup());
    cluster.skip_initial_sync();
    restart(&mut cluster, 0, true);
    assert_eq!(cluster.nodes[0].status().devices[0].guarantee, Some(Guarantee::UnsuitablePeer(1)));
    write(&mut cluster, 1, 1);
    restart(&mut cluster, 1, true);
    restart(&mut cluster, 2, true);
    cluster.nodes.iter_mut().for_each(support::Node::await_guarantee);
    write(&mut cluster, 0, 2);

    for (n, byte) in [(1, 3), (2, 4), (0, 5)] {
        restart(&mut cluster, n, false);
        write(&mut cluster, 0, byte);
    }
    assert!(!cluster.nodes[2].dir.join("r0.votes").exists());
    cluster.down_equal();
    assert!(cluster.nodes[..2].iter().all(|node| node.superblock().vote.is_none()));
}

#[test]
fn a_holder_starts_with_the_diskless_node_after_all_were_killed() {
    let mut cluster = Cluster::prepare(&setup());
    for n in 0..3 {
        cluster.nodes[n].set_roster(true);
        cluster.up(n);
    }
    cluster.skip_initial_sync();
    cluster.nodes.iter_mut().for_each(support::Node::await_guarantee);
    cluster.nodes[0].promote_when_possible();
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    // The Primary first, or it could remove the other server from the holders.
    cluster.nodes.iter_mut().for_each(support::Node::kill);
    cluster.nodes[1].apply_al();
    cluster.up(1);
    cluster.up(2);
    cluster.nodes[1].promote_when_possible();
    assert_eq!(cluster.nodes[1].nbd().read(0, 4096).unwrap(), [1; 4096]);
}
