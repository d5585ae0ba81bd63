//! Commands with the cluster record: without ssh, across partitions, and beside long work.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

use crate::servers::{
    Load, NODES, SHORT_TIMEOUTS, add_firewall, answered_after, fails, healthy, hold_drbdadm, interrupt,
    job_of, plans, power_on, remove_firewall, servers, shell, shows, some_servers, status, succeeds,
};
use palisade_ocf_tests::{Lab, Turn, staged};

const CREATE: &str = "palisade volume create web --size 16M --on alice,bob --tiebreaker charlie";
const FILE: &str = "cat /etc/drbd.d/web.res";

fn join(lab: &Lab, node: &str) {
    let token = succeeds(lab, "alice", &format!("palisade manager invite {node}"));
    let joined = lab.on(node, &["palisade", "manager", "join"], &token).unwrap();
    assert!(joined.success, "{}", joined.err);
}

#[test]
fn nodes_work_without_ssh_until_they_are_removed() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    succeeds(&lab, "alice", "palisade manager add bob && palisade manager add bob");
    for node in ["alice", "bob", "charlie", "dave"] {
        succeeds(&lab, node, "systemctl stop ssh");
    }
    ["charlie", "dave"].into_iter().for_each(|node| join(&lab, node));
    succeeds(&lab, "bob", &format!("SUDO_USER=kim {CREATE}"));
    shows(&lab, "dave", "palisade config history web | tr -s ' '", "kim bob done volume create web");
    healthy(&lab, "charlie");
    // The exit status depends on the other findings.
    let doctor = shell(&lab, "alice", "palisade doctor --json");
    let findings: Vec<serde_json::Value> = serde_json::from_str(&doctor.out).expect(&doctor.err);
    for peer in ["bob", "charlie"] {
        let is_equal = |found: &serde_json::Value| {
            found["area"] == "peers" && found["about"] == peer && found["result"] == "ok"
        };
        assert!(findings.iter().any(is_equal), "{peer}: {}", doctor.out);
    }
    assert!(!doctor.out.contains("cannot compare"), "{}", doctor.out);
    let token = "palisade manager token delete old";
    succeeds(&lab, "bob", &format!("palisade manager token create old && {token} && {token}"));
    fails(&lab, "bob", "palisade manager token delete odl", &["not found"]);

    // A resync blocks neither other volumes, nor a change of its own speed.
    succeeds(&lab, "alice", "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=16 conv=fsync status=none");
    succeeds(&lab, "alice", "palisade volume set web resync-rate=50k c-plan-ahead=0 --force");
    let replace = lab.begin("alice", &["palisade", "node", "replace", "bob", "dave"]).unwrap();
    shows(&lab, "dave", "palisade drbdadm status web", "SyncTarget");
    succeeds(&lab, "charlie", "palisade volume create mail --size 16M --on alice,dave --tiebreaker charlie");
    shows(&lab, "dave", "palisade drbdadm status web", "SyncTarget");
    succeeds(&lab, "charlie", "palisade volume set web resync-rate=100M --force");
    let replaced = replace.wait_with_output().unwrap();
    assert!(replaced.status.success(), "{}", String::from_utf8_lossy(&replaced.stderr));
    // alice refuses the session. Once bob has forgotten its group, it has only ssh, which is stopped.
    let refused = shell(&lab, "bob", "palisade volume delete web --yes --on alice,dave");
    let reasons = ["not a member of the group of alice", "to join it without root ssh"];
    let is_refusal =
        |line: &str| line.contains("alice: ") && reasons.iter().any(|reason| line.contains(reason));
    assert!(!refused.success && refused.err.lines().any(is_refusal), "{}{}", refused.out, refused.err);
    for node in ["alice", "dave"] {
        succeeds(&lab, node, &format!("{FILE} && test -e /var/lib/volumes/web"));
    }

    // Data needs no manager.
    for node in ["alice", "charlie", "dave"] {
        succeeds(&lab, node, "systemctl mask --now palisade-manager && sync");
    }
    lab.power_cut("dave").unwrap();
    power_on(&lab, "dave");
    shows(
        &lab,
        "dave",
        "echo x | dd of=/dev/drbd100 conv=fsync && palisade drbdadm dstate web | cut -d/ -f1",
        "UpToDate",
    );
    shows(&lab, "dave", "palisade status", "dave: The manager is stopped");
}

