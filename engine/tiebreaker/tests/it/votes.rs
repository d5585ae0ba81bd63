//! Two real engines on this machine and the tiebreaker between them.

use crate::support::{self, Cluster, Setup, until};
use palisade_control::{Command as Ask, Reply};
use palisade_metadata::vote_file::VoteFile;
use palisade_metadata::{DeviceFlags, PeerFlags};
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

const TIEBREAKER: &str = env!("CARGO_BIN_EXE_palisade-tiebreaker");

/// The number of the refusal "Need access to UpToDate data".
const NO_CURRENT_DATA: i32 = -2;
/// The number of the refusal "No quorum".
const NO_QUORUM: i32 = -25;

/// Node 2 of a cluster is this program.
struct Tiebreaker {
    dir: tempfile::TempDir,
    child: Option<Child>,
}

/// The resource of `cluster` as `drbd.conf` has it.
fn resource(cluster: &Cluster) -> String {
    let node = &cluster.nodes[0];
    let on = |id: u8, disk: &str| {
        let ip = format!("127.0.0.{}", 11 + id);
        format!(
            "    on n{id} {{ node-id {id}; address {ip}:{}; disk {disk}; meta-disk internal; }}\n",
            node.port
        )
    };
    format!(
        "resource {} {{\n    options {{ quorum majority; on-no-quorum io-error; }}\n\
         \x20   net {{ cram-hmac-alg sha256; shared-secret sesame; socket-check-timeout 1; connect-int 1; }}\n\
         \x20   device minor {};\n{}{}{}    connection-mesh {{ hosts n0 n1 n2; }}\n}}\n",
        node.name,
        node.minor,
        on(0, "/dev/vg0/a"),
        on(1, "/dev/vg0/b"),
        on(2, "none")
    )
}

