//! `palisade volume clone` and `--with-snapshots` on image files. `ocf-tests/vmlab/test-clones` has LVM.

#![allow(clippy::unwrap_used)]

use crate::servers::{Load, NODES, SHORT_TIMEOUTS, fails, interrupt, power_on, rot, shows, succeeds};
use crate::volume_snapshots::{digest, labels, pools};
use palisade_ocf_tests::{Lab, Turn};

const CREATE: &str = "palisade volume create web --size 12M --on alice,bob";

/// A second pool, without reflinks.
const PLAIN: &str = r#"mkdir /var/lib/volumes/plain && mount -t tmpfs none /var/lib/volumes/plain &&
printf '\n[plain]\ndirectory = "/var/lib/volumes/plain"\n' >>/etc/palisade/pools.toml"#;

#[track_caller]
fn volume(lab: &Lab, words: &str) -> String {
    succeeds(lab, "alice", &format!("palisade volume {words} 2>&1"))
}

/// The command that overwrites a MiB.
fn write(name: &str, from: &str, mib: u32) -> String {
    format!("dd if=/dev/{from} of=/dev/drbd/by-res/{name}/0 bs=1M seek={mib} count=1 conv=fsync,nocreat")
}

/// The slow link keeps the copy from finishing before the signal arrives.
fn interrupt_copy(lab: &Lab, command: &str, step: &str) {
    lab.order("link", &["alice", "--rate", "8mbit"]).unwrap();
    interrupt(lab, "alice", command, step);
    lab.order("link", &["alice", "--reset"]).unwrap();
}

fn files(lab: &Lab, node: &str) -> String {
    succeeds(lab, node, "ls -A /var/lib/volumes | xargs").trim().to_owned()
}

#[test]
fn a_clone_is_complete_and_independent() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    // create-md refuses a disk that has this signature.
    succeeds(&lab, "alice", &format!("{CREATE} && mkswap /dev/drbd100 && {}", write("web", "urandom", 3)));
    succeeds(&lab, "alice", "palisade snapshots create web one");
    shared(&lab);
    copied(&lab);

    succeeds(&lab, "alice", &write("web.test", "urandom", 1));
    let own = digest(&lab, "bob", "web.test");
    volume(&lab, "delete web --yes");
    assert!(volume(&lab, "clone web web.test").contains("nothing was changed"));
    assert_eq!(succeeds(&lab, "alice", "md5sum </dev/drbd/by-res/web.test/0"), own);
}

fn shared(lab: &Lab) {
    let command = "palisade volume clone web web.test";
    succeeds(lab, "bob", "echo precious >/var/lib/volumes/web.test");
    fails(lab, "alice", command, &["web.test already exists"]);
    succeeds(lab, "bob", "cd /var/lib/volumes && grep precious web.test && rm web.test");
    let load = Load::start(lab, "alice", &write("web", "urandom", 5));
    interrupt(lab, "alice", command, "connecting the nodes");
    fails(lab, "bob", "palisade drbdadm primary web.test", &["until it is fully cloned", command]);
    assert!(!volume(lab, "clone web web.test").contains("copying"));
    assert_eq!(load.finish().1, "");
    assert_eq!(digest(lab, "alice", "web.test"), digest(lab, "bob", "web.test"));

    assert!(!volume(lab, "clone web web.old --snapshot one").contains("copying"));
    assert_eq!(digest(lab, "bob", "web.old"), digest(lab, "alice", "web.one"));
    fails(lab, "alice", "palisade volume clone web web.old", &["is no clone of 'web'"]);
    assert_eq!(labels(lab, "bob"), ["one:alice,bob"]);
    assert_eq!(files(lab, "bob"), "web web.old web.one web.test");
    rot(lab, "bob", "web.one", 2);
    fails(lab, "alice", "palisade volume clone web bad --snapshot one", &["differ in 1 MiB"]);
}

fn copied(lab: &Lab) {
    let far = "clone web far --on charlie,dave";
    interrupt_copy(lab, &format!("palisade volume {far}"), "copying");
    fails(lab, "dave", "palisade drbdadm primary far", &["until it is fully cloned"]);
    for node in &NODES[..2] {
        shows(lab, node, "palisade snapshots view list", "No views");
        succeeds(lab, node, PLAIN);
    }
    succeeds(lab, "alice", &write("web", "urandom", 11));
    assert!(volume(lab, far).contains("resuming"));
    assert!(volume(lab, far).contains("nothing was changed"));
    assert!(volume(lab, "clone web near --pool plain").contains("copying"));
    let wanted = digest(lab, "alice", "web");
    assert_eq!(digest(lab, "dave", "far"), wanted);
    assert_eq!(succeeds(lab, "alice", "md5sum </dev/drbd/by-res/near/0"), wanted);
}

