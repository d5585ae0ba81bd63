//! `palisade volume set`, `add-replica` and `remove-replica`, and all changes while a node is down.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    Load, fails, healthy, hold_drbdadm, interrupt, power_on, servers, shell, shows, some_servers, succeeds,
};
use palisade_ocf_tests::{Lab, Turn};

const WRITE: &str = "echo $n | dd of=/srv/web/count conv=fsync,notrunc status=none";

fn create(lab: &Lab, name: &str, more: &str) {
    succeeds(
        lab,
        "alice",
        &format!("palisade volume create {name} --size 16M --on alice,bob --tiebreaker charlie {more}"),
    );
}

#[track_caller]
fn volume(lab: &Lab, words: &str) -> String {
    succeeds(lab, "alice", &format!("palisade volume {words} 2>&1"))
}

#[track_caller]
fn refused(lab: &Lab, words: &str, reasons: &[&str]) {
    fails(lab, "alice", &format!("palisade volume {words}"), reasons);
}

#[test]
fn options_and_nodes_change_under_load() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create(&lab, "web", "--mkfs ext4 --mount /srv/web");
    succeeds(&lab, "bob", "sed -i 's/quorum majority;/& # ours/' /etc/drbd.d/web.res");
    let before = succeeds(&lab, "alice", "cat /etc/drbd.d/web.res");
    let load = Load::start(&lab, "alice", WRITE);

    refused(&lab, "set web protocl=A ping-int=x", &["Did you mean 'protocol'?", "invalid value 'x'"]);
    refused(&lab, "set web protocol=A", &["[no-guarantee]", "--force"]);
    refused(&lab, "set web split-brain=/missing --force", &["[handler-missing]"]);
    assert!(volume(&lab, "set web c-max-rate=200M --dry-run").contains("+        c-max-rate 200M;"));
    assert_eq!(succeeds(&lab, "alice", "cat /etc/drbd.d/web.res"), before);
    let both =
        "palisade volume set web c-max-rate=200M & ssh bob palisade volume set web ko-count=5 && wait $!";
    succeeds(&lab, "alice", both);
    for node in ["alice", "bob"] {
        succeeds(
            &lab,
            node,
            "palisade drbdsetup show web >/tmp/shown; grep 'ko-count.*5' /tmp/shown && grep 204800k /tmp/shown",
        );
    }
    succeeds(&lab, "bob", "grep 'majority; # ours' /etc/drbd.d/web.res");
    volume(&lab, "set web c-max-rate= ko-count=");
    assert_eq!(succeeds(&lab, "alice", "cat /etc/drbd.d/web.res"), before);

    succeeds(&lab, "charlie", "mkdir /etc/tlshd.d && echo mine >/etc/tlshd.d/tls.crt");
    refused(&lab, "set web tls=yes", &["charlie: another certificate already exists", "rolled back"]);
    succeeds(&lab, "bob", "grep 'majority; # ours' /etc/drbd.d/web.res");
    assert_eq!(succeeds(&lab, "charlie", "cat /etc/tlshd.d/tls.crt && rm /etc/tlshd.d/tls.crt"), "mine\n");
    interrupt(&lab, "alice", "palisade volume set web tls=yes", "reconnecting");
    volume(&lab, "set web tls=yes");
    let encrypted = "palisade drbdsetup status web --json | grep -c '\"tls\": true'";
    assert_eq!(succeeds(&lab, "bob", encrypted), "2\n");

    refused(&lab, "remove-replica web bob", &["only one copy"]);
    refused(&lab, "remove-replica web alice --force", &["'web' is in use"]);
    succeeds(&lab, "dave", "mkdir -p /var/lib/volumes && echo mine >/var/lib/volumes/web");
    refused(&lab, "add-replica web dave", &["dave: /var/lib/volumes/web already exists"]);
    assert_eq!(succeeds(&lab, "dave", "cat /var/lib/volumes/web && rm /var/lib/volumes/web"), "mine\n");
    interrupt(&lab, "alice", "palisade volume add-replica web dave", "creating a new replica");
    volume(&lab, "add-replica web dave");
    assert_eq!(succeeds(&lab, "dave", encrypted), "3\n");
    volume(&lab, "add-replica web charlie");
    succeeds(&lab, "charlie", "rm /var/lib/volumes/web");
    shows(&lab, "alice", "palisade status", "charlie: web: backing disk is missing");
    shows(&lab, "alice", "palisade status | grep ^web", "degraded");
    shows(&lab, "charlie", "palisade explain", "palisade volume add-replica web charlie");
    succeeds(&lab, "charlie", "palisade drbdadm detach web");
    volume(&lab, "add-replica web charlie");
    succeeds(&lab, "bob", "echo mine >/var/lib/volumes/web.old");
    volume(&lab, "remove-replica web bob");
    assert_eq!(shell(&lab, "bob", "ls /var/lib/volumes; ls /etc/drbd.d; pidof palisaded").out, "web.old\n");
    volume(&lab, "remove-replica web charlie");
    volume(&lab, "add-replica web bob --tiebreaker");
    let web = &healthy(&lab, "bob")["volumes"][0];
    assert!(
        web["copies"] == 2 && web["guaranteed"] == true && web["cannot-lose"].as_array().unwrap().is_empty(),
        "{web}"
    );

    let (done, errors) = load.finish();
    assert_eq!(errors, "");
    succeeds(&lab, "alice", "umount /srv/web");
    shows(&lab, "dave", "mount /dev/drbd100 /mnt && cat /mnt/count", &format!("{}\n", done.last().unwrap()));
}