#[test]
fn a_command_that_was_cut_off_does_not_undo_its_successor() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    succeeds(&lab, "alice", &format!("{CREATE} && {SHORT_TIMEOUTS}"));
    hold_drbdadm(&lab, "charlie");
    let first = lab.begin("alice", &["palisade", "volume", "set", "web", "ko-count=5"]).unwrap();
    shows(&lab, "bob", FILE, "ko-count 5;");
    lab.partition(&["alice"]).unwrap();
    succeeds(&lab, "charlie", "systemctl stop hold");
    let errors = String::from_utf8(first.wait_with_output().unwrap().stderr).unwrap();
    assert!(errors.contains("cannot be rolled back") && errors.contains("no majority"), "{errors}");
    succeeds(&lab, "bob", "palisade volume set web ko-count=5");
    lab.order("heal", &[]).unwrap();
    healthy(&lab, "alice");
    for node in ["alice", "bob", "charlie"] {
        assert!(succeeds(&lab, node, FILE).contains("ko-count 5;"), "{node}");
    }

    // As on a node that was restored from a backup.
    succeeds(
        &lab,
        "alice",
        "(umask 077; echo word >/root/secret); palisade backup set web --repository /srv/repository --on alice --password-file /root/secret",
    );
    succeeds(&lab, "bob", "tar cPf /root/old.tar /etc/drbd.d /var/lib/palisade/backups");
    succeeds(
        &lab,
        "bob",
        "palisade backup set web --off && palisade volume set web ko-count=6 && tar xPf /root/old.tar",
    );
    shows(&lab, "alice", "palisade status", "backup settings differ");
    shows(&lab, "alice", "palisade status --json", "resource files differ");
    plans(&lab, "bob", "palisade manager resolve web --keep alice", "bob: would get the resource of alice");
    succeeds(&lab, "bob", "grep 'ko-count 5' /etc/drbd.d/web.res");
    succeeds(
        &lab,
        "bob",
        "palisade manager resolve web --keep alice && grep 'ko-count 6' /etc/drbd.d/web.res",
    );
    healthy(&lab, "alice");

    interrupt(&lab, "alice", "palisade volume delete web --yes", "removing");
    shows(
        &lab,
        "bob",
        "test ! -e /etc/drbd.d/web.res && palisade volume delete web --yes",
        "already deleted",
    );
    fails(&lab, "bob", "palisade volume delete wbe --yes", &["not found"]);
}

#[test]
fn a_restored_node_does_not_bring_a_deleted_volume_back() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let entries = "curl -sS --unix-socket /run/palisade/manager/api.sock http://localhost/v1/volumes";
    let offline = |line: &str| {
        let stop = "systemctl stop palisade-manager && palisade drbdadm down all";
        let start = "systemctl start palisade-manager && palisade drbdadm up web";
        succeeds(&lab, "bob", &format!("{stop}; {line} && {start}"));
    };
    let (remedy, reason) = ("palisade volume delete web --on bob", "leftover of a deleted volume");
    succeeds(&lab, "alice", CREATE);
    offline("tar cSPf /root/old.tar /etc/drbd.d /var/lib/volumes /var/lib/palisade");
    succeeds(
        &lab,
        "alice",
        "echo new | palisade volume set web shared-secret=- && palisade volume delete web --yes",
    );

    offline("tar xPf /root/old.tar");
    for command in ["volume policy web --replicas 2", "manager resolve web --keep bob"] {
        fails(&lab, "bob", &format!("palisade {command}"), &[reason, remedy]);
    }
    fails(&lab, "alice", CREATE, &[reason, remedy]);
    assert_eq!(succeeds(&lab, "alice", entries), "[]");
    for node in ["bob", "alice"] {
        shows(&lab, node, "palisade status", remedy);
    }
    assert!(!shell(&lab, "bob", "palisade config export").out.contains("[volumes.web]"));
    succeeds(&lab, "bob", &format!("{remedy} --yes && test ! -e /var/lib/volumes/web && {remedy} --yes"));
    assert!(!shell(&lab, "alice", "palisade status").out.contains(reason));
    assert!(!shell(&lab, "alice", "palisade doctor").out.contains("copy the file"));

    // The new volume has the same nodes, minor and port.
    succeeds(&lab, "alice", CREATE);
    let before = succeeds(&lab, "alice", entries);
    offline("tar xPf /root/old.tar");
    for command in ["manager resolve web --keep alice", "volume delete web --yes", "volume grow web 32M"] {
        fails(&lab, "alice", &format!("palisade {command}"), &[reason, remedy]);
    }
    shows(&lab, "alice", "palisade status", remedy);
    succeeds(&lab, "bob", &format!("{remedy} --yes"));
    assert_eq!(succeeds(&lab, "alice", entries), before);
    succeeds(&lab, "alice", "palisade volume add-replica web bob");
    healthy(&lab, "bob");
}

