//! Disks that return wrong data.

use super::*;
use crate::servers::rot;

#[test]
fn a_backup_has_the_right_data_or_says_that_it_may_not() {
    let _turn = Turn::take().unwrap();
    let lab = &configured();
    let run = |line: &str| succeeds(lab, "alice", line);
    let disk = |node| on_disk(lab, node, "web", 32);
    let is_good = |created: Created, wanted: &str| {
        assert_eq!((&*created.state, &*stored(lab, &created.id)), ("good", wanted));
        created.read / MIB
    };
    run(
        "palisade drbdadm primary web && palisade volume scrub schedule web off && palisade volume scrub start web --wait",
    );

    // Neither disk has all of it, and the scrub's digests decide.
    let (written, scrubbed) = (disk("alice"), run("date +%s"));
    until("a later second than the scrub's", || run("date +%s") != scrubbed);
    rot(lab, "alice", "web", 1);
    rot(lab, "bob", "web", 2);
    is_good(create(lab, "alice", "web"), &written);
    shows(lab, "charlie", "palisade status", "backup found damage on alice, bob");
    run("palisade volume scrub start web --wait");
    assert!(!shell(lab, "charlie", "palisade status").out.contains("backup found"));

    // Only the last backup's digests know, and an empty repository needs the unchanged pieces too.
    scramble(lab, "alice", 1, 2);
    let written = disk("alice");
    assert_eq!(is_good(create(lab, "alice", "web"), &written), 2);
    rot(lab, "bob", "web", 1);
    backup(lab, "alice", &format!("delete web {} --yes", ids(lab, "alice").join(" ")));
    is_good(create(lab, "alice", "web"), &written);

    // The administrator prefers the damaged copy, and the node that is overwritten loses its checkpoint.
    fails(lab, "alice", "palisade volume scrub start web --wait", &["undecided"]);
    shows(lab, "alice", "palisade explain web", "wrong data on bob");
    shows(lab, "alice", "palisade volume scrub show web", "wrong data on bob");
    fails(
        lab,
        "alice",
        "palisade volume scrub resolve web --keep bob",
        &["wrong data on bob", "not confirmed"],
    );
    shows(lab, "alice", "palisade status", "bob: web: backup found damage on bob");
    run(
        "palisade volume scrub resolve web --keep bob --yes && palisade drbdadm secondary web && palisade upgrade engine web",
    );
    redundant(lab);
    assert_eq!(is_good(create(lab, "alice", "web"), &disk("bob")), 1);

    // Nothing decides: the backup has what the application reads, and starts a scrub.
    run("palisade drbdadm primary web && palisade volume scrub schedule web 7d");
    scramble(lab, "alice", 3, 1);
    rot(lab, "bob", "web", 3);
    assert!(flawed(lab, "alice", "create web").contains("is undecided: no copy of 1 MiB (at MiB 3)"));
    assert_eq!(listed(lab, "bob", "state"), ["good", "good", "undecided"]);
    assert_eq!(stored(lab, "latest"), disk("alice"));
    assert!(!flawed(lab, "bob", "verify web").contains("intact"));
    assert!(summary(lab)["error"].is_string());
    shows(lab, "alice", "palisade volume scrub show web", "1 MiB undecided");
    run("palisade volume scrub start web --wait; palisade volume scrub resolve web --keep alice --yes");

    // A single replica is proven as far as it has digests. The rest is compared when the other one returns.
    succeeds(lab, "bob", "palisade drbdadm down web");
    is_good(create(lab, "alice", "web"), &disk("alice"));
    scramble(lab, "alice", 0, 1);
    assert_eq!(create(lab, "alice", "web").state, "unproven");
    shows(lab, "alice", "palisade status", "ago, unproven");
    assert_eq!(create(lab, "alice", "web").read, 0);

    // restic needs a piece whose recorded content is on no replica that is up.
    rot(lab, "alice", "web", 20);
    run(&new_repository("/srv/second"));
    let output = flawed(lab, "alice", "create web --repository /srv/second --password-file /root/password");
    assert!(output.contains("no copy of 1 MiB (at MiB 20)"), "{output}");
    succeeds(lab, "bob", "palisade drbdadm up web");
    redundant(lab);
    is_good(create(lab, "alice", "web"), &disk("bob"));
}
