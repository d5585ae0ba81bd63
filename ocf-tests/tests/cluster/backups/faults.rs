//! Nodes and repositories that fail during a backup or a restore.

use super::*;

/// Starts a backup over a slow link, and returns when restic is uploading on bob.
fn slow_backup(lab: &Lab) -> std::process::Child {
    lab.order("link", &["charlie", "--rate", "8mbit"]).unwrap();
    let running = lab.begin("bob", &["sh", "-c", "palisade backup create web 2>&1"]).unwrap();
    shows(
        lab,
        "charlie",
        "find /srv/backups/data -type f -name '*restic-temp*' -newer /tmp/mark",
        "restic-temp",
    );
    running
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn earlier_backups_survive_every_fault_and_the_next_one_continues() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_volume(&lab, "");
    succeeds(&lab, "alice", SHORT_TIMEOUTS);
    backup(&lab, "alice", &format!("set web {SFTP}"));
    scramble(&lab, "alice", 0, 32);
    let mut good = vec![(create(&lab, "alice", "web").id, on_disk(&lab, "alice", "web", 32))];
    let mut continues = |mib: u64| {
        lab.order("link", &["charlie", "--reset"]).unwrap();
        redundant(&lab);
        good.push((create(&lab, "bob", "web").id, on_disk(&lab, "alice", "web", mib)));
        assert_eq!(ids(&lab, "alice"), Vec::from_iter(good.iter().map(|(id, _)| id.clone())));
        good.iter().for_each(|(id, wanted)| assert_eq!(stored(&lab, id), *wanted));
    };
    let change = || {
        scramble(&lab, "alice", 0, 32);
        succeeds(&lab, "charlie", "touch /tmp/mark");
    };

    // The target is gone, and then full.
    change();
    succeeds(&lab, "charlie", "mv /srv/backups /srv/away");
    refused(&lab, "bob", "create web", "is the repository mounted and reachable?");
    shows(&lab, "alice", "palisade status", "backup failed");
    succeeds(
        &lab,
        "charlie",
        "test ! -e /srv/backups && mkdir /srv/backups && mount -t tmpfs -o size=40M full /srv/backups && cp -a /srv/away/. /srv/backups",
    );
    refused(&lab, "bob", "create web", "sftp:charlie:/srv/backups");
    succeeds(&lab, "charlie", "cat /dev/zero >/srv/backups/filler || true");
    backup(&lab, "alice", "verify web");
    succeeds(&lab, "charlie", "umount /srv/backups && mv -T /srv/away /srv/backups");
    continues(32);
    healthy(&lab, "alice");

    // The Primary loses power, and the reading node takes over.
    change();
    let wanted = on_disk(&lab, "alice", "web", 32);
    succeeds(&lab, "alice", "palisade drbdadm primary web");
    let mut running = slow_backup(&lab);
    succeeds(
        &lab,
        "bob",
        "! test -e /proc/self/autogroup || grep 'nice 10' /proc/$(pgrep -x restic)/autogroup",
    );
    lab.power_cut("alice").unwrap();
    scramble(&lab, "bob", 0, 32);
    lab.order("link", &["charlie", "--reset"]).unwrap();
    assert!(running.wait().unwrap().success());
    let during = ids(&lab, "bob").pop().unwrap();
    assert_eq!(stored(&lab, &during), wanted);
    backup(&lab, "bob", &format!("delete web {during} --yes"));
    power_on(&lab, "alice");
    continues(32);

    // The reading node loses power, its session is killed, and its view is deleted.
    let faults: [&dyn Fn(); 3] = [
        &|| {
            lab.power_cut("bob").unwrap();
            power_on(&lab, "bob");
        },
        &|| drop(succeeds(&lab, "bob", "kill -KILL $(ps -o ppid= -C restic)")),
        &|| {
            succeeds(
                &lab,
                "bob",
                "palisade snapshots view delete web --force $(palisade snapshots view list | grep -om1 'palisade-backup-[0-9]*')",
            );
        },
    ];
    for fault in faults {
        // More than restic buffers.
        succeeds(&lab, "alice", "palisade volume grow web 96M");
        redundant(&lab);
        scramble(&lab, "alice", 0, 96);
        succeeds(&lab, "charlie", "touch /tmp/mark");
        backup(&lab, "bob", "set web --on bob");
        let mut running = slow_backup(&lab);
        fault();
        assert!(!running.wait().unwrap().success());
        backup(&lab, "bob", "set web --on alice,bob");
        continues(96);
    }

    // The scratch directory fills up, and the volume continues.
    refused(&lab, "alice", "set web --scratch-dir /srv/scratch", "/srv/scratch");
    for node in ["alice", "bob"] {
        succeeds(&lab, node, "mkdir /srv/scratch && mount -t tmpfs -o size=4M small /srv/scratch");
    }
    backup(&lab, "bob", "set web --on bob --scratch-dir /srv/scratch");
    scramble(&lab, "alice", 0, 96);
    succeeds(&lab, "charlie", "touch /tmp/mark");
    let mut running = slow_backup(&lab);
    scramble(&lab, "alice", 0, 96);
    lab.order("link", &["charlie", "--reset"]).unwrap();
    assert!(!running.wait().unwrap().success());
    shows(&lab, "bob", "palisade doctor --no-ssh", "/srv/scratch: the file system is full");
    backup(&lab, "bob", "set web --on alice,bob");
    continues(96);
    assert_eq!(["web", "web --full"].map(|words| create(&lab, "bob", words).read), [0, 96 * MIB]);
}

#[test]
fn a_restore_continues_after_a_power_cut_and_the_loss_of_the_volume() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_volume(&lab, "");
    succeeds(&lab, "alice", SHORT_TIMEOUTS);
    backup(&lab, "alice", &format!("set web {SFTP}"));
    scramble(&lab, "alice", 0, 32);
    let (id, wanted) = (create(&lab, "alice", "web").id, on_disk(&lab, "alice", "web", 32));
    scramble(&lab, "alice", 0, 32);

    lab.order("link", &["alice", "--net", "repl", "--rate", "16mbit"]).unwrap();
    let mut running = lab.begin("alice", &["sh", "-c", "palisade backup restore web latest --yes"]).unwrap();
    shows(&lab, "bob", "dd if=/var/lib/volumes/web bs=4k count=1 iflag=direct", "half-restored");
    lab.power_cut("alice").unwrap();
    running.wait().unwrap();
    lab.order("link", &["alice", "--reset"]).unwrap();
    for command in ["palisade drbdadm primary web", "palisade backup create web"] {
        fails(
            &lab,
            "bob",
            command,
            &["'web' is unavailable", &format!("'palisade backup restore web {id}'")],
        );
    }
    refused(&lab, "bob", &format!("delete web {id} --yes"), "is needed to finish");
    backup(&lab, "bob", &format!("restore web {id} --yes"));
    power_on(&lab, "alice");
    redundant(&lab);
    assert_eq!(on_disk(&lab, "alice", "web", 32), wanted);

    // The cluster is lost: nothing is left but the repository and its password.
    succeeds(&lab, "alice", "palisade volume delete web --yes");
    assert!(backup(&lab, "alice", &format!("list {SFTP}")).contains(&id));
    let restore = format!("palisade backup restore web {id} --as web --on alice,bob {SFTP}");
    interrupt(&lab, "alice", &restore, "connecting the nodes");
    succeeds(&lab, "alice", &restore);
    assert_eq!(on_disk(&lab, "bob", "web", 32), wanted);
    backup(&lab, "alice", &format!("set web {SFTP}"));
    refused(&lab, "alice", "restore web latest --yes", "may be of an earlier volume");
}
