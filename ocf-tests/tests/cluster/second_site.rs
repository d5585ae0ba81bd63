//! `palisade volume add-replica --async` and `palisade volume promote`.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    Load, SHORT_TIMEOUTS, fails, healthy, plans, power_on, servers, shell, shows, succeeds,
};
use palisade_ocf_tests::{Lab, Turn, staged};

const MAIN_SITE: [&str; 3] = ["alice", "bob", "charlie"];

fn fill(lab: &Lab, node: &str) -> String {
    let write = "dd if=/root/data of=/dev/drbd100 bs=1M oflag=direct conv=fsync status=none";
    succeeds(lab, node, &format!("head -c 8M /dev/urandom >/root/data && {write} && md5sum </root/data"))
}

fn checksum(lab: &Lab, node: &str) -> String {
    succeeds(lab, node, "dd if=/dev/drbd100 bs=1M count=8 iflag=direct status=none | md5sum")
}

fn while_down(command: &str) -> String {
    format!("palisade drbdadm down web && {command} && palisade drbdadm up web")
}

#[test]
fn a_second_site_takes_over_as_planned_and_after_a_disaster_during_a_resync() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    let add = "palisade volume add-replica web dave --async";
    succeeds(&lab, "alice", "palisade volume create web --size 16M --on alice,bob");
    fails(&lab, "alice", add, &["add a tiebreaker first"]);
    succeeds(&lab, "alice", "palisade volume add-replica web charlie --tiebreaker");
    shows(&lab, "alice", "palisade explain web", "has the guarantee");
    let on_main_site = |command: &str| MAIN_SITE.map(|node| succeeds(&lab, node, command));
    on_main_site("cp /etc/drbd.d/web.res /root");
    succeeds(&lab, "alice", &format!("{add} && {SHORT_TIMEOUTS} && palisade config lint"));
    assert!(succeeds(&lab, "alice", "palisade config history").contains("add-replica web dave --async"));
    let first = fill(&lab, "alice");
    let volume = &healthy(&lab, "bob")["volumes"][0];
    assert_eq!((&volume["guaranteed"], &volume["copies"]), (&true.into(), &2.into()), "{volume}");

    succeeds(&lab, "alice", "palisade volume policy web --replicas 3 --rebuild-after never");
    for node in ["alice", "bob"] {
        shows(&lab, "dave", "palisade status", &format!("{node}: web: replicas in 2 of 3 domains"));
    }
    succeeds(&lab, "alice", "palisade volume policy web --off");

    plans(&lab, "bob", "palisade volume promote web dave", "no write would be lost");
    succeeds(&lab, "bob", "palisade volume promote web dave");
    assert_eq!(checksum(&lab, "dave"), first);
    shows(&lab, "alice", "palisade status", "dave: web: has the only synchronous copy");
    shows(&lab, "dave", "palisade explain web", "palisade volume promote web alice");
    shows(&lab, "charlie", "palisade explain web", "has the guarantee");
    fails(&lab, "alice", "palisade volume remove-replica web dave", &["switch sites first"]);
    // As an interrupted switch leaves it.
    succeeds(&lab, "dave", "palisade drbdadm primary web && palisade volume promote web dave");
    shows(&lab, "dave", "palisade drbdadm role web", "Secondary");

    succeeds(&lab, "bob", "cp /root/web.res /etc/drbd.d && palisade drbdadm adjust web");
    shows(&lab, "bob", "palisade explain web", "palisade manager resolve web --keep alice");
    fails(&lab, "bob", "palisade manager resolve web --keep bob", &["current data"]);
    fails(&lab, "dave", "palisade volume promote web alice", &["but on alice it does"]);
    succeeds(
        &lab,
        "bob",
        "palisade manager resolve web --keep alice >/root/said 2>&1 && ! grep deleted /root/said",
    );
    // Only a peer's log has its reason to refuse.
    let ran = shell(&lab, "dave", &while_down("cp /var/lib/volumes/web /root/old"));
    assert!(ran.success, "{}{}", ran.err, shell(&lab, "bob", "journalctl -n 40").out);
    let image = fill(&lab, "dave");
    shows(&lab, "dave", "palisade volume promote web alice", "alice has taken over");
    assert_eq!(checksum(&lab, "bob"), image);

    succeeds(&lab, "alice", "palisade drbdadm primary web && palisade volume promote web alice");
    shows(&lab, "alice", "palisade drbdadm role web", "Secondary");

    succeeds(&lab, "bob", "cp /root/web.res /etc/drbd.d && palisade drbdadm adjust web");
    for node in ["bob", "dave"] {
        shows(&lab, node, "palisade explain", "palisade manager resolve web --keep alice");
    }
    on_main_site("cp /root/web.res /etc/drbd.d && palisade drbdadm adjust web");
    shows(&lab, "dave", "palisade explain web", "palisade manager resolve web --keep dave");
    shows(&lab, "dave", "palisade explain web | grep -c -e --keep -e --force", "1");
    fails(
        &lab,
        "dave",
        "echo no | script -qec 'palisade volume delete web' /dev/null >&2",
        &["on this node,"],
    );
    succeeds(&lab, "dave", "palisade manager resolve web --keep dave");
    healthy(&lab, "alice");

    on_main_site("palisade drbdadm disconnect web:dave");
    succeeds(&lab, "dave", &while_down("cp /root/old /var/lib/volumes/web"));
    shows(&lab, "alice", "palisade status", "dave: web: two sites serve it");
    fails(&lab, "dave", "palisade volume promote web dave", &["also serves 'web'", "restored"]);
    on_main_site("palisade drbdadm adjust web");

    healthy(&lab, "alice");
    succeeds(&lab, "alice", "palisade volume set web c-plan-ahead=0 resync-rate=100K --force");
    succeeds(&lab, "dave", "palisade drbdadm disconnect web");
    let lost = fill(&lab, "alice");
    shows(&lab, "alice", "palisade monitor metrics --once | grep ^palisade_replica_lag_bytes", " 8388608");
    succeeds(&lab, "dave", "palisade drbdadm connect web");
    shows(&lab, "dave", "find /var/lib/drbd/undo -size +100k", "drbd-minor-100");
    for node in MAIN_SITE.into_iter().chain(["dave"]) {
        lab.power_cut(node).unwrap();
    }
    power_on(&lab, "dave");
    shows(&lab, "dave", "palisade explain web", "palisade volume promote web dave --force");
    fails(&lab, "dave", "palisade volume promote web dave", &["may be lost", "use --force"]);
    plans(&lab, "dave", "palisade volume promote web dave --force", "would take over, with this loss");
    succeeds(&lab, "dave", "palisade volume promote web dave --force --yes");
    assert_eq!(checksum(&lab, "dave"), image);
    shows(&lab, "dave", "systemctl show -P SubState palisade-peers@web", "exited");

    let kept = fill(&lab, "dave");
    MAIN_SITE.into_iter().for_each(|node| power_on(&lab, node));
    for node in ["alice", "bob"] {
        shows(&lab, node, "palisade explain web", "palisade volume split-brain show web");
    }
    shows(&lab, "alice", "dd if=/dev/drbd100 bs=1M count=8 iflag=direct status=none | md5sum", &lost);
    succeeds(&lab, "alice", "palisade volume split-brain resolve web --keep dave --yes");
    succeeds(&lab, "alice", "palisade volume set web c-plan-ahead= resync-rate=");
    succeeds(&lab, "alice", "palisade volume promote web alice");
    healthy(&lab, "alice");
    assert_eq!(checksum(&lab, "bob"), kept);
    succeeds(&lab, "alice", "palisade volume remove-replica web dave");
    healthy(&lab, "alice");
}

