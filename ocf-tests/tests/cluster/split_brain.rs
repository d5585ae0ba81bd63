//! Two nodes that wrote without each other: what `palisade volume split-brain` says of them, and how it ends that.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    REPLICATION, add_firewall, fails, plans, remove_firewall, servers, shell, shows, succeeds, until,
};
use palisade_ocf_tests::{Lab, Turn};

const REFUSE_SESSIONS: &str =
    "systemctl mask --now palisade-manager && mv /root/.ssh/authorized_keys /root/.ssh/disabled";

/// This option resolves nothing by itself. But a forced promotion then dissolves the roster, and a node can be connected to both sides.
const BY_GENERATIONS: &str = "palisade volume set web after-sb-1pri=consensus";

/// Creates `web`, and lets alice diverge from bob and charlie. alice stays disconnected, and no node is Primary.
fn diverge(lab: &Lab, layout: &str) {
    let adm = |verb: &str| succeeds(lab, "alice", &format!("palisade drbdadm {verb} web"));
    let write = "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=1 oflag=direct,sync";
    succeeds(lab, "alice", &format!("palisade volume create web --size 32M {layout}"));
    for node in ["alice", "bob", "charlie"] {
        until("the guarantee", || shell(lab, node, "palisade explain web").out.contains("has the guarantee"));
    }
    adm("disconnect");
    until("the majority's write", || shell(lab, "bob", write).success);
    adm("primary --force");
    succeeds(lab, "alice", write);
    adm("secondary");
    until("bob's demotion", || succeeds(lab, "bob", "palisade drbdadm role web").trim() == "Secondary");
}

/// As [`diverge`], and alice has found the split brain with both peers.
fn split_three_replicas(lab: &Lab) {
    diverge(lab, "--on alice,bob,charlie");
    meet_both_peers(lab);
}

fn meet_both_peers(lab: &Lab) {
    succeeds(lab, "alice", "palisade drbdadm connect web");
    await_split_brain(lab, "alice", "bob");
    await_split_brain(lab, "alice", "charlie");
}

fn is_discarding(lab: &Lab, node: &str) -> bool {
    shell(lab, node, "palisade explain web").out.contains("is connecting with --discard-my-data")
}

fn await_split_brain(lab: &Lab, node: &str, peer: &str) {
    let line = format!("palisade drbdadm cstate web:{peer}");
    until("the split brain", || succeeds(lab, node, &line).trim() == "StandAlone");
}

