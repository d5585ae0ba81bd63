//! `palisade snapshots` on image files. `ocf-tests/vmlab/test-volumes` has LVM and ZFS.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    LOOP_DEVICES, NODES, SHORT_TIMEOUTS, answered_after, create_cluster, fails, healthy, interrupt, power_on,
    rot, shell, shows, some_servers, succeeds, until,
};
use palisade_ocf_tests::{Lab, Turn};
use serde_json::Value;

/// A pool on XFS, which has reflinks, and is mounted at boot. The variables make `mkfs.xfs` accept a small disk.
const POOL: &str = r#"TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q /dev/vdb && mkdir -p /var/lib/volumes &&
printf '[Unit]\nBefore=palisade-catch-up.service\n[Service]\nType=oneshot\nExecStart=mount /dev/vdb /var/lib/volumes
[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/pool.service && systemctl enable -q --now pool"#;

const SNAPSHOTS: &str = "palisade snapshots";

/// The first 12 MiB of a disk or a snapshot are the volume's data.
const CREATE: &str = "palisade volume create web --size 12M --on alice,bob --tiebreaker charlie";

pub fn pools(count: usize) -> Lab {
    let lab = some_servers(count);
    for node in &NODES[..count] {
        succeeds(&lab, node, &format!("{POOL} && {LOOP_DEVICES}"));
    }
    lab
}

#[track_caller]
fn snapshots(lab: &Lab, node: &str, words: &str) -> String {
    succeeds(lab, node, &format!("{SNAPSHOTS} {words} 2>&1"))
}

#[track_caller]
fn refused(lab: &Lab, node: &str, words: &str, why: &str) {
    fails(lab, node, &format!("{SNAPSHOTS} {words}"), &[why]);
}

#[track_caller]
fn list(lab: &Lab, node: &str) -> Vec<Value> {
    serde_json::from_str(&succeeds(lab, node, &format!("{SNAPSHOTS} list web --json"))).unwrap()
}

/// Each snapshot as `LABEL:NODE,NODE`.
pub fn labels(lab: &Lab, node: &str) -> Vec<String> {
    let of = |row: &Value| {
        let nodes = row["replicas"].as_array().unwrap().iter().map(|one| one["node"].as_str().unwrap());
        format!("{}:{}", row["label"].as_str().unwrap(), nodes.collect::<Vec<_>>().join(","))
    };
    list(lab, node).iter().map(of).collect()
}

/// The checksum of the data in a file of the pool.
#[track_caller]
pub fn digest(lab: &Lab, node: &str, file: &str) -> String {
    succeeds(
        lab,
        node,
        &format!("dd if=/var/lib/volumes/{file} bs=1M count=12 iflag=direct status=none | md5sum"),
    )
}

#[track_caller]
fn guaranteed(lab: &Lab, node: &str) {
    shows(
        lab,
        node,
        "palisade explain web",
        "connected to all peers, and UpToDate. The resource has the guarantee",
    );
}

#[test]
#[ignore = "takes a minute; see ocf-tests/tiers.toml"]
fn a_volume_inherits_neither_the_snapshots_nor_the_hidden_disk_of_a_deleted_one() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    let write = |byte| {
        format!("yes {byte} | dd of=/dev/drbd/by-res/web/0 bs=4K count=1 iflag=fullblock conv=fsync,nocreat")
    };
    succeeds(&lab, "alice", &format!("{CREATE} && {} && palisade snapshots create web old", write('a')));
    let old = digest(&lab, "alice", "web.old");

    // bob returns without its pool, which is in fstab.
    succeeds(
        &lab,
        "bob",
        "echo '/dev/vdb /var/lib/volumes xfs noauto' >>/etc/fstab && systemctl disable pool && sync",
    );
    lab.order("kill", &["bob"]).unwrap();
    shows(&lab, "alice", "palisade volume delete web --yes && echo deleted", "deleted");
    power_on(&lab, "bob");
    shows(&lab, "alice", "palisade node catch-up 2>&1", "/var/lib/volumes is not mounted");
    fails(&lab, "bob", &CREATE.replace("web", "other"), &["/var/lib/volumes is not mounted"]);
    for command in ["doctor --no-ssh | head -1", "explain web | head -1", "status | grep '^bob: /var'"] {
        shows(&lab, "bob", &format!("palisade {command}"), "/var/lib/volumes is not mounted");
    }
    let advice = shell(&lab, "bob", "palisade doctor --no-ssh").out;
    assert!(!advice.contains("create it") && !advice.contains("drbdadm up"), "{advice}");
    assert_eq!(succeeds(&lab, "bob", "ls /var/lib/volumes"), "");
    succeeds(&lab, "bob", "mount /var/lib/volumes && palisade node catch-up");
    assert_eq!(succeeds(&lab, "bob", "ls /var/lib/volumes"), "web.old\n");

    succeeds(&lab, "alice", &format!("{CREATE} && {}", write('b')));
    let new = digest(&lab, "alice", "web");
    assert!(snapshots(&lab, "alice", "list web").contains("of an earlier disk on bob"));
    shows(&lab, "alice", "palisade drbdadm role web", "Secondary");
    refused(&lab, "alice", "restore web old --yes", "of an earlier disk");
    refused(&lab, "alice", "attach web old", "of an earlier disk");
    assert_eq!(digest(&lab, "alice", "web"), new);
    snapshots(&lab, "alice", "restore web old --yes --from alice");
    assert_eq!(digest(&lab, "bob", "web"), old);
}

