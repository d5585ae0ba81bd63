//! A repository that others use too, or that refuses changes.

use super::*;

const LOCAL: &str = "--repository /srv/own/backups --password-file /root/password";

#[test]
fn other_users_of_a_repository_neither_disturb_nor_are_disturbed() {
    let _turn = Turn::take().unwrap();
    let lab = &configured();
    prune_during_a_read(lab);
    locks(lab);
    refusals(lab);
    namesake(lab);
}

fn prune_during_a_read(lab: &Lab) {
    scramble(lab, "alice", 24, 8);
    let old = create(lab, "alice", "web").id;
    scramble(lab, "alice", 24, 4);
    create(lab, "alice", "web");
    lab.order("link", &["bob", "--rate", "4mbit"]).unwrap();
    let mut verify =
        lab.begin("bob", &["sh", "-c", "palisade backup verify web 2>&1 & echo $! >/tmp/pid; wait"]).unwrap();
    // It has a piece open, so restic has loaded the index.
    shows(lab, "bob", "ls -l /proc/$(cat /tmp/pid)/fd", "/web/0000/");
    succeeds(lab, "bob", "kill -STOP $(cat /tmp/pid)");
    lab.order("link", &["bob", "--reset"]).unwrap();
    backup(lab, "alice", &format!("delete web {old} --yes"));
    succeeds(lab, "bob", "kill -CONT $(cat /tmp/pid)");
    let output = std::io::read_to_string(verify.stdout.take().unwrap()).unwrap();
    assert!(verify.wait().unwrap().success() && output.contains("is intact"), "{output}");
}

/// Beside its own lock, alice finds one with its host name and the ID of no process, as a container would create.
fn locks(lab: &Lab) {
    let locks = || succeeds(lab, "charlie", "ls /srv/backups/locks | grep -v temp || true");
    let foreign = "restic -r sftp:charlie:/srv/backups -p /root/password mount /mnt";
    succeeds(lab, "alice", &format!("systemd-run -E HOME=/root -u foreign {foreign}"));
    until("the foreign lock", || !locks().is_empty());
    succeeds(lab, "alice", "systemctl kill -s KILL foreign");
    let before = locks();

    scramble(lab, "alice", 0, 8);
    lab.order("link", &["charlie", "--rate", "4mbit"]).unwrap();
    let mut running = lab.begin("alice", &["palisade", "backup", "create", "web"]).unwrap();
    until("the lock of the backup", || locks() != before);
    succeeds(lab, "alice", "pkill -KILL -x restic");
    lab.order("link", &["charlie", "--reset"]).unwrap();
    assert!(!running.wait().unwrap().success());
    assert_eq!(locks(), before);
    succeeds(lab, "charlie", "rm /srv/backups/locks/*");
}

fn refusals(lab: &Lab) {
    let run = |line: &str| succeeds(lab, "alice", line);
    run(&format!(
        "mkdir /srv/own && mount -t tmpfs -o size=20M own /srv/own && {}",
        new_repository("/srv/own/backups")
    ));
    let id = create(lab, "alice", &format!("web {LOCAL}")).id;
    scramble(lab, "alice", 0, 8);
    refused(lab, "alice", &format!("create web {LOCAL}"), "no space left");
    run("mount -o bind,ro /srv/own/backups/snapshots /srv/own/backups/snapshots");
    let ran = shell(lab, "alice", &format!("palisade backup delete web {id} --yes {LOCAL}"));
    assert!(!ran.success && ran.out.is_empty() && ran.err.contains("read-only"), "{ran:?}");
    run("mount -o remount,ro /srv/own");
    refused(lab, "alice", &format!("create web {LOCAL}"), "read-only");
    assert!(backup(lab, "alice", &format!("verify web --all {LOCAL}")).contains("(1 checked)"));

    // A stub, because no such version is packaged. It also keeps the second command off the network.
    run(
        "printf '#!/bin/sh\\necho restic 0.12.1 compiled\\n' >/usr/local/bin/restic && chmod +x /usr/local/bin/restic",
    );
    refused(lab, "alice", "list web", "has version 0.12.1, and backups need 0.14");
    refused(
        lab,
        "alice",
        "list --repository s3:http://charlie/bucket --password-file /root/password",
        "needs keys",
    );
    run("rm /usr/local/bin/restic");
}

fn namesake(lab: &Lab) {
    succeeds(lab, "alice", "palisade volume delete web --yes");
    create_volume(lab, "");
    backup(lab, "alice", &format!("set web {SFTP}"));
    refused(lab, "bob", "restore web latest --as copy", "this volume has no backup");
    let own = create(lab, "alice", "web").id;
    let tags = "palisade,volume=web,volume-id=other,sequence=9,time-ms=4000000000000,size=1,node=alice";
    succeeds(lab, "charlie", &format!("{RESTIC} backup --host palisade --tag {tags} /etc/hostname"));
    assert!(backup(lab, "bob", "verify web").contains(&own));
    assert_eq!(backup(lab, "bob", "list web").matches("of another volume").count(), 2);
    let created = succeeds(lab, "alice", "date +%s");
    until("a later second", || succeeds(lab, "alice", "date +%s") != created);
    let lost = create(lab, "alice", "web").id;
    succeeds(lab, "charlie", &format!("{RESTIC} forget {lost}"));
    refused(lab, "bob", "verify web", "is no longer in the repository");
    succeeds(lab, "alice", "palisade volume delete web --yes");
    refused(
        lab,
        "bob",
        &format!("restore web latest --as web --on alice,bob {SFTP}"),
        &format!("candidate: backup {own}"),
    );
}
