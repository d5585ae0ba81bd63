//! A decision to destroy a copy that is out of date by the time it is carried out.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    NODES, SHORT_TIMEOUTS, fails, hold_drbdadm, job_of, kill_at, power_on, servers, shell, shows,
    some_servers, status, succeeds,
};
use crate::volume_snapshots::pools;
use palisade_ocf_tests::{Lab, Turn};

const THREE: &str = "--size 8M --on alice,bob --tiebreaker charlie";
const SLOW: &str = "resync-rate=100k c-plan-ahead=0 --force";
const API: &str = "curl -sS --unix-socket /run/palisade/manager/api.sock http://localhost/v1";

fn write(lab: &Lab, node: &str, volume: &str) {
    let line =
        format!("echo precious | dd of=/dev/drbd/by-res/{volume}/0 conv=fsync,nocreat && echo written");
    shows(lab, node, &line, "written");
    shows(lab, node, &format!("palisade drbdadm role {volume}"), "Secondary");
}

fn fill(lab: &Lab, node: &str, volume: &str) {
    let line = format!("dd if=/dev/urandom of=/dev/drbd/by-res/{volume}/0 bs=1M count=8 conv=fsync,nocreat");
    shows(lab, node, &format!("{line} && echo written"), "written");
    shows(lab, node, &format!("palisade drbdadm role {volume}"), "Secondary");
}

#[track_caller]
fn assert_has_data(lab: &Lab, node: &str, volume: &str) {
    assert_eq!(succeeds(lab, node, &format!("head -n 1 /var/lib/volumes/{volume}")), "precious\n", "{node}");
}

/// Archives the system disks while the managers stand still.
fn save_systems(lab: &Lab) {
    let line = "m=$(systemctl show -P MainPID palisade-manager); kill -STOP $m; \
                tar cPf /root/old.tar /var/lib/palisade /etc/drbd.d; kill -CONT $m";
    NODES[..3].iter().for_each(|node| drop(succeeds(lab, node, line)));
}

/// The pools stay as they are. Unlike a backup program, a rollback leaves no trace in the file times.
fn roll_back_systems(lab: &Lab) {
    let restore = "rm -rf /var/lib/palisade /etc/drbd.d /run/palisade/manager && tar xmPf /root/old.tar";
    for line in
        ["systemctl stop palisade-manager; palisade drbdadm down all", restore, "palisade drbdadm up all"]
    {
        NODES[..3].iter().for_each(|node| drop(shell(lab, node, line)));
    }
    NODES[..3].iter().for_each(|node| drop(succeeds(lab, node, "systemctl start palisade-manager")));
}

