//! `palisade volume split-brain merge` on a volume group that real LVM has created. The lab has no device mapper, so the logical
//! volumes are written at their offsets; `vmlab/test-merge` uses them as devices.

#![allow(clippy::unwrap_used)]

use crate::servers::{fails, power_on, shell, shows, some_servers, succeeds};
use palisade_ocf_tests::{Lab, Turn};

const MERGE: &str = "palisade volume split-brain merge pve";
const MAIN_SITE: [&str; 3] = ["alice", "bob", "charlie"];

/// MiB from the start of the volume.
const A: u32 = 1;
const B: u32 = 9;
const SHARED: u32 = 17;
const FREE: u32 = 25;

fn lvm(lab: &Lab, node: &str, command: &str) -> String {
    let options = "--devices /dev/drbd100 --driverloaded n --config 'backup { backup = 0 archive = 0 }'";
    succeeds(lab, node, &format!("{command} {options}"))
}

fn write(lab: &Lab, node: &str, mib: u32, length: &str, text: &str) {
    let dd = format!("dd of=/dev/drbd100 bs=1M seek={mib} iflag=fullblock conv=fsync status=none");
    succeeds(lab, node, &format!("yes {text} | head -c {length} | {dd}"));
}

fn disk(lab: &Lab, node: &str) -> String {
    succeeds(lab, node, "palisade drbdadm sh-ll-dev pve").lines().last().unwrap().to_owned()
}

fn word_at(lab: &Lab, node: &str, file: &str, mib: u32) -> String {
    succeeds(lab, node, &format!("dd if={file} bs=1M skip={mib} count=1 status=none | head -n 1"))
        .trim()
        .to_owned()
}

fn checksum(lab: &Lab, node: &str) -> String {
    succeeds(lab, node, &format!("head -c 100M {} | cksum", disk(lab, node)))
}

/// alice and bob are disconnected Primaries. A third node stays with bob.
fn divided(count: usize) -> Lab {
    let lab = some_servers(count);
    let on = ["alice", "bob", "charlie"][..count].join(",");
    succeeds(&lab, "alice", &format!("palisade volume create pve --size 100M --on {on}"));
    // `volume set` refuses two Primaries without fencing.
    let edit = "sed -i 's/net {/& allow-two-primaries;/; s/quorum majority/quorum off/' /etc/drbd.d/pve.res";
    for node in on.split(',') {
        succeeds(&lab, node, &format!("{edit} && palisade drbdadm adjust pve"));
    }
    shows(&lab, "alice", "palisade status --all", "OK: ");
    succeeds(&lab, "alice", "palisade drbdadm primary pve");
    lvm(&lab, "alice", "vgcreate vg /dev/drbd100");
    for (name, mib) in [("a", A), ("b", B), ("shared", SHARED)] {
        lvm(&lab, "alice", &format!("lvcreate -an -Zn -L 8M -n {name} vg"));
        write(&lab, "alice", mib, "8M", "old");
    }
    succeeds(&lab, "bob", "palisade drbdadm primary pve");
    succeeds(&lab, "alice", "palisade drbdadm disconnect pve");
    lab
}

fn meet(lab: &Lab) {
    succeeds(lab, "alice", "palisade drbdadm connect pve");
    shows(lab, "alice", "palisade volume split-brain show pve --no-files", "merge pve --dry-run");
}

fn until_equal(lab: &Lab, nodes: &[&str]) {
    shows(lab, "alice", "palisade status --all", "OK: ");
    assert!(nodes.iter().all(|node| checksum(lab, node) == checksum(lab, "alice")));
}

/// Kills the command once the target has received the first MiB of the new logical volume.
fn interrupt(lab: &Lab, options: &str) {
    let arrived = format!("dd if={} bs=1M skip={FREE} count=1 status=none | grep -q new", disk(lab, "alice"));
    let line = format!(
        "{MERGE} --yes {options} >/tmp/said 2>&1 & until {arrived}; do kill -0 $! || exit; done; kill -KILL $!"
    );
    assert!(shell(lab, "alice", &line).success, "{}", succeeds(lab, "alice", "cat /tmp/said"));
    shows(lab, "alice", "palisade drbdadm role pve", "Secondary");
}

