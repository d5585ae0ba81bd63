//! Two nodes without Pacemaker: after a reboot of both, the file system is mounted and replicated without a hand. What
//! else the units promise is tried by `packaging/systemd/test-units`.
#![allow(clippy::unwrap_used)]

use crate::servers::succeeds;
use palisade_ocf_tests::{Lab, Turn, run, staged, top};
use palisade_testing::Wait;
use std::fs;

const NODES: [&str; 2] = ["alice", "bob"];

const CONFIGURATION: &str = "
resource r0 {
    startup { wfc-timeout 60; degr-wfc-timeout 60; }
    device /dev/drbd0 minor 0;
    disk /dev/vdb;
    meta-disk internal;
    on alice { node-id 0; address 10.43.71.11:7789; }
    on bob   { node-id 1; address 10.43.71.12:7789; }
}
";

/// A line of `/etc/fstab` in the form that systemd takes in a container, where it ignores devices in that file.
const MOUNT: &str = "
[Unit]
Requires=drbd@r0.target
After=drbd@r0.target

[Mount]
What=/dev/drbd0
Where=/srv/data
Type=ext4
Options=_netdev

[Install]
WantedBy=remote-fs.target
";

/// Waits until a shell command in a node succeeds; the node may be down meanwhile.
fn wait_for(lab: &Lab, node: &str, command: &str) {
    let succeeds = || lab.on(node, &["sh", "-c", command], "").is_ok_and(|ran| ran.success);
    Wait::seconds(120).until(&format!("{node}: {command}"), succeeds);
}

fn must(lab: &Lab, node: &str, command: &str) -> String {
    let path = "export PATH=/usr/lib/palisade/compat:$PATH";
    succeeds(lab, node, &format!("{path}; {command}"))
}

/// Nodes with systemd, the units of the build and, for these, the names of drbd-utils.
fn lab() -> Lab {
    let stage = staged().unwrap();
    let usr = stage.join("usr").display().to_string();
    let mut binds = vec![format!("{usr}/lib/palisade/compat/systemd:/usr/local/lib/systemd/system:ro")];
    for unit in fs::read_dir(stage.join("usr/lib/systemd/system")).unwrap() {
        let name = unit.unwrap().file_name().into_string().unwrap();
        binds.push(format!("{usr}/lib/systemd/system/{name}:/usr/lib/systemd/system/{name}:ro"));
    }
    let mut options = vec!["--no-cluster", "--init", "systemd", "--disks", "1", "--disk-size", "64M"];
    options.extend(binds.iter().flat_map(|bind| ["--bind", bind.as_str()]));
    let lab = Lab::up(2, &stage, &options).unwrap();
    for node in NODES {
        wait_for(&lab, node, "systemctl is-active basic.target");
        lab.write(node, "/etc/drbd.conf", CONFIGURATION).unwrap();
        must(&lab, node, "drbdadm create-md --force r0 && systemctl enable drbd");
        // A node of the lab boots to a target of its own.
        must(&lab, node, "systemctl add-wants lab.target palisade.service remote-fs.target");
    }
    lab
}

#[test]
fn a_file_system_is_back_after_a_reboot_of_both_nodes() {
    let _turn = Turn::take().unwrap();
    let lab = lab();
    for node in NODES {
        must(&lab, node, "systemctl start --no-block drbd");
    }
    wait_for(&lab, "alice", "systemctl is-active drbd@r0.target");
    must(&lab, "alice", "drbdadm new-current-uuid --clear-bitmap r0/0 && mkfs.ext4 -q /dev/drbd0");
    lab.write("alice", "/etc/systemd/system/srv-data.mount", MOUNT).unwrap();
    must(&lab, "alice", "systemctl daemon-reload && systemctl enable --now srv-data.mount");
    must(&lab, "alice", "echo kept > /srv/data/file");

    for node in NODES {
        // systemd does so outside of containers. Otherwise a service with mounts of its own holds the device.
        must(&lab, node, "mount --make-rshared /");
        // /run is empty after a boot.
        must(&lab, node, "touch /run/before && systemctl reboot --no-block");
    }
    wait_for(&lab, "alice", "test ! -e /run/before && findmnt /srv/data");
    assert_eq!(must(&lab, "alice", "cat /srv/data/file"), "kept\n");
    wait_for(&lab, "bob", "test ! -e /run/before && systemctl is-active drbd@r0.target");
    wait_for(&lab, "alice", "test \"$(palisade drbdadm dstate r0)\" = UpToDate/UpToDate");

    // The other node has it, too: it becomes Primary by mounting.
    must(&lab, "alice", "mount --make-rshared / && systemctl stop srv-data.mount");
    wait_for(&lab, "bob", "mount /dev/drbd0 /mnt");
    assert_eq!(must(&lab, "bob", "cat /mnt/file && umount /mnt"), "kept\n");
}

#[test]
fn the_units_do_what_their_users_expect() {
    let _turn = Turn::take().unwrap();
    let program = top().join("packaging/systemd/test-units").display().to_string();
    let stage = staged().unwrap().display().to_string();
    let ran = run(&[program, stage], "").unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
}
