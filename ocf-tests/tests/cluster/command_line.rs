//! What the commands have in common: `--dry-run`, `show` and the completion of names.

#![allow(clippy::unwrap_used)]

use palisade_ocf_tests::{Lab, Turn};

use crate::servers::{NODES, SHORT_TIMEOUTS, fails, healthy, plans, succeeds};
use crate::volume_snapshots::pools;

const CREATE: &str = "volume create web --size 8M --on alice,bob --tiebreaker charlie";

fn state(lab: &Lab) -> Vec<String> {
    let read = "find /etc/drbd* /etc/corosync /var/lib/volumes /srv -printf '%p %s\n' | sort; cat /etc/drbd.d/*; palisade config history; true";
    NODES.iter().map(|node| succeeds(lab, node, read)).collect()
}

#[test]
fn dry_runs_change_nothing_and_names_are_shown_and_completed() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    let before = state(&lab);
    plans(
        &lab,
        "alice",
        &format!("palisade {CREATE} --mkfs ext4 --mount /srv/web"),
        "bob: would use /var/lib/volumes/web",
    );
    assert_eq!(state(&lab), before);

    succeeds(&lab, "alice", &format!("palisade {CREATE} && {SHORT_TIMEOUTS} && palisade manager add dave"));
    healthy(&lab, "alice");
    plans(&lab, "alice", "palisade volume rename web www", "renamed to www");
    succeeds(&lab, "alice", "palisade snapshots create web one && (umask 077; echo word >/root/secret)");
    dry_runs(&lab);
    completions(&lab);

    let shown = |words: &str| succeeds(&lab, "alice", &format!("palisade {words} | tr -s ' '"));
    assert!(shown("node list").contains("\ndave "));
    assert!(shown("node show charlie").contains("web diskless Diskless"));
    assert!(shown("volume show web").contains("bob replica UpToDate"));
    let json: serde_json::Value = serde_json::from_str(&shown("volume show web --json")).unwrap();
    assert_eq!(json["current-copies"], 2);
    assert_eq!(shown("backup show web --json"), "null\n");
    fails(&lab, "alice", "palisade volume show wbe", &["'wbe' not found"]);
    fails(&lab, "alice", "palisade node replace bbo charlie", &["bbo is not a node"]);
}

fn dry_runs(lab: &Lab) {
    let before = state(lab);
    for (words, plan) in [
        ("volume create db --size 8M --replicas 2", "db: would be created with 8 MiB"),
        ("volume grow web 12M", "from 8 MiB to 12 MiB"),
        ("volume grow web 8M", "size is already"),
        ("volume add-replica web dave", "dave: would get a replica"),
        ("volume add-replica web bob", "bob is already"),
        ("volume remove-replica web charlie", "charlie: would be removed"),
        ("volume move web bob dave", "bob: would be removed"),
        ("volume delete web", "bob: would delete web"),
        ("snapshots create web two", "would get the snapshot 'two'"),
        ("snapshots delete web one --yes", "bob: would delete"),
        ("snapshots restore web one", "web: would be overwritten on all replicas"),
        ("snapshots restore web one --as old", "old: would get the data of snapshot 'one'"),
        ("snapshots schedule web --every 1h --keep 2", "would get a snapshot every"),
        ("volume clone web copy", "copy: would be a clone"),
        ("volume add-replica web dave --async", "dave: would get an asynchronous replica"),
        (
            "backup set web --repository /srv/repository --password-file /root/secret",
            "backups go to /srv/repository",
        ),
        ("node add dave --all-volumes", "dave: would get a replica"),
        ("node replace bob dave", "bob: would be removed"),
        ("node remove dave", "dave: would leave"),
    ] {
        plans(lab, "alice", &format!("palisade {words}"), plan);
    }
    fails(lab, "alice", "palisade volume grow web 4M --dry-run", &["shrinking is not supported"]);
    assert_eq!(state(lab), before);

    for node in ["alice", "bob"] {
        let pool = "printf '[plain]\\ndirectory = \"/var/lib/plain\"\\n' >>/etc/palisade/pools.toml";
        succeeds(lab, node, &format!("mkdir /var/lib/plain && {pool}"));
    }
    succeeds(lab, "alice", "palisade volume create plain --size 8M --on alice,bob --pool plain");
    fails(lab, "alice", "palisade snapshots create plain one --dry-run", &["no reflinks"]);
}

fn completions(lab: &Lab) {
    for (words, offered) in [
        ("volume grow w", "web"),
        ("volume create w", ""),
        ("volume scrub start w", "web"),
        ("volume move web bob d", "dave"),
        ("volume create db --on alice,b", "alice,bob"),
        ("snapshots restore web o", "one"),
    ] {
        let found = succeeds(lab, "alice", &format!("PALISADE_COMPLETE=fish palisade -- palisade {words}"));
        assert_eq!(found.trim(), offered, "{words}");
    }
}
