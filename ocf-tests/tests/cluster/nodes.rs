//! `palisade node replace`, `add` and `remove`, and `palisade upgrade`.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    Load, NODES, REPLICATION, add_firewall, create_cluster, fails, healthy, interrupt, job_of, kill_at,
    power_on, remove_firewall, servers, shell, shows, some_servers, succeeds,
};
use palisade_ocf_tests::{Lab, Turn, staged};

/// Without keepalives, a query whose server loses power waits for two hours.
const PSQL: &str =
    "PGPASSWORD=secret PGCONNECT_TIMEOUT=10 psql -d keepalives_idle=5 -h 10.43.70.100 -U postgres -Atqc";

/// What a fresh installation lacks, apart from the disks.
const REINSTALL: &str = "rm -rf /etc/drbd.conf /etc/drbd.d /var/lib/drbd /var/lib/palisade /etc/palisade/tls /etc/tlshd* \
    /etc/corosync/corosync.conf /etc/corosync/authkey /var/lib/pacemaker/cib/* /etc/systemd/system/*/palisade@* \
    /etc/systemd/system/*/corosync.service /etc/systemd/system/*/pacemaker.service; sync";

fn create(lab: &Lab, node: &str, name: &str, nodes: &str) {
    succeeds(lab, node, &format!("palisade volume create {name} --size 16M {nodes}"));
}

/// A server with PostgreSQL and other volumes dies and is replaced, under load. Then all nodes reboot.
fn replace_a_dead_server(volumes: usize) {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(
        &lab,
        "alice",
        "palisade service create db --postgresql --size 200M --on alice,bob --ip 10.43.70.100/24",
    );
    let set_up = "alter user postgres password 'secret'; create table numbers (number int)";
    succeeds(&lab, "bob", "palisade service move db bob");
    succeeds(&lab, "bob", &format!("runuser -u postgres -- psql -h /run/postgresql_db -c \"{set_up}\""));
    for number in 1..volumes {
        let nodes = if number % 2 == 0 {
            "--on alice,charlie --tiebreaker bob"
        } else {
            "--on alice,bob --tiebreaker charlie"
        };
        create(&lab, "alice", &format!("v{number}"), nodes);
    }
    // The CA dies with bob.
    succeeds(&lab, "bob", "palisade volume set db tls=yes");
    succeeds(&lab, "bob", "echo kept | dd of=/dev/drbd101 conv=fsync status=none");
    healthy(&lab, "alice");
    let load = Load::start(&lab, "charlie", &format!("{PSQL} \"insert into numbers values ($n)\""));
    lab.power_cut("bob").unwrap();
    shows(&lab, "charlie", "palisade service list", "running  alice");
    let (before, _) = load.finish();
    let load = Load::start(&lab, "charlie", &format!("{PSQL} \"insert into numbers values (100000 + $n)\""));

    let replace = "palisade node replace bob dave";
    let tiny = "mkdir -p /var/lib/volumes && mount -t tmpfs -o size=8M none /var/lib/volumes";
    succeeds(&lab, "dave", &format!("{tiny} && mkdir -p /srv/db && touch /srv/db/mine"));
    fails(&lab, "alice", replace, &["dave: /srv/db is not empty"]);
    succeeds(&lab, "dave", "rm /srv/db/mine");
    fails(&lab, "alice", replace, &["dave: not enough space"]);
    succeeds(&lab, "dave", "umount /var/lib/volumes && test ! -e /etc/drbd.d");
    for step in ["creating a new replica of v1", "writing corosync.conf"] {
        interrupt(&lab, "alice", replace, step);
    }
    shows(&lab, "dave", "palisade explain", replace);
    assert!(
        succeeds(&lab, "charlie", replace)
            .contains(&format!("has taken over from bob, with {volumes} volumes"))
    );
    let (during, errors) = load.finish();
    assert_eq!(errors, "");
    let status = healthy(&lab, "dave");
    assert!(
        status["volumes"].as_array().unwrap().iter().all(|volume| volume["guaranteed"] == true),
        "{status}"
    );
    let used: u32 = succeeds(&lab, "dave", "du -k /var/lib/volumes/v1 | cut -f1").trim().parse().unwrap();
    assert!(used < 2048, "the thin replica has allocated {used} KiB");

    // It was only thought dead.
    power_on(&lab, "bob");
    shows(&lab, "alice", "palisade status --json", "\"pending\": []");
    let left = "ls /etc/drbd.d/*.res /etc/corosync/corosync.conf /etc/systemd/system/*/palisade@*; pidof palisaded corosync";
    assert_eq!(shell(&lab, "bob", left).out, "");
    assert_eq!(succeeds(&lab, "bob", "head -c 4 /var/lib/volumes/v1"), "kept");

    let nodes = ["alice", "charlie", "dave"];
    lab.order("freeze", &nodes).unwrap();
    for verb in ["kill", "start"] {
        nodes.iter().for_each(|node| drop(lab.order(verb, &[node]).unwrap()));
    }
    lab.order("wait", &["--ssh"]).unwrap();
    assert_eq!(healthy(&lab, "alice")["volumes"].as_array().unwrap().len(), volumes);
    succeeds(&lab, "alice", "palisade service move db dave");
    let kept = succeeds(&lab, "alice", &format!("{PSQL} 'select number from numbers'"));
    let kept: Vec<u32> = kept.lines().map(|line| line.parse().unwrap()).collect();
    assert!(
        before
            .into_iter()
            .chain(during.into_iter().map(|n| 100_000 + n))
            .all(|number| kept.contains(&number))
    );
    assert_eq!(succeeds(&lab, "dave", "head -c 4 /dev/drbd101"), "kept");
}