/// alice and bob replicate to dave, who has then been cut off, promoted by force, and has written to `vg/b`. alice has written to
/// `vg/a`: before dave was restored from an older copy, or else after the cut.
fn forced_second_site(is_restored: bool) -> Lab {
    let lab = some_servers(4);
    succeeds(&lab, "alice", "palisade volume create pve --size 100M --on alice,bob --tiebreaker charlie");
    succeeds(&lab, "alice", "palisade volume add-replica pve dave --async && palisade drbdadm primary pve");
    lvm(&lab, "alice", "vgcreate vg /dev/drbd100");
    for name in ["a", "b", "shared"] {
        lvm(&lab, "alice", &format!("lvcreate -an -Zn -L 8M -n {name} vg"));
    }
    let arrives = |text: &str| {
        write(&lab, "alice", A, "1M", text);
        shows(
            &lab,
            "dave",
            &format!("dd if={} bs=1M skip={A} count=1 | tail -n 1", disk(&lab, "dave")),
            text,
        );
    };
    let while_down = |command: &str| {
        succeeds(&lab, "dave", &format!("palisade drbdadm down pve && {command} && palisade drbdadm up pve"));
    };
    arrives("old");
    if is_restored {
        while_down("tar -cPf /root/old.tar /var/lib/volumes /var/lib/drbd");
        shows(&lab, "alice", "palisade status --all", "OK: ");
        arrives("new");
    }
    shows(&lab, "dave", "palisade drbdadm dstate pve | cut -d/ -f1", "UpToDate");
    MAIN_SITE.iter().for_each(|node| drop(succeeds(&lab, node, "palisade drbdadm disconnect pve:dave")));
    if is_restored {
        while_down("tar -xPf /root/old.tar");
        // The main site has written nothing since it lost dave.
        shows(&lab, "alice", "palisade status | grep -A1 ^ASYNC", "unknown");
    }
    write(&lab, "alice", if is_restored { SHARED } else { A }, "1M", "new");
    succeeds(&lab, "alice", "palisade drbdadm secondary pve");
    succeeds(&lab, "dave", "palisade volume promote pve dave --force --yes");
    write(&lab, "dave", B, "4M", "dave");
    MAIN_SITE.iter().for_each(|node| drop(succeeds(&lab, node, "palisade drbdadm adjust pve")));
    for node in ["alice", "bob"] {
        shows(&lab, node, "palisade explain pve", "palisade volume split-brain show pve");
    }
    lab
}

#[test]
fn both_sides_keep_their_writes() {
    let _turn = Turn::take().unwrap();
    let lab = divided(2);
    write(&lab, "alice", A, "3M", "alice");
    write(&lab, "alice", SHARED, "1M", "alice");
    write(&lab, "bob", B + 7, "1M", "bob");
    write(&lab, "bob", SHARED + 1, "1M", "bob");
    // Marked on both sides, but changed on one.
    write(&lab, "alice", B, "1M", "old");
    lvm(&lab, "bob", "lvcreate -an -Zn -L 4M -n new vg");
    write(&lab, "bob", FREE, "1M", "new");
    assert!(
        succeeds(&lab, "bob", &format!("{MERGE} --dry-run")).contains("conflict"),
        "before the nodes meet"
    );
    meet(&lab);

    let before = ["alice", "bob"].map(|node| checksum(&lab, node));
    let plan = succeeds(&lab, "bob", &format!("{MERGE} --dry-run"));
    let plan = Vec::from_iter(plan.split_whitespace()).join(" ");
    for row in [
        "vg/a 3 MiB - from alice",
        "vg/b - 1 MiB from bob",
        "vg/shared 1 MiB 1 MiB conflict",
        "vg/new: only on bob",
    ] {
        assert!(plan.contains(row), "'{row}' is not in {plan}");
    }
    fails(&lab, "bob", &format!("{MERGE} --yes"), &["both sides wrote to vg/shared", "--keep vg/shared=bob"]);
    fails(&lab, "bob", &format!("{MERGE} --yes --keep vg/a=bob"), &["only alice wrote to vg/a"]);
    let merge = format!("{MERGE} --keep vg/shared=bob");
    fails(&lab, "bob", &merge, &["nothing was changed"]);
    fails(&lab, "bob", &format!("exec 3</dev/drbd100; {merge} --yes 3<&-"), &["bob: /dev/drbd100 is in use"]);
    assert_eq!(["alice", "bob"].map(|node| checksum(&lab, node)), before);

    shows(&lab, "bob", "palisade drbdadm status pve", "open:no");
    succeeds(&lab, "bob", &format!("{merge} --yes"));
    until_equal(&lab, &["bob"]);
    let words =
        [A, B, B + 7, SHARED, SHARED + 1, FREE].map(|mib| word_at(&lab, "alice", &disk(&lab, "alice"), mib));
    assert_eq!(words, ["alice", "old", "bob", "old", "bob", "new"]);
    assert_eq!(
        word_at(&lab, "alice", &format!("$(ls {}*before-merge*)", disk(&lab, "alice")), SHARED),
        "alice"
    );
    succeeds(&lab, "alice", "palisade drbdadm primary pve");
    assert!(lvm(&lab, "alice", "lvs vg").contains("new"));
}

