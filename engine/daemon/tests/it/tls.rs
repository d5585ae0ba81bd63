//! `tls yes` between two engines: what an administrator sees, and what becomes of the data.

use crate::support::{Cluster, Setup, until};
use palisade_control::{Command, Reply};
use palisade_host::sockets;
use palisade_tls::authority::{Authority, Pair, new_authority, new_key, public_key};
use palisade_tls::now;
use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

const DAY: i64 = 86_400;

fn setup() -> Setup {
    let mut setup = Setup::default();
    // Otherwise each failure costs ten seconds.
    setup.net.extend([("tls", "yes"), ("connect-int", "1")]);
    setup
}

/// Gives a node a certificate that was made `age` days ago for ten days.
fn certify(cluster: &Cluster, node: usize, authority: &Pair, age: i64) {
    let node = &cluster.nodes[node];
    let at = |file: &str| node.dir.join(file);
    let key = fs::read_to_string(at("tls.key")).unwrap_or_else(|_| new_key().unwrap());
    let names = [format!("n{}", node.id)];
    let signer = Authority::open(authority).unwrap();
    let certificate = signer.sign(&names, &public_key(&key).unwrap(), 10, now() - age * DAY).unwrap();
    let dir = node.dir.display();
    let files = format!(
        "x509.truststore={dir}/ca.crt\nx509.certificate={dir}/tls.crt\nx509.private_key={dir}/tls.key\n"
    );
    let configuration = format!("[authenticate.client]\n{files}[authenticate.server]\n{files}");
    for (file, text) in [
        ("ca.crt", &authority.certificate),
        ("tls.key", &key),
        ("tls.crt", &certificate),
        ("tlshd.conf", &configuration),
    ] {
        fs::write(at(file), text).unwrap();
    }
}

fn encrypted(setup: &Setup) -> (Cluster, Pair) {
    let mut cluster = Cluster::prepare(setup);
    let authority = new_authority("test", now()).unwrap();
    (0..cluster.nodes.len()).for_each(|node| certify(&cluster, node, &authority, 0));
    (0..cluster.nodes.len()).for_each(|node| cluster.up(node));
    cluster.skip_initial_sync();
    cluster.nodes[0].ok(Command::Primary { force: false });
    (cluster, authority)
}

/// Sockets whose records the kernel makes. `None`: it cannot (`modprobe tls`).
fn encrypted_by_kernel() -> Option<u64> {
    let statistics = fs::read_to_string("/proc/net/tls_stat").ok()?;
    let sockets = statistics.lines().find_map(|line| line.strip_prefix("TlsCurrTxSw"))?;
    sockets.trim().parse().ok()
}

fn pattern(seed: u8, len: usize) -> Vec<u8> {
    (0..len).map(|n| (n as u8).wrapping_mul(31).wrapping_add(seed)).collect()
}

fn trouble(cluster: &mut Cluster, node: usize, peer: usize, words: &str) {
    until(&format!("node {node} says: {words}"), || {
        let told = cluster.nodes[node].connection(peer).tls_trouble;
        told.is_some_and(|told| told.contains(words)).then_some(())
    });
}

/// A certificate is renewed below a running connection, expires, and is renewed again. Writes go on.
#[test]
fn certificates_come_and_go_and_nothing_is_lost() {
    let (mut cluster, authority) = encrypted(&setup());
    let mut nbd = cluster.nodes[0].nbd();
    let mut write = |seed: u8| {
        nbd.write(u64::from(seed) << 20, &pattern(seed, 1 << 20)).unwrap();
        for n in 0..50_u64 {
            nbd.write((40 << 20) + n * 8192, &pattern(seed, 4096)).unwrap();
        }
    };
    write(1);
    assert!((0..2).all(|n| cluster.nodes[n].connection(1 - n).tls == Some(true)));
    if let Some(sockets) = encrypted_by_kernel() {
        assert!(sockets >= 4, "{sockets} sockets are encrypted by the kernel, which can do that");
    }
    certify(&cluster, 1, &authority, 30);
    write(2);
    assert_eq!(
        cluster.nodes[0].connection(1).connection_state.as_str(),
        "Connected",
        "a running one goes on"
    );
    cluster.nodes[1].kill();
    write(3);
    cluster.nodes[1].apply_al();
    cluster.up(1);
    trouble(&mut cluster, 0, 1, "rejected the certificate of n1: certificate expired on");
    trouble(&mut cluster, 1, 0, "n0 rejected this node's certificate: certificate has expired");
    let told = |log: &str| log.matches("rejected the certificate of n1").count();
    write(4);
    certify(&cluster, 1, &authority, 0);
    cluster.connected();
    cluster.in_sync();
    assert_eq!(told(&cluster.nodes[0].log()), 1, "each reason is told once");
    assert_eq!(cluster.nodes[0].connection(1).tls_trouble, None);
    write(5);
    nbd.flush().unwrap();
    drop(nbd);
    cluster.end_equal(0);
}

