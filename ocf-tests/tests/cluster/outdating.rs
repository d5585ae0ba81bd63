//! Handlers that need no cluster's constraints, on real nodes: `outdate-peer.sh` through the outdater and through a
//! real sshd, with the bundled engine on both nodes, and `stonith_admin-fence-peer.sh` with real fencing.
#![allow(clippy::unwrap_used)]

use std::time::Instant;

use palisade_ocf_tests::{Lab, Turn, staged};
use palisade_testing::Wait;

const WAIT: Wait = Wait::seconds(60);

pub const CONFIGURATION: &str = r#"
global { usage-count no; }
resource r0 {
    net { cram-hmac-alg sha256; shared-secret "of this test"; }
    device /dev/drbd0 minor 0;
    disk /dev/vdb;
    meta-disk internal;
    on alice { node-id 0; address ipv4 10.43.71.11:7789; }
    on bob { node-id 1; address ipv4 10.43.71.12:7789; }
}
"#;

/// On the ring network: not the one that is replicated over.
const OUTDATER: &str =
    "listen = [\"ADDRESS:7794\"]\n[peers]\nalice = [\"10.43.70.11:7794\"]\nbob = [\"10.43.70.12:7794\"]\n";

const SECTIONS: [&str; 6] = ["on", "alice", "10.43.70.11", "on", "bob", "10.43.70.12"];

/// As the engine calls it after node 1 was lost.
const LOST_BOB: [&str; 8] = [
    "env",
    "DRBD_RESOURCE=r0",
    "DRBD_MINOR=0",
    "DRBD_MY_NODE_ID=0",
    "DRBD_PEER_NODE_ID=1",
    "DRBD_NODE_ID_0=alice",
    "DRBD_NODE_ID_1=bob",
    "UP_TO_DATE_NODES=0x00000001",
];

fn handler(lab: &Lab, name: &str, args: &[&str]) -> (Option<i32>, String) {
    let path = format!("/usr/lib/palisade/{name}");
    let ran = lab.on("alice", &[&LOST_BOB[..], &[path.as_str()], args].concat(), "").unwrap();
    (ran.code, ran.err)
}

fn status(lab: &Lab, node: &str) -> String {
    lab.on(node, &["palisade", "drbdsetup", "status", "r0"], "").unwrap().out
}

fn up(lab: &Lab, node: &str) {
    lab.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
    lab.must_on(node, &["chmod", "640", "/etc/drbd.conf"]).unwrap();
    lab.must_on(node, &["palisade", "drbdadm", "create-md", "r0"]).unwrap();
    lab.must_on(node, &["palisade", "drbdadm", "up", "r0"]).unwrap();
}

/// Both nodes UpToDate, alice Primary.
pub fn replicated() -> Lab {
    let lab = Lab::up(2, &staged().unwrap(), &["--no-cluster", "--disk-size", "64M"]).unwrap();
    up(&lab, "alice");
    up(&lab, "bob");
    lab.must_on("alice", &["palisade", "drbdadm", "primary", "--force", "r0"]).unwrap();
    WAIT.until("both UpToDate", || status(&lab, "alice").contains("peer-disk:UpToDate"));
    lab
}

fn cut(lab: &Lab) {
    lab.partition(&["--net", "repl", "alice", "|", "bob"]).unwrap();
    WAIT.until("the link to be lost", || !status(lab, "alice").contains("peer-disk:UpToDate"));
    WAIT.until("bob to notice", || !status(lab, "bob").contains("alice role:Primary"));
}

#[test]
fn the_outdater_outdates_a_lost_peer() {
    let _turn = Turn::take().unwrap();
    let lab = replicated();
    for (node, address) in [("alice", "10.43.70.11"), ("bob", "10.43.70.12")] {
        lab.must_on(node, &["mkdir", "-p", "/etc/palisade"]).unwrap();
        lab.write(node, "/etc/palisade/outdater.toml", &OUTDATER.replace("ADDRESS", address)).unwrap();
        secret(&lab, node, "a secret of this test alone");
        let start = "setsid /usr/lib/palisade/palisade-fence-peer outdater </dev/null >/dev/null 2>&1 &";
        lab.must_on(node, &["sh", "-c", start]).unwrap();
    }
    WAIT.until("bob's outdater to listen", || {
        lab.on("bob", &["ss", "-Htln", "sport", "=", ":7794"], "").unwrap().out.contains("7794")
    });
    let ask = || handler(&lab, "outdate-peer.sh", &[]);

    let (code, log) = ask();
    assert_eq!(code, Some(1), "a peer that is connected refuses: {log}");
    assert!(status(&lab, "bob").contains("disk:UpToDate"), "and stays UpToDate");

    cut(&lab);
    secret(&lab, "alice", "another secret, not bob's");
    let (code, log) = ask();
    assert_eq!(code, Some(1), "{log}");
    assert!(!status(&lab, "bob").contains("disk:Outdated"));
    secret(&lab, "alice", "a secret of this test alone");

    lab.must_on("bob", &["palisade", "drbdadm", "primary", "--force", "r0"]).unwrap();
    let (code, log) = ask();
    assert_eq!(code, Some(6), "{log}");
    lab.must_on("bob", &["palisade", "drbdadm", "secondary", "r0"]).unwrap();

    let begun = Instant::now();
    let (code, log) = ask();
    assert_eq!(code, Some(4), "{log}");
    eprintln!("outdated in {} ms, lab exec included", begun.elapsed().as_millis());
    assert!(status(&lab, "bob").contains("disk:Outdated"), "{}", status(&lab, "bob"));
    let promoted = lab.on("bob", &["palisade", "drbdadm", "primary", "r0"], "").unwrap();
    assert!(!promoted.success, "an outdated node was promoted");
    // The addresses may also come from the handler's arguments.
    assert_eq!(handler(&lab, "outdate-peer.sh", &SECTIONS).0, Some(4));

    lab.must_on("bob", &["palisade", "drbdadm", "down", "r0"]).unwrap();
    assert_eq!(ask().0, Some(4), "a resource that is down is outdated in its metadata");
    lab.freeze("bob").unwrap();
    let (code, log) = ask();
    assert_eq!(code, Some(1), "a host that hangs is not dead: {log}");
    assert!(log.contains("10.43.70.12:7794: timed out"), "{log}");
    lab.power_cut("bob").unwrap();
    assert_eq!(ask().0, Some(5));
}