#[test]
fn status_sees_an_ext4_that_has_stopped_on_a_volume_or_below_it() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    let pool = "umount /var/lib/volumes && mkfs.ext4 -qF /dev/vdb && mount /dev/vdb /var/lib/volumes";
    succeeds(&lab, "bob", pool);
    let create = "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie --mkfs ext4";
    succeeds(&lab, "alice", create);
    for fault in ["mount -o remount,abort,errors=remount-ro", "xfs_io -xc shutdown"] {
        succeeds(&lab, "alice", "mount /dev/drbd100 /mnt");
        healthy(&lab, "bob");
        succeeds(&lab, "alice", &format!("{fault} /mnt && ! touch /mnt/file"));
        shows(&lab, "bob", "palisade status", "has shut down");
        succeeds(&lab, "alice", "umount /mnt");
    }
    succeeds(&lab, "alice", "mount /dev/drbd100 /mnt && mount -o remount,ro /mnt");
    healthy(&lab, "bob");

    succeeds(&lab, "alice", "umount /mnt");
    shows(&lab, "alice", "palisade drbdadm role web", "Secondary");
    succeeds(&lab, "bob", "mount -o remount,abort,errors=remount-ro /var/lib/volumes");
    shows(&lab, "alice", "palisade status", "the file system of its pool has shut down");
}

#[test]
fn status_sees_a_system_disk_whose_shutdown_the_mount_table_hides() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie");
    succeeds(&lab, "charlie", "mount --bind /var/lib/volumes /var/lib/pacemaker");
    healthy(&lab, "alice");
    succeeds(&lab, "charlie", "xfs_io -xc shutdown /var/lib/pacemaker");
    shows(&lab, "alice", "palisade status", "/var/lib/pacemaker is read-only");
}