/// The settings of two nodes never change at the same moment.
#[test]
fn one_side_without_tls_is_told_on_both_and_connects_when_it_follows() {
    let mut setup = setup();
    setup.net.push(("connect-int", "3"));
    let (mut cluster, _) = encrypted(&setup);
    let tls = |value: &str| {
        let options = [("tls", value)].into_iter().collect();
        Command::NetOptions { peer_node_id: 0, options, set_defaults: false }
    };
    let Reply::Ok { warnings, .. } = cluster.nodes[1].call(tls("no")) else { panic!("refused") };
    assert!(warnings[0].contains("the next time the peer connects"), "{warnings:?}");
    assert_eq!(cluster.nodes[1].connection(0).tls, Some(true), "the present one goes on");
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
    // It was told to leave: the other one has to look for it again.
    cluster.nodes[1].connect(0);
    if cluster.nodes[0].connection(1).connection_state.as_str() == "StandAlone" {
        cluster.nodes[0].connect(1);
    }
    trouble(&mut cluster, 0, 1, "n1 is not using TLS");
    trouble(&mut cluster, 1, 0, "n0 uses TLS, but this node does not");
    // What somebody has to mend is not tried without a pause.
    let tried = || cluster.nodes[1].log().matches("conn( Unconnected -> Connecting )").count();
    let (before, begun) = (tried(), Instant::now());
    until("three more attempts", || (tried() >= before + 3).then_some(()));
    assert!(begun.elapsed() >= Duration::from_secs(5), "{:?}", begun.elapsed());
    cluster.nodes[1].ok(tls("yes"));
    cluster.connected();
    assert_eq!(cluster.nodes[1].connection(0).tls_trouble, None);
    cluster.end_equal(0);
}

/// Who says nothing is left when 'timeout' is over, and does not keep the peer away.
#[test]
fn a_silent_caller_is_left_in_time() {
    let mut setup = setup();
    setup.net.extend([("timeout", "9"), ("socket-check-timeout", "1")]);
    let mut cluster = Cluster::prepare(&setup);
    let authority = new_authority("test", now()).unwrap();
    (0..2).for_each(|node| certify(&cluster, node, &authority, 0));
    let address = |node: usize| cluster.nodes[node].address().parse::<SocketAddr>().unwrap();
    let (engine, own) = (address(0), address(1));
    let listener = TcpListener::bind(own).unwrap();
    cluster.up(0);
    let control = listener.accept().unwrap().0;
    let data = sockets::tcp_socket(own).unwrap();
    sockets::begin_connect(data.as_fd(), engine).unwrap();
    let mut data = TcpStream::from(data);
    data.set_nonblocking(false).unwrap();
    data.write_all(b"\x83\x74\x02\x67\xff\xf2\0\0").unwrap();
    trouble(&mut cluster, 0, 1, "the TLS handshake with n1 timed out after 1 s");
    drop((listener, control, data));
    cluster.up(1);
    cluster.connected();
    assert_eq!(cluster.nodes[0].connection(1).tls_trouble, None);
}

/// After crossed connects, one node checks its sockets twice. A longer check has the same effect in every attempt.
#[test]
fn a_peer_that_starts_one_socket_check_later_connects() {
    let mut setup = setup();
    setup.net.extend([("timeout", "5"), ("socket-check-timeout", "15")]);
    let mut cluster = Cluster::prepare(&setup);
    let authority = new_authority("test", now()).unwrap();
    (0..2).for_each(|node| certify(&cluster, node, &authority, 0));
    cluster.up(1);
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
    let options = [("socket-check-timeout", "30")].into_iter().collect();
    cluster.nodes[1].ok(Command::NetOptions { peer_node_id: 0, options, set_defaults: false });
    cluster.nodes[1].connect(0);
    cluster.up(0);
    cluster.connected();
}

/// Threads do the I/O where io_uring is forbidden.
#[test]
fn it_works_without_io_uring() {
    let mut cluster = Cluster::prepare(&setup());
    let authority = new_authority("test", now()).unwrap();
    for node in 0..2 {
        certify(&cluster, node, &authority, 0);
        cluster.nodes[node].no_uring = true;
        cluster.up(node);
    }
    cluster.connected();
    cluster.nodes[0].ok(Command::Primary { force: true });
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(0, &pattern(7, 3 << 20)).unwrap();
    cluster.in_sync();
    drop(nbd);
    cluster.end_equal(0);
}