#[test]
fn a_restored_record_neither_repeats_a_job_nor_mistakes_a_namesake() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let stopped = |line: &str| {
        for line in ["systemctl stop palisade-manager", line, "systemctl start palisade-manager"] {
            NODES[..3].iter().for_each(|node| drop(succeeds(&lab, node, line)));
        }
    };
    let create = "palisade volume create web --size 16M --on alice,bob";
    let api = "curl -s --unix-socket /run/palisade/manager/api.sock http://localhost/v1";
    let entries = || {
        let text = succeeds(&lab, "alice", &format!("{api}/volumes"));
        serde_json::from_str::<serde_json::Value>(&text).unwrap()
    };
    succeeds(&lab, "alice", &format!("palisade manager add bob charlie && {create} --tags old"));
    let id = entries()[0]["id"].clone();
    // The backups are taken while the job is unfinished.
    hold_drbdadm(&lab, "bob");
    let request = serde_json::json!({"action": "delete-volume", "name": "web", "id": id});
    let job = succeeds(&lab, "alice", &format!("{api}/jobs -d '{request}'"));
    let job = serde_json::from_str::<serde_json::Value>(&job).unwrap()["id"].clone();
    shows(&lab, "alice", "palisade job list", "running");
    let backup = "kill -STOP $m; tar cPf /root/old.tar /var/lib/palisade/manager; kill -CONT $m";
    for node in &NODES[..3] {
        succeeds(&lab, node, &format!("m=$(systemctl show -P MainPID palisade-manager); {backup}"));
    }
    succeeds(&lab, "bob", "systemctl stop hold");
    succeeds(&lab, "alice", &format!("palisade job wait {job} && {create}"));
    // As after a reboot, nothing else is left of the job.
    stopped("tar xPf /root/old.tar && rm -r /run/palisade/manager");
    shows(&lab, "alice", &format!("palisade job show {job}"), "not resumed");
    for node in ["alice", "charlie"] {
        let delete = format!("palisade volume delete web --yes --on alice,bob --id {id}");
        fails(&lab, node, &delete, &["does not have the ID"]);
    }
    succeeds(&lab, "bob", "palisade volume grow web 20M");
    let now = entries();
    assert!(now[0]["id"] != id && now[0]["tags"] == serde_json::json!([]) && now[1].is_null(), "{now}");
}

#[test]
fn a_restored_change_is_not_for_a_namesake() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let everywhere = |line: &str| NODES[..3].iter().for_each(|node| drop(succeeds(&lab, node, line)));
    let (stop, start) = ("systemctl stop palisade-manager", "systemctl start palisade-manager");
    let backup = format!("{stop} && tar cPf /root/old.tar /var/lib/palisade/manager && {start}");
    succeeds(&lab, "alice", &format!("{CREATE} && {SHORT_TIMEOUTS}"));
    succeeds(&lab, "bob", &format!("{backup} && sync"));
    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "palisade drbdadm status web", "bob connection:Connecting");
    let mail = "palisade volume create mail --size 4M --on";
    succeeds(&lab, "alice", &format!("{mail} alice,bob --allow-degraded"));
    succeeds(&lab, "alice", &format!("palisade volume delete web --yes && {backup}"));
    succeeds(&lab, "charlie", &backup);
    power_on(&lab, "bob");
    shows(&lab, "alice", "palisade status --json", "\"pending\": []");
    succeeds(
        &lab,
        "alice",
        &format!("{CREATE} && palisade volume delete mail --yes && {mail} alice,charlie"),
    );
    everywhere(stop);
    everywhere("tar xPf /root/old.tar && rm -f /var/lib/palisade/applied");
    everywhere(start);
    shows(&lab, "alice", "palisade node catch-up; palisade status --json", "\"pending\": []");
    succeeds(&lab, "bob", "palisade volume grow web 20M && test ! -e /etc/drbd.d/mail.res");

    // Neither is the answer to a prompt.
    let renew = format!("palisade volume delete mail --yes && {mail} alice,charlie");
    let late = answered_after(&renew, "palisade volume delete mail", "mail");
    fails(&lab, "alice", &late, &["was created meanwhile"]);
    succeeds(&lab, "charlie", "test -e /var/lib/volumes/mail");
}