#[test]
fn status_explain_and_doctor_see_a_stopped_timer_a_lost_file_and_a_dead_file_system() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    let create = "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie";
    let mount = "TEST_DIR=1 TEST_DEV=1 QA_CHECK_FS=1 mkfs.xfs -q /dev/drbd100 && mount /dev/drbd100 /mnt";
    succeeds(&lab, "alice", &format!("{create} && {mount} && {SNAPSHOTS} schedule web --every 1d --keep 1"));
    let (timer, file) = ("palisade-snapshots.timer", "/etc/drbd.d/web.res");
    for (fault, report, repair) in [
        (format!("systemctl stop {timer}"), "is stopped", format!("systemctl start {timer}")),
        (format!("mv {file} /root"), "web.res is missing", format!("mv /root/web.res {file}")),
        ("xfs_io -xc shutdown /mnt".into(), "has shut down", "umount /mnt && mount /dev/drbd100 /mnt".into()),
    ] {
        healthy(&lab, "bob");
        succeeds(&lab, "alice", &fault);
        shows(&lab, "bob", "palisade status", report);
        shows(&lab, "alice", "palisade explain web", report);
        shows(&lab, "alice", "palisade doctor --no-ssh", report);
        if report == "has shut down" {
            assert!(succeeds(&lab, "bob", "palisade snapshots create web dead 2>&1").contains(report));
        }
        succeeds(&lab, "alice", &repair);
    }
    healthy(&lab, "bob");

    // An engine without I/O does not notice the failure of its pool.
    succeeds(&lab, "alice", "umount /mnt");
    shows(&lab, "alice", "palisade drbdadm role web", "Secondary");
    succeeds(&lab, "bob", "xfs_io -xc shutdown /var/lib/volumes");
    shows(&lab, "alice", "palisade status | grep '1 of 2'", "degraded");
    for command in ["status", "explain web | head -1", "doctor --no-ssh | head -1", "volume pools 2>&1"] {
        shows(&lab, "bob", &format!("palisade {command}"), "has shut down");
    }
    shows(&lab, "alice", "palisade explain web", "bob# palisade explain web");
    let remount = "umount /var/lib/volumes && mount /dev/vdb /var/lib/volumes";
    succeeds(
        &lab,
        "bob",
        &format!("palisade drbdadm detach --force web && {remount} && palisade drbdadm attach web"),
    );
    healthy(&lab, "alice");
    succeeds(&lab, "alice", "mount /dev/drbd100 /mnt");

    // The moment for which a command suspends I/O is no problem.
    let tasks = r#"echo '{"Lock":{"who":"test","volumes":["web"]}}'; echo '{"Suspend":{"name":"web"}}'"#;
    let until_asked = "until pgrep -f '^palisade status'; do sleep 0.05; done >/dev/null; sleep 0.7";
    let suspended = "until palisade drbdadm status web | grep -q suspended:user; do sleep 0.05; done";
    let session = format!("({tasks}; {until_asked}) | palisade volume serve");
    succeeds(&lab, "alice", &format!("{session} & {suspended}; palisade status --timeout 60"));
}

#[test]
fn a_confirmation_does_not_hold_for_a_later_snapshot_with_the_label() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", &format!("{CREATE} && {SNAPSHOTS} create web x"));
    let renew = format!("{SNAPSHOTS} delete web x --yes && {SNAPSHOTS} create web x");
    for (verb, answer) in [("restore", "web"), ("delete", "x")] {
        let command = format!("{SNAPSHOTS} {verb} web x");
        fails(&lab, "alice", &answered_after(&renew, &command, answer), &["was taken meanwhile"]);
        succeeds(&lab, "bob", "test -e /var/lib/volumes/web.x");
        succeeds(&lab, "alice", &answered_after("true", &command, answer));
    }
    succeeds(&lab, "bob", "test ! -e /var/lib/volumes/web.x");
}

#[test]
fn a_snapshot_is_taken_mounted_restored_and_deleted() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", &format!("{CREATE} --mkfs ext4 --mount /srv/web"));
    take_with_hook(&lab);
    mount(&lab);
    restore_as_new(&lab);
    restore_in_place(&lab);
    untagged(&lab);
    delete(&lab);
    damaged(&lab);
}

