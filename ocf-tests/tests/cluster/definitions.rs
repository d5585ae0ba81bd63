//! `palisade config export`, `palisade config apply` and `palisade backup recover`.

#![allow(clippy::unwrap_used)]

use crate::backups::new_repository;
use crate::servers::{
    LOOP_DEVICES, create_cluster, fails, interrupt, job_of, shell, shows, some_servers, succeeds,
};
use crate::volume_snapshots::pools;
use palisade_ocf_tests::{Lab, Turn, staged};

const WEB: &str = r#"version = 1
[volumes.web]
size = "16M"
nodes = ["alice", "bob"]
tiebreakers = ["charlie"]
options = { c-max-rate = "200M" }
snapshots = { every = "1d", keep = 2 }
backup = { repository = "/srv/backups", password-file = "/root/password", nodes = ["alice"] }
"#;

const APPLY: &str = "palisade config apply /root/file";
const ACCESS: &str = "--repository /srv/backups --password-file /root/password";

fn add_repository(lab: &Lab, node: &str) {
    lab.write(node, "/root/password", "open $esame\n").unwrap();
    succeeds(lab, node, &format!("{LOOP_DEVICES}; {}", new_repository("/srv/backups")));
}

#[track_caller]
fn assert_settled(lab: &Lab, node: &str) {
    assert_eq!(
        succeeds(lab, node, &format!("{APPLY} && palisade config export | palisade config apply --prune -")),
        ""
    );
}

