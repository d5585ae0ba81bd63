//! Volumes whose nodes Palisade chooses, and jobs that the managers finish.

#![allow(clippy::unwrap_used)]

use crate::servers::{SHORT_TIMEOUTS, fails, power_on, servers, shows, status, succeeds};
use crate::volume_snapshots::pools;
use palisade_ocf_tests::{Lab, Turn};
use serde_json::{Value, json};

const FILL: &str = "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=8 oflag=direct conv=fsync status=none";
const CURL: &str = "curl -sS --unix-socket /run/palisade/manager/api.sock";

fn digest(lab: &Lab, node: &str, path: &str) -> String {
    succeeds(
        lab,
        node,
        &format!("test -e {path} && dd if={path} bs=1M count=8 iflag=direct status=none | sha256sum"),
    )
}

fn get(lab: &Lab, node: &str, path: &str) -> Value {
    serde_json::from_str(&succeeds(lab, node, &format!("{CURL} http://localhost/v1/{path}"))).unwrap()
}

fn post(lab: &Lab, node: &str, action: &Value) -> Value {
    serde_json::from_str(&succeeds(lab, node, &format!("{CURL} -d '{action}' http://localhost/v1/jobs")))
        .unwrap()
}

#[track_caller]
fn run(lab: &Lab, node: &str, action: &Value) {
    succeeds(lab, node, &format!("palisade job wait {}", post(lab, node, action)["id"]));
}

#[test]
fn a_lost_replica_is_rebuilt_in_a_free_domain_with_its_snapshots() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    succeeds(&lab, "charlie", "rm /etc/palisade/pools.toml");
    succeeds(&lab, "dave", "fallocate -l 12M /var/lib/volumes/filler");
    succeeds(
        &lab,
        "alice",
        "palisade manager add bob charlie dave && palisade node set bob --domain rack && palisade node set dave --domain rack",
    );
    fails(
        &lab,
        "dave",
        "palisade volume create web --size 8M --replicas 3",
        &["charlie: no pool", "found only 2"],
    );
    let create = "palisade volume create web --size 8M --replicas 2 --rebuild-after 5s";
    assert!(succeeds(&lab, "dave", create).contains("charlie is the tiebreaker"));
    succeeds(
        &lab,
        "dave",
        &format!(
            "{SHORT_TIMEOUTS} && palisade volume attach web && {FILL} && palisade snapshots create web old && {FILL}"
        ),
    );
    assert!(succeeds(&lab, "bob", create).contains("nothing was changed"));
    assert_eq!(
        succeeds(
            &lab,
            "bob",
            "palisade config export | tee /root/all | palisade config apply - --prune --dry-run && grep replicas /root/all"
        ),
        "replicas = 2\n"
    );
    assert!(succeeds(&lab, "dave", "palisade volume detach web charlie").contains("stays"));
    succeeds(
        &lab,
        "dave",
        "palisade volume detach web && test ! -e /dev/drbd100 && palisade volume clone web copy",
    );
    succeeds(&lab, "bob", "echo mine >/var/lib/volumes/copy.notes && sync");
    succeeds(
        &lab,
        "bob",
        "echo '/dev/vdb /var/lib/volumes xfs noauto' >>/etc/fstab && systemctl disable pool && sync",
    );
    let id = get(&lab, "dave", "volumes")[1]["id"].clone();

    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "palisade job list --all | tee /dev/stderr | grep -c 'done .*volume rebuild'", "2");
    for file in ["web", "web.old", "copy"].map(|name| format!("/var/lib/volumes/{name}")) {
        assert_eq!(digest(&lab, "dave", &file), digest(&lab, "alice", &file), "{file}");
    }
    let entry = &get(&lab, "charlie", "volumes")[1];
    assert_eq!((&entry["id"], &entry["nodes"]), (&id, &json!(["alice", "charlie", "dave"])));

    // Without its pool, it cannot drop the volumes yet.
    power_on(&lab, "bob");
    shows(&lab, "alice", "palisade status", "/var/lib/volumes is not mounted");
    let report = status(&lab, "alice");
    assert!(report["health"] == "warning" && report["volumes"].as_array().unwrap().len() == 2, "{report}");
    shows(&lab, "bob", "palisade explain web", "was removed from web");
    succeeds(&lab, "bob", "mount /var/lib/volumes && { palisade node catch-up || true; }");
    shows(&lab, "alice", "palisade status --all", "copy.notes may be");
    succeeds(
        &lab,
        "bob",
        "test -e /var/lib/volumes/copy && rm /var/lib/volumes/copy.notes && palisade node catch-up",
    );
    assert_eq!(succeeds(&lab, "bob", "ls /var/lib/volumes"), "");
    assert_eq!(status(&lab, "bob")["pending"], json!([]));
    shows(&lab, "bob", "palisade status", "2 of 2 volumes redundant");
    fails(&lab, "bob", "palisade volume policy web --pool none", &["no reachable member"]);
    shows(
        &lab,
        "bob",
        "palisade node set alice --domain rack && palisade status",
        "replicas in 1 of 2 domains",
    );
}

