//! The storage plug-in for Proxmox VE: its calls, and disks that it makes on three nodes.
#![allow(clippy::unwrap_used)]

use crate::servers::{LOOP_DEVICES, NODES, fails, healthy, power_on, shows, some_servers, succeeds};
use crate::volume_snapshots::pools;
use palisade_ocf_tests::{Lab, Turn, run, staged, top};

#[test]
fn the_plug_in_answers_as_proxmox_wants_it() {
    let program = top().join("packaging/proxmox/test-plugin").display().to_string();
    let ran = run(&[program], "").unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
}

#[test]
fn disks_of_guests_are_volumes() {
    let _turn = Turn::take().unwrap();
    let program = top().join("packaging/proxmox/test-cluster").display().to_string();
    let ran = run(&[program, staged().unwrap().display().to_string()], "").unwrap();
    assert!(ran.success, "{}{}", ran.out, ran.err);
}

/// Three servers that have the plug-in and its tests.
fn proxmox_nodes() -> Lab {
    let lab = pools(3);
    for node in &NODES[..3] {
        for file in ["PalisadePlugin.pm", "stubs.pl", "test-disks"] {
            let text = std::fs::read_to_string(top().join("packaging/proxmox").join(file)).unwrap();
            lab.write(node, &format!("/root/{file}"), &text).unwrap();
        }
    }
    succeeds(&lab, "alice", "ssh bob sync && ssh charlie sync && sync");
    lab
}

#[track_caller]
fn part(lab: &Lab, node: &str, name: &str) {
    succeeds(lab, node, &format!("perl -T /root/test-disks alice,bob charlie {name}"));
}

/// Waits until a node's replica has what `create_one` wrote, and the volume all its nodes and quorum.
#[track_caller]
fn has_caught_up(lab: &Lab, node: &str, volume: &str, written: &str) {
    shows(lab, "alice", "palisade status --json", "\"pending\": []");
    healthy(lab, "alice");
    succeeds(lab, node, &format!("head -c 20 /var/lib/volumes/fast.{volume} | grep -a {written}"));
    succeeds(lab, "charlie", &format!("grep 'quorum majority' /etc/drbd.d/fast.{volume}.res"));
}

#[test]
fn a_sparse_storage_is_overcommitted_and_a_clone_leaves_no_copy() {
    let _turn = Turn::take().unwrap();
    let lab = proxmox_nodes();
    part(&lab, "alice", "sparse");
    part(&lab, "charlie", "abandoned_copy");
}

#[test]
#[ignore = "takes minutes"]
fn guests_have_snapshots_backups_templates_and_streams() {
    let _turn = Turn::take().unwrap();
    let lab = proxmox_nodes();
    for name in ["snapshots", "backup", "templates", "streams"] {
        part(&lab, "alice", name);
    }
    // A diskless node has no snapshot of its own.
    for name in ["snapshots", "backup"] {
        part(&lab, "charlie", name);
    }
    for node in &NODES[..3] {
        assert_eq!(succeeds(&lab, node, "ls -A /var/lib/volumes; ls -A /etc/drbd.d"), "");
    }
}

#[test]
#[ignore = "takes minutes"]
fn disks_are_created_and_removed_while_a_node_is_down() {
    let _turn = Turn::take().unwrap();
    let lab = proxmox_nodes();
    part(&lab, "alice", "create_one");
    lab.power_cut("bob").unwrap();
    part(&lab, "alice", "free_one");
    // The first of these takes the name of the disk that bob still has. The second is renamed before bob returns.
    part(&lab, "alice", "create_one");
    part(&lab, "charlie", "create_one");
    succeeds(&lab, "alice", "palisade volume rename fast.vm-100-disk-1 fast.base-100-disk-1");
    // This one is gone again by then, and its successor is not meant for bob.
    let create = "palisade volume create other --size 1M";
    succeeds(
        &lab,
        "alice",
        &format!("{create} --on alice,bob --allow-degraded && palisade volume delete other --yes"),
    );
    succeeds(&lab, "alice", &format!("{create} --on alice,charlie"));
    succeeds(&lab, "alice", "palisade volume create pair --size 1M --on alice,bob --allow-degraded");
    succeeds(&lab, "alice", "echo alone | dd of=/dev/drbd/by-res/pair/0 conv=fsync,nocreat");
    shows(&lab, "alice", "palisade status", "add bob to fast.base-100-disk-1");
    power_on(&lab, "bob");
    has_caught_up(&lab, "bob", "vm-100-disk-0", "vm-100-disk-0");
    has_caught_up(&lab, "bob", "base-100-disk-1", "vm-100-disk-1");
    succeeds(
        &lab,
        "bob",
        "head -c 20 /var/lib/volumes/pair | grep -a alone && ! test -e /etc/drbd.d/other.res",
    );
    succeeds(&lab, "bob", LOOP_DEVICES);

    lab.power_cut("charlie").unwrap();
    part(&lab, "bob", "create_one");
    succeeds(&lab, "bob", "grep 'quorum majority' /etc/drbd.d/fast.vm-100-disk-2.res");
    fails(&lab, "bob", "palisade volume rename fast.vm-100-disk-0 new", &["while charlie is down"]);
    power_on(&lab, "charlie");
    has_caught_up(&lab, "alice", "vm-100-disk-2", "vm-100-disk-2");
}