#[test]
fn a_snapshot_skips_a_broken_replica_and_never_has_stale_data() {
    let _turn = Turn::take().unwrap();
    let lab = &pools(3);
    succeeds(lab, "alice", &format!("{CREATE} && {SHORT_TIMEOUTS}"));
    guaranteed(lab, "bob");
    lab.partition(&["bob"]).unwrap();
    let write = "dd if=/dev/urandom of=/dev/drbd100 bs=4K count=1 conv=fsync,nocreat";
    until("a write", || shell(lab, "alice", write).success);
    refused(lab, "bob", "create web stale", "has a current copy of 'web' and quorum");
    lab.order("heal", &[]).unwrap();
    guaranteed(lab, "bob");

    succeeds(lab, "bob", "palisade drbdadm down web && mv /var/lib/volumes/web /var/lib/volumes/hidden");
    assert!(snapshots(lab, "alice", "create web one").contains("bob: no snapshot taken"));
    succeeds(lab, "bob", "mv /var/lib/volumes/hidden /var/lib/volumes/web && palisade drbdadm up web");
    guaranteed(lab, "bob");

    succeeds(lab, "bob", "systemctl mask --now palisade-manager ssh");
    assert!(snapshots(lab, "alice", "create web two").contains("bob: no snapshot taken"));
    assert_eq!(labels(lab, "alice"), ["one:alice", "two:alice"]);

    succeeds(lab, "bob", "systemctl unmask palisade-manager ssh && systemctl start palisade-manager ssh");
    succeeds(lab, "alice", "palisade volume create pair --size 12M --on alice,bob");
    lab.order("kill", &["bob"]).unwrap();
    assert!(snapshots(lab, "alice", "create pair one").contains("warning: bob may have newer data"));
}

fn damaged(lab: &Lab) {
    succeeds(
        lab,
        "alice",
        "palisade volume create db --size 12M --on alice,bob,charlie && palisade snapshots create db one",
    );
    let good = digest(lab, "bob", "db.one");
    rot(lab, "alice", "db.one", 5);
    let output = snapshots(lab, "alice", "restore db one --yes");
    assert!(output.contains("alice: the snapshot is damaged in 1 MiB (at MiB 5)"), "{output}");
    assert_eq!(digest(lab, "alice", "db"), good);
    // Two copies have no majority.
    succeeds(lab, "charlie", "rm /var/lib/volumes/db.one");
    for how in ["--yes", "--as copy"] {
        refused(
            lab,
            "alice",
            &format!("restore db one {how}"),
            "on alice and bob differ in 1 MiB (at MiB 5)",
        );
    }
    assert!(snapshots(lab, "alice", "restore db one --yes --from bob").contains("not compared"));
    assert_eq!(digest(lab, "alice", "db"), good);
}

fn take_with_hook(lab: &Lab) {
    let hook = "#!/bin/sh\necho $1 $PALISADE_VOLUME $PALISADE_SNAPSHOT >>/srv/web/hook\n\
                test $1$PALISADE_SNAPSHOT != freezebad || { echo database is busy >&2; exit 1; }\n";
    for node in ["alice", "bob"] {
        succeeds(lab, node, "mkdir /etc/palisade/snapshot-hooks");
        lab.write(node, "/etc/palisade/snapshot-hooks/web", hook).unwrap();
        succeeds(lab, node, "chmod +x /etc/palisade/snapshot-hooks/web");
    }
    fails(
        lab,
        "bob",
        "palisade snapshots create web bad",
        &["alice: no snapshot was taken", "database is busy"],
    );
    succeeds(lab, "alice", "echo first >/srv/web/file");
    succeeds(lab, "charlie", "palisade snapshots create web one");
    let calls = succeeds(lab, "alice", "echo second >/srv/web/file; cat /srv/web/hook");
    assert_eq!(calls, "freeze web bad\nthaw web bad\nfreeze web one\nthaw web one\n");
    succeeds(lab, "alice", "rm /etc/palisade/snapshot-hooks/web");
    assert_eq!(digest(lab, "alice", "web.one"), digest(lab, "bob", "web.one"));
    assert_eq!(labels(lab, "charlie"), ["one:alice,bob"]);
    assert_eq!(list(lab, "bob")[0]["size"], 12 << 20);
}