#[test]
#[ignore = "takes a minute; see ocf-tests/tiers.toml"]
fn an_interrupted_merge_is_continued_or_undone() {
    let _turn = Turn::take().unwrap();
    let lab = divided(3);
    write(&lab, "alice", A, "1M", "alice");
    lvm(&lab, "bob", "lvcreate -an -Zn -L 72M -n new vg");
    write(&lab, "bob", FREE, "72M", "new");
    // So that alice is the target, and has much to receive.
    succeeds(&lab, "bob", "palisade drbdadm secondary pve");
    meet(&lab);
    let before = checksum(&lab, "alice");

    interrupt(&lab, "");
    for node in ["alice", "bob", "charlie"] {
        fails(&lab, node, "palisade drbdadm primary --force pve", &["a merge of 'pve' is unfinished"]);
        assert!(!shell(&lab, node, "dd if=/dev/zero of=/dev/drbd100 count=1 conv=nocreat,fsync").success);
        shows(&lab, node, "palisade explain pve", "merge pve --abort");
    }
    fails(&lab, "bob", "palisade volume split-brain resolve pve --keep alice --yes", &["is unfinished"]);

    // While the target is down, the source returns to service. The old plan would discard its new write.
    lab.order("kill", &["alice"]).unwrap();
    fails(&lab, "bob", MERGE, &["a merge needs every replica; bring 'pve' up on alice"]);
    succeeds(&lab, "bob", &format!("{MERGE} --abort && palisade drbdadm primary pve"));
    write(&lab, "bob", B, "4K", "later");
    succeeds(&lab, "bob", "palisade drbdadm secondary pve");
    power_on(&lab, "alice");
    shows(&lab, "alice", "palisade drbdadm dstate pve", "/");
    fails(&lab, "alice", "palisade drbdadm primary pve", &["is unfinished"]);
    fails(&lab, "bob", MERGE, &["bob was Primary after the merge began"]);
    succeeds(&lab, "bob", &format!("{MERGE} --abort"));
    assert_eq!(checksum(&lab, "alice"), before);

    succeeds(&lab, "alice", "palisade drbdadm primary pve");
    fails(&lab, "alice", &format!("{MERGE} --yes"), &["both sides wrote to metadata"]);
    interrupt(&lab, "--keep metadata=bob --keep vg/b=bob");
    fails(&lab, "charlie", &format!("{MERGE} --keep metadata=alice"), &["is not in the plan"]);
    succeeds(&lab, "charlie", MERGE);
    until_equal(&lab, &["bob", "charlie"]);
    let words = [A, B, FREE, FREE + 71].map(|mib| word_at(&lab, "charlie", &disk(&lab, "charlie"), mib));
    assert_eq!(words, ["alice", "later", "new", "new"]);
}

