//! Each subcommand on a healthy cluster.

use super::*;
use crate::servers::{plans, rot};

#[test]
fn backups_are_incremental_and_restore_in_every_way() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_volume(&lab, "--mkfs ext4 --mount /srv/web");
    set_up(&lab);
    let first = incremental(&lab);
    restore_files(&lab, &first);
    restore_volumes(&lab, &first);
    schedule_and_forget(&lab, &first);
}

fn set_up(lab: &Lab) {
    let setup = |directory: &str| format!("set web --repository {directory} --password-file /root/password");
    refused(lab, "alice", "create web", "no backup settings");
    succeeds(lab, "alice", "mkdir /srv/mine && echo precious >/srv/mine/file");
    refused(lab, "alice", &setup("/srv/mine"), "has files, but no restic repository");
    assert_eq!(succeeds(lab, "alice", "ls /srv/mine"), "file\n");
    refused(lab, "bob", &setup("/srv/web/backups"), "is on the volume 'web' itself");
    refused(lab, "alice", &setup("/srv/local"), "add --on alice");
    backup(lab, "alice", &format!("set web {SFTP}"));
    refused(
        lab,
        "bob",
        "list web --repository sftp:charlie:/srv/backups --password-file /etc/hostname",
        "wrong password",
    );
    let readable = "grep -rls esame /var/lib/palisade /run/palisade /var/log | xargs -r stat -c %a";
    assert_eq!([succeeds(lab, "bob", readable), succeeds(lab, "charlie", readable)], ["600\n", ""]);
}

/// Returns the ID of the first backup.
fn incremental(lab: &Lab) -> String {
    // Not synced: the freeze has to flush it.
    succeeds(
        lab,
        "alice",
        "cd /srv/web && mkdir 'a $b' && echo first >'a $b/file' && ln -s /etc out && echo x >other",
    );
    succeeds(
        lab,
        "bob",
        "palisade snapshots view create web mine --no-device --checkpoint palisade-backup-1",
    );
    let first = create(lab, "alice", "web");
    assert_eq!((&*first.node, first.read), ("bob", 32 * MIB));

    succeeds(lab, "alice", "echo second >'/srv/web/a $b/file'; umount /srv/web");
    // Alice has never uploaded, and bob's checkpoint is gone with its engine.
    succeeds(
        lab,
        "bob",
        "palisade snapshots view delete web mine && palisade snapshots view list | grep 'palisade-backup-1 '",
    );
    succeeds(lab, "bob", "palisade upgrade engine web");
    redundant(lab);
    until("a failover", || shell(lab, "bob", "palisade drbdadm primary web").success);
    let second = create(lab, "bob", "web");
    assert!(second.node == "alice" && second.read <= 8 * MIB, "{} on {}", second.read, second.node);
    assert_eq!(stored(lab, &second.id), on_disk(lab, "bob", "web", 32));
    succeeds(lab, "bob", "palisade drbdadm secondary web");
    for node in ["alice", "bob"] {
        let left =
            succeeds(lab, node, "palisade snapshots view list; grep palisade-backup /proc/mounts || true");
        assert!(left.starts_with("No views") && left.matches("palisade-backup").count() == 1, "{left}");
    }
    first.id
}

fn restore_files(lab: &Lab, id: &str) {
    let restore = |path: &str, to: &str| format!("restore web {id} --file {path} --to {to}");
    refused(lab, "alice", &restore("other", "/srv/mine"), "is not an empty directory");
    refused(lab, "alice", &restore("out/passwd", "/srv/old"), "leads out of the volume");
    backup(lab, "alice", &restore("'/a $b' --file out", "/srv/old"));
    assert_eq!(
        succeeds(lab, "alice", "cd /srv/old && cat a*/file && readlink out && ls"),
        "first\n/etc\na $b\nout\n"
    );
    for (path, to) in
        [("'a $b/file'", "/srv/one"), ("/", "/srv/all"), ("'a $b/file' --file 'a $b'", "/srv/both")]
    {
        backup(lab, "alice", &restore(path, to));
        assert_eq!(succeeds(lab, "alice", &format!("stat -c %a {to} && cat {to}/a*/file")), "700\nfirst\n");
    }
    assert!(!succeeds(lab, "alice", "cat /proc/mounts").contains("palisade/backups"));
}

