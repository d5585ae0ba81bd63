//! A `Filesystem` under Pacemaker without a promotable clone, as guides for DRBD 9 have it: who mounts the device
//! becomes Primary.
#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Turn, staged};
use palisade_testing::Wait;
const WAIT: Wait = Wait::seconds(90);

const NODES: [&str; 3] = ["alice", "bob", "charlie"];

const CONFIGURATION: &str = r#"
global { usage-count no; }
resource r0 {
    options { quorum majority; on-no-quorum io-error; auto-promote-timeout 125; }
    net { cram-hmac-alg sha256; shared-secret "of this test"; timeout 20; ping-int 2; connect-int 2; }
    device /dev/drbd0 minor 0;
    disk /dev/vdb;
    meta-disk internal;
    on alice { node-id 0; address ipv4 10.43.71.11:7789; }
    on bob { node-id 1; address ipv4 10.43.71.12:7789; }
    on charlie { node-id 2; address ipv4 10.43.71.13:7789; }
    connection-mesh { hosts alice bob charlie; }
}
"#;

const CLUSTER: &str = "\
property stonith-enabled=true no-quorum-policy=stop
primitive fs ocf:heartbeat:Filesystem params device=/dev/drbd0 directory=/srv/data fstype=ext4 \
    op start timeout=60s interval=0 op stop timeout=60s interval=0 op monitor interval=5s timeout=40s
commit
";

/// The node that has the file system mounted, as Pacemaker sees it, once it is another one than `before`.
fn mounted_on(lab: &Lab, asked: &str, before: &str) -> &'static str {
    WAIT.until_some("the file system on another node", || {
        let found = lab.on(asked, &["crm_resource", "--locate", "--resource", "fs"], "").ok()?.out;
        let node = NODES.into_iter().find(|node| found.contains(&format!("is running on: {node}")))?;
        // Pacemaker names the node as soon as it starts the mount there.
        let mounted = || lab.on(node, &["mountpoint", "-q", "/srv/data"], "").is_ok_and(|ran| ran.success);
        (node != before && mounted()).then_some(node)
    })
}

#[test]
fn a_file_system_fails_over_without_a_promotable_clone() {
    let _turn = Turn::take().unwrap();
    let lab =
        Lab::up(3, &staged().unwrap(), &["--stonith", "--disk-size", "64M", "--token", "2000"]).unwrap();
    for node in NODES {
        lab.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
        lab.must_on(node, &["mkdir", "-p", "/srv/data"]).unwrap();
        lab.must_on(node, &["palisade", "drbdadm", "create-md", "r0"]).unwrap();
        lab.must_on(node, &["palisade", "drbdadm", "up", "r0"]).unwrap();
    }
    let status = |node: &str| lab.on(node, &["palisade", "drbdsetup", "status", "r0"], "").unwrap().out;
    WAIT.until("connections", || status("alice").matches("peer-disk:Inconsistent").count() == 2);
    lab.must_on("alice", &["palisade", "drbdadm", "new-current-uuid", "--clear-bitmap", "r0/0"]).unwrap();
    WAIT.until("good disks", || status("alice").matches("disk:UpToDate").count() == 3);
    lab.must_on("bob", &["mkfs.ext4", "-q", "/dev/drbd0"]).unwrap();

    let ran = lab.on("alice", &["crm", "configure"], CLUSTER).unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
    let first = mounted_on(&lab, "alice", "");
    let file = "/srv/data/file";
    lab.write(first, file, "written on the first node").unwrap();
    assert!(status(first).contains("role:Primary"));

    let other = NODES.into_iter().find(|node| *node != first).unwrap();
    lab.must_on("alice", &["crm", "resource", "move", "fs", other]).unwrap();
    assert_eq!(mounted_on(&lab, "alice", first), other);
    assert_eq!(lab.must_on(other, &["cat", file]).unwrap(), "written on the first node");
    assert!(status(other).contains("role:Primary"));
    lab.must_on("alice", &["crm", "resource", "clear", "fs"]).unwrap();

    let survivor = NODES.into_iter().find(|node| *node != other).unwrap();
    lab.power_cut(other).unwrap();
    let last = mounted_on(&lab, survivor, other);
    assert_eq!(lab.must_on(last, &["cat", file]).unwrap(), "written on the first node");
}

/// Pacemaker bans a node on which the first attempt fails.
#[test]
fn a_mount_waits_until_a_dead_node_is_noticed() {
    let _turn = Turn::take().unwrap();
    let lab = Lab::up(3, &staged().unwrap(), &["--no-cluster", "--disk-size", "64M"]).unwrap();
    // Unless the mount prompts a ping, the death is noticed after two minutes, long after auto-promote-timeout has failed it.
    let configuration =
        CONFIGURATION.replace("timeout 20; ping-int 2; connect-int 2;", "connect-int 2; ping-int 120;");
    for node in NODES {
        lab.write(node, "/etc/drbd.conf", &configuration).unwrap();
        lab.must_on(node, &["palisade", "drbdadm", "create-md", "r0"]).unwrap();
        lab.must_on(node, &["palisade", "drbdadm", "up", "r0"]).unwrap();
    }
    let states = || lab.on("alice", &["palisade", "drbdadm", "dstate", "r0"], "").unwrap().out;
    WAIT.until("connections", || states().trim() == "Inconsistent/Inconsistent/Inconsistent");
    lab.must_on("alice", &["palisade", "drbdadm", "new-current-uuid", "--clear-bitmap", "r0/0"]).unwrap();
    WAIT.until("good disks", || states().trim() == "UpToDate/UpToDate/UpToDate");
    lab.must_on("alice", &["mkfs.ext4", "-q", "/dev/drbd0"]).unwrap();
    lab.must_on("alice", &["mount", "/dev/drbd0", "/mnt"]).unwrap();

    lab.power_cut("alice").unwrap();
    lab.must_on("bob", &["mount", "-t", "ext4", "/dev/drbd0", "/mnt"]).unwrap();
}