#[test]
fn a_node_that_was_down_catches_up() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create(&lab, "web", "--mkfs ext4 --mount /srv/web");
    for name in ["big", "gone", "moved", "edited"] {
        create(&lab, name, "");
    }
    healthy(&lab, "alice");
    succeeds(
        &lab,
        "bob",
        "sed -i 's/quorum majority;/& auto-promote-timeout 7;/' /etc/drbd.d/edited.res && sync",
    );
    let load = Load::start(&lab, "alice", WRITE);
    lab.power_cut("bob").unwrap();
    // A node that fails at once spares each command the wait for ssh.
    succeeds(&lab, "alice", "printf 'Host bob\\nProxyCommand false\\n' >/root/.ssh/config");
    shows(&lab, "alice", "palisade volume list | grep -c 'degraded  1 of 2 since'", "5");

    assert!(volume(&lab, "set web tls=yes").contains("bob: gets this change when it is reachable again"));
    volume(&lab, "set web ko-count=5");
    refused(&lab, "remove-replica web charlie", &["no majority without a connection to bob"]);
    refused(
        &lab,
        "move moved alice dave",
        &["would lose quorum without alice, because it has no connection to bob"],
    );
    refused(
        &lab,
        "move moved charlie dave",
        &["would lose quorum without charlie, because it has no connection to bob"],
    );
    volume(&lab, "grow big 32M");
    succeeds(&lab, "alice", "echo end | dd of=/dev/drbd101 bs=1M seek=31 conv=fsync status=none");
    volume(&lab, "delete gone --yes");
    succeeds(&lab, "alice", "palisade volume create gone --size 8M --on alice,dave --tiebreaker charlie");
    volume(&lab, "move moved bob dave");
    volume(&lab, "delete edited --yes");
    shows(&lab, "charlie", "palisade status", "bob: pending since");

    // bob has the changes before it starts any volume.
    power_on(&lab, "bob");
    shows(&lab, "bob", "systemctl is-active palisade-catch-up | grep -x active", "active");
    assert_eq!(
        succeeds(&lab, "bob", "ls /etc/drbd.d /var/lib/volumes | xargs"),
        "/etc/drbd.d: big.res edited.res web.res /var/lib/volumes: big edited moved web\n"
    );
    succeeds(&lab, "alice", "rm /root/.ssh/config");
    shows(
        &lab,
        "alice",
        "palisade status",
        "failed: bob: /etc/drbd.d/edited.res is not the file that this change was made for",
    );
    fails(&lab, "alice", "palisade node forget bob --volume web", &["no change of 'web' is pending"]);
    shows(&lab, "alice", "palisade status", "palisade node forget bob --volume edited");
    succeeds(&lab, "alice", "palisade node forget bob --volume edited");
    succeeds(
        &lab,
        "bob",
        "systemctl -q disable --now palisade@edited.target; palisade drbdadm down edited; rm /etc/drbd.d/edited.res",
    );
    assert_eq!(healthy(&lab, "bob")["pending"], serde_json::json!([]));
    assert_eq!(
        succeeds(&lab, "bob", "dd if=/var/lib/volumes/big bs=1M skip=31 status=none | head -c 3"),
        "end"
    );

    // A node that returns from a partition does not boot, so the others deliver.
    lab.partition(&["charlie"]).unwrap();
    volume(&lab, "set web ko-count=6");
    lab.order("heal", &[]).unwrap();
    shows(&lab, "charlie", "cat /etc/drbd.d/web.res", "ko-count 6;");
    healthy(&lab, "charlie");
    assert_eq!(load.finish().1, "");

    succeeds(&lab, "alice", "printf 'Host bob\\nProxyCommand false\\n' >/root/.ssh/config");
    succeeds(&lab, "bob", "systemctl mask --now palisade-manager");
    refused(&lab, "delete big --yes", &["bob is unreachable", "it is up and replicates 'big'"]);
}

