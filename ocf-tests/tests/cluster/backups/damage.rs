//! Repositories that lose data.

use super::*;

const LARGEST_PACK: &str = "$(ls -S /srv/backups/data/*/* | head -n 1)";

/// Creates a foreign snapshot, a backup of zeroes, and two that share their data. Returns the checksum of those.
fn three_backups(lab: &Lab) -> String {
    succeeds(lab, "charlie", &format!("{RESTIC} backup --tag foreign /etc/passwd"));
    succeeds(lab, "alice", "dd if=/dev/zero of=/dev/drbd100 bs=1M count=4 conv=fsync,nocreat");
    create(lab, "alice", "web");
    scramble(lab, "alice", 1, 3);
    create(lab, "alice", "web");
    create(lab, "alice", "web");
    on_disk(lab, "alice", "web", 32)
}

fn corrupt(lab: &Lab, file: &str) {
    succeeds(lab, "charlie", &format!("printf damage | dd of={file} bs=1 seek=99 conv=notrunc,nocreat"));
}

#[track_caller]
fn is_healed(lab: &Lab, wanted: &str) {
    assert_eq!(create(lab, "alice", "web").state, "good");
    assert!(listed(lab, "bob", "state").iter().all(|state| state == "good"));
    assert_eq!([stored(lab, &ids(lab, "bob")[1]), stored(lab, "latest")], [wanted; 2]);
    succeeds(lab, "charlie", &format!("{RESTIC} dump --tag foreign latest /etc/passwd | cmp /etc/passwd"));
    healthy(lab, "charlie");
}

/// With the restic of Debian 12, which cannot repair a pack.
#[test]
fn damage_is_listed_skipped_and_repaired() {
    let _turn = Turn::take().unwrap();
    let lab = &configured();
    let wanted = three_backups(lab);
    corrupt(lab, LARGEST_PACK);

    refused(lab, "bob", "restore web latest --yes", "--allow-damage");
    assert_eq!(succeeds(lab, "bob", "md5sum </dev/drbd100"), wanted);
    assert_eq!(listed(lab, "alice", "state"), ["unchecked", "unchecked", "damaged"]);
    backup(lab, "alice", &format!("verify web {}", ids(lab, "alice")[0]));
    shows(lab, "charlie", "palisade status", "backup damaged");
    shows(lab, "alice", "palisade monitor metrics --once", "palisade_backup_verify_failed{name=\"web\"} 1");

    refused(lab, "bob", "restore web latest --as copy", "palisade volume delete copy");
    let output = flawed(lab, "bob", "restore web latest --as copy --allow-damage");
    let offset =
        output.lines().find_map(|line| line.strip_prefix("web: damaged: 1048576 bytes at offset ")).unwrap();
    let zeroed = format!(
        "cp /dev/drbd100 /tmp/image && fallocate -p -o {offset} -l 1M /tmp/image && md5sum </tmp/image"
    );
    assert_eq!(on_disk(lab, "alice", "copy", 32), succeeds(lab, "alice", &zeroed));
    scramble(lab, "alice", 8, 1);
    flawed(lab, "alice", "restore web latest --yes --allow-damage");
    assert_eq!(on_disk(lab, "bob", "web", 32), wanted);

    let output = flawed(lab, "alice", "create web --full");
    assert_eq!(listed(lab, "bob", "state"), ["good", "damaged", "damaged", "damaged"]);
    refused(lab, "bob", "verify web --all", "is damaged");
    let files = output.lines().find_map(|line| line.split_once("out of the repository: ")).unwrap().1;
    succeeds(lab, "charlie", &format!("cd /srv/backups && mv {files} /root"));
    is_healed(lab, &wanted);

    corrupt(lab, "$(ls /srv/backups/index/* | head -n 1)");
    refused(lab, "bob", "verify web", "repairs the index");
    is_healed(lab, &wanted);
    backup(lab, "bob", "verify web --all");

    // The last backup drops out of restic's list.
    corrupt(lab, &format!("$(ls /srv/backups/snapshots/{}*)", ids(lab, "bob").last().unwrap()));
    succeeds(lab, "bob", "rm -r /var/cache/palisade");
    refused(lab, "bob", "restore web latest --yes", "may be missing or unreadable");
    assert!(backup(lab, "alice", "create web 2>&1").contains("some snapshots are corrupt; move snapshots/"));
    shows(lab, "charlie", "palisade status", "backup damaged");

    succeeds(lab, "charlie", "rm /srv/backups/snapshots/*");
    for node in ["bob", "alice"] {
        refused(lab, node, "restore web latest --yes", "is no longer in the repository");
    }
    let summary = summary(lab);
    assert!(
        summary["last-success"].is_null() && summary["damage"].is_null() && summary["error"].is_string(),
        "{summary}"
    );
}

#[test]
fn a_backup_with_a_damaged_definition_is_damaged() {
    let _turn = Turn::take().unwrap();
    let lab = &configured();
    let id = create(lab, "alice", "web").id;
    // The smaller pack has the directories, and that of the definition comes first.
    corrupt(lab, "$(ls -Sr /srv/backups/data/*/* | head -n 1)");
    refused(lab, "bob", "verify web", "the definition in");
    assert_eq!(listed(lab, "alice", "state"), ["damaged"]);
    refused(lab, "alice", "verify web --all", &id);
    backup(lab, "bob", &format!("restore web {id} --as copy"));
    assert_eq!(on_disk(lab, "alice", "copy", 32), on_disk(lab, "alice", "web", 32));

    let output = shell(lab, "alice", "palisade backup create web 2>&1").out;
    let files = output.lines().find_map(|line| line.split_once("out of the repository: ")).unwrap().1;
    succeeds(lab, "charlie", &format!("cd /srv/backups && mv {files} /root"));
    let output = backup(lab, "alice", "create web 2>&1");
    let delete = output.split('\'').find(|text| text.starts_with("palisade backup delete")).unwrap();
    succeeds(lab, "bob", &format!("{delete} --yes"));
    healthy(lab, "charlie");
}

#[test]
#[ignore = "needs programs from conda-forge: see ocf-tests/tiers.toml"]
fn a_new_restic_repairs_packs_without_an_administrator() {
    let _turn = Turn::take().unwrap();
    let lab = &configured();
    install(lab, "alice", "restic");
    let wanted = three_backups(lab);
    corrupt(lab, LARGEST_PACK);
    refused(lab, "alice", "verify web", "is damaged in 1 MiB");
    is_healed(lab, &wanted);
    for (command, node) in [("truncate -s 99999", "bob"), ("rm", "alice"), ("rm", "bob")] {
        succeeds(lab, "charlie", &format!("{command} {LARGEST_PACK}"));
        refused(lab, node, "verify web", "is damaged");
        is_healed(lab, &wanted);
    }

    succeeds(lab, "charlie", &format!("rm {LARGEST_PACK}"));
    refused(lab, "bob", &format!("delete web {} --yes", ids(lab, "bob")[2]), "the space is not freed yet");
    is_healed(lab, &wanted);

    // The volume no longer has the data.
    corrupt(lab, LARGEST_PACK);
    scramble(lab, "alice", 1, 3);
    refused(lab, "alice", "verify web --all", "is damaged");
    let output = backup(lab, "alice", "create web 2>&1");
    let forget = output.split('\'').find(|text| text.starts_with("palisade backup delete")).unwrap();
    succeeds(lab, "bob", &format!("{forget} --yes"));
    assert_eq!(listed(lab, "alice", "state"), ["good", "good"]);
    backup(lab, "alice", "verify web --all");
    healthy(lab, "charlie");
}
