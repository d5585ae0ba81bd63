//! `load-balance-paths` between two engines: paths join, leave and are refused while data travel over them.

use crate::support::{Cluster, Setup, until};
use bytes::BytesMut;
use palisade_control::{Command, Endpoint};
use palisade_wire::chunks::FIRST_CHUNK;
use palisade_wire::{ConnectionFeatures, DecodeCtx, Features, Packet, encode};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;

fn setup() -> Setup {
    let mut setup = Setup::default();
    setup.net.extend([("load-balance-paths", "yes"), ("connect-int", "1")]);
    setup
}

/// The ends of a path, seen from a node. The support's own path is number 0.
fn ends(cluster: &Cluster, node: usize, path: u8) -> (Endpoint, Endpoint) {
    let end =
        |id: usize| format!("ipv4:127.0.{path}.{}:{}", 11 + id, cluster.nodes[node].port).parse().unwrap();
    (end(node), end(1 - node))
}

fn add_path(cluster: &mut Cluster, node: usize, path: u8) {
    let (local, remote) = ends(cluster, node, path);
    cluster.nodes[node].ok(Command::NewPath { peer_node_id: 1 - node as u8, local, remote });
}

fn del_path(cluster: &mut Cluster, node: usize, path: u8) {
    let (local, remote) = ends(cluster, node, path);
    cluster.nodes[node].ok(Command::DelPath { peer_node_id: 1 - node as u8, local, remote });
}

/// Both nodes see so many paths that are up.
fn until_up(cluster: &mut Cluster, count: usize) {
    for node in 0..2 {
        until(&format!("{count} paths of node {node}"), || {
            let paths = cluster.nodes[node].connection(1 - node).paths.unwrap();
            (paths.iter().filter(|path| path.established).count() == count).then_some(())
        });
    }
}

fn pattern(seed: u64, len: usize) -> Vec<u8> {
    (0..len as u64).map(|n| (n.wrapping_mul(31).wrapping_add(seed * 7) >> 3) as u8).collect()
}

#[test]
fn paths_come_and_go_while_data_travel_over_them() {
    let mut cluster = Cluster::prepare(&setup());
    for node in 0..2 {
        cluster.up_alone(node);
        (1..3).for_each(|path| add_path(&mut cluster, node, path));
    }
    (0..2).for_each(|node| cluster.nodes[node].connect(1 - node as u8));
    cluster.skip_initial_sync();
    cluster.nodes[0].ok(Command::Primary { force: false });
    until_up(&mut cluster, 3);
    let mut nbd = cluster.nodes[0].nbd();
    let mut writes = 0..;
    let mut write = |count: usize| {
        for n in writes.by_ref().take(count) {
            nbd.write(n % 50 * (1 << 20), &pattern(n, 512 * (1300 + n as usize % 200))).unwrap();
        }
    };
    write(40);
    // One leaves while the others go on, and comes back. The connection began with one of them.
    for path in 0..3 {
        (0..2).for_each(|node| del_path(&mut cluster, node, path));
        write(20);
        until_up(&mut cluster, 2);
        (0..2).for_each(|node| add_path(&mut cluster, node, path));
        write(20);
        until_up(&mut cluster, 3);
    }
    write(40);
    drop(nbd);
    for node in &cluster.nodes {
        let log = node.log();
        assert_eq!(log.matches("Handshake to peer").count(), 1, "the connection was lost\n{log}");
    }
    cluster.end_equal(0);
}

#[test]
fn a_node_that_uses_one_path_is_told_of() {
    let mut cluster = Cluster::prepare(&setup());
    cluster.up(0);
    cluster.net.set("load-balance-paths", "no");
    cluster.up(1);
    for node in 0..2 {
        until("a word about the paths", || {
            cluster.nodes[node].log().contains("the same 'load-balance-paths' and 'transport'").then_some(())
        });
        assert_ne!(cluster.nodes[node].connection(1 - node).connection_state.as_str(), "Connected");
    }
}

/// A peer of which only its newest protocol version matters.
struct Old {
    sockets: Vec<TcpStream>,
}

impl Old {
    /// Makes both sockets, and sends its features in the first chunk.
    fn connect(own: SocketAddr, to: SocketAddr, newest: u32) -> Option<Self> {
        let mut sockets = Vec::new();
        for command in [0xf2, 0xf1] {
            let socket = palisade_host::sockets::tcp_socket(own).unwrap();
            palisade_host::sockets::begin_connect(socket.as_fd(), to).ok()?;
            let mut socket = TcpStream::from(socket);
            socket.set_nonblocking(false).unwrap();
            let first = [&FIRST_CHUNK[..], &[0x83, 0x74, 0x02, 0x67, 0xff, command, 0, 0]].concat();
            socket.write_all(&first).ok()?;
            sockets.push(socket);
        }
        let features = ConnectionFeatures {
            protocol_min: 86,
            features: Features::V9_2_18,
            protocol_max: newest,
            sender_node_id: 1,
            receiver_node_id: 0,
        };
        let mut packet = BytesMut::new();
        let ctx = DecodeCtx::initial();
        encode(&Packet::ConnectionFeatures(features), None, &ctx, &[], 0, &mut packet).unwrap();
        let header = [[0, 0, 0, 1], (packet.len() as u32).to_be_bytes()].concat();
        sockets[0].write_all(&[&header, &packet[..]].concat()).ok()?;
        Some(Self { sockets })
    }

    /// What the engine says first.
    fn hears(&mut self) -> Option<[u8; 16]> {
        let mut got = [0; 16];
        self.sockets[0].read_exact(&mut got).ok().map(|()| got)
    }
}

#[test]
fn a_kernel_that_can_corrupt_data_is_refused_by_name() {
    let mut cluster = Cluster::prepare(&setup());
    cluster.up(0);
    let port = cluster.nodes[0].port;
    let at = |id: u8| SocketAddr::from(([127, 0, 0, 11 + id], port));
    let begins =
        |newest| until("a link", || Old::connect(at(1), at(0), newest).and_then(|mut peer| peer.hears()));
    let said = begins(124);
    assert_eq!(said[..4], [0, 0, 0, 1]);
    assert_eq!(said[8..14], [0x83, 0x74, 0x02, 0x67, 0xff, 0xfe], "{said:x?}");
    begins(123);
    until("a refusal", || {
        let log = cluster.nodes[0].log();
        (log.contains("uses protocol version 123,") && log.contains("older than version 124")).then_some(())
    });
    until("nobody is called any more", || {
        (cluster.nodes[0].connection(1).connection_state.as_str() == "StandAlone").then_some(())
    });
}