#[test]
fn a_node_fails_in_the_middle_of_a_move() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create(&lab, "web", "");
    succeeds(&lab, "alice", "palisade volume create two --size 16M --on alice,bob");
    succeeds(&lab, "alice", "echo kept | dd of=/dev/drbd100 conv=fsync status=none");
    succeeds(&lab, "dave", "mkdir -p /var/lib/volumes");
    // The resync cannot finish before the interruption.
    volume(&lab, "set web resync-rate=250k c-plan-ahead=0 --force");
    succeeds(&lab, "alice", "dd if=/dev/urandom of=/dev/drbd100 bs=1M seek=1 count=8 conv=fsync status=none");
    shows(&lab, "alice", "palisade drbdadm role web", "Secondary");
    interrupt(&lab, "alice", "palisade volume move web alice dave", "% of");
    // dave already votes, so the others need it after a power failure.
    succeeds(&lab, "dave", "systemctl is-enabled palisade@web.target");
    succeeds(&lab, "bob", "cp -p /etc/drbd.d/web.res /root && sync");
    lab.power_cut("bob").unwrap();
    for node in ["alice", "charlie"] {
        succeeds(&lab, node, "printf 'Host bob\\nProxyCommand false\\n' >/root/.ssh/config");
    }
    succeeds(&lab, "dave", "palisade drbdadm peer-device-options --resync-rate=100M web");

    refused(
        &lab,
        "move web alice dave",
        &["would lose quorum without alice, because it has no connection to bob"],
    );
    volume(&lab, "remove-replica web bob");
    volume(&lab, "move web alice dave --force");
    shows(&lab, "dave", "head -c 4 /dev/drbd100", "kept");

    refused(&lab, "add-replica two charlie --tiebreaker", &["would have none without bob"]);
    refused(&lab, "delete two --yes", &["bob may be using it", "--force"]);
    succeeds(&lab, "alice", "echo more | dd of=/dev/drbd101 conv=fsync status=none");
    shows(&lab, "alice", "palisade drbdadm role two", "Secondary");
    refused(&lab, "move two bob dave", &["does not use quorum, so bob may have newer data"]);
    volume(&lab, "move two bob dave --force");

    // bob is told only that it has left one of them.
    succeeds(&lab, "alice", "palisade node forget bob --volume two --purge && palisade node forget bob");
    shows(&lab, "alice", "palisade status --json", "\"pending\": []");
    power_on(&lab, "bob");
    shows(&lab, "bob", "ls /etc/drbd.d /var/lib/volumes | xargs", "d: two.res /var/lib/volumes: two web");
    succeeds(&lab, "bob", "cp -p /root/web.res /etc/drbd.d");
    fails(&lab, "bob", "palisade volume set web ko-count=5", &["does not include this node"]);
    fails(&lab, "bob", "palisade volume delete two --yes", &["different volume", "--on bob"]);
    succeeds(&lab, "bob", "palisade volume delete two --yes --on bob && test ! -e /var/lib/volumes/two");
    succeeds(&lab, "bob", "palisade volume delete web --yes && test ! -e /var/lib/volumes/web");
    succeeds(&lab, "alice", "test -e /var/lib/volumes/two");
    succeeds(&lab, "charlie", "test -e /etc/drbd.d/web.res");
}