fn mount(lab: &Lab) {
    let before = digest(lab, "bob", "web.one");
    refused(lab, "bob", "mount web one /etc", "is not empty");
    refused(lab, "bob", "mount web ../web /mnt", "has no snapshot");
    snapshots(lab, "bob", "mount web one '/mnt/a $b'");
    assert_eq!(succeeds(lab, "bob", "cat /mnt/a*/file; tail -n 1 /mnt/a*/hook"), "first\nfreeze web one\n");
    fails(lab, "bob", "mount -o remount,rw /mnt/a*", &["mount"]);
    assert!(snapshots(lab, "alice", "list web").contains("mounted on bob at /mnt/a $b"));
    refused(lab, "alice", "delete web one --yes", "bob: it is mounted");
    snapshots(lab, "bob", "unmount web one");
    assert_eq!(succeeds(lab, "bob", "ls /mnt/a*"), "");
    assert_eq!([digest(lab, "alice", "web.one"), digest(lab, "bob", "web.one")], [before.clone(), before]);
}

/// The new volume has the name of a subcommand.
fn restore_as_new(lab: &Lab) {
    succeeds(lab, "bob", "echo precious >/var/lib/volumes/list");
    refused(lab, "alice", "restore web one --as list", "already exists");
    assert_eq!(succeeds(lab, "bob", "cat /var/lib/volumes/list && rm /var/lib/volumes/list"), "precious\n");
    interrupt(lab, "alice", &format!("{SNAPSHOTS} restore web one --as list"), "connecting the nodes");
    snapshots(lab, "alice", "restore web one --as list");
    assert_eq!(digest(lab, "bob", "list"), digest(lab, "bob", "web.one"));
    succeeds(
        lab,
        "bob",
        "mount /dev/drbd101 /mnt && grep first /mnt/file && echo own >/mnt/file && umount /mnt",
    );
    refused(lab, "alice", "restore web one --as list", "'list' already exists");
    assert!(succeeds(lab, "alice", "palisade snapshots create list delete").contains("list.delete"));
    succeeds(lab, "bob", "debugfs -R 'cat /file' /var/lib/volumes/list | grep own");
    succeeds(lab, "alice", "palisade volume delete list --yes");
}

fn restore_in_place(lab: &Lab) {
    refused(lab, "bob", "restore web one --yes", "alice: 'web' is in use");
    succeeds(
        lab,
        "alice",
        "umount /srv/web && palisade volume grow web 16M && palisade snapshots create web two",
    );
    refused(lab, "bob", "restore web one", "nothing was changed");
    let typed = |name: &str| {
        shell(lab, "bob", &format!("echo {name} | script -qec '{SNAPSHOTS} restore web one' /dev/null"))
    };
    assert!(!typed("one").success);
    assert_eq!(digest(lab, "bob", "web"), digest(lab, "bob", "web.two"));
    succeeds(lab, "alice", "rm /var/lib/volumes/web.one");
    let ran = typed("web");
    assert!(ran.success && ran.out.contains("palisade volume grow web 16M"), "{}", ran.out);
    for node in ["alice", "bob"] {
        assert_eq!(digest(lab, node, "web"), digest(lab, "bob", "web.one"));
    }
    succeeds(lab, "alice", "mount /dev/drbd100 /mnt && grep first /mnt/file && umount /mnt");
    // The later snapshot undoes the restore.
    snapshots(lab, "alice", "restore web two --yes");
    succeeds(lab, "bob", "mount /dev/drbd100 /mnt && grep second /mnt/file && umount /mnt");
}