#[test]
fn one_side_gives_way_and_keeps_a_copy() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    succeeds(
        &lab,
        "alice",
        "palisade volume create web --size 100M --on alice,bob --mkfs ext4 --mount /srv/web",
    );
    succeeds(&lab, "alice", "echo first > /srv/web/common; sync");

    lab.partition(&["alice", "|", "bob"]).unwrap();
    let alone = |node: &str| shell(&lab, node, "palisade drbdadm cstate web").out.trim() != "Connected";
    until("the cut", || alone("alice") && alone("bob"));
    succeeds(&lab, "alice", "echo alice > '/srv/web/of alice'; sync");
    succeeds(
        &lab,
        "bob",
        "palisade drbdadm primary --force web && mount /dev/drbd100 /mnt && echo bob > '/mnt/of bob'; sync",
    );
    lab.order("heal", &[]).unwrap();
    let explained = |node: &str| shell(&lab, node, "palisade explain web").out;
    until("the split brain", || ["alice", "bob"].iter().all(|node| explained(node).contains("Split brain")));

    let shown = succeeds(&lab, "bob", "palisade volume split-brain show web");
    for part in [
        "alice: disconnected since",
        "bob: disconnected since",
        "Primary since",
        "/of alice",
        "/of bob",
        "--keep alice",
    ] {
        assert!(shown.contains(part), "'{part}' is not in\n{shown}");
    }
    let resolve = "palisade volume split-brain resolve web --keep alice";
    let refused = |line: &str, why: &str| fails(&lab, "alice", line, &[why]);
    refused(&format!("{resolve} --yes"), "bob: /dev/drbd100 is mounted at /mnt; run 'umount /mnt'");
    succeeds(&lab, "bob", "umount /mnt");
    until("the end of its use", || shell(&lab, "bob", "palisade drbdadm status web").out.contains("open:no"));
    refused(&format!("{resolve} </dev/null"), "nothing was changed");
    plans(&lab, "alice", &format!("{resolve} --yes"), "/of bob");
    refused(
        "palisade volume split-brain resolve web --keep charlie --yes",
        "unknown node 'charlie'; the nodes are: alice, bob",
    );
    assert!(explained("bob").contains("Split brain"));

    // In a real terminal, with the answer of somebody who has read what will be lost.
    let screen = "tmux capture-pane -p -t ask";
    succeeds(
        &lab,
        "alice",
        &format!("tmux new-session -d -x 120 -y 40 -s ask \"{resolve}; echo ended; sleep 600\""),
    );
    until("the question", || {
        shell(&lab, "alice", screen).out.contains("Type 'bob' to discard these changes")
    });
    assert!(shell(&lab, "alice", screen).out.contains("/of bob"));
    succeeds(&lab, "alice", "tmux send-keys -t ask bob Enter");
    until("the end", || shell(&lab, "alice", screen).out.contains("\nended"));
    let said = shell(&lab, "alice", screen).out;
    let look = said
        .lines()
        .find_map(|line| line.trim().strip_prefix("bob# mount -t ext4 -o ro,loop "))
        .expect(&said);

    // What was given up is where the command says. A node of the lab has no loop device to spare.
    let copy = look.split(' ').next().unwrap();
    assert_eq!(succeeds(&lab, "bob", &format!("debugfs -R 'cat \"/of bob\"' {copy}")), "bob\n");
    let state = || shell(&lab, "bob", "palisade drbdadm dstate web").out;
    until("the resync", || state().trim() == "UpToDate/UpToDate");
    succeeds(&lab, "alice", "umount /srv/web");
    until("the data of alice on bob", || shell(&lab, "bob", "mount /dev/drbd100 /mnt").success);
    assert_eq!(
        succeeds(&lab, "bob", "cat /mnt/common '/mnt/of alice'; ls /mnt | wc -l"),
        "first\nalice\n3\n"
    );
    assert_eq!(
        succeeds(&lab, "bob", "palisade volume split-brain show web"),
        "web: no split brain detected.\n"
    );
}