fn restore_volumes(lab: &Lab, id: &str) {
    let wanted = stored(lab, id);
    refused(lab, "bob", &format!("restore web {id} --as web"), "'web' already exists");
    plans(lab, "bob", &format!("palisade backup restore web {id} --as old"), "old: would get the data");
    plans(lab, "bob", &format!("palisade backup restore web {id}"), "web: would be overwritten");
    backup(lab, "bob", &format!("restore web {id} --as old"));
    assert_eq!(on_disk(lab, "alice", "old", 32), wanted);
    succeeds(lab, "bob", "palisade volume grow web 40M");
    redundant(lab);
    // The node that restores has the right data there.
    rot(lab, "alice", "web", 20);
    refused(lab, "bob", &format!("restore web {id}"), "nothing was changed");
    succeeds(lab, "bob", &format!("echo web | script -qec 'palisade backup restore web {id}' /dev/null"));
    assert_eq!([on_disk(lab, "alice", "web", 32), on_disk(lab, "bob", "web", 32)], [wanted.clone(), wanted]);
}

/// The repository also has another user's snapshot, and a backup of another volume.
fn schedule_and_forget(lab: &Lab, first: &str) {
    succeeds(lab, "charlie", &format!("{RESTIC} backup --host palisade --tag palisade /etc/hostname"));
    let foreign = succeeds(
        lab,
        "charlie",
        &format!("{RESTIC} snapshots --path /etc/hostname | grep -o '^[0-9a-f]\\{{8\\}}'"),
    );
    let other = create(lab, "bob", &format!("old {SFTP}")).id;
    for id in [foreign.trim(), &other] {
        refused(lab, "alice", &format!("delete web {id} --yes"), "has no backup");
    }
    refused(lab, "alice", &format!("delete web {first}"), "nothing was changed");
    backup(lab, "alice", &format!("delete web {first} --yes"));

    backup(lab, "alice", "set web --every 1d --keep 1");
    for node in ["alice", "bob"] {
        succeeds(
            lab,
            node,
            "systemctl is-enabled palisade-backups.timer && systemctl stop palisade-backups.timer",
        );
    }
    shows(lab, "bob", "palisade explain web", "palisade-backups.timer is stopped");
    until("a scheduled backup", || {
        // systemd limits how often a unit starts.
        succeeds(lab, "bob", "systemctl reset-failed; systemctl start palisade-backups.service");
        ids(lab, "alice").len() >= 2
    });
    // Retention locks the repository after the backup.
    for node in ["alice", "bob"] {
        until("the end of the run", || !shell(lab, node, "pgrep -f '[b]ackup run'").success);
    }
    assert_eq!(stored(lab, ids(lab, "alice").last().unwrap()), on_disk(lab, "bob", "web", 40));
    assert!(backup(lab, "alice", "verify web").contains("is intact"));
    succeeds(lab, "charlie", &format!("{RESTIC} ls {} && {RESTIC} ls {other}", foreign.trim()));

    let web = summary(lab);
    assert!(web["last-success"].is_u64() && web["error"].is_null(), "{web}");
    shows(
        lab,
        "alice",
        "palisade monitor metrics --once",
        "palisade_backup_last_success_timestamp_seconds{name=\"web\"}",
    );
    succeeds(lab, "alice", "palisade volume delete web --yes");
    assert!(!shell(lab, "bob", "ls /var/lib/palisade/backups/*/web.json").success);
    shows(lab, "bob", "systemctl is-enabled palisade-backups.timer", "disabled");
}