#[test]
fn a_dead_server_is_replaced_under_load() {
    replace_a_dead_server(3);
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_dead_server_with_twenty_volumes_is_replaced_under_load() {
    replace_a_dead_server(20);
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_replacement_does_not_succeed_without_quorum() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create(&lab, "alice", "web", "--on alice,bob --tiebreaker charlie");
    succeeds(&lab, "alice", "echo kept | dd of=/dev/drbd100 conv=fsync status=none");
    healthy(&lab, "alice");
    lab.power_cut("charlie").unwrap();

    // The firewall keeps dave from being admitted as a voter before bob dies.
    add_firewall(&lab, "dave", &REPLICATION);
    let replace = "palisade node replace charlie dave";
    fails(&lab, "alice", replace, &["is a firewall blocking"]);
    lab.power_cut("bob").unwrap();
    remove_firewall(&lab, "dave");
    fails(&lab, "alice", replace, &["the managers have no majority"]);
    succeeds(&lab, "alice", "palisade manager recover --yes");
    fails(&lab, "alice", replace, &["'web' is unavailable without bob"]);

    succeeds(&lab, "alice", "palisade drbdadm primary --force web");
    succeeds(&lab, "alice", replace);
    assert_eq!(succeeds(&lab, "alice", "head -c 4 /dev/drbd100"), "kept");
}

/// The steps of docs/nodes-reference.md.
#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_service_returns_after_two_of_its_three_servers_are_lost() {
    let _turn = Turn::take().unwrap();
    let names = ["--names", "alice,bob,charlie,dave,erin,frank"];
    let lab = Lab::servers_with(6, &staged().unwrap(), &names).unwrap();
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    let service = "palisade service create db --postgresql --ip 10.43.70.100/24";
    succeeds(&lab, "alice", &format!("{service} --size 200M --on alice,bob && palisade service move db bob"));
    let sql = "alter user postgres password 'secret'; create table t as select 4711 as n";
    succeeds(&lab, "bob", &format!("runuser -u postgres -- psql -h /run/postgresql_db -c \"{sql}\""));
    lab.order("kill", &["bob", "charlie"]).unwrap();
    shows(&lab, "alice", "palisade explain db", "nodes-reference.md");
    shows(&lab, "alice", "palisade service show db", "10.43.70.100");
    fails(&lab, "alice", "palisade node replace bob dave", &["nodes-reference.md"]);

    succeeds(&lab, "alice", "palisade cluster destroy palisade --local --force --yes");
    succeeds(&lab, "alice", "palisade manager recover --yes");
    fails(&lab, "alice", "palisade service delete db", &["may be using it"]);
    let force = "palisade drbdadm adjust db && palisade drbdadm primary --force db";
    succeeds(&lab, "alice", force);
    fails(&lab, "alice", "palisade node replace bob dave", &["first run 'palisade service delete db'"]);
    fails(&lab, "alice", "palisade service delete db --delete-volume db", &["omit --delete-volume"]);
    succeeds(&lab, "alice", "palisade service delete db");
    succeeds(&lab, "alice", "palisade node replace bob dave && palisade node replace charlie erin");
    succeeds(&lab, "alice", "palisade drbdadm secondary db");
    create_cluster(&lab, ["alice", "dave", "erin"]);
    succeeds(&lab, "alice", &format!("{service} && palisade service move db dave"));
    shows(&lab, "erin", &format!("{PSQL} 'select n from t'"), "4711");
    assert_eq!(healthy(&lab, "erin")["volumes"][0]["guaranteed"], true);

    // The lost servers return, and still count alice as one of theirs.
    let configuration = "cat /etc/drbd.d/db.res /etc/corosync/corosync.conf; ls /var/lib/volumes/db";
    let before = succeeds(&lab, "alice", configuration);
    lab.order("start", &["bob", "charlie"]).unwrap();
    shows(&lab, "bob", "crm_mon -1", "partition with quorum");
    for command in [
        "service delete db --delete-volume db",
        "service set db --allow 10.43.70.0/24",
        "service convert db",
        "service drill db",
        "node remove charlie",
        "node replace charlie alice",
        "upgrade",
    ] {
        fails(&lab, "bob", &format!("palisade {command}"), &["alice: has left this cluster"]);
    }
    // The new cluster's nodes and volumes are not this one's to show or to change.
    let seen = shell(&lab, "bob", "palisade status; palisade node remove alice --dry-run 2>&1").out;
    assert!(seen.contains("has left this cluster") && !seen.contains("dave"), "{seen}");
    let explained = shell(&lab, "bob", "palisade explain db").out;
    assert!(explained.contains("alice has left") && !explained.contains("alice# "), "{explained}");
    // Only the service still names alice now.
    succeeds(&lab, "bob", "palisade node replace alice frank");
    fails(&lab, "frank", "palisade service delete db --delete-volume db", &["alice: has left this cluster"]);
    create(&lab, "alice", "web", "--on alice,dave --tiebreaker erin");
    for on in ["alice", "alice,dave,erin"] {
        fails(&lab, "frank", &format!("palisade volume delete web --on {on} --yes"), &["have parted"]);
    }
    assert!(succeeds(&lab, "bob", "palisade service delete db 2>&1").contains("alice: skipped"));
    succeeds(&lab, "bob", "palisade cluster destroy palisade --yes");
    assert_eq!(succeeds(&lab, "alice", configuration), before);
    fails(&lab, "alice", "palisade node add frank", &["have parted"]);
    assert!(!succeeds(&lab, "alice", "palisade manager status").contains("bob"));
    healthy(&lab, "erin");
}