/// As the first release took them: without a tag, and of a stale replica too.
fn untagged(lab: &Lab) {
    let write = |text: &str| format!("mount /dev/drbd100 /mnt && echo {text} >/mnt/file && umount /mnt");
    guaranteed(lab, "alice");
    succeeds(lab, "alice", "palisade drbdadm disconnect web");
    until("a write without alice", || shell(lab, "bob", &write("third")).success);
    for node in ["alice", "bob"] {
        succeeds(lab, node, "cp --reflink /var/lib/volumes/web /var/lib/volumes/web.old");
    }
    succeeds(lab, "bob", &write("fourth"));
    refused(lab, "bob", "restore web old --yes", "is not connected");
    succeeds(lab, "alice", "palisade drbdadm connect web");
    guaranteed(lab, "alice");
    assert_eq!(labels(lab, "alice"), ["one:bob", "two:alice,bob", "old:alice,bob"]);
    snapshots(lab, "alice", "restore web old --yes");
    succeeds(lab, "alice", "mount /dev/drbd100 /mnt && grep third /mnt/file && umount /mnt");
}

/// Other files, another volume and its snapshots have names that look like snapshots.
fn delete(lab: &Lab) {
    succeeds(
        lab,
        "alice",
        "palisade volume create web.x --size 1M --on alice,bob && palisade snapshots create web.x a",
    );
    succeeds(
        lab,
        "alice",
        "cd /var/lib/volumes && cp web.x web.x.b && echo precious >web.txt && ln -s web web.link",
    );
    for label in ["x", "x.a", "x.b", "txt", "link"] {
        refused(lab, "alice", &format!("delete web {label} --yes"), "has no snapshot");
    }
    refused(lab, "alice", "delete web two", "nothing was removed");
    snapshots(lab, "alice", "delete web two --yes");
    snapshots(lab, "alice", "delete web old --yes");
    assert_eq!(labels(lab, "alice"), ["one:bob"]);
    let left = succeeds(lab, "alice", "cd /var/lib/volumes && echo web*");
    assert_eq!(left, "web web.link web.txt web.x web.x.a web.x.b\n");
}

/// Fills the volume with new data.
fn scramble(lab: &Lab, node: &str) {
    until("a write", || {
        shell(lab, node, "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=12 conv=fsync,nocreat").success
    });
}

/// Cuts the power of the node that restores, when the other replica has a part of the data. The managers do not resume it.
fn cut_restore(lab: &Lab, victim: &str, other: &str, label: &str) {
    lab.order("link", &[victim, "--rate", "16mbit"]).unwrap();
    let mut running = lab
        .begin(
            victim,
            &[
                "sh",
                "-c",
                &format!("PALISADE_RESUME=no {SNAPSHOTS} restore web {label} --yes --from {victim}"),
            ],
        )
        .unwrap();
    shows(lab, other, "dd if=/var/lib/volumes/web bs=4k count=1 iflag=direct", "half-restored");
    lab.power_cut(victim).unwrap();
    running.wait().unwrap();
    lab.order("link", &[victim, "--reset"]).unwrap();
}

#[track_caller]
fn is_not_served(lab: &Lab, node: &str) {
    let command = "palisade snapshots restore web one";
    for refused in ["palisade drbdadm primary web", "palisade snapshots view create web backup"] {
        fails(lab, node, refused, &["'web' is unavailable", command]);
    }
    fails(lab, node, "dd if=/dev/drbd100 of=/dev/null bs=4k count=1", &["dd: "]);
    shows(lab, node, "palisade explain web", command);
    shows(lab, node, "palisade volume list", "unavailable");
}