#[test]
#[ignore = "takes a minute"]
fn a_rename_replaces_nothing_and_survives_a_power_cut() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    let rename = "palisade volume rename web www";
    let create = "palisade volume create web --size 8M --on alice,bob --tiebreaker charlie";
    succeeds(&lab, "alice", &format!("{create} --mkfs ext4 --mount /srv/web && echo kept >/srv/web/file"));
    fails(&lab, "bob", rename, &["alice: 'web' is in use"]);
    succeeds(&lab, "alice", "umount /srv/web");
    for (node, file) in [("bob", "/var/lib/volumes/www"), ("charlie", "/etc/drbd.d/www.res")] {
        succeeds(&lab, node, &format!("echo '# mine' >{file}"));
        fails(&lab, "alice", rename, &[&format!("{node}: {file} already exists")]);
        succeeds(&lab, node, &format!("grep mine {file} && rm {file}"));
    }
    fails(&lab, "alice", "palisade volume rename web ../x", &["invalid name"]);

    // bob renames its disk, cannot write its file, and then loses power.
    succeeds(&lab, "bob", "mount --bind -o ro /etc/drbd.d /etc/drbd.d");
    fails(&lab, "alice", rename, &["bob: ", "is recorded, and is retried"]);
    succeeds(&lab, "bob", "test -e /var/lib/volumes/www && test -e /etc/drbd.d/web.res");
    lab.power_cut("bob").unwrap();
    power_on(&lab, "bob");
    shows(&lab, "bob", "palisade explain www", "UpToDate. The resource has the guarantee");
    succeeds(&lab, "bob", "mount /dev/drbd/by-res/www/0 /mnt && grep kept /mnt/file && umount /mnt");
    healthy(&lab, "alice");
    assert_eq!(succeeds(&lab, "bob", "ls /var/lib/volumes; ls /etc/drbd.d"), "www\nwww.res\n");
}

#[test]
fn the_corosync_of_proxmox_is_neither_used_nor_changed() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let members =
        NODES[..3].iter().map(|node| format!("node {{\nring0_addr: {node}\n}}\n")).collect::<Vec<_>>();
    let conf =
        format!("totem {{\ncluster_name: pve\n}}\nquorum {{\n}}\nnodelist {{\n{}}}\n", members.concat());
    for node in &NODES[..3] {
        lab.write(node, "/etc/corosync/corosync.conf", &conf).unwrap();
    }
    // Each node shows in another way that the file is not Pacemaker's.
    succeeds(&lab, "alice", "mkdir /etc/pve && cp /etc/corosync/corosync.conf /etc/pve");
    succeeds(&lab, "bob", "ln -s true /usr/bin/pmxcfs");
    succeeds(&lab, "charlie", "rm /usr/sbin/pacemakerd");
    let owners =
        ["alice: /etc/corosync/corosync.conf belongs to Proxmox VE", "bob: /etc/corosync", "other software"];
    fails(&lab, "alice", "palisade cluster create alice bob charlie", &owners);
    for command in ["destroy pve --yes", "destroy pve --yes --local --force"] {
        fails(&lab, "alice", &format!("palisade cluster {command}"), &["belongs to Proxmox VE"]);
    }

    succeeds(&lab, "alice", "palisade volume create disk --size 1M --on alice,bob");
    healthy(&lab, "alice");
    for command in ["upgrade", "node replace bob charlie", "node add bob", "node remove bob"] {
        succeeds(&lab, "alice", &format!("palisade {command}"));
        let is_member = succeeds(&lab, "alice", "palisade manager status").contains("bob");
        assert_eq!(is_member, ["upgrade", "node add bob"].contains(&command), "{command}");
    }
    for node in &NODES[..3] {
        assert_eq!(succeeds(&lab, node, "! pidof corosync && cat /etc/corosync/corosync.conf"), conf);
    }
}