#[test]
fn servers_without_a_cluster_are_added_reinstalled_and_removed() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    for name in ["kept", "lost", "grown"] {
        create(&lab, "alice", name, "--on alice,bob");
    }
    fails(&lab, "alice", "palisade node remove bob --force", &["needs at least two nodes"]);
    succeeds(&lab, "alice", "palisade node add charlie");
    succeeds(
        &lab,
        "charlie",
        "grep 'quorum majority' /etc/drbd.d/kept.res && systemctl is-enabled palisade@kept.target",
    );
    healthy(&lab, "alice");
    fails(&lab, "alice", "palisade node replace bob charlie", &["charlie is already a node of 'kept'"]);
    fails(&lab, "alice", "palisade node replace nobody dave", &["nobody is not a node of any volume"]);

    succeeds(&lab, "bob", "palisade drbdadm down grown");
    fails(
        &lab,
        "alice",
        "palisade volume grow grown 64M",
        &["run 'ssh bob palisade drbdadm up grown' first"],
    );

    let secret = "grep shared-secret /etc/drbd.d/kept.res";
    let before = succeeds(&lab, "alice", secret);
    succeeds(
        &lab,
        "bob",
        &format!("rm /var/lib/volumes/lost && echo mine >/var/lib/volumes/lost && {REINSTALL}"),
    );
    lab.power_cut("bob").unwrap();
    succeeds(&lab, "alice", "palisade volume grow grown 64M");
    power_on(&lab, "bob");
    shows(
        &lab,
        "alice",
        "echo new | tee /dev/drbd100 /dev/drbd101 >/dev/null && sync && echo written",
        "written",
    );
    fails(
        &lab,
        "alice",
        "palisade node replace bob",
        &["bob: /var/lib/volumes/lost already exists", "bob: /var/lib/volumes/grown is too small"],
    );
    succeeds(&lab, "bob", "rm /var/lib/volumes/grown");
    assert_eq!(succeeds(&lab, "bob", "cat /var/lib/volumes/lost && rm /var/lib/volumes/lost"), "mine\n");
    succeeds(&lab, "alice", "palisade node replace bob");
    healthy(&lab, "bob");
    assert_eq!(succeeds(&lab, "bob", "head -qc 4 /var/lib/volumes/kept /var/lib/volumes/lost"), "new\nnew\n");
    assert_ne!(succeeds(&lab, "bob", secret), before);

    fails(&lab, "alice", "palisade node remove bob", &["only one copy of 'kept'"]);
    succeeds(&lab, "alice", "palisade node add dave --volumes kept");
    let removed = succeeds(&lab, "alice", "palisade node remove bob");
    assert!(
        removed.contains("kept: removed from bob") && removed.contains("lost: moved from bob to dave"),
        "{removed}"
    );
    assert_eq!(shell(&lab, "bob", "ls /var/lib/volumes; ls /etc/drbd.d").out, "");
    assert_eq!(healthy(&lab, "dave")["nodes"].as_array().unwrap().len(), 3);
    fails(&lab, "bob", "palisade node add bob --all-volumes", &["no cluster and no volumes"]);
    let delete = "palisade volume delete kept --on alice,charlie,dave --yes";
    fails(&lab, "bob", delete, &["have parted, because bob was removed", "nothing was changed"]);
    succeeds(&lab, "bob", "systemctl mask --runtime --now palisade-manager");
    fails(&lab, "bob", delete, &["cannot tell whether the group of alice has removed this node"]);
    succeeds(&lab, "bob", "systemctl unmask --runtime palisade-manager && systemctl start palisade-manager");

    // Its old cluster still lists dave, which is in another one.
    for (node, names) in [("bob", ["bob", "dave"]), ("dave", ["dave", "alice"])] {
        let nodes = names.map(|name| format!("node {{\nname: {name}\nring0_addr: {name}\n}}\n")).concat();
        let conf = format!("totem {{\ncluster_name: {node}\n}}\nnodelist {{\n{nodes}}}\n");
        succeeds(&lab, node, &format!("echo '{conf}' >/etc/corosync/corosync.conf"));
    }
    let seen = shell(&lab, "bob", "palisade status").out;
    assert!(seen.contains("dave: has left this cluster") && !seen.contains("kept"), "{seen}");
    fails(&lab, "bob", "palisade upgrade", &["dave: has left this cluster"]);
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn members_of_a_cluster_are_reinstalled_and_retired() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(&lab, "alice", "palisade service create disk --nbd --size 32M --on alice,bob --ip 10.43.70.100");
    let io =
        |command: &str| format!("qemu-io -f raw -c '{command} -P 7 0 64k' -c flush nbd://10.43.70.100/disk");
    succeeds(&lab, "alice", &io("write"));
    healthy(&lab, "alice");
    succeeds(&lab, "bob", &format!("rm /var/lib/volumes/disk; {REINSTALL}"));
    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "crm_mon -1", "OFFLINE: [ bob ]");
    power_on(&lab, "bob");
    succeeds(&lab, "alice", "palisade node replace bob");
    healthy(&lab, "bob");

    let replace = "palisade node replace bob dave";
    succeeds(&lab, "alice", "palisade service move disk bob && ssh dave systemctl mask --runtime corosync");
    fails(&lab, "alice", replace, &["dave: "]);
    shows(&lab, "charlie", "palisade status", &format!("repeat '{replace}'"));
    succeeds(&lab, "alice", &format!("ssh dave systemctl unmask --runtime corosync && {replace}"));
    assert_eq!(
        shell(&lab, "bob", "ls /var/lib/volumes /etc/drbd.d/* /etc/corosync/corosync.conf | grep -v :").out,
        ""
    );
    // The volume would keep two of its three nodes, but the cluster only two of four.
    succeeds(&lab, "alice", "palisade node add bob && palisade node maintenance bob on");
    fails(&lab, "alice", "palisade node maintenance charlie on", &["would lose quorum", "maintenance: bob"]);
    succeeds(&lab, "alice", "palisade node maintenance bob off && palisade node remove charlie");
    healthy(&lab, "bob");
    succeeds(&lab, "alice", &format!("palisade service move disk dave && {}", io("read")));

    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "crm_mon -1", "OFFLINE: [ bob ]");
    succeeds(&lab, "alice", "palisade service delete disk");
    power_on(&lab, "bob");
    shows(
        &lab,
        "bob",
        "systemctl is-enabled palisade@disk.target; grep -c 'palisade service' /etc/drbd.d/disk.res",
        "enabled\n0",
    );
    healthy(&lab, "bob");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn an_interrupted_move_takes_its_service_off_the_node_that_leaves() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(&lab, "alice", "palisade node add dave");
    succeeds(&lab, "alice", "palisade service create disk --nbd --size 32M --on alice,bob --ip 10.43.70.100");
    let io =
        |command: &str| format!("qemu-io -f raw -c '{command} -P 7 0 64k' -c flush nbd://10.43.70.100/disk");
    succeeds(&lab, "alice", &format!("{} && palisade service move disk bob", io("write")));
    let command = "palisade volume move disk bob dave";
    fails(&lab, "alice", command, &["is in use", "palisade service move disk"]);
    succeeds(&lab, "alice", "palisade service move disk alice");

    // It keeps the move waiting for the resync.
    let handler = "common { handlers { before-resync-target \"test -e /root/resync || exit 3\"; } }";
    succeeds(&lab, "dave", &format!("mkdir -p /etc/drbd.d && echo '{handler}' >/etc/drbd.d/a.res"));
    let mut running = lab.begin("alice", &["sh", "-c", command]).unwrap();
    shows(&lab, "dave", "palisade drbdadm status disk", "Inconsistent");
    let job = job_of(&lab, "charlie", "volume move");
    lab.power_cut("alice").unwrap();
    running.wait().unwrap();
    shows(&lab, "bob", "palisade drbdadm role disk", "Primary");
    power_on(&lab, "alice");
    succeeds(&lab, "dave", "touch /root/resync && palisade drbdadm adjust disk");
    succeeds(&lab, "charlie", &format!("palisade job wait {job}"));
    succeeds(&lab, "bob", "test ! -e /etc/drbd.d/disk.res && test ! -e /var/lib/volumes/disk");
    shows(&lab, "charlie", &format!("palisade job show {job}"), "moved from bob to alice");
    healthy(&lab, "alice");
    succeeds(&lab, "alice", &io("read"));
}