#[test]
fn a_file_is_applied_and_only_what_it_could_describe_is_pruned() {
    let _turn = Turn::take().unwrap();
    let lab = pools(4);
    add_repository(&lab, "alice");
    // Dave is not a node of the volume.
    lab.write("dave", "/root/password", "open $esame\n").unwrap();
    let write = |text: &str| lab.write("dave", "/root/file", text).unwrap();
    for (from, to, why) in [
        ("size", "sise", "line 3: unknown field `sise`"),
        ("c-max-rate", "shared-secret", "has no secrets"),
        ("charlie", "nobody", "needs all nodes"),
        ("/root/password", "/root/none", "/root/none"),
        ("16M", "900T", "not enough space"),
    ] {
        write(&WEB.replace(from, to));
        fails(&lab, "dave", APPLY, &[why]);
    }
    fails(&lab, "dave", "yes | palisade config apply -", &["larger than"]);
    write(&WEB.replace('\n', "\r\n"));
    let diff = succeeds(&lab, "dave", "iconv -t UTF-16 /root/file | palisade config apply --dry-run -");
    assert!(diff.starts_with("+ web: volume of 16M on alice, bob") && diff.lines().count() == 4, "{diff}");
    assert_eq!(succeeds(&lab, "alice", "palisade config export"), "version = 1\n");
    interrupt(&lab, "dave", APPLY, "connecting the nodes");
    succeeds(&lab, "dave", APPLY);
    assert_eq!(succeeds(&lab, "dave", APPLY), "");

    write(&(WEB.replace("16M", "20M") + "async-replicas.dave = {}"));
    interrupt(&lab, "dave", APPLY, "growing the backing disks");
    interrupt(&lab, "dave", APPLY, "creating a new replica");
    succeeds(&lab, "dave", APPLY);
    assert_settled(&lab, "dave");
    let exported = succeeds(&lab, "bob", "palisade config export");
    assert!(
        ["\"20M\"", "200M", "async-replicas.dave", "/root/password"]
            .iter()
            .all(|text| exported.contains(text)),
        "{exported}"
    );
    assert!(!exported.contains("esame") && !exported.contains("secret"), "{exported}");
    succeeds(
        &lab,
        "alice",
        "dd if=/dev/urandom of=/dev/drbd100 bs=1M count=2 conv=fsync,nocreat && palisade backup create web",
    );
    let checksum = "head -c 20M /var/lib/volumes/web | md5sum";
    let data = succeeds(&lab, "alice", checksum);
    let stock = "restic -r /srv/backups -p /root/password dump latest / | tar -xO | md5sum";
    assert_eq!(succeeds(&lab, "alice", stock), data);

    // One looks hand-written, and the other has more than a definition can say, on one node only.
    for (name, edit) in [("mine", "1d"), ("odd", "s/connection-mesh {/& net { ko-count 3; }/")] {
        succeeds(
            &lab,
            "bob",
            &format!(
                "palisade volume create {name} --size 8M --on alice,bob && sed -i '{edit}' /etc/drbd.d/{name}.res"
            ),
        );
    }
    write(&WEB.replace("web", "mine"));
    fails(&lab, "dave", APPLY, &["mine: it was written by hand"]);
    write(&WEB.replace("16M", "20M").replace("snapshots", "#").replace("backup =", "#"));
    assert_eq!(succeeds(&lab, "dave", APPLY), "");
    fails(
        &lab,
        "dave",
        &format!("{APPLY} --prune --confirm mine"),
        &["use --confirm web", "odd: left alone"],
    );
    succeeds(&lab, "dave", &format!("{APPLY} --prune --confirm web"));
    assert_eq!(succeeds(&lab, "dave", &format!("{APPLY} --prune")), "");
    let recover = format!("palisade backup recover web {ACCESS}");
    fails(&lab, "alice", &recover, &["already exists"]);
    succeeds(&lab, "alice", "echo version = 1 | palisade config apply - --prune --confirm web,mine,odd");
    succeeds(&lab, "bob", "cd /var/lib/volumes && test -e mine -a -e odd -a ! -e web");

    // A pair stays without quorum when it moves, and every member sees it.
    let pair = |nodes| {
        format!(
            "echo \"version = 1\nvolumes.pair = {{ size = '8M', nodes = {nodes} }}\" | palisade config apply - --prune --confirm pair"
        )
    };
    succeeds(&lab, "bob", &format!("{} && palisade snapshots create pair old", pair("['bob', 'charlie']")));
    succeeds(&lab, "bob", &pair("['dave', 'charlie']"));
    succeeds(&lab, "dave", "test -e /var/lib/volumes/pair.old");
    let jobs = succeeds(&lab, "bob", "palisade job list --all");
    assert_eq!(jobs.matches("config apply -").count(), 1, "a removal is never resumed: {jobs}");
    succeeds(&lab, "dave", "grep 'quorum off' /etc/drbd.d/pair.res");
    assert!(succeeds(&lab, "alice", "palisade config export").contains("[volumes.pair]"));

    // The manager finishes a killed command from the text that it has read, which is too long for a pipe. A volume that needed
    // no step keeps a later change.
    let volume = |name| format!("volumes.{name} = {{ size = '8M', nodes = ['dave', 'charlie'] }}\n");
    write(&format!(
        "version = 1\n{}{}",
        "# comment\n".repeat(10_000),
        ["one", "pair", "two"].map(volume).concat()
    ));
    let kill = "until grep -qF '[2/' /tmp/said; do kill -0 $! || exit; done; kill -KILL $!";
    succeeds(&lab, "dave", &format!("{APPLY} >/tmp/said 2>&1 & {kill}; echo version = 1 >/root/file"));
    succeeds(&lab, "dave", "palisade volume grow pair 12M");
    // A later file waits for that job, and so finds nothing to do.
    write(&format!("version = 1\n{}", volume("two")));
    assert_eq!(succeeds(&lab, "dave", APPLY), "");
    succeeds(&lab, "alice", &format!("palisade job wait {}", job_of(&lab, "alice", "config apply")));
    succeeds(
        &lab,
        "charlie",
        "palisade volume show one && palisade volume show two && palisade volume show pair | grep '12 MiB'",
    );

    // It does not wait for a node that cannot continue.
    write(&format!("version = 1\n{}", ["three", "four"].map(volume).concat()));
    let kill = "until grep -qF '[2/' /tmp/said; do kill -0 $! || exit; done; kill -STOP $!";
    // A request that is still running there would start a manager that is only stopped.
    let killed = "systemctl mask --now palisade-manager; kill -KILL $!";
    succeeds(&lab, "dave", &format!(": >/tmp/said; {APPLY} >/tmp/said 2>&1 & {kill}; {killed}"));
    shows(&lab, "charlie", "palisade manager status", "port 7787");
    let later = format!("echo \"version = 1\n{}\" | palisade config apply -", volume("four"));
    shows(&lab, "charlie", &format!("{later} --dry-run 2>&1"), "is not finished, so this plan may change");
    fails(&lab, "charlie", &later, &["is unfinished on dave, which is not responding"]);
    succeeds(&lab, "dave", "systemctl unmask palisade-manager && systemctl start palisade-manager");
    succeeds(&lab, "alice", &format!("palisade job wait {}", job_of(&lab, "alice", "config apply")));

    succeeds(&lab, "dave", "systemctl stop ssh palisade-manager");
    interrupt(&lab, "alice", &recover, "connecting the nodes");
    shows(&lab, "alice", "palisade explain", "'palisade backup recover' was interrupted");
    assert!(!shell(&lab, "alice", "palisade explain").out.contains("--force"));
    interrupt(&lab, "alice", &recover, "[1/");
    for node in ["alice", "bob"] {
        shows(
            &lab,
            node,
            "palisade explain | grep 'palisade backup recover web .*--repository'",
            "# on alice",
        );
    }
    fails(&lab, "alice", &format!("{recover} --on alice,charlie"), &["began on alice, bob, charlie"]);
    succeeds(&lab, "charlie", "test ! -e /var/lib/palisade/backups/recoveries/web.json");
    fails(&lab, "alice", &format!("{recover} --pool nope"), &["nope"]);
    let hint = shell(&lab, "bob", "palisade status").out;
    assert!(hint.contains("To resume: palisade backup recover") && !hint.contains("nope"), "{hint}");
    // A command that is between two steps has not been interrupted.
    let pause = "until grep -qF '[1/' /tmp/said; do kill -0 $! || exit; done; kill -STOP $!";
    let paused = format!(": >/tmp/said; PALISADE_RESUME=no {recover} >/tmp/said 2>&1 & {pause}");
    let explained = succeeds(
        &lab,
        "alice",
        &format!("{paused}; palisade explain; ssh bob palisade explain; kill -KILL $!"),
    );
    assert!(!explained.contains("interrupted"), "{explained}");
    // A replica that misses the end must not ask for the command again.
    succeeds(&lab, "alice", &format!(": >/tmp/said; {recover} >/tmp/said 2>&1 & {pause}; echo $! >/tmp/pid"));
    let records = "/var/lib/palisade/backups/recoveries";
    succeeds(&lab, "bob", &format!("mount --bind -o ro {records} {records}"));
    succeeds(&lab, "alice", "kill -CONT $(cat /tmp/pid)");
    shows(&lab, "alice", "cat /tmp/said", "'finish the recovery of web' is recorded");
    succeeds(&lab, "bob", &format!("umount -l {records} && palisade node catch-up"));
    assert_eq!(succeeds(&lab, "bob", &format!("ls {records}")), "");
    assert_eq!(succeeds(&lab, "bob", checksum), data);
    succeeds(&lab, "dave", "systemctl start palisade-manager");
    assert!(succeeds(&lab, "bob", "palisade config export").contains("[volumes.web.snapshots]"));
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn postgresql_is_recovered_with_other_names_addresses_and_user_ids() {
    let _turn = Turn::take().unwrap();
    let old = some_servers(3);
    add_repository(&old, "alice");
    let service = "[services.web]\nkind = 'postgresql'\nip = '10.43.70.100'\nallow = ['10.43.70.0/24']";
    old.write("alice", "/root/file", &(WEB.replace("16M", "200M").replace("snapshots", "#") + service))
        .unwrap();
    create_cluster(&old, ["alice", "bob", "charlie"]);
    interrupt(&old, "alice", APPLY, "handing the volume");
    succeeds(&old, "alice", APPLY);
    assert_settled(&old, "alice");
    let sql = "alter user postgres password 'pw'; create table t as select 4711 as n";
    succeeds(&old, "alice", "palisade service move web alice");
    succeeds(&old, "alice", &format!("runuser -u postgres -- psql -h /run/postgresql_web -c \"{sql}\""));
    succeeds(&old, "alice", "palisade volume set web tls=yes && palisade backup create web");
    let archive = succeeds(&old, "alice", "tar -C /srv/backups -cz . | base64");
    drop(old);

    let site = ["--names", "xena,yuri,zoe", "--ring", "10.43.80", "--repl", "10.43.81"];
    let lab = Lab::servers_with(3, &staged().unwrap(), &site).unwrap();
    add_repository(&lab, "xena");
    assert!(lab.on("xena", &["sh", "-c", "base64 -d | tar -C /srv/backups -xz"], &archive).unwrap().success);
    for node in ["xena", "yuri"] {
        succeeds(&lab, node, "usermod -u 4711 postgres && groupmod -g 4712 postgres");
    }
    create_cluster(&lab, ["xena", "yuri", "zoe"]);
    let recover = format!("palisade backup recover web {ACCESS}");
    fails(&lab, "xena", &recover, &["(alice, bob)", "--on"]);
    fails(&lab, "xena", &format!("{recover} --on xena,yuri"), &["10.43.70.100 is not in any"]);
    let recover = format!("{recover} --on xena,yuri --ip 10.43.80.100");
    assert!(succeeds(&lab, "xena", &format!("{recover} --dry-run")).contains("[services.web]"));
    assert_eq!(succeeds(&lab, "xena", "palisade config export"), "version = 1\n");
    for step in ["xena: restoring", "preparing the file system"] {
        interrupt(&lab, "xena", &recover, step);
        succeeds(&lab, "yuri", "grep 'tls yes' /etc/drbd.d/web.res");
    }
    let allow = "palisade service set web --allow 10.43.70.0/24,10.43.80.0/24";
    assert!(succeeds(&lab, "xena", &format!("{recover} 2>&1")).contains(allow));
    succeeds(&lab, "xena", allow);
    succeeds(&lab, "xena", "palisade service move web && palisade backup create web");
    shows(&lab, "zoe", "PGPASSWORD=pw psql -h 10.43.80.100 -U postgres -Atc 'select n from t'", "4711");
    let exported = succeeds(&lab, "zoe", "palisade config export");
    assert!(["c-max-rate", "/srv/backups", "zoe"].iter().all(|text| exported.contains(text)), "{exported}");

    let prune = "echo version = 1 | palisade config apply - --prune --confirm web";
    succeeds(&lab, "zoe", "pcs constraint location add mine service_web xena 1");
    assert_eq!(succeeds(&lab, "zoe", prune), "");
    succeeds(&lab, "zoe", &format!("pcs constraint delete mine && {prune}"));
    assert_eq!(succeeds(&lab, "xena", "palisade config export"), "version = 1\n");
}