#[test]
fn a_resource_of_one_hand_written_file_on_all_hosts_changes_its_nodes() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let write = "mkdir -p /var/lib/volumes && cat >/etc/drbd.conf <<END
# ours
resource r0 {
    device minor 0; disk /var/lib/volumes/r0.img; meta-disk internal;
    on alice { node-id 0; address $(getent hosts alice | cut -d' ' -f1):7700; }
    on bob { node-id 1; address $(getent hosts bob | cut -d' ' -f1):7700; }
}
END
for node in bob charlie; do ssh $node 'cat >/etc/drbd.conf' </etc/drbd.conf; done";
    succeeds(&lab, "alice", write);
    let start = "mkdir -p /var/lib/volumes && truncate -s 16M /var/lib/volumes/r0.img && \
        palisade drbdadm create-md --force r0 && palisade drbdadm up r0";
    for node in ["alice", "bob"] {
        succeeds(&lab, node, start);
    }
    succeeds(&lab, "alice", "palisade drbdadm primary --force r0 && echo kept | dd of=/dev/drbd0 conv=fsync");
    shows(&lab, "alice", "palisade volume list", "2 of 2");

    volume(&lab, "add-replica r0 charlie --tiebreaker");
    // The metadata has no slot for a third replica.
    fails(&lab, "alice", "palisade node replace bob dave", &["bitmap slot", "rolled back"]);
    shows(&lab, "charlie", "palisade status --json", "\"pending\": []");
    lab.power_cut("bob").unwrap();
    succeeds(&lab, "alice", "printf 'Host bob\\nProxyCommand false\\n' >/root/.ssh/config");
    succeeds(&lab, "alice", "palisade node replace bob dave");
    succeeds(&lab, "charlie", "grep '# ours' /etc/drbd.conf && grep dave /etc/drbd.conf");
    assert_eq!(succeeds(&lab, "dave", "head -c 4 /var/lib/volumes/r0"), "kept");

    let external =
        "resource r1 { device minor 1; disk /var/lib/volumes/r1.img; meta-disk /var/lib/volumes/r1.md;
        on alice { node-id 0; address 127.0.0.1:7701; } on charlie { node-id 1; address 127.0.0.1:7702; } }";
    succeeds(&lab, "alice", &format!("echo '{external}' >>/etc/drbd.conf && touch /var/lib/volumes/r1.md"));
    let deleted =
        succeeds(&lab, "alice", "palisade volume delete r1 --yes 2>&1 && test -e /var/lib/volumes/r1.md");
    assert!(deleted.contains("alice: /var/lib/volumes/r1.md"), "{deleted}");

    // Its metadata identifies it after a restore. With new metadata, the same file is a new volume.
    succeeds(&lab, "alice", "tar cSPf /root/old.tar /etc/drbd.conf /var/lib/volumes/r0.img");
    succeeds(&lab, "alice", "palisade drbdadm secondary r0 && palisade volume delete r0 --yes");
    succeeds(&lab, "alice", "tar xPf /root/old.tar");
    shows(&lab, "alice", "palisade explain r0", "leftover of a deleted volume");
    succeeds(
        &lab,
        "alice",
        "truncate -s 0 /var/lib/volumes/r0.img && truncate -s 16M /var/lib/volumes/r0.img",
    );
    succeeds(&lab, "alice", "palisade drbdadm create-md --force r0 && ! palisade explain r0 | grep leftover");
}

#[test]
fn an_interrupted_delete_tells_a_repair_from_a_write() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let (nodes, records) = (["alice", "bob", "charlie"], "/var/lib/palisade/volumes");
    let volumes = [("repaired", "/dev/drbd100"), ("written", "/dev/drbd101")];
    for (name, device) in volumes {
        create(&lab, name, "");
        shows(&lab, "alice", &format!("palisade explain {name}"), "has the guarantee");
        succeeds(&lab, "alice", &format!("echo old | dd of={device} conv=fsync"));
    }
    for node in nodes {
        succeeds(&lab, node, &format!("mount --bind -o ro {records} {records}"));
    }
    for (name, _) in volumes {
        shows(&lab, "bob", &format!("palisade drbdadm status {name} | grep -c Primary || true"), "0");
        refused(&lab, &format!("delete {name} --yes"), &["Read-only file system"]);
    }
    let generation = "palisade drbdadm get-gi repaired/0 | head -c 15";
    let before = succeeds(&lab, "alice", generation);
    succeeds(&lab, "bob", "palisade drbdadm invalidate repaired");
    shows(&lab, "alice", &format!("test $({generation}) != {before} && echo new"), "new");
    succeeds(&lab, "alice", "echo new | dd of=/dev/drbd101 conv=fsync");
    for node in nodes {
        succeeds(&lab, node, &format!("umount {records}"));
    }
    for node in ["alice", "bob"] {
        shows(&lab, node, "palisade node catch-up 2>&1", "'written' may have been written here");
        let left = "cd /var/lib/volumes; ls; head -n 1 written";
        assert_eq!(succeeds(&lab, node, left), "written\nnew\n");
    }
    // A copy that is kept on purpose is no leftover.
    succeeds(&lab, "alice", "palisade node forget alice && palisade node forget bob");
    succeeds(&lab, "alice", "palisade volume policy written --replicas 2");
}