#[test]
fn a_half_restored_volume_is_never_served() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", CREATE);
    succeeds(&lab, "alice", SHORT_TIMEOUTS);
    scramble(&lab, "alice");
    succeeds(&lab, "alice", "palisade snapshots create web one && palisade snapshots create web two");
    let wanted = digest(&lab, "bob", "web.one");
    scramble(&lab, "alice");
    guaranteed(&lab, "bob");

    cut_restore(&lab, "alice", "bob", "one");
    is_not_served(&lab, "bob");
    is_not_served(&lab, "charlie");
    power_on(&lab, "alice");
    shows(&lab, "alice", "palisade drbdadm status web", "peer-disk:UpToDate");
    is_not_served(&lab, "alice");
    for command in ["snapshots create web", "volume grow web 16M", "snapshots delete web one --yes"] {
        fails(&lab, "bob", &format!("palisade {command}"), &["'web' is unavailable"]);
    }

    // It is finished on another node, while the first one is down with half of the data.
    lab.power_cut("alice").unwrap();
    assert!(snapshots(&lab, "bob", "restore web one --yes").contains("alice: gets the restored data"));
    assert_eq!(succeeds(&lab, "bob", "md5sum </dev/drbd100"), wanted);
    refused(&lab, "bob", "delete web typo --yes", "add --unseen");
    assert!(snapshots(&lab, "bob", "delete web typo --yes --unseen").contains("no reachable replica"));
    snapshots(&lab, "bob", "delete web two --yes");
    power_on(&lab, "alice");
    guaranteed(&lab, "alice");
    assert_eq!([digest(&lab, "alice", "web"), digest(&lab, "bob", "web")], [wanted.clone(), wanted.clone()]);
    assert_eq!(succeeds(&lab, "alice", "md5sum </dev/drbd100"), wanted);
    assert_eq!(labels(&lab, "alice"), ["one:alice,bob"]);
    assert!(!succeeds(&lab, "bob", "journalctl -u palisaded@web").contains("the roster is not in force"));

    scramble(&lab, "alice");
    lab.order("link", &["alice", "--rate", "16mbit"]).unwrap();
    interrupt(&lab, "alice", &format!("{SNAPSHOTS} restore web one --yes"), "restoring");
    lab.order("link", &["alice", "--reset"]).unwrap();
    is_not_served(&lab, "bob");
    refused(&lab, "bob", "restore web two --abandon --yes", "no restore");
    snapshots(&lab, "bob", "restore web one --abandon --yes");
    scramble(&lab, "bob");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_service_stays_stopped_until_it_is_restored() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    for node in ["alice", "bob"] {
        lab.write(node, "/etc/systemd/system/app.service", "[Service]\nExecStart=sleep infinity\n").unwrap();
        succeeds(&lab, node, "systemctl daemon-reload");
    }
    succeeds(
        &lab,
        "alice",
        "palisade service create web --unit app --mount /srv/web --size 12M --on alice,bob",
    );
    let fill = "dd if=/dev/urandom of=/srv/web/file bs=1M count=8 conv=notrunc && md5sum /srv/web/file";
    succeeds(&lab, "alice", "palisade service move web alice");
    let wanted = succeeds(&lab, "alice", fill);
    succeeds(&lab, "alice", &format!("palisade snapshots create web one && {fill}"));
    refused(&lab, "bob", "restore web one --yes", "palisade service stop web");
    succeeds(&lab, "bob", "palisade service stop web");

    cut_restore(&lab, "alice", "bob", "one");
    shows(&lab, "bob", "palisade drbdadm role web", "Primary");
    succeeds(
        &lab,
        "bob",
        "crm_resource --resource service_web --meta --delete-parameter target-role && crm_resource --wait",
    );
    assert!(!succeeds(&lab, "bob", "crm_mon -1").contains("Failed"));
    assert!(!shell(&lab, "bob", "systemctl is-active app").success);
    for command in ["start", "delete"] {
        fails(&lab, "bob", &format!("palisade service {command} web"), &["'web' is unavailable"]);
    }
    snapshots(&lab, "bob", "restore web one --yes");
    succeeds(&lab, "bob", "palisade service start web");
    assert_eq!(succeeds(&lab, "bob", "md5sum /srv/web/file"), wanted);
    power_on(&lab, "alice");
    healthy(&lab, "bob");
    succeeds(&lab, "bob", "palisade service move web alice");
    assert_eq!(succeeds(&lab, "alice", "md5sum /srv/web/file"), wanted);
}