#[test]
fn a_dead_node_is_replaced_beside_an_asynchronous_replica_without_a_failed_write() {
    let _turn = Turn::take().unwrap();
    let lab = Lab::servers(5, &staged().unwrap()).unwrap();
    succeeds(&lab, "alice", "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie");
    succeeds(&lab, "alice", &format!("palisade volume add-replica web dave --async && {SHORT_TIMEOUTS}"));
    succeeds(&lab, "alice", "palisade drbdadm primary web");
    let load = Load::start(
        &lab,
        "alice",
        "dd if=/dev/urandom of=/dev/drbd100 bs=4k count=1 oflag=direct conv=fsync status=none",
    );
    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "palisade drbdadm cstate web:bob", "Connecting");
    succeeds(&lab, "alice", "palisade node replace bob eve");
    assert_eq!(load.finish().1, "");
    succeeds(&lab, "alice", "! journalctl -u palisaded@web | grep 'roster is not in force'");
    shows(&lab, "alice", "palisade volume show web | tr -s ' '", "dave async replica UpToDate");
    succeeds(&lab, "alice", "palisade node replace bob eve");
}

#[test]
#[ignore = "takes minutes; see ocf-tests/tiers.toml"]
fn a_split_brain_is_resolved_while_the_last_holder_of_the_main_site_is_down() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    succeeds(&lab, "alice", "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie");
    succeeds(&lab, "alice", &format!("palisade volume add-replica web dave --async && {SHORT_TIMEOUTS}"));
    lab.power_cut("alice").unwrap();
    shows(&lab, "bob", "palisade drbdadm primary web && echo promoted", "promoted");
    fill(&lab, "bob");
    lab.power_cut("bob").unwrap();
    lab.power_cut("charlie").unwrap();
    shows(&lab, "dave", "palisade volume promote web dave --force --yes", "has taken over");
    let kept = fill(&lab, "dave");
    ["alice", "charlie"].into_iter().for_each(|node| power_on(&lab, node));
    for node in ["alice", "charlie"] {
        shows(&lab, node, "palisade explain web", "palisade volume split-brain show web");
    }
    shows(&lab, "alice", "palisade drbdadm dstate web", "Outdated");
    fails(
        &lab,
        "alice",
        "palisade volume split-brain resolve web --keep alice --yes",
        &["its disk is Outdated"],
    );
    succeeds(&lab, "alice", "palisade volume split-brain resolve web --keep dave --yes");
    shows(&lab, "charlie", "palisade drbdadm cstate web:dave", "Connected");
    succeeds(&lab, "alice", "palisade volume promote web alice");
    assert_eq!(checksum(&lab, "alice"), kept);
}

