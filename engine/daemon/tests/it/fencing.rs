//! Fencing with real processes: what the handler is told, what is frozen meanwhile, what its exit code does.

use crate::support::{Cluster, MINOR, Nbd, Setup, until};
use palisade_control::{Command, code};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

/// The environment recorded of fence-peer with the kernel's DRBD 9.2.18, without the values of that machine.
const RECORDED: &[&str] = &[
    "DRBD_BACKING_DEV_0",
    "DRBD_CONF",
    "DRBD_CSTATE",
    "DRBD_LL_DISK",
    "DRBD_MINOR",
    "DRBD_MINOR_0",
    "DRBD_MY_ADDRESS",
    "DRBD_MY_AF",
    "DRBD_MY_NODE_ID",
    "DRBD_NODE_ID_0",
    "DRBD_NODE_ID_1",
    "DRBD_PEER_ADDRESS",
    "DRBD_PEER_AF",
    "DRBD_PEER_NODE_ID",
    "DRBD_RESOURCE",
    "DRBD_VOLUME",
    "HOME",
    "PATH",
    "PWD",
    "TERM",
    "UP_TO_DATE_NODES",
];
/// Where handlers find the engine; no kernel needs it.
const OURS: &str = "PALISADE_RUNTIME_DIR";

/// A fence-peer that notes its environment and ends when it is told how.
struct Oracle {
    dir: PathBuf,
}

impl Oracle {
    fn text(&self) -> String {
        let dir = self.dir.display();
        format!(
            "env > {dir}/new; mv {dir}/new {dir}/env; while ! [ -e {dir}/exit ]; do sleep 0.02; done; exit $(cat {dir}/exit)"
        )
    }

    /// The environment of the call that runs.
    fn called(&self) -> BTreeMap<String, String> {
        let text = until("fence-peer called", || std::fs::read_to_string(self.dir.join("env")).ok());
        std::fs::remove_file(self.dir.join("env")).unwrap();
        text.lines().filter_map(|l| l.split_once('=')).map(|(n, v)| (n.to_owned(), v.to_owned())).collect()
    }

    fn ends_with(&self, code: i32) {
        std::fs::write(self.dir.join("new"), code.to_string()).unwrap();
        std::fs::rename(self.dir.join("new"), self.dir.join("exit")).unwrap();
    }

    fn again(&self) {
        std::fs::remove_file(self.dir.join("exit")).unwrap();
    }
}

fn fencing(policy: &'static str) -> (Cluster, Oracle) {
    let mut setup = Setup::default();
    setup.net.push(("fencing", policy));
    let mut cluster = Cluster::ready(&setup);
    let oracle = Oracle { dir: cluster.nodes[0].dir.clone() };
    let unfenced = format!("echo $DRBD_CSTATE $UP_TO_DATE_NODES > {}/unfenced", oracle.dir.display());
    cluster.nodes[0].handlers(&[("fence-peer", oracle.text()), ("unfence-peer", unfenced)]);
    (cluster, oracle)
}

/// The peer breaks the connection without asking.
fn lose_peer(cluster: &mut Cluster) {
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: true });
}

fn write_in_background(mut nbd: Nbd, offset: u64) -> JoinHandle<Nbd> {
    std::thread::spawn(move || {
        nbd.write(offset, &[7; 4096]).unwrap();
        nbd
    })
}

fn frozen(cluster: &mut Cluster) -> bool {
    cluster.nodes[0].status().suspended_fencing
}

fn peer_disk(cluster: &mut Cluster) -> String {
    cluster.nodes[0].connection(1).peer_devices[0].peer_disk_state.as_str().to_owned()
}

fn requests_wait(cluster: &mut Cluster) {
    until("the write waits", || {
        let s = cluster.nodes[0].status();
        (s.devices[0].statistics.as_ref().is_some_and(|s| s.upper_pending > 0)).then_some(())
    });
}

fn back(cluster: &mut Cluster, dir: &Path) {
    cluster.nodes[1].connect(0);
    cluster.connected();
    until("unfenced", || std::fs::remove_file(dir.join("unfenced")).ok());
    cluster.in_sync();
}