fn secret(lab: &Lab, node: &str, text: &str) {
    lab.write(node, "/etc/palisade/outdater.key", text).unwrap();
    lab.must_on(node, &["chmod", "600", "/etc/palisade/outdater.key"]).unwrap();
}

#[test]
fn a_real_sshd_outdates_a_lost_peer() {
    let _turn = Turn::take().unwrap();
    let lab = replicated();
    let ask = || handler(&lab, "outdate-peer.sh", &[&["--via", "ssh"], &SECTIONS[..]].concat());
    assert_eq!(ask().0, Some(1), "nothing listens: somebody refused");
    sshd_on_bob(&lab);

    let (code, log) = ask();
    assert_eq!(code, Some(1), "an unknown host key asks nobody: {log}");
    assert!(log.contains("Host key verification failed"), "ssh waits for an answer: {log}");
    know_bob(&lab);

    assert_eq!(ask().0, Some(1), "a peer that is connected refuses");
    cut(&lab);
    lab.must_on("bob", &["palisade", "drbdadm", "primary", "--force", "r0"]).unwrap();
    assert_eq!(ask().0, Some(6));
    lab.must_on("bob", &["palisade", "drbdadm", "secondary", "r0"]).unwrap();
    let begun = Instant::now();
    let (code, log) = ask();
    assert_eq!(code, Some(4), "{log}");
    eprintln!("outdated by ssh in {} ms, lab exec included", begun.elapsed().as_millis());
    assert!(status(&lab, "bob").contains("disk:Outdated"));
    lab.power_cut("bob").unwrap();
    let (code, log) = ask();
    assert_eq!(code, Some(5), "{log}");
}

/// Starts a real sshd on bob, where root of alice may log in.
pub fn sshd_on_bob(lab: &Lab) {
    let key = "mkdir -p -m 700 /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/KEY < /dev/null";
    lab.must_on("alice", &["sh", "-c", &key.replace("KEY", "id_ed25519")]).unwrap();
    lab.must_on("bob", &["sh", "-c", &key.replace("KEY", "host")]).unwrap();
    let public = lab.must_on("alice", &["cat", "/root/.ssh/id_ed25519.pub"]).unwrap();
    lab.write("bob", "/root/.ssh/authorized_keys", &public).unwrap();
    let configuration = "Port 22\nHostKey /root/.ssh/host\nPermitRootLogin yes\nStrictModes no\nUsePAM no\n\
        SetEnv PATH=/usr/lib/palisade/compat:/usr/sbin:/usr/bin:/sbin:/bin\n";
    lab.write("bob", "/root/.ssh/sshd_config", configuration).unwrap();
    let start = "mkdir -p /run/sshd && /usr/sbin/sshd -f /root/.ssh/sshd_config";
    lab.must_on("bob", &["sh", "-c", start]).unwrap();
}

/// Lets alice know the key of bob's host.
pub fn know_bob(lab: &Lab) {
    let host = lab.must_on("bob", &["cat", "/root/.ssh/host.pub"]).unwrap();
    lab.write("alice", "/root/.ssh/known_hosts", &format!("bob,10.43.70.12,10.43.71.12 {host}")).unwrap();
}

#[test]
fn stonith_admin_shoots_a_lost_peer() {
    let _turn = Turn::take().unwrap();
    let lab = Lab::up(2, &staged().unwrap(), &["--stonith", "--disk-size", "64M"]).unwrap();
    up(&lab, "alice");
    let shoot = || handler(&lab, "stonith_admin-fence-peer.sh", &[]);
    let (code, log) = shoot();
    assert_eq!(code, Some(1), "Inconsistent data shoots nobody: {log}");
    let is_off = || lab.on("bob", &["true"], "").unwrap().err.contains("bob is off");
    assert!(!is_off());
    lab.must_on("alice", &["palisade", "drbdadm", "primary", "--force", "r0"]).unwrap();
    let (code, log) = shoot();
    assert_eq!(code, Some(7), "{log}");
    assert!(is_off(), "the tool's --fence is to switch off");
}