#[test]
fn a_new_replica_gets_the_snapshots() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", CREATE);
    for (mib, label) in (1..).zip(["one", "two", "three"]) {
        succeeds(
            &lab,
            "alice",
            &format!("{} && palisade snapshots create web {label}", write("web", "urandom", mib)),
        );
        // What only a snapshot has must stay neither in the next one nor in the volume.
        succeeds(&lab, "alice", &write("web", "zero", mib));
    }
    let wanted = ["web", "web.one", "web.two"].map(|file| (file, digest(&lab, "bob", file)));
    succeeds(&lab, "alice", "cd /var/lib/volumes && rm web.one web.three");
    succeeds(&lab, "charlie", "echo precious >/var/lib/volumes/web.three");
    let command = "palisade volume move web bob charlie --with-snapshots";

    interrupt_copy(&lab, command, "copying snapshot 'two'");
    succeeds(&lab, "charlie", "mkdir -p /etc/drbd.d && echo '# mine' >/etc/drbd.d/web.res");
    fails(&lab, "alice", command, &["resuming", "different contents", "rolled back"]);
    assert_eq!(files(&lab, "charlie"), "web.three");
    succeeds(&lab, "charlie", "rm /etc/drbd.d/web.res");

    interrupt_copy(&lab, command, "copying snapshot 'two'");
    volume(&lab, "set web c-max-rate=200M");
    fails(&lab, "alice", command, &["resuming", "web.three already exists", "snapshots of 'web': three;"]);
    succeeds(&lab, "alice", &format!("{command} --force"));
    assert_eq!(labels(&lab, "alice"), ["one:charlie", "two:alice,charlie"]);
    assert!(!files(&lab, "bob").contains("web.two") && files(&lab, "bob").contains("web.three"));
    for (file, sum) in &wanted {
        assert_eq!(digest(&lab, "charlie", file), *sum, "{file}");
    }
    succeeds(
        &lab,
        "charlie",
        "cd /var/lib/volumes && grep precious web.three && test $(du -k web.two | cut -f1) -lt 2048",
    );
    succeeds(&lab, "alice", "palisade snapshots restore web one --yes");
    assert_eq!(digest(&lab, "alice", "web"), wanted[1].1);

    succeeds(&lab, "bob", PLAIN);
    assert!(
        volume(&lab, "add-replica web bob --pool plain --with-snapshots").contains("cannot keep snapshots")
    );
}

#[test]
fn a_replica_that_leaves_takes_its_snapshots_along() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    volume(&lab, "create web --size 8M --on alice,bob,charlie");
    succeeds(&lab, "alice", "palisade snapshots create web shared");
    succeeds(&lab, "alice", "palisade snapshots create web rare");
    succeeds(&lab, "alice", "rm /var/lib/volumes/web.rare");
    let removed = succeeds(&lab, "alice", "palisade volume remove-replica web bob 2>&1");
    assert_eq!(files(&lab, "bob"), "web.rare");
    assert!(removed.contains("/var/lib/volumes/web.rare"), "{removed}");
}

#[test]
#[ignore = "takes two minutes; see ocf-tests/tiers.toml"]
fn copies_resume_after_a_power_cut() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    let cut = |words: &str, step: &str| {
        interrupt_copy(&lab, &format!("palisade volume {words}"), step);
        lab.power_cut("dave").unwrap();
        power_on(&lab, "dave");
    };
    succeeds(
        &lab,
        "alice",
        &format!("{CREATE} --tiebreaker charlie --mkfs ext4 --mount /srv/web && {SHORT_TIMEOUTS}"),
    );
    for label in ["one", "two"] {
        succeeds(
            &lab,
            "alice",
            &format!("head -c 2M /dev/urandom >/srv/web/file && palisade snapshots create web {label}"),
        );
    }
    succeeds(&lab, "alice", "echo cached >/srv/web/note && palisade volume clone web near");
    succeeds(&lab, "charlie", "mount /dev/drbd/by-res/near/0 /mnt && grep cached /mnt/note && umount /mnt");

    let clone = "clone web far --snapshot one --on dave,charlie";
    cut(clone, "copying");
    fails(&lab, "dave", "palisade drbdadm primary far", &["until it is fully cloned"]);
    volume(&lab, clone);
    for node in ["charlie", "dave"] {
        assert_eq!(digest(&lab, node, "far"), digest(&lab, "alice", "web.one"));
    }

    lab.power_cut("bob").unwrap();
    let rebuild = "move web bob dave --with-snapshots";
    cut(rebuild, "copying snapshot 'two'");
    assert!(!volume(&lab, rebuild).contains("snapshot 'one'"));
    volume(&lab, "add-replica web charlie --with-snapshots");
    assert_eq!(labels(&lab, "alice"), ["one:alice,charlie,dave", "two:alice,charlie,dave"]);
    succeeds(&lab, "alice", "umount /srv/web");
    for (node, file) in [("dave", "web"), ("dave", "web.two"), ("charlie", "web"), ("charlie", "web.one")] {
        assert_eq!(digest(&lab, node, file), digest(&lab, "alice", file), "{node}: {file}");
    }
}