impl Tiebreaker {
    fn new(text: &str) -> Self {
        let tiebreaker = Self { dir: tempfile::tempdir().unwrap(), child: None };
        tiebreaker.configure(text);
        tiebreaker
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn configure(&self, text: &str) {
        std::fs::write(self.path("drbd.conf"), text).unwrap();
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(TIEBREAKER);
        command.args(args).args(["--host", "n2", "--config"]).arg(self.path("drbd.conf"));
        command.arg("--socket").arg(self.path("run/socket")).stdin(Stdio::null());
        command.env("PALISADE_CONFIG", self.path("palisade.toml"));
        if args.first() == Some(&"run") {
            command.arg("--state").arg(self.path("state"));
        }
        command
    }

    fn ask(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    fn ok(&self, args: &[&str]) -> String {
        let out = self.ask(args);
        assert!(out.status.success(), "{args:?}: {out:?}\n{}", self.log());
        String::from_utf8(out.stdout).unwrap()
    }

    fn refused(&self, args: &[&str]) -> String {
        let out = self.ask(args);
        assert!(!out.status.success(), "{args:?}: {out:?}");
        String::from_utf8(out.stderr).unwrap()
    }

    fn run(&mut self, args: &[&str]) {
        let log = File::options().create(true).append(true).open(self.path("log")).unwrap();
        self.child = Some(self.command(&[&["run"], args].concat()).stderr(log).spawn().unwrap());
        until("the control socket", || self.ask(&["status"]).status.success().then_some(()));
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    fn status(&self) -> Vec<Value> {
        serde_json::from_str(&self.ok(&["status", "--json"])).unwrap()
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}

impl Drop for Tiebreaker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- tiebreaker\n{}", self.log());
        }
        self.kill();
    }
}

/// Both servers UpToDate and connected with each other and the tiebreaker; node 0 is Primary.
fn voting(name: &str) -> (Cluster, Tiebreaker) {
    voting_with(name, "")
}

/// The same with this `palisade.toml` on the tiebreaker.
fn voting_with(name: &str, settings: &str) -> (Cluster, Tiebreaker) {
    let setup = Setup { nodes: 3, clients: &[2], quorum: "majority", name: name.into(), ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    let mut tiebreaker = Tiebreaker::new(&resource(&cluster));
    std::fs::write(tiebreaker.path("palisade.toml"), settings).unwrap();
    tiebreaker.run(&[]);
    (0..2).for_each(|n| cluster.up(n));
    in_sync(cluster, tiebreaker)
}

fn in_sync(mut cluster: Cluster, tiebreaker: Tiebreaker) -> (Cluster, Tiebreaker) {
    let minor = cluster.nodes[0].minor;
    for (n, p) in [(0, 1), (0, 2), (1, 2)] {
        connected(&mut cluster, n, p);
    }
    cluster.nodes[0].ok(Ask::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false });
    for n in 0..2 {
        until("UpToDate", || (disk(&mut cluster, n) == "UpToDate").then_some(()));
        // A server that is killed sooner knows nothing of it afterwards.
        until("UpToDate in the metadata", || {
            let noted = cluster.nodes[n].superblock();
            let behind = noted.peers.iter().any(|peer| peer.flags.contains(PeerFlags::OUTDATED));
            (noted.flags.contains(DeviceFlags::WAS_UP_TO_DATE) && !behind).then_some(())
        });
    }
    cluster.nodes[0].ok(Ask::Primary { force: false });
    (cluster, tiebreaker)
}

fn connected(cluster: &mut Cluster, n: usize, p: usize) {
    until(&format!("{n} connected with {p}"), || {
        (cluster.nodes[n].connection(p).connection_state.as_str() == "Connected").then_some(())
    });
}

fn lost(cluster: &mut Cluster, n: usize, p: usize) {
    until(&format!("{n} to lose {p}"), || {
        (cluster.nodes[n].connection(p).connection_state.as_str() != "Connected").then_some(())
    });
}

fn disk(cluster: &mut Cluster, n: usize) -> String {
    cluster.nodes[n].status().devices[0].disk_state.as_str().to_owned()
}

fn has_quorum(cluster: &mut Cluster, n: usize) -> bool {
    cluster.nodes[n].status().devices[0].quorum
}

#[test]
fn one_server_goes_on_with_the_vote_and_not_without() {
    let (mut cluster, mut tiebreaker) = voting("vote");
    assert!(tiebreaker.ok(&["status"]).contains("No peer currently depends on this vote."));
    tiebreaker.ok(&["stop"]);
    assert!(tiebreaker.child.take().unwrap().wait().unwrap().success(), "{}", tiebreaker.log());
    lost(&mut cluster, 0, 2);
    assert!(has_quorum(&mut cluster, 0), "two servers are enough");
    cluster.nodes[1].kill();
    until("the loss of quorum", || (!has_quorum(&mut cluster, 0)).then_some(()));
    assert!(cluster.nodes[0].nbd().write(0, &[1; 4096]).is_err());
}

/// The servers use all paths at once. The tiebreaker takes one of them, and says the same as ever.
#[test]
fn a_vote_counts_over_balanced_paths() {
    let mut setup =
        Setup { nodes: 3, clients: &[2], quorum: "majority", name: "paths".into(), ..Setup::default() };
    setup.net.extend([("load-balance-paths", "yes"), ("connect-int", "1")]);
    let mut cluster = Cluster::prepare(&setup);
    let port = cluster.nodes[0].port;
    let end = |id: u8, path: u8| format!("127.0.{path}.{}:{port}", 11 + id);
    let path = |one: u8, other: u8, path: u8| {
        format!(
            "path {{ host n{one} address {}; host n{other} address {}; }}",
            end(one, path),
            end(other, path)
        )
    };
    let connections = [(0, 1), (0, 2), (1, 2)]
        .map(|(one, other)| format!("connection {{ {} {} }}\n", path(one, other, 0), path(one, other, 1)));
    let text = resource(&cluster).replace("connect-int 1;", "connect-int 1; load-balance-paths yes;");
    let mesh = "connection-mesh { hosts n0 n1 n2; }\n";
    assert!(text.contains(mesh));
    let mut tiebreaker = Tiebreaker::new(&text.replace(mesh, &connections.concat()));
    tiebreaker.run(&[]);
    for n in 0..2 {
        cluster.up_alone(n);
        for peer in (0..3).filter(|peer| *peer != n as u8) {
            let endpoint = |id| format!("ipv4:{}", end(id, 1)).parse().unwrap();
            let (local, remote) = (endpoint(n as u8), endpoint(peer));
            cluster.nodes[n].ok(Ask::NewPath { peer_node_id: peer, local, remote });
            cluster.nodes[n].connect(peer);
        }
    }
    let (mut cluster, _tiebreaker) = in_sync(cluster, tiebreaker);
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    cluster.nodes[1].kill();
    lost(&mut cluster, 0, 1);
    cluster.nodes[0].nbd().write(0, &[2; 4096]).unwrap();
    assert!(has_quorum(&mut cluster, 0));
}

#[test]
fn the_other_server_takes_over_with_the_vote() {
    let (mut cluster, _tiebreaker) = voting("over");
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    cluster.nodes[0].kill();
    lost(&mut cluster, 1, 0);
    cluster.nodes[1].promote_when_possible();
    let mut device = cluster.nodes[1].nbd();
    assert_eq!(device.read(0, 4096).unwrap(), [1; 4096]);
    device.write(0, &[2; 4096]).unwrap();
}

#[test]
fn the_roster_survives_a_restart_and_a_damaged_state_file_is_rewritten() {
    let (mut cluster, mut tiebreaker) = voting("roster");
    cluster.nodes[..2].iter_mut().for_each(support::Node::await_guarantee);

    let other =
        Cluster::prepare(&Setup { nodes: 3, clients: &[2], name: "other".into(), ..Setup::default() });
    let mut second = Tiebreaker::new(&resource(&other));
    std::os::unix::fs::symlink(tiebreaker.path("state"), second.path("state")).unwrap();
    second.run(&[]);
    assert!(second.log().contains("locked by another palisade-tiebreaker"));

    tiebreaker.kill();
    let path = tiebreaker.path("state/votes");
    std::fs::write(&path, "damaged").unwrap();
    tiebreaker.run(&[]);
    assert!(tiebreaker.log().contains("will not vote until it is readmitted"));
    until("the readmission", || VoteFile::<()>::open(path.clone()).0.get("roster", 0)?.voter().roster());

    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    cluster.nodes[..2].iter_mut().for_each(support::Node::kill);
    tiebreaker.kill();
    tiebreaker.run(&[]);
    cluster.nodes[1].apply_al();
    cluster.up(1);
    until("the need for the vote", || {
        (!tiebreaker.ok(&["status"]).contains("No peer currently depends")).then_some(())
    });
    cluster.nodes[1].promote_when_possible();
    assert_eq!(cluster.nodes[1].nbd().read(0, 4096).unwrap(), [1; 4096]);
}

#[test]
fn a_tiebreaker_without_its_record_says_that_it_does_not_vote() {
    let (mut cluster, mut tiebreaker) = voting("roster");
    cluster.nodes[..2].iter_mut().for_each(support::Node::await_guarantee);
    tiebreaker.kill();
    // One of two holders cannot readmit it.
    cluster.nodes[0].kill();
    std::fs::remove_file(tiebreaker.path("state/votes")).unwrap();
    tiebreaker.run(&[]);
    let status =
        until("the abstention", || Some(tiebreaker.ok(&["status"])).filter(|s| s.contains("not voting")));
    assert!(status.contains("No peer currently depends"), "{status}");
    let metrics = tiebreaker.ok(&["status", "--metrics"]);
    assert!(
        metrics.contains("palisade_tiebreaker_voting{cluster=\"\",resource=\"roster\"} 0\n"),
        "{metrics}"
    );
}

/// The vote decided when the server was lost, and is not needed again for that.
#[test]
fn a_restart_of_the_tiebreaker_freezes_nobody() {
    let (mut cluster, mut tiebreaker) = voting("restart");
    cluster.nodes[1].kill();
    lost(&mut cluster, 0, 1);
    until("the decision", || {
        let status = tiebreaker.ok(&["status"]);
        (status.contains("n1 connection:Connecting")
            && status.contains("No peer currently depends on this vote."))
        .then_some(())
    });
    let mut device = cluster.nodes[0].nbd();
    device.write(0, &[1; 4096]).unwrap();
    // Once as a crash, once in order.
    for end in ["kill", "stop"] {
        if end == "stop" {
            tiebreaker.ok(&["stop"]);
            tiebreaker.child.take().unwrap().wait().unwrap();
        }
        tiebreaker.kill();
        lost(&mut cluster, 0, 2);
        device.write(0, &[2; 4096]).unwrap();
        tiebreaker.run(&[]);
        connected(&mut cluster, 0, 2);
        device.write(0, &[3; 4096]).unwrap();
        assert!(has_quorum(&mut cluster, 0), "{end}");
    }
    // The new process has learnt from node 0 which data are current.
    cluster.nodes[0].kill();
    assert_eq!(refusal(&mut cluster, 1), NO_CURRENT_DATA);
}

/// A server that lacks a write comes back while the other one is away: the number with which it is refused.
fn refusal(cluster: &mut Cluster, n: usize) -> i32 {
    cluster.nodes[n].apply_al();
    cluster.up(n);
    connected(cluster, n, 2);
    match cluster.nodes[n].call(Ask::Primary { force: false }) {
        Reply::Refused(refusal) => refusal.code,
        other => panic!("an outdated node became Primary: {other:?}"),
    }
}

/// The tiebreaker knows the generation of the last write, and tells the server that its data are older.
#[test]
fn an_outdated_server_never_gets_the_vote() {
    let (mut cluster, _tiebreaker) = voting("outdated");
    cluster.nodes[1].kill();
    lost(&mut cluster, 0, 1);
    // Only node 0 has this.
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    cluster.nodes[0].kill();
    assert_eq!(refusal(&mut cluster, 1), NO_CURRENT_DATA);
    cluster.nodes[0].apply_al();
    cluster.up(0);
    connected(&mut cluster, 0, 1);
    until("the resync", || (disk(&mut cluster, 1) == "UpToDate").then_some(()));
    cluster.nodes[1].ok(Ask::Primary { force: false });
}

/// Without a roster, a tiebreaker that began after the last write cannot know whose data are current. Its vote makes no quorum.
#[test]
fn a_vote_makes_no_quorum_where_there_was_none() {
    let (mut cluster, mut tiebreaker) = voting_with("none", "roster = false");
    cluster.nodes[1].kill();
    lost(&mut cluster, 0, 1);
    // Only node 0 has this.
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    cluster.nodes[0].kill();
    tiebreaker.kill();
    tiebreaker.run(&[]);
    assert_eq!(refusal(&mut cluster, 1), NO_QUORUM);
    assert!(!has_quorum(&mut cluster, 1));
}

#[test]
fn a_reload_keeps_the_connections_of_what_did_not_change() {
    let (mut cluster, tiebreaker) = voting("reload");
    let first = resource(&cluster);
    let other = Cluster::prepare(&Setup { nodes: 3, clients: &[2], name: "more".into(), ..Setup::default() });
    let second = resource(&other).replace("minor 900", "minor 901");
    let calls = |cluster: &Cluster| cluster.nodes[0].log().matches("n2: Handshake").count();
    let before = calls(&cluster);
    tiebreaker.configure(&format!("{first}{second}"));
    tiebreaker.ok(&["reload"]);
    assert_eq!(tiebreaker.status().len(), 2);
    // An option that both sides may change alone.
    tiebreaker.configure(&first.replace("connect-int 1", "connect-int 2; ping-int 5"));
    tiebreaker.ok(&["reload"]);
    assert_eq!(tiebreaker.status().len(), 1);
    tiebreaker.configure("resource {");
    let why = tiebreaker.refused(&["reload"]);
    assert!(why.contains("drbd.conf:1"), "{why}");
    let metrics = tiebreaker.ok(&["status", "--metrics"]);
    assert!(metrics.contains("palisade_tiebreaker_configuration_outdated 1\n"), "{metrics}");
    assert!(metrics.contains("palisade_tiebreaker_resources 1\n"), "{metrics}");
    assert_eq!(cluster.nodes[0].connection(2).connection_state.as_str(), "Connected");
    assert_eq!(calls(&cluster), before, "{}", cluster.nodes[0].log());
    // SIGHUP does the same.
    tiebreaker.configure(&format!("{first}{second}"));
    let pid = tiebreaker.child.as_ref().unwrap().id().to_string();
    assert!(Command::new("kill").args(["-HUP", &pid]).status().unwrap().success());
    until("the second resource", || (tiebreaker.status().len() == 2).then_some(()));
    // A resource that is gone is left in order.
    tiebreaker.configure(&second);
    tiebreaker.ok(&["reload"]);
    lost(&mut cluster, 0, 2);
    assert!(has_quorum(&mut cluster, 0));
}

#[test]
fn the_next_process_can_begin_as_soon_as_the_old_one_was_stopped() {
    let (mut cluster, mut tiebreaker) = voting("next");
    for _ in 0..5 {
        // A server that has not connected again yet makes the other one need the vote.
        (0..2).for_each(|n| connected(&mut cluster, n, 2));
        until("nobody to need the vote", || {
            tiebreaker.ok(&["status"]).contains("No peer currently depends on this vote.").then_some(())
        });
        tiebreaker.ok(&["stop"]);
        let mut old = tiebreaker.child.take().unwrap();
        tiebreaker.run(&[]);
        assert!(old.wait().unwrap().success());
    }
}

#[test]
fn a_second_process_learns_who_is_first() {
    let (_cluster, tiebreaker) = voting("second");
    let why = tiebreaker.refused(&["run"]);
    assert!(
        why.contains("Another palisade-tiebreaker is already running") && why.contains("reload"),
        "{why}"
    );
    let other = Tiebreaker::new(&std::fs::read_to_string(tiebreaker.path("drbd.conf")).unwrap());
    let why = other.refused(&["run"]);
    assert!(why.contains("is in use") && why.contains("drbdadm down second"), "{why}");
}

fn get(port: u16, request: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn metrics_are_served_and_strangers_are_not() {
    let cluster =
        Cluster::prepare(&Setup { nodes: 3, clients: &[2], name: "metrics".into(), ..Setup::default() });
    let mut tiebreaker = Tiebreaker::new(&resource(&cluster));
    let port = support::ports::claim();
    tiebreaker.run(&["--metrics", &port.to_string()]);
    let answer = get(port, "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
    let line = "palisade_tiebreaker_peer_connected{cluster=\"\",resource=\"metrics\",peer=\"n1\"} 0\n";
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains(line), "{answer}");
    assert!(get(port, "GET /metrics HTTP/1.1\r\n\r\n").contains(line), "a second scrape");
    assert!(get(port, "GET / HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 404"));
    assert!(get(port, &"x".repeat(9000)).starts_with("HTTP/1.1 431"), "a request without end is cut off");
    let closed = |from: &str, bytes: &[u8]| {
        let address = cluster.nodes[2].address();
        // The standard library cannot choose the address to call from.
        let script = "import socket,sys\ns=socket.create_connection((sys.argv[1].rsplit(':',1)[0],\
                      int(sys.argv[1].rsplit(':',1)[1])),10,(sys.argv[2],0))\ns.sendall(bytes.fromhex(sys.argv[3]))\n\
                      try: print(len(s.recv(100)))\nexcept ConnectionResetError: print(0)";
        let hex = palisade_os::hex(bytes);
        let out = Command::new("python3").args(["-c", script, &address, from, &hex]).output().unwrap();
        String::from_utf8(out.stdout).unwrap().trim() == "0"
    };
    assert!(closed("127.0.0.99", b"\x83\x74\x02\x67\xff\xf2\0\0"), "a stranger");
    assert!(closed("127.0.0.11", b"GET / HTTP/1.1\r\n\r\n"), "a peer that does not speak DRBD");
    assert!(tiebreaker.log().contains("127.0.0.99") && !tiebreaker.log().contains("sesame"));
    tiebreaker.ok(&["status"]);
}

#[test]
fn the_tiebreaker_is_confined() {
    let (_cluster, tiebreaker) = voting("confined");
    // CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH and CAP_NET_BIND_SERVICE.
    palisade_testing::Confinement::assert_sandboxed(tiebreaker.child.as_ref().unwrap().id(), 0x406);
}