fn await_end(lab: &Lab, job: &str) {
    shows(
        lab,
        "alice",
        &format!("palisade job show {job} | grep -E '^State: +(done|failed)' && echo ended"),
        "ended",
    );
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_finished_job_destroys_nothing_after_a_rollback() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", &format!("palisade volume create web {THREE}"));
    write(&lab, "alice", "web");

    let entries: serde_json::Value =
        serde_json::from_str(&succeeds(&lab, "alice", &format!("{API}/volumes"))).unwrap();
    let request = serde_json::json!({"action": "delete-volume", "name": "web", "id": entries[0]["id"]});
    hold_drbdadm(&lab, "bob");
    succeeds(&lab, "alice", &format!("{API}/jobs -d '{request}'"));
    shows(&lab, "alice", "palisade job list", "running");
    save_systems(&lab);
    let job = job_of(&lab, "alice", "volume delete");
    succeeds(&lab, "bob", "systemctl stop hold && rm /run/held");
    succeeds(&lab, "alice", &format!("palisade job wait {job} && palisade volume create web {THREE}"));
    write(&lab, "alice", "web");
    roll_back_systems(&lab);
    await_end(&lab, &job);
    shell(&lab, "alice", "palisade node catch-up");
    ["alice", "bob"].into_iter().for_each(|node| assert_has_data(&lab, node, "web"));

    // The records of this one say that its disks have no metadata yet.
    hold_drbdadm(&lab, "bob");
    let request = r#"{"action": "create-volume", "name": "new", "size": "8M", "on": ["alice", "bob"]}"#;
    succeeds(&lab, "alice", &format!("{API}/jobs -d '{request}'"));
    shows(&lab, "bob", "ls /etc/drbd.d", "new.res");
    save_systems(&lab);
    let job = job_of(&lab, "alice", "volume create new");
    succeeds(&lab, "bob", "systemctl stop hold");
    succeeds(&lab, "alice", &format!("palisade job wait {job}"));
    write(&lab, "alice", "new");
    roll_back_systems(&lab);
    await_end(&lab, &job);
    shows(&lab, "alice", &format!("palisade job show {job}"), "may have been written since");
    ["alice", "bob"].into_iter().for_each(|node| assert_has_data(&lab, node, "new"));
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_restore_is_resumed_only_while_the_disks_show_that_it_is_unfinished() {
    let _turn = Turn::take().unwrap();
    let lab = pools(3);
    succeeds(&lab, "alice", &format!("palisade volume create web {THREE}"));
    fill(&lab, "alice", "web");
    succeeds(&lab, "alice", "palisade snapshots create web old");
    fill(&lab, "alice", "web");
    // The restore stands still once it has set its guards.
    succeeds(&lab, "alice", "tc qdisc add dev eth0 root tbf rate 2mbit burst 32k latency 100ms");
    kill_at(&lab, "alice", "palisade snapshots restore web old --yes --from alice", "restoring");
    shows(&lab, "alice", "head -n 1 /var/lib/volumes/web | tr -cd '[:print:]'", "half-restored");
    save_systems(&lab);
    let job = job_of(&lab, "alice", "snapshots restore");
    succeeds(&lab, "alice", &format!("tc qdisc del dev eth0 root && palisade job wait {job}"));
    write(&lab, "alice", "web");
    roll_back_systems(&lab);
    await_end(&lab, &job);
    ["alice", "bob"].into_iter().for_each(|node| assert_has_data(&lab, node, "web"));
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_replaced_node_keeps_its_disk_until_the_volume_has_its_copies() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    succeeds(
        &lab,
        "alice",
        &format!("palisade manager add bob charlie dave && palisade volume create web {THREE}"),
    );
    succeeds(
        &lab,
        "alice",
        &format!("{SHORT_TIMEOUTS} && palisade volume policy web --replicas 2 --rebuild-after 5s"),
    );
    write(&lab, "alice", "web");
    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "palisade job list --all | grep -c 'done .*volume rebuild'", "1");
    succeeds(&lab, "alice", "palisade volume policy web --rebuild-after never");
    succeeds(&lab, "dave", "palisade drbdadm down web");
    power_on(&lab, "bob");
    shows(&lab, "bob", "palisade node catch-up 2>&1; test -e /var/lib/volumes/web || echo dave", "dave");
    assert_has_data(&lab, "bob", "web");
    succeeds(&lab, "dave", "palisade drbdadm up web");
    shows(&lab, "bob", "palisade node catch-up; test -e /var/lib/volumes/web || echo deleted", "deleted");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_current_replica_leaves_only_when_the_others_are_current() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    succeeds(&lab, "alice", "palisade volume create web --size 8M --on alice,bob,charlie --tiebreaker dave");
    fill(&lab, "alice", "web");
    succeeds(&lab, "alice", &format!("palisade volume set web {SLOW} && palisade drbdadm detach web"));
    fails(&lab, "bob", "palisade volume remove-replica web bob", &["only one current copy", "none on alice"]);

    fill(&lab, "charlie", "web");
    succeeds(&lab, "alice", "palisade drbdadm attach web");
    shows(&lab, "alice", "palisade drbdadm status web", "SyncTarget");
    std::thread::scope(|scope| {
        scope.spawn(|| succeeds(&lab, "bob", "palisade volume remove-replica web bob"));
        shows(&lab, "bob", "palisade job list", "remove-replica");
        succeeds(
            &lab,
            "bob",
            "test -e /var/lib/volumes/web && palisade volume set web resync-rate=100M --force",
        );
    });
    assert_eq!(status(&lab, "alice")["volumes"][0]["current-copies"], 2);
    succeeds(&lab, "bob", "test ! -e /var/lib/volumes/web");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_confirmed_removal_is_not_for_a_namesake() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let create = format!("palisade volume create scratch {THREE}");
    succeeds(&lab, "alice", &format!("palisade volume create web {THREE} && {create}"));
    succeeds(
        &lab,
        "alice",
        &format!("palisade volume set web {SLOW} && palisade volume create owned {THREE} --tags owner=shop"),
    );
    fill(&lab, "alice", "web");
    let file = "version = 1\nvolumes.web = { size = '8M', nodes = ['alice', 'bob', 'charlie'], \
                options = { resync-rate = '100k', c-plan-ahead = '0' } }";
    lab.write("alice", "/root/file", file).unwrap();
    let apply = "palisade config apply /root/file --prune --confirm scratch";
    std::thread::scope(|scope| {
        scope.spawn(|| fails(&lab, "alice", apply, &["owned: left alone", "has got the name 'scratch'"]));
        shows(&lab, "charlie", "palisade drbdadm status web", "SyncTarget");
        succeeds(&lab, "bob", &format!("palisade volume delete scratch --yes && {create}"));
        write(&lab, "bob", "scratch");
        succeeds(&lab, "bob", "palisade volume set web resync-rate=100M --force");
    });
    assert_has_data(&lab, "bob", "scratch");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_forgotten_node_that_returns_without_ssh_drops_its_volumes() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    succeeds(
        &lab,
        "alice",
        &format!("palisade manager add bob charlie dave && palisade volume create web {THREE}"),
    );
    succeeds(&lab, "alice", SHORT_TIMEOUTS);
    write(&lab, "alice", "web");
    lab.power_cut("bob").unwrap();
    succeeds(&lab, "alice", "palisade node replace bob dave && palisade node forget bob");
    shows(&lab, "alice", "palisade status --json", "\"pending\": []");
    for node in ["alice", "charlie", "dave"] {
        succeeds(&lab, node, "systemctl stop ssh");
        shows(&lab, node, "pgrep -f 'node catch-u[p]' || echo idle", "idle");
    }
    power_on(&lab, "bob");
    shows(&lab, "bob", "test -e /etc/drbd.d/web.res || echo dropped", "dropped");
    assert_has_data(&lab, "bob", "web");
}