/// Moves the snapshots of a node one period into the past.
const AGE: &str = r#"rm -rf /run/palisade/schedules; python3 -c '
import glob, os
for path in glob.glob("/var/lib/volumes/web.*"):
    tag = os.getxattr(path, "user.palisade.snapshot").split(b":")
    tag[2] = b"%d" % (int(tag[2]) - 366 * 86400000)
    os.setxattr(path, "user.palisade.snapshot", b":".join(tag))'"#;

#[test]
#[ignore = "a minute: see ocf-tests/tiers.toml"]
fn a_schedule_deletes_only_its_own_snapshots() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    succeeds(&lab, "alice", &format!("{CREATE} --mkfs ext4 --mount /srv/web"));
    succeeds(&lab, "alice", &format!("{SHORT_TIMEOUTS} && palisade snapshots create web auto-mine"));
    snapshots(&lab, "charlie", "schedule web --every 366d --keep 2");
    assert_eq!(snapshots(&lab, "bob", "schedule web"), "web: a snapshot every 366d; keeps the last 2\n");
    for node in ["alice", "bob"] {
        shows(&lab, node, "systemctl is-enabled palisade-snapshots.timer", "enabled");
        // The test starts the runs itself.
        succeeds(
            &lab,
            node,
            "systemctl is-active palisade-snapshots.timer && systemctl stop palisade-snapshots.timer",
        );
        succeeds(&lab, node, "cd /var/lib/volumes && cp -a --reflink web.auto-2* web.kept");
    }
    let run = "systemctl reset-failed; systemctl start palisade-snapshots.service && echo finished well || \
               journalctl -n 9 -u palisade-snapshots";
    let next_period = |nodes: &[&str]| {
        nodes.iter().for_each(|node| drop(succeeds(&lab, node, AGE)));
        // A label has whole seconds, so a run within the same second fails.
        std::thread::scope(|scope| {
            for node in nodes {
                scope.spawn(|| shows(&lab, node, run, "finished well"));
            }
        });
        let mut all = labels(&lab, "charlie");
        all.retain(|label| label.starts_with("auto-2"));
        all
    };
    let second = next_period(&["alice", "bob"]);
    assert!(second.len() == 2 && second.iter().all(|label| label.ends_with(":alice,bob")), "{second:?}");
    let third = next_period(&["alice", "bob"]);
    assert!(third.len() == 2 && third[0] == second[1], "{second:?} {third:?}");

    lab.power_cut("alice").unwrap();
    until("a new Primary", || shell(&lab, "bob", "mount /dev/drbd100 /mnt").success);
    let fourth = next_period(&["bob"]);
    assert!(
        fourth.len() == 2 && third[1].starts_with(fourth[0].trim_end_matches("bob")),
        "{third:?} {fourth:?}"
    );
    succeeds(&lab, "bob", "ls /var/lib/volumes/web.auto-mine /var/lib/volumes/web.kept");
    succeeds(&lab, "bob", "journalctl -u palisade-snapshots | grep 'bob: deleted'");

    succeeds(&lab, "bob", "palisade volume add-replica web dave");
    succeeds(
        &lab,
        "dave",
        "ls /var/lib/palisade/schedules/web.json && systemctl is-enabled palisade-snapshots.timer",
    );
    snapshots(&lab, "bob", "schedule web --off");
    power_on(&lab, "alice");
    for node in ["alice", "bob", "dave"] {
        shows(&lab, node, "systemctl is-enabled palisade-snapshots.timer", "disabled");
    }
}

#[test]
#[ignore = "needs a lab of its own: see ocf-tests/tiers.toml"]
fn deleting_a_volume_detaches_its_snapshots() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", CREATE);
    succeeds(&lab, "alice", "palisade snapshots create web one");
    snapshots(&lab, "alice", "attach web one");
    succeeds(&lab, "alice", "palisade volume delete web --yes");
    succeeds(&lab, "alice", "test ! -e /dev/drbd/snapshots/web");
}