#[test]
fn an_unfinished_volume_is_deleted_while_a_node_is_down() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    for name in ["late", "early"] {
        let command = format!("palisade volume create {name} --size 8M --on alice,bob --tiebreaker charlie");
        interrupt(&lab, "alice", &command, "connecting the nodes");
    }
    // As before its files were written.
    let rewind = r#"palisade drbdadm down early && rm /etc/drbd.d/early.res && : >/var/lib/volumes/early &&
        sed -i -E 's/(is_kept": *)true/\1false/' /var/lib/palisade/volumes/early.json && sync"#;
    for node in ["alice", "bob"] {
        succeeds(&lab, node, rewind);
    }
    // As just before its first sync.
    let advance = r#"sed -i -E 's/(is_kept": *)false/\1true/' /var/lib/palisade/volumes/late.json && sync"#;
    for node in ["alice", "bob", "charlie"] {
        succeeds(&lab, node, advance);
    }
    succeeds(&lab, "bob", "palisade drbdadm down late && sync");
    // This one loses bob while it runs, and is rolled back.
    hold_drbdadm(&lab, "bob");
    let command = "palisade volume create cut --size 8M --on alice,bob --tiebreaker charlie";
    std::thread::scope(|scope| {
        scope.spawn(|| fails(&lab, "alice", command, &["Rolled back"]));
        shows(&lab, "bob", "ls /var/lib/volumes && sync", "cut");
        lab.power_cut("bob").unwrap();
    });
    succeeds(&lab, "alice", "printf 'Host bob\\nProxyCommand false\\n' >/root/.ssh/config");
    succeeds(&lab, "alice", "palisade volume delete late --yes && palisade volume delete early --yes");
    power_on(&lab, "bob");
    let files =
        "find /etc/drbd.d /var/lib/volumes /var/lib/palisade/volumes -type f | grep -c 'late\\|early\\|cut'";
    for node in ["alice", "bob", "charlie"] {
        shows(&lab, node, &format!("echo left: $({files})"), "left: 0");
    }
}

#[test]
fn one_side_of_a_partition_does_not_delete_what_the_other_writes() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    volume(&lab, "create web --size 16M --on alice,bob,charlie --tiebreaker dave");
    // Two nodes have no quorum that could stop the command.
    for name in ["written", "idle"] {
        volume(&lab, &format!("create {name} --size 16M --on alice,charlie"));
    }
    shows(&lab, "alice", "palisade explain web", "has the guarantee");
    lab.partition(&["alice,bob", "charlie,dave"]).unwrap();
    succeeds(&lab, "charlie", "printf 'Host alice bob\\nProxyCommand false\\n' >/root/.ssh/config");
    shows(&lab, "charlie", "palisade drbdadm cstate all | grep -c Connected", "1");
    for node in ["charlie", "dave"] {
        shows(&lab, node, "palisade drbdadm status web", "quorum:no");
    }
    for command in ["volume delete web", "snapshots delete web daily"] {
        fails(&lab, "charlie", &format!("palisade {command} --yes"), &["no quorum here", "alice, bob"]);
    }

    fails(&lab, "charlie", "palisade volume delete idle --yes --force", &["no majority without alice, bob"]);
    succeeds(&lab, "charlie", "palisade manager recover --yes");
    succeeds(
        &lab,
        "charlie",
        "palisade volume delete written --yes --force && palisade volume delete idle --yes --force",
    );
    shows(&lab, "alice", "palisade drbdadm cstate written", "Connecting");
    succeeds(&lab, "alice", "echo order | dd of=/dev/drbd101 conv=fsync");
    // As at boot: nothing uses the copies, and only their metadata knows of the write.
    shows(&lab, "alice", "palisade drbdadm down written idle && echo down", "down");
    lab.order("heal", &[]).unwrap();
    succeeds(&lab, "charlie", "rm /root/.ssh/config");
    shows(&lab, "alice", "palisade node catch-up 2>&1", "'written' may have been written here");
    assert_eq!(
        succeeds(&lab, "alice", "cd /var/lib/volumes; ls; head -n 1 written"),
        "web\nwritten\norder\n"
    );
    volume(&lab, "delete written --yes");
    succeeds(&lab, "alice", "palisade node catch-up && test ! -e /var/lib/volumes/written");

    // The way out, if the other half is lost.
    ["alice", "bob"].into_iter().for_each(|node| lab.power_cut(node).unwrap());
    succeeds(&lab, "charlie", "printf 'Host alice bob\\nProxyCommand false\\n' >/root/.ssh/config");
    for node in ["charlie", "dave"] {
        shows(&lab, node, "palisade drbdadm cstate web | grep -c Connected", "1");
    }
    succeeds(
        &lab,
        "charlie",
        "palisade manager recover --yes && palisade volume set web quorum=off --force && palisade volume delete web --yes --force",
    );
}