#[test]
fn a_job_can_be_cancelled_and_outlives_its_terminal() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    run_with_slow_resync(&lab);
    for (action, cause) in [
        (json!({"action": "create-volume", "name": "new", "replicas": 2}), "size"),
        (json!({"action": "create-volume", "name": "new", "size": "8M"}), "--on"),
        (json!({"action": "create-service", "name": "new", "nfs": true}), "ip"),
        (json!({"action": "set-options", "name": "web", "options": {}}), "KEY=VALUE"),
        (json!({"action": "set-up-backups", "name": "web"}), "setting"),
        (json!({"action": "set-node", "node": "bob"}), "domain"),
        (json!({"action": "grow-volume", "name": "web", "size": "much"}), "much"),
        (json!({"action": "set-policy", "name": "web", "replicas": 2, "off": true}), "off"),
    ] {
        let answer = post(&lab, "dave", &action);
        assert!(
            answer["code"] == "unprocessable" && answer["message"].to_string().contains(cause),
            "{answer}"
        );
    }
    let add = json!({"action": "add-replica", "name": "web", "node": "dave"});
    let id = post(&lab, "dave", &add)["id"].clone();
    assert_eq!(post(&lab, "bob", &add)["id"], id);
    for (id, code) in
        [(Value::Null, "unprocessable"), (get(&lab, "bob", "volumes")[0]["id"].clone(), "conflict")]
    {
        assert_eq!(
            post(&lab, "bob", &json!({"action": "delete-volume", "name": "web", "id": id}))["code"],
            code
        );
    }
    shows(&lab, "dave", "palisade drbdadm status web", "SyncTarget");
    let cancelled = succeeds(&lab, "charlie", &format!("palisade job cancel {id} 2>&1"));
    assert!(cancelled.contains("rolled back") && cancelled.ends_with("cancelled\n"), "{cancelled}");
    succeeds(&lab, "dave", "test ! -e /var/lib/volumes/web && test ! -e /etc/drbd.d/web.res");

    for (signal, state) in [("TERM", "Attempt:  1, on alice"), ("HUP", "Attempt:  2, on alice")] {
        let line = "echo $$ >/tmp/pid; exec env --default-signal palisade volume move web bob dave";
        let mut command = lab.begin("alice", &["sh", "-c", line]).unwrap();
        shows(&lab, "bob", "palisade job list", "volume move web");
        shows(&lab, "dave", "palisade drbdadm status web", "SyncTarget");
        let show = format!("palisade job show {}", last_job(&lab));
        succeeds(&lab, "alice", &format!("kill -{signal} $(cat /tmp/pid)"));
        command.wait().unwrap();
        shows(&lab, "bob", &show, state);
        shows(&lab, "bob", &show, if signal == "TERM" { "cancelled" } else { "resuming" });
    }
    finish_move(&lab, "alice");

    let secret = json!({"action": "set-options", "name": "web", "options": {"shared-secret": "hunter2"}});
    run(&lab, "bob", &secret);
    succeeds(&lab, "dave", "grep -q hunter2 /etc/drbd.d/web.res");
    assert!(
        ["jobs", "history", "volumes", "status"]
            .iter()
            .all(|path| !get(&lab, "bob", path).to_string().contains("hunter2"))
    );
    fails(&lab, "alice", "palisade volume delete web --yes --id 123", &["nothing was removed"]);
    run(
        &lab,
        "bob",
        &json!({"action": "delete-volume", "name": "web", "id": get(&lab, "bob", "volumes")[0]["id"]}),
    );
    assert_eq!(get(&lab, "bob", "volumes"), json!([]));
}