#[test]
fn resolve_finds_a_replica_that_the_kept_file_lacks() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let (create, file) = ("palisade volume create web --size 4M --on alice,bob", "/etc/drbd.d/web.res");
    succeeds(
        &lab,
        "alice",
        &format!("{create} && cp {file} /root && palisade volume add-replica web charlie"),
    );
    succeeds(&lab, "alice", &format!("cp /root/web.res {file}"));
    plans(&lab, "alice", "palisade manager resolve web --keep alice", "charlie: would no longer be a node");
    succeeds(&lab, "charlie", "palisade drbdadm primary web");
    fails(&lab, "alice", "palisade manager resolve web --keep alice", &["is in use on charlie"]);
    succeeds(&lab, "bob", "palisade manager resolve web --keep charlie");
    assert_eq!(healthy(&lab, "alice")["volumes"][0]["copies"], 3);
}

#[test]
fn two_nodes_merge_their_changes_and_hold_back_conflicts() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(2);
    add_firewall(&lab, "bob", &["tcp dport 7787"]);
    let created = succeeds(&lab, "alice", "palisade volume create web --size 16M --on alice,bob 2>&1");
    assert!(created.contains("still reached over ssh") && created.contains("firewall"), "{created}");
    remove_firewall(&lab, "bob");
    succeeds(&lab, "alice", "palisade volume create mail --size 16M --on alice,bob");
    lab.partition(&["alice"]).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            succeeds(&lab, "alice", "palisade volume grow web 32M && palisade volume set mail ko-count=4")
        });
        succeeds(&lab, "bob", "palisade volume set web ko-count=5");
    });
    for node in ["alice", "bob"] {
        let create = format!("palisade volume create of-{node} --size 4M --on alice,bob --allow-degraded");
        succeeds(&lab, node, &create);
    }
    lab.order("heal", &[]).unwrap();
    shows(&lab, "bob", "cat /etc/drbd.d/mail.res", "ko-count 4;");
    shows(&lab, "bob", "palisade status", "palisade manager resolve web");
    fails(&lab, "alice", "palisade volume delete web --yes", &["conflicts with"]);
    succeeds(&lab, "alice", "palisade manager resolve web --keep bob");
    shows(&lab, "alice", "palisade status --json", "\"pending\": []");
    healthy(&lab, "alice");
    let file = succeeds(&lab, "alice", FILE);
    assert!(
        file.contains("ko-count 5;") && file.contains("size 32768K;") && file == succeeds(&lab, "bob", FILE),
        "{file}"
    );
}

/// A `palisade` for the manager that dies when it runs a job about snapshots, until `/root/go` exists. Such a job stays queued.
const DYING_CLI: &str = r#"#!/bin/sh
case "$1 $2" in "volume snapshots" | "snapshots "*) test -e /root/go || kill -KILL $$ ;; esac
exec /usr/sbin/palisade "$@"
"#;

/// Waits until the manager runs the installed program.
fn await_manager(lab: &Lab, node: &str) {
    let running = "/proc/$(systemctl show -P MainPID palisade-manager)/exe";
    shows(lab, node, &format!("test {running} -ef /usr/lib/palisade/palisade-manager && echo same"), "same");
}

/// Has the API of alice queue a job that cannot run yet, and returns its ID.
fn queue_job(lab: &Lab) -> String {
    let drop_in = "/run/systemd/system/palisade-manager.service.d";
    succeeds(lab, "alice", &format!("mkdir -p {drop_in}"));
    lab.write("alice", "/root/cli", DYING_CLI).unwrap();
    lab.write("alice", &format!("{drop_in}/cli.conf"), "[Service]\nEnvironment=PALISADE_ADMIN=/root/cli\n")
        .unwrap();
    succeeds(
        lab,
        "alice",
        "chmod +x /root/cli && systemctl daemon-reload && systemctl restart palisade-manager",
    );
    healthy(lab, "alice");
    let submit = r#"curl -s --unix-socket /run/palisade/manager/api.sock http://localhost/v1/jobs -d '{"action": "schedule-snapshots", "name": "web", "off": true}'"#;
    // The manager may still be rejoining its group. A repeated request returns the same job.
    shows(lab, "alice", submit, "volume snapshots schedule web --off");
    job_of(lab, "alice", "volume snapshots schedule")
}