#[test]
#[ignore = "takes minutes; see ocf-tests/tiers.toml"]
fn a_service_fails_over_beside_an_asynchronous_replica_and_hands_its_volume_over() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    for command in [
        "volume create db --size 200M --on alice,bob --tiebreaker charlie --mkfs ext4",
        "volume add-replica db dave --async",
        "cluster create alice bob charlie --token 3000",
        "service create db --postgresql --ip 10.43.70.100/24",
        "service move db bob",
    ] {
        succeeds(&lab, "alice", &format!("palisade {command}"));
    }
    healthy(&lab, "alice");
    lab.power_cut("bob").unwrap();
    shows(&lab, "charlie", "palisade service list", "running  alice");
    power_on(&lab, "bob");
    healthy(&lab, "alice");

    fails(&lab, "alice", "palisade volume promote db dave", &["palisade service stop db"]);
    succeeds(&lab, "alice", "palisade service stop db && palisade volume promote db dave");
    fails(&lab, "charlie", "palisade service start db", &["its volume is at another site"]);
    lab.power_cut("bob").unwrap();
    lab.power_cut("dave").unwrap();
    shows(&lab, "alice", "crm_mon -1", "OFFLINE: [ bob ]");
    ["dave", "bob"].into_iter().for_each(|node| power_on(&lab, node));
    shows(&lab, "dave", "palisade volume promote db dave", "is Primary again");
    shows(&lab, "alice", "palisade drbdadm dstate db", "UpToDate/UpToDate/Diskless/UpToDate");
    succeeds(&lab, "dave", "mount /dev/drbd100 /mnt && touch /mnt/dave && umount /mnt");
    succeeds(&lab, "alice", "palisade volume promote db alice && palisade service start db");
    healthy(&lab, "alice");

    succeeds(&lab, "dave", "palisade drbdadm disconnect db && palisade volume promote db dave --force --yes");
    MAIN_SITE
        .into_iter()
        .chain(["dave"])
        .for_each(|node| drop(succeeds(&lab, node, "palisade drbdadm adjust db")));
    for node in ["alice", "bob"] {
        shows(&lab, node, "palisade explain db", "Split brain");
    }
    let resolve = "palisade volume split-brain resolve db --keep dave --yes --no-copy";
    fails(&lab, "alice", resolve, &["palisade service stop db"]);
    succeeds(&lab, "alice", &format!("palisade service stop db && {resolve}"));
    succeeds(&lab, "alice", "palisade volume promote db alice && palisade service start db");
    // By now bob has reconnected so often that `status` warns about its links.
    shows(&lab, "alice", "palisade status", "1 of 1 services running, 1 of 1 volumes redundant");
    succeeds(&lab, "alice", "palisade service move db bob");
    succeeds(&lab, "bob", "test -e /srv/db/dave && palisade service delete db --delete-volume db");
    succeeds(&lab, "dave", "test ! -e /etc/drbd.d/db.res");
}