#[test]
fn cancelling_fails_if_the_new_replica_is_in_use() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    run_with_slow_resync(&lab);
    let id =
        post(&lab, "dave", &json!({"action": "add-replica", "name": "web", "node": "dave"}))["id"].clone();
    shows(&lab, "dave", "palisade drbdadm status web", "SyncTarget");
    succeeds(&lab, "dave", "palisade drbdadm primary web");
    fails(&lab, "charlie", &format!("palisade job cancel {id}"), &["dave is in use", "was not rolled back"]);
    shows(&lab, "dave", "palisade drbdadm status web", "role:Primary");
}

#[test]
#[ignore = "waits for the takeover: see ocf-tests/tiers.toml"]
fn a_job_outlives_its_node() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    run_with_slow_resync(&lab);
    let mut command = lab.begin("bob", &["palisade", "volume", "move", "web", "bob", "dave"]).unwrap();
    shows(&lab, "dave", "palisade drbdadm status web", "SyncTarget");
    lab.power_cut("bob").unwrap();
    command.wait().unwrap();
    finish_move(&lab, "charlie");
}

#[test]
fn a_broken_node_does_not_block_a_rebuild() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    succeeds(&lab, "alice", "palisade manager add bob charlie dave");
    succeeds(&lab, "dave", "mount -o remount,ro /var/lib/volumes");
    succeeds(&lab, "charlie", "fallocate -l 12M /var/lib/volumes/filler");
    assert!(
        succeeds(&lab, "alice", "palisade volume create web --size 8M --replicas 2")
            .contains("on alice and bob")
    );
    // No check finds this.
    succeeds(&lab, "dave", "mount -o remount,rw /var/lib/volumes && chattr +i /var/lib/volumes");
    let output = succeeds(
        &lab,
        "alice",
        "palisade volume policy web --replicas 3 && palisade volume rebuild web 2>&1",
    );
    assert!(
        output.contains("trying another node") && output.contains("charlie has a current copy"),
        "{output}"
    );
    succeeds(&lab, "dave", "test ! -e /var/lib/palisade/volumes/web.json");
    let lowered = "palisade volume policy web --replicas 2 && palisade volume rebuild web 2>&1";
    assert!(succeeds(&lab, "alice", lowered).contains("web has 3 replicas, and its policy asks for 2"));
}

fn run_with_slow_resync(lab: &Lab) {
    succeeds(lab, "alice", "palisade manager add bob charlie dave");
    run(
        lab,
        "dave",
        &json!({"action": "create-volume", "name": "web", "size": "8M", "on": ["alice", "bob"], "tiebreaker": "charlie"}),
    );
    succeeds(lab, "alice", &format!("{FILL} && {SHORT_TIMEOUTS} resync-rate=40k c-plan-ahead=0 --force"));
}

fn last_job(lab: &Lab) -> Value {
    get(lab, "alice", "jobs").as_array().unwrap().last().unwrap()["id"].clone()
}

fn finish_move(lab: &Lab, node: &str) {
    succeeds(lab, node, "palisade volume set web resync-rate=100M --force");
    succeeds(lab, node, &format!("palisade job wait {} && ! grep bob /etc/drbd.d/web.res", last_job(lab)));
    assert_eq!(digest(lab, "dave", "/var/lib/volumes/web"), digest(lab, "alice", "/var/lib/volumes/web"));
}