#[test]
#[ignore = "takes a minute; see ocf-tests/tiers.toml"]
fn a_foreign_file_under_the_name_of_a_copy_is_left_alone() {
    let _turn = Turn::take().unwrap();
    let lab = divided(2);
    write(&lab, "alice", A, "1M", "alice");
    lvm(&lab, "bob", "lvcreate -an -Zn -L 72M -n new vg");
    write(&lab, "bob", FREE, "72M", "new");
    succeeds(&lab, "bob", "palisade drbdadm secondary pve");
    meet(&lab);
    // A copy is named after the second in which it is made.
    let copies = format!("{}.before-merge-", disk(&lab, "alice"));
    let times = "seq -f 'now + %g seconds' 0 599 | date -f - +%Y%m%d-%H%M%S";
    succeeds(&lab, "alice", &format!("for time in $({times}); do echo foreign >{copies}$time; done"));
    let foreign = || succeeds(&lab, "alice", &format!("cat {copies}* | uniq -c"));
    let before = (foreign(), checksum(&lab, "alice"));

    fails(&lab, "alice", &format!("{MERGE} --yes"), &["exists", "nothing was discarded"]);
    assert_eq!((foreign(), checksum(&lab, "alice")), before);
    let sources_copies = format!("ls {}.before-merge-*", disk(&lab, "bob"));
    assert!(!shell(&lab, "bob", &sources_copies).success, "bob keeps a copy that nobody needs");

    interrupt(&lab, "--no-copy");
    fails(&lab, "alice", &format!("{MERGE} --abort"), &["no copy was saved"]);
    let warning = succeeds(&lab, "alice", &format!("{MERGE} --abort --no-copy 2>&1"));
    assert!(warning.contains("damaged on alice, and intact on bob: metadata"), "{warning}");
    assert_eq!(foreign(), before.0);
}

#[test]
#[ignore = "takes a minute; see ocf-tests/tiers.toml"]
fn only_the_result_is_kept_after_an_interrupted_resync() {
    let _turn = Turn::take().unwrap();
    let lab = divided(2);
    write(&lab, "alice", A, "8M", "alice");
    write(&lab, "bob", B, "1M", "bob");
    meet(&lab);
    let throttle = "palisade drbdadm peer-device-options --c-plan-ahead=0 --resync-rate=100K pve";
    succeeds(&lab, "bob", throttle);
    succeeds(&lab, "alice", &format!("{MERGE} --yes"));
    shows(&lab, "bob", "palisade drbdadm dstate pve", "Inconsistent");
    succeeds(&lab, "bob", "palisade drbdadm disconnect pve && palisade drbdadm adjust pve");

    let resolve = "palisade volume split-brain resolve pve --keep";
    shows(&lab, "bob", "palisade explain pve", &format!("{resolve} alice"));
    assert!(!succeeds(&lab, "bob", "palisade volume split-brain show pve --no-files").contains("--keep bob"));
    fails(&lab, "bob", &format!("{resolve} bob --yes"), &["bob: its disk is Inconsistent"]);
    succeeds(&lab, "bob", &format!("{resolve} alice --yes"));
    until_equal(&lab, &["bob"]);
    assert_eq!([A + 6, B].map(|mib| word_at(&lab, "bob", &disk(&lab, "bob"), mib)), ["alice", "bob"]);
}

#[test]
fn a_restored_side_does_not_bring_back_old_data() {
    let _turn = Turn::take().unwrap();
    let lab = forced_second_site(true);
    let before = ["alice", "dave"].map(|node| checksum(&lab, node));
    fails(&lab, "alice", &format!("{MERGE} --yes"), &["neither has recorded as changed"]);
    assert_eq!(["alice", "dave"].map(|node| checksum(&lab, node)), before);
}

#[test]
#[ignore = "takes a minute; see ocf-tests/tiers.toml"]
fn two_replicas_of_the_source_stay_connected() {
    let _turn = Turn::take().unwrap();
    let lab = forced_second_site(false);
    succeeds(&lab, "alice", &format!("{MERGE} --yes"));
    shows(&lab, "dave", "palisade volume promote pve alice", "alice has taken over");
    until_equal(&lab, &["bob", "dave"]);
    assert_eq!([A, B].map(|mib| word_at(&lab, "bob", &disk(&lab, "bob"), mib)), ["new", "dave"]);
}
