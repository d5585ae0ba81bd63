//! What changes while a resource runs: peers, node ids that move, addresses, and the end.

use crate::support::{Cluster, Setup, options, until};
use palisade_control::{Command, Endpoint, Options, code};
use std::process::Command as Process;

#[test]
fn a_peer_without_room_in_the_metadata_is_told_so() {
    let mut cluster = Cluster::start(&Setup::default());
    let node = &mut cluster.nodes[0];
    // The metadata of these tests are for four peers.
    (2..7).for_each(|id| node.peer(id, Options::new()));
    let connect = |id| Command::Connect { peer_node_id: id, discard_my_data: false, tentative: false };
    let refused = node.refused(connect(5));
    assert_eq!(refused.code, code::INVALID_REQUEST);
    assert!(refused.info[0].contains("no free bitmap slot"), "{refused:?}");
    // Who has no disk needs no room.
    node.ok(Command::PeerDeviceOptions {
        peer_node_id: 6,
        volume: 0,
        options: options(&[("bitmap", "no")]),
        set_defaults: false,
    });
    node.ok(connect(6));
}

#[test]
fn a_node_id_that_moved_has_the_name_of_its_new_node() {
    let mut cluster = Cluster::start(&Setup::default());
    let node = &mut cluster.nodes[0];
    node.ok(Command::NetOptions {
        peer_node_id: 1,
        options: options(&[("_name", "dave")]),
        set_defaults: false,
    });
    assert_eq!(node.connection(1).name, "dave");
    assert_eq!(node.running().connections[0].name, "dave");
    assert_eq!(node.running().connections[0].options.get("_name"), None);
}

#[test]
fn addresses_of_one_link_name_their_interface() {
    let mut cluster = Cluster::prepare(&Setup::default());
    let node = &mut cluster.nodes[0];
    node.spawn();
    node.configure();
    node.ok(Command::NewPeer { peer_node_id: 1, name: "n1".into(), options: Options::new() });
    let path = |text: &str| {
        let end = |port| -> Endpoint { format!("ipv6:[{text}]:{port}").parse().unwrap() };
        (end(7801), end(7802))
    };
    for zone in ["fe80::1%lo", "fe80::1%1"] {
        let (local, remote) = path(zone);
        node.ok(Command::NewPath { peer_node_id: 1, local: local.clone(), remote: remote.clone() });
        assert_eq!(node.running().connections[0].paths[0].local, local);
        node.ok(Command::DelPath { peer_node_id: 1, local, remote });
    }
    let (local, remote) = path("fe80::1%nowhere0");
    let refused = node.refused(Command::NewPath { peer_node_id: 1, local, remote });
    assert!(refused.info[0].contains("no such interface 'nowhere0'"), "{refused:?}");
}

#[test]
fn a_signal_ends_the_engine_as_soon_as_nobody_uses_the_device() {
    let mut cluster = Cluster::ready(&Setup::default());
    let node = &mut cluster.nodes[0];
    let mut nbd = node.nbd();
    until("the client counts", || (node.status().devices[0].open == Some(true)).then_some(()));
    let done = std::process::Command::new("kill").arg(node.pid().to_string()).status().unwrap();
    assert!(done.success());
    until("refused", || node.log().contains("refused: Device is held open").then_some(()));
    nbd.write(0, &[1; 4096]).unwrap();
    assert!(node.is_running());
    drop(nbd);
    until("the end", || (!node.is_running()).then_some(()));
}

#[test]
fn a_mask_binds_the_engine_to_processors_and_lets_it_go() {
    let mut cluster = Cluster::start(&Setup { nodes: 1, ..Setup::default() });
    let node = &mut cluster.nodes[0];
    let mut allowed = |mask: &str| {
        let options = options(&[("cpu-mask", mask)]);
        node.ok(Command::ResourceOptions { options, set_defaults: false });
        let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap();
        line.trim().to_owned()
    };
    let all = allowed("");
    let last = all.rsplit([',', '-']).next().unwrap();
    let last: u32 = last.parse().unwrap();
    let mask = format!("{:x}{}", 1_u32 << (last % 32), ",0".repeat((last / 32) as usize));
    assert_eq!(allowed(&mask), last.to_string());
    assert_eq!(allowed("80000000,0,0,0,0,0,0,0,0,0,0,0,0,0,0,0"), all, "there is no such processor");
    assert_eq!(allowed(&mask), last.to_string());
    assert_eq!(allowed(""), all);
}

/// Writes that a volume works on while its peer confirms none. The answer to a read behind them shows that the engine has
/// seen them all.
fn writes_at_a_time(resource: &[(&str, &str)], device: &[(&str, &str)], sizes: &[usize]) -> u64 {
    let mut setup = Setup::default();
    setup.net.push(("ping-int", "120"));
    let mut cluster = Cluster::prepare(&setup);
    cluster.nodes[0].options = options(device);
    (0..2).for_each(|n| cluster.up(n));
    cluster.skip_initial_sync();
    let node = &mut cluster.nodes[0];
    node.ok(Command::ResourceOptions { options: options(resource), set_defaults: false });
    node.ok(Command::Primary { force: false });
    let mut client = cluster.nodes[0].nbd();
    // The first write begins a generation.
    client.write(0, &[1; 4096]).unwrap();

    let peer = cluster.nodes[1].pid().to_string();
    let signal = |name: &str| {
        let sent = Process::new("kill").args([name, &peer]).status();
        assert!(sent.unwrap().success());
    };
    signal("-STOP");
    let mut at = 0;
    for size in sizes {
        client.begin_write(at, &vec![2; *size]).unwrap();
        at += *size as u64;
    }
    client.read(1 << 20, 4096).unwrap();
    let pending = cluster.nodes[0].status().devices[0].statistics.unwrap().upper_pending;
    signal("-CONT");
    pending
}

#[test]
fn writes_beyond_max_io_depth_wait() {
    assert_eq!(writes_at_a_time(&[("max-io-depth", "4")], &[], &[4096; 10]), 4);
    assert_eq!(
        writes_at_a_time(&[("max-io-depth", "4")], &[("max-bio-size", "4096")], &[4096, 65536, 4096]),
        4
    );
}

#[test]
fn writes_beyond_max_bio_size_are_cut() {
    assert_eq!(writes_at_a_time(&[], &[("max-bio-size", "8192")], &[65536]), 8);
}

#[test]
fn programs_for_drbd_8_see_who_is_meant_for_them() {
    let mut cluster = Cluster::start(&Setup { nodes: 1, ..Setup::default() });
    for (given, is_shown) in [("no", false), ("yes", true)] {
        let given = options(&[("drbd8-api-compatibility", given)]);
        cluster.nodes[0].ok(Command::ResourceOptions { options: given, set_defaults: false });
        assert_eq!(cluster.nodes[0].status().drbd8.is_some(), is_shown);
    }
}