#[test]
fn a_lost_holder_survives_an_invalidate_and_a_forced_promotion() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let adm = |node: &str, verb: &str| succeeds(&lab, node, &format!("palisade drbdadm {verb} web"));
    let explained = |node: &str| shell(&lab, node, "palisade explain web").out;
    let write = "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=1 oflag=direct,sync";
    let read = "dd if=/dev/drbd100 bs=1M count=1 iflag=direct | sha256sum";
    succeeds(&lab, "alice", "palisade volume create web --size 32M --on alice,bob,charlie");
    until("the guarantee", || {
        ["alice", "bob", "charlie"].iter().all(|node| explained(node).contains("has the guarantee"))
    });

    // bob misses a write, and does not learn that it was removed.
    adm("alice", "primary");
    lab.partition(&["bob", "|", "alice,charlie"]).unwrap();
    succeeds(&lab, "alice", write);
    let kept = succeeds(&lab, "alice", read);
    adm("bob", "down");
    lab.power_cut("alice").unwrap();
    lab.order("heal", &[]).unwrap();
    for verb in ["down", "invalidate", "up"] {
        adm("charlie", verb);
    }
    adm("bob", "up");
    until("bob's removal", || adm("bob", "dstate").starts_with("Outdated"));
    assert!(!shell(&lab, "bob", "palisade drbdadm primary web").success);

    // charlie connects only after the forced promotion.
    adm("charlie", "down");
    adm("bob", "primary --force");
    adm("charlie", "up");
    until("the resync", || adm("charlie", "dstate").starts_with("UpToDate"));
    succeeds(&lab, "bob", write);
    let discarded = succeeds(&lab, "bob", read);

    // alice meets only charlie.
    succeeds(&lab, "bob", "palisade drbdadm disconnect web:alice");
    lab.order("start", &["alice"]).unwrap();
    until("the split brain", || explained("alice").contains("Split brain"));

    // Without the node to keep, nothing is demoted.
    let resolve = "palisade volume split-brain resolve web --keep alice --yes";
    until("the split brain on charlie", || explained("charlie").contains("Split brain"));
    adm("alice", "down");
    let refused = shell(&lab, "bob", resolve);
    assert!(!refused.success && refused.err.contains("nothing was changed"), "{}", refused.err);
    assert_eq!(adm("bob", "role").trim(), "Primary");
    adm("alice", "up");

    // The administrator begins to discard the wrong side.
    succeeds(&lab, "alice", "palisade drbdadm disconnect web:charlie");
    succeeds(&lab, "alice", "palisade drbdadm connect --discard-my-data web:charlie");
    assert!(explained("alice").contains("discards its diverging changes"), "{}", explained("alice"));

    // bob has found no split brain, but is the Primary of the losing side.
    let is_open =
        "timeout 60 sh -c 'until palisade drbdadm status web | grep -q open:yes; do sleep 0.1; done'";
    let refused = shell(&lab, "bob", &format!("exec 3</dev/drbd100; {is_open}; {resolve}"));
    assert!(!refused.success && refused.err.contains("bob: /dev/drbd100 is in use"), "{}", refused.err);
    until("the end of its use", || adm("bob", "status").contains("open:no"));
    let said = succeeds(&lab, "alice", resolve);
    until("the kept data on bob", || shell(&lab, "bob", read).out == kept);
    for node in ["bob", "charlie"] {
        let prefix = format!("{node}# ls -lL ");
        let copy = said.lines().find_map(|line| line.trim().strip_prefix(&prefix)).expect(&said);
        assert_eq!(succeeds(&lab, node, &format!("head -c 1M {copy} | sha256sum")), discarded, "{node}");
    }
}

#[test]
fn a_loser_that_is_connected_to_both_sides_discards_its_data_too() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let adm = |node: &str, verb: &str| succeeds(&lab, node, &format!("palisade drbdadm {verb} web"));
    let explained = |node: &str| shell(&lab, node, "palisade explain web").out;
    let guaranteed =
        || ["alice", "bob", "charlie"].iter().all(|n| explained(n).contains("has the guarantee"));
    let write = "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=1 oflag=direct,sync";
    let read = "dd if=/dev/drbd100 bs=1M count=1 iflag=direct | sha256sum";
    succeeds(&lab, "alice", "palisade volume create web --size 32M --on alice,bob,charlie");
    succeeds(&lab, "alice", BY_GENERATIONS);
    until("the guarantee", guaranteed);

    // Only bob has the last write.
    adm("bob", "primary");
    lab.partition(&["alice", "|", "bob,charlie"]).unwrap();
    until("the cut", || explained("alice").contains("No quorum"));
    succeeds(&lab, "bob", write);
    adm("alice", "primary --force");
    succeeds(&lab, "alice", write);
    adm("charlie", "detach");
    succeeds(&lab, "bob", write);
    let kept = succeeds(&lab, "bob", read);
    adm("bob", "down");
    adm("charlie", "attach");

    // charlie takes alice's data. Beside that Primary, it ignores its split brain with bob.
    lab.order("heal", &[]).unwrap();
    until("the first split brain", || explained("alice").contains("Split brain"));
    succeeds(&lab, "alice", "palisade volume split-brain resolve web --keep alice --yes");
    until("the resync", || adm("charlie", "dstate").starts_with("UpToDate"));
    adm("bob", "up");
    until("the second split brain", || explained("bob").contains("Split brain"));
    until("bob's connection to charlie", || adm("bob", "cstate").contains("Connected"));

    let said = succeeds(&lab, "bob", "palisade volume split-brain resolve web --keep bob --yes");
    assert!(said.contains("charlie: saved a copy"), "{said}");
    until("a promotion", || shell(&lab, "alice", "palisade drbdadm primary web").success);
    assert_eq!(succeeds(&lab, "alice", read), kept);
    until("the guarantee", guaranteed);
}