#[test]
fn io_is_frozen_until_the_handler_says_that_the_peer_is_fenced() {
    let (mut cluster, oracle) = fencing("resource-and-stonith");
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(0, &[1; 4096]).unwrap();
    lose_peer(&mut cluster);
    let mut env = oracle.called();
    assert!(frozen(&mut cluster));
    let written = write_in_background(nbd, 8192);
    requests_wait(&mut cluster);

    assert!(env.remove(OURS).is_some());
    env.retain(|name, _| !matches!(name.as_str(), "_" | "OLDPWD" | "SHLVL"));
    assert_eq!(env.keys().map(String::as_str).collect::<Vec<_>>(), RECORDED);
    let disk = cluster.nodes[0].disk.to_str().unwrap().to_owned();
    let minor = MINOR.to_string();
    for (name, value) in [
        ("DRBD_CONF", "/etc/drbd.conf"),
        ("DRBD_CSTATE", "NetworkFailure"),
        ("DRBD_RESOURCE", "r0"),
        ("DRBD_MINOR", &minor),
        ("DRBD_MINOR_0", &minor),
        ("DRBD_BACKING_DEV_0", &disk),
        ("DRBD_LL_DISK", &disk),
        ("DRBD_PEER_NODE_ID", "1"),
        ("DRBD_NODE_ID_1", "n1"),
        ("DRBD_PEER_AF", "ipv4"),
        ("DRBD_PEER_ADDRESS", "127.0.0.12"),
        ("UP_TO_DATE_NODES", "0x00000001"),
        ("PWD", "/"),
    ] {
        assert_eq!(env[name], value, "{name}");
    }
    assert!(frozen(&mut cluster) && !written.is_finished());
    oracle.ends_with(4);
    let mut nbd = written.join().unwrap();
    assert!(!frozen(&mut cluster));
    assert_eq!(peer_disk(&mut cluster), "Outdated");
    back(&mut cluster, &oracle.dir);
    assert_eq!(nbd.read(8192, 4096).unwrap(), [7; 4096]);
    drop(nbd);
    cluster.end_equal(0);
}

#[test]
fn every_exit_code_does_what_it_means() {
    let (mut cluster, oracle) = fencing("resource-and-stonith");
    for (exit, disk) in [(3, "Inconsistent"), (5, "Outdated"), (7, "Outdated"), (6, ""), (1, ""), (127, "")] {
        let written = write_in_background(cluster.nodes[0].nbd(), 4096);
        let nbd = written.join().unwrap();
        lose_peer(&mut cluster);
        oracle.called();
        let written = write_in_background(nbd, 65536);
        requests_wait(&mut cluster);
        let log = cluster.nodes[0].log().len();
        oracle.ends_with(exit);
        if disk.is_empty() {
            until("the result is known", || {
                cluster.nodes[0].log()[log..].contains("remains suspended").then_some(())
            });
            assert!(frozen(&mut cluster) && !written.is_finished(), "{exit}");
            cluster.nodes[0].ok(Command::ResumeIo { minor: MINOR });
        }
        drop(written.join().unwrap());
        assert!(!frozen(&mut cluster), "{exit}");
        let disk = if disk.is_empty() { "DUnknown" } else { disk };
        assert_eq!(peer_disk(&mut cluster), disk, "{exit}");
        oracle.again();
        back(&mut cluster, &oracle.dir);
    }
    cluster.end_equal(0);
}

#[test]
fn a_peer_that_comes_back_makes_the_result_void() {
    let (mut cluster, oracle) = fencing("resource-and-stonith");
    let nbd = cluster.nodes[0].nbd();
    lose_peer(&mut cluster);
    oracle.called();
    let written = write_in_background(nbd, 0);
    requests_wait(&mut cluster);
    cluster.nodes[1].connect(0);
    // The write completes on both nodes, because the peer is back before anything was decided about it.
    drop(written.join().unwrap());
    cluster.connected();
    oracle.ends_with(4);
    until("the exit code is ignored", || {
        cluster.nodes[0].log().contains("Ignoring fence-peer exit code").then_some(())
    });
    assert_eq!(peer_disk(&mut cluster), "UpToDate");
    cluster.end_equal(0);
}

#[test]
fn a_promotion_alone_fences_first() {
    let (mut cluster, oracle) = fencing("resource-only");
    cluster.nodes[0].ok(Command::Secondary { force: false });
    cluster.nodes[1].kill();
    until("loss noticed", || {
        (cluster.nodes[0].connection(1).connection_state.as_str() != "Connected").then_some(())
    });
    oracle.ends_with(1);
    let refused = cluster.nodes[0].refused(Command::Primary { force: false });
    assert_eq!(refused.code, code::PRIMARY_NOP, "{refused:?}");
    oracle.called();
    oracle.again();
    oracle.ends_with(4);
    cluster.nodes[0].ok(Command::Primary { force: false });
    assert_eq!(oracle.called()["DRBD_CSTATE"], "Connecting");
    assert_eq!(peer_disk(&mut cluster), "Outdated");
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
}

#[test]
fn stonith_is_refused_with_protocol_a() {
    let mut setup = Setup::default();
    setup.net.push(("fencing", "resource-and-stonith"));
    let cluster = Cluster::ready(&setup);
    let mut cluster = cluster;
    let refused = cluster.nodes[0].refused(Command::NetOptions {
        peer_node_id: 1,
        options: [("protocol", "A")].into_iter().collect(),
        set_defaults: false,
    });
    assert_eq!(refused.code, 154, "{refused:?}");
}