#[test]
fn an_upgrade_takes_one_node_at_a_time_and_stops_at_a_problem() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let install = |line: &str| NODES[..3].iter().for_each(|node| drop(succeeds(&lab, node, line)));
    install("systemctl set-environment PALISADE_DEVICE_WAIT=0");
    // The lab binds the programs, and a package manager replaces files.
    install(
        "cp /usr/sbin/palisaded /root/engine && umount /usr/sbin/palisaded && ln -f /root/engine /usr/sbin/palisaded",
    );
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(&lab, "alice", "palisade service create disk --nbd --size 32M --on alice,bob --ip 10.43.70.100");
    create(&lab, "alice", "web", "--on alice,bob --tiebreaker charlie --mkfs ext4 --mount /srv/web");
    let load = Load::start(&lab, "alice", "echo $n | dd of=/srv/web/count conv=fsync status=none");
    healthy(&lab, "alice");
    install("rm /usr/sbin/palisaded && ln /root/engine /usr/sbin/palisaded");
    assert!(succeeds(&lab, "bob", "palisade status").contains("run 'palisade upgrade'"));

    // No engine is stopped if its successor could not continue.
    for (damage, repair, cause) in [
        (
            "echo 'read-lease = false' >/etc/palisade/palisade.toml",
            "rm /etc/palisade/palisade.toml",
            "palisade.toml",
        ),
        (
            "mv /var/lib/volumes/web /var/lib/volumes/x",
            "mv /var/lib/volumes/x /var/lib/volumes/web",
            "no longer at",
        ),
        ("palisade drbdadm suspend-io web", "palisade drbdadm resume-io web", "is suspended"),
        ("palisade drbdadm pause-sync web:alice", "palisade drbdadm resume-sync web:alice", "is paused"),
    ] {
        succeeds(&lab, "bob", damage);
        fails(&lab, "alice", "palisade upgrade --dry-run", &["bob: cannot upgrade", cause]);
        fails(&lab, "bob", "palisade upgrade engine web", &["not upgraded", cause]);
        succeeds(&lab, "bob", repair);
    }
    succeeds(&lab, "bob", "echo 'roster = fals' >/etc/palisade/palisade.toml");
    fails(&lab, "alice", "palisade status >&2", &["bob: palisade.toml is invalid"]);
    fails(&lab, "bob", "palisade explain web >&2", &["palisade.toml is invalid"]);
    succeeds(&lab, "bob", "rm /etc/palisade/palisade.toml && palisade drbdadm disconnect web:charlie");
    let job = |verb| format!("palisade job {verb} {}", job_of(&lab, "bob", "upgrade"));
    kill_at(&lab, "bob", "palisade upgrade", "waiting: 'web' is");
    shows(&lab, "alice", &job("show --json"), "\"attempt\": 2");
    succeeds(&lab, "alice", &job("cancel"));
    // The removal of this file stands in for a reboot.
    kill_at(&lab, "bob", "palisade upgrade", "waiting: 'web' is");
    succeeds(&lab, "bob", "rm /run/palisade/upgrade-begun");
    shows(&lab, "alice", &job("show"), "has rebooted during the upgrade");
    kill_at(&lab, "bob", "palisade upgrade", "waiting: 'web' is");
    succeeds(&lab, "bob", "install /bin/false /usr/sbin/palisaded && palisade drbdadm connect web:charlie");
    succeeds(&lab, "alice", &format!("! {}", job("wait")));
    let failed = succeeds(&lab, "alice", &job("show --json"));
    assert!(
        failed.contains("bob: the installed engine does not run") && failed.contains("\"attempt\": 2"),
        "{failed}"
    );
    succeeds(&lab, "bob", "ln -f /root/engine /usr/sbin/palisaded");

    // These devices do not outlive their engines. A probe of the tiebreaker's device is no use of it.
    succeeds(&lab, "charlie", "exec 3</dev/drbd/by-res/web/0; sleep 8 >/dev/null 2>&1 &");
    fails(&lab, "bob", "palisade upgrade", &["alice: 'web' is in use", "stopped at alice"]);
    assert_eq!(load.finish().1, "");
    succeeds(&lab, "alice", "umount /srv/web");
    shows(&lab, "alice", "palisade drbdadm role web", "Secondary");
    // The maintenance ends a moment after this line, so the kill has to come from within the node.
    succeeds(
        &lab,
        "bob",
        "sh -c 'echo $$; PALISADE_RESUME=no exec palisade upgrade' | \
         { read -r pid; grep -q ': in maintenance' && kill -KILL $pid; }",
    );
    shows(&lab, "charlie", "palisade explain disk", "is in maintenance for an upgrade");
    shows(&lab, "charlie", "palisade status", "In maintenance for an upgrade");
    shows(&lab, "bob", "palisade upgrade --dry-run 2>&1", ": to take out of maintenance");
    assert!(succeeds(&lab, "bob", "palisade upgrade").contains("All nodes run version"));
    let status = healthy(&lab, "bob");
    assert!(
        status["nodes"].as_array().unwrap().iter().all(|node| node["old-engines"] == serde_json::json!([])),
        "{status}"
    );
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn pacemaker_does_not_notice_an_upgrade_or_a_crash_of_an_engine() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(
        &lab,
        "alice",
        "palisade service create db --postgresql --size 200M --on alice,bob --ip 10.43.70.100",
    );
    succeeds(&lab, "alice", "palisade service move db alice");
    let load = Load::start(&lab, "alice", "echo $n | dd of=/srv/db/count conv=fsync status=none");
    let pid = || succeeds(&lab, "alice", "head -1 /srv/db/postgresql/postmaster.pid");
    let before = pid();
    fails(&lab, "alice", "palisade upgrade engine db --program /bin/true", &["is not an engine"]);
    for node in ["alice", "alice", "bob", "charlie"].repeat(8) {
        shows(&lab, "alice", "palisade drbdadm status db | grep -cE 'disk:(UpToDate|Diskless)'", "3");
        shows(&lab, node, "palisade upgrade engine db", "upgraded from");
    }
    for node in ["alice", "bob", "alice"] {
        shows(&lab, "alice", "palisade drbdadm status db | grep -cE 'disk:(UpToDate|Diskless)'", "3");
        succeeds(&lab, node, "systemctl kill -s KILL --kill-whom main palisaded@db");
        succeeds(&lab, "alice", "echo kept | dd of=/srv/db/file conv=fsync");
        shows(&lab, node, "palisade drbdadm dstate db", "UpToDate/UpToDate");
    }
    assert_eq!((pid(), load.finish().1), (before, String::new()));
    assert!(!succeeds(&lab, "bob", "crm_mon -1f").contains("fail-count"));

    // If no engine returns, the agent ends the device's wait, and Pacemaker recovers the service.
    let drop_in = "/run/systemd/system/palisaded@db.service.d";
    succeeds(
        &lab,
        "alice",
        &format!(
            "mkdir -p {drop_in} && printf '[Service]\\nRestart=no\\n' > {drop_in}/test.conf && systemctl daemon-reload"
        ),
    );
    succeeds(&lab, "alice", "systemctl kill -s KILL --kill-whom main palisaded@db");
    shows(&lab, "bob", "crm_mon -1f", "fail-count");
    succeeds(&lab, "bob", "crm_resource --wait && crm_resource --cleanup && crm_resource --wait");
    shows(&lab, "alice", "palisade service move db alice && cat /srv/db/file", "kept");

    // systemd recovers a volume that is not Pacemaker's, unless the guard has died too.
    create(&lab, "alice", "web", "--on alice,bob --tiebreaker charlie --mkfs ext4 --mount /srv/web");
    let kill = "systemctl kill -s KILL palisaded@web";
    succeeds(
        &lab,
        "alice",
        &format!("{kill} --kill-whom main && echo kept | dd of=/srv/web/file conv=fsync"),
    );
    succeeds(&lab, "alice", &format!("systemctl start palisaded@web && {kill}"));
    shows(&lab, "alice", "palisade explain web | cat", "was lost and recreated");

    // An engine that hangs stops its own service, and hides no other volume.
    succeeds(
        &lab,
        "alice",
        "crm_attribute -n maintenance-mode -v true && systemctl kill -s STOP --kill-whom main palisaded@db",
    );
    let said = succeeds(
        &lab,
        "alice",
        "palisade status & palisade volume list | sed 's/^/listed /' & palisade doctor; wait",
    );
    assert!(
        said.contains("db is unavailable")
            && said.contains("listed web")
            && !said.contains("resource is down"),
        "{said}"
    );
}