#[test]
fn the_losing_node_reconnects_to_the_whole_kept_side() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let explained = |node: &str| shell(&lab, node, "palisade explain web").out;
    let guaranteed =
        || ["alice", "bob", "charlie"].iter().all(|n| explained(n).contains("has the guarantee"));
    let write = "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=1 oflag=direct,sync";
    succeeds(&lab, "alice", "palisade volume create web --size 32M --on alice,bob,charlie");
    until("the guarantee", guaranteed);

    lab.partition(&["alice", "|", "bob,charlie"]).unwrap();
    until("the cut", || explained("alice").contains("No quorum"));
    until("the majority's write", || shell(&lab, "bob", write).success);
    succeeds(&lab, "alice", &format!("palisade drbdadm primary --force web && {write}"));
    succeeds(&lab, "alice", "palisade drbdadm secondary web");
    lab.order("heal", &[]).unwrap();
    let given_up = || shell(&lab, "alice", "palisade drbdadm cstate web").out.matches("StandAlone").count();
    until("the split brain with both", || given_up() == 2);

    succeeds(&lab, "bob", "palisade volume split-brain resolve web --keep bob --yes");
    until("the guarantee", guaranteed);
}

#[test]
fn resolve_fails_while_a_neighbour_of_the_loser_keeps_the_discarded_data() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    diverge(&lab, "--on alice,bob,charlie");
    succeeds(&lab, "alice", "palisade drbdadm connect web:bob");
    await_split_brain(&lab, "alice", "bob");

    // charlie replicates bob's data, but cannot be told to discard it.
    succeeds(&lab, "charlie", REFUSE_SESSIONS);
    let resolve = "palisade volume split-brain resolve web --keep alice --yes";
    fails(&lab, "alice", resolve, &["charlie: is on the losing side"]);
    assert!(shell(&lab, "alice", "palisade explain web").out.contains("Split brain"));

    let ran = shell(&lab, "alice", &format!("{resolve} --no-copy"));
    assert!(ran.out.contains("bob: connected to alice"), "{}{}", ran.out, ran.err);
    assert!(!ran.success && ran.err.contains("charlie may still have the discarded data"), "{}", ran.err);
}

#[test]
fn resolve_refuses_a_losing_side_that_it_cannot_stop_or_copy() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    split_three_replicas(&lab);
    let resolve = "palisade volume split-brain resolve web --keep alice --yes";

    succeeds(&lab, "bob", "palisade drbdadm detach web");
    for options in ["", "--no-copy"] {
        fails(&lab, "alice", &format!("{resolve} {options}"), &["bob: the disk of volume 0 is not attached"]);
    }

    until("a promotion", || shell(&lab, "charlie", "palisade drbdadm primary web").success);
    succeeds(&lab, "charlie", REFUSE_SESSIONS);
    fails(&lab, "alice", &format!("{resolve} --no-copy"), &["charlie: is the Primary of the losing side"]);
}

#[test]
fn an_interrupted_resolve_cancels_its_discard() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    split_three_replicas(&lab);

    add_firewall(&lab, "alice", &REPLICATION);
    let resolve = "echo $$ >/tmp/pid; exec palisade volume split-brain resolve web --keep bob --yes";
    let mut running = lab.begin("bob", &["sh", "-c", resolve]).unwrap();
    until("the pending discard", || is_discarding(&lab, "alice"));
    succeeds(&lab, "bob", "kill -KILL $(cat /tmp/pid)");
    running.wait().unwrap();
    until("the end of the session", || !shell(&lab, "alice", "pgrep -f '[v]olume serve'").success);
    assert!(!is_discarding(&lab, "alice"));

    remove_firewall(&lab, "alice");
    succeeds(&lab, "bob", "palisade drbdadm adjust web");
    await_split_brain(&lab, "alice", "bob");
    succeeds(&lab, "bob", "palisade volume split-brain resolve web --keep bob --yes");
    shows(&lab, "alice", "palisade explain web", "has the guarantee");
}