/// Release 0.3.0 is commit 0796e498, which calls itself 0.2.0.
#[test]
#[ignore = "needs release 0.3.0: see ocf-tests/tiers.toml"]
fn a_released_cluster_with_pending_changes_is_upgraded_node_by_node() {
    let _turn = Turn::take().unwrap();
    let released = std::env::var("PALISADE_RELEASED_STAGE")
        .expect("PALISADE_RELEASED_STAGE must name the stage of release 0.3.0");
    let lab = Lab::servers_with(
        3,
        released.as_ref(),
        &["--bind", &format!("{}:/mnt/new:ro", staged().unwrap().display())],
    )
    .unwrap();
    // The lab mounts each program. A running engine counts as old only if its file is deleted, as a package manager does.
    let unmount = r"for file in $(findmnt -rno TARGET | grep '^/usr/.*palisade'); do cp -p $file /root/copy && umount -l $file && mv /root/copy $file; done";
    for node in ["alice", "bob", "charlie"] {
        succeeds(&lab, node, unmount);
    }
    // By renaming, as a package manager does: Pacemaker may call an agent at any moment.
    let replace = "cd /mnt/new && for file in $(find usr/sbin usr/lib ! -type d); do \
        mkdir -p /${file%/*} && cp -a $file /$file.new && mv -T /$file.new /$file || exit; done";
    let install = |node| succeeds(&lab, node, &format!("{replace} && systemctl daemon-reload"));
    succeeds(
        &lab,
        "alice",
        &format!("palisade cluster create alice bob charlie --token 8000 && {CREATE} && {SHORT_TIMEOUTS}"),
    );
    succeeds(
        &lab,
        "alice",
        "palisade service create db --postgresql --size 128M --on alice,bob --ip 10.43.70.50/24 && palisade service move db bob",
    );
    let query = "runuser -u postgres -- psql -Ath /run/postgresql_db -c";
    succeeds(&lab, "bob", &format!("{query} 'create table rows (n int)'"));

    // The old API has stored the job with a spelling that the new command line no longer accepts.
    let job = queue_job(&lab);
    install("alice");
    await_manager(&lab, "alice");
    succeeds(&lab, "alice", &format!("touch /root/go && palisade job wait {job}"));
    shows(&lab, "charlie", &format!("palisade job show {job}"), "web: no schedule");

    // One node of each version fences the third, and each leaves a change for it.
    succeeds(&lab, "alice", "palisade volume set web ko-count=4");
    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", &format!("{query} 'select count(*) from rows'"), "0");
    let load = Load::start(&lab, "alice", &format!("{query} \"insert into rows values ($n)\""));
    succeeds(&lab, "charlie", "palisade volume set web ko-count=5");
    succeeds(&lab, "alice", "palisade volume grow web 32M");
    let pending = status(&lab, "charlie")["pending"].clone();
    assert!(pending.as_array().is_some_and(|changes| !changes.is_empty()), "{pending}");
    install("charlie");
    succeeds(&lab, "charlie", "palisade volume set web ko-count=6");
    power_on(&lab, "bob");
    assert_eq!(healthy(&lab, "alice")["pending"], serde_json::json!([]));
    succeeds(&lab, "bob", "grep 'ko-count 6;' /etc/drbd.d/web.res && grep 32768K /etc/drbd.d/web.res");
    succeeds(&lab, "bob", unmount);
    install("bob");
    let (rows, errors) = load.finish();
    assert_eq!(errors, "");

    succeeds(&lab, "bob", "palisade upgrade");
    succeeds(
        &lab,
        "bob",
        r#"curl -s --unix-socket /run/palisade/manager/api.sock http://localhost/v1/volumes | grep '"db"'"#,
    );
    for node in ["alice", "bob", "charlie"] {
        succeeds(&lab, node, "systemctl stop ssh");
    }
    healthy(&lab, "charlie");
    succeeds(&lab, "charlie", "palisade service move db bob");
    assert_eq!(
        succeeds(&lab, "bob", &format!("{query} 'select count(*) from rows'")),
        format!("{}\n", rows.len())
    );
    install("bob");
    shows(&lab, "bob", "journalctl -u palisade-manager", "restarting");
    await_manager(&lab, "bob");
    healthy(&lab, "bob");
}