#[test]
fn resolve_cancels_a_pending_discard_on_the_kept_side() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    split_three_replicas(&lab);
    let checksum = |node| succeeds(&lab, node, "head -c 1M /var/lib/volumes/web | sha256sum");
    let kept = checksum("bob");
    // charlie would take alice's data as soon as the link returns.
    add_firewall(&lab, "alice", &REPLICATION);
    succeeds(&lab, "alice", "palisade drbdadm connect web:charlie");
    succeeds(&lab, "charlie", "palisade drbdadm disconnect web:alice");
    succeeds(&lab, "charlie", "palisade drbdadm connect --discard-my-data web:alice");
    assert!(is_discarding(&lab, "charlie"));

    let mut running =
        lab.begin("bob", &["sh", "-c", "palisade volume split-brain resolve web --keep bob --yes"]).unwrap();
    until("alice's discard", || is_discarding(&lab, "alice"));
    assert!(!is_discarding(&lab, "charlie"));
    remove_firewall(&lab, "alice");
    assert!(running.wait().unwrap().success());
    until("the resync", || checksum("alice") == kept);
    assert_eq!([checksum("bob"), checksum("charlie")], [kept.as_str(); 2]);
}

#[test]
fn a_diskless_primary_loses_with_the_side_that_it_uses() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    diverge(&lab, &format!("--on alice,bob --tiebreaker charlie && {BY_GENERATIONS}"));
    succeeds(&lab, "alice", "palisade drbdadm connect web");
    await_split_brain(&lab, "alice", "bob");
    until("the tiebreaker", || {
        succeeds(&lab, "alice", "palisade drbdadm cstate web:charlie").trim() == "Connected"
    });
    until("a promotion", || shell(&lab, "charlie", "palisade drbdadm primary web").success);

    succeeds(&lab, "charlie", REFUSE_SESSIONS);
    let resolve = "palisade volume split-brain resolve web --keep alice --yes";
    fails(&lab, "alice", resolve, &["charlie: is the Primary of the losing side"]);
}

#[test]
fn a_repeated_resolve_reconnects_a_node_of_the_kept_side_that_was_down() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    diverge(&lab, &format!("--on alice,bob,charlie && {BY_GENERATIONS}"));
    meet_both_peers(&lab);
    await_split_brain(&lab, "bob", "alice");
    let resolve = "palisade volume split-brain resolve web --keep bob --yes";

    succeeds(&lab, "charlie", "palisade drbdadm down web");
    // What a resolve leaves that is interrupted before it reconnects alice to charlie.
    succeeds(&lab, "alice", "palisade drbdadm connect --discard-my-data web:bob");
    succeeds(&lab, "bob", "palisade drbdadm connect web:alice");
    succeeds(&lab, "charlie", "palisade drbdadm up web");
    until("charlie's return", || {
        succeeds(&lab, "bob", "palisade drbdadm status web").matches("peer-disk:UpToDate").count() == 2
    });
    succeeds(&lab, "bob", resolve);
    until("the guarantee", || shell(&lab, "alice", "palisade explain web").out.contains("has the guarantee"));
}

#[test]
fn two_losing_replicas_end_up_connected_to_each_other() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    split_three_replicas(&lab);

    succeeds(&lab, "alice", "palisade volume split-brain resolve web --keep alice --yes");
    for node in ["alice", "bob", "charlie"] {
        until("both peers", || {
            succeeds(&lab, node, "palisade drbdadm status web").matches("peer-disk:UpToDate").count() == 2
        });
    }
}

#[test]
fn after_a_fork_a_node_of_the_kept_side_that_was_down_reconnects_by_itself() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    split_three_replicas(&lab);
    succeeds(&lab, "charlie", "palisade drbdadm down web");
    succeeds(&lab, "bob", "palisade volume split-brain resolve web --keep bob --yes");
    succeeds(&lab, "charlie", "palisade drbdadm up web");
    for node in ["alice", "bob", "charlie"] {
        shows(&lab, node, "palisade explain web", "connected to all peers, and UpToDate");
    }
}
