//! `convert`, `drill`, `restart`, `logs`, the clients' link, and live migration.

use palisade_ocf_tests::Turn;

use super::{NEW, assert_nothing_is_left, cluster, define_guest, on_replicas};
use crate::servers::{fails, healthy, interrupt, plans, shell, shows, succeeds, until};

#[test]
fn a_database_is_converted_while_it_runs_and_then_follows_the_link() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    succeeds(
        &lab,
        "alice",
        &format!("palisade service create db --postgresql {NEW} --ip 10.43.71.100 --agents packaged"),
    );
    succeeds(
        &lab,
        "alice",
        "palisade service move db alice && crm configure location mine service_db 5: alice",
    );
    succeeds(&lab, "alice", r#"cibadmin -M -X '<op id="fs_db-stop-0s" timeout="77s"/>'"#);
    let pid = "crm_resource --wait && head -1 /srv/db/postgresql/postmaster.pid";
    let before = succeeds(&lab, "alice", pid);
    interrupt(&lab, "charlie", "palisade service convert db", "probing");
    fails(&lab, "bob", "palisade service move db", &["convert db' is running or was interrupted"]);
    assert_eq!(succeeds(&lab, "charlie", "palisade service convert --all"), "db: converted\n");
    assert_eq!(succeeds(&lab, "bob", "palisade service convert db"), "db: already converted\n");
    assert_eq!(succeeds(&lab, "alice", pid), before);
    let cib = succeeds(&lab, "alice", "cibadmin -Q -o configuration");
    assert!(
        cib.contains("77s")
            && cib.contains("\"mine\"")
            && !cib.contains("heartbeat")
            && !cib.contains("hold_"),
        "{cib}"
    );

    lab.order("link", &["--net", "repl", "--down", "alice"]).unwrap();
    shows(&lab, "charlie", "palisade service list", "running  bob");
    shows(&lab, "charlie", "pg_isready -h 10.43.71.100", "accepting");
    fails(&lab, "charlie", "palisade service drill db", &["alice has no carrier"]);
    fails(&lab, "charlie", "palisade node maintenance bob on", &["has a carrier"]);
    let before = succeeds(&lab, "bob", pid);
    lab.order("link", &["--net", "repl", "--down", "bob"]).unwrap();
    until("alice and bob to have no carrier", || {
        let shown = shell(&lab, "charlie", "palisade service show db --json").out;
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap_or_default();
        let nodes = &shown["no-carrier"];
        *nodes == serde_json::json!(["alice", "bob"]) || *nodes == serde_json::json!(["bob", "alice"])
    });
    let line = succeeds(&lab, "charlie", "palisade service show db | grep carrier");
    assert!(line.contains("alice") && line.contains("bob") && !line.contains("charlie"), "{line}");
    assert_eq!(succeeds(&lab, "bob", pid), before);
    succeeds(&lab, "alice", "crm configure delete mine && palisade service delete db --delete-volume db");
    assert_nothing_is_left(&lab);
}

#[test]
fn a_tablespace_outside_the_volume_and_a_failed_service_are_reported() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    succeeds(&lab, "alice", &format!("palisade service create db --postgresql {NEW} --ip 10.43.70.100"));
    succeeds(&lab, "alice", "palisade service move db alice && install -do postgres /srv/db/in /var/lib/out");
    let sql = |statement: &str| {
        succeeds(
            &lab,
            "alice",
            &format!("runuser -u postgres -- psql -h /run/postgresql_db -c \"{statement}\""),
        )
    };
    sql("create tablespace inside location '/srv/db/in'");
    healthy(&lab, "bob");
    // Settings that the next start would use.
    succeeds(&lab, "alice", "cd /srv/db/postgresql; cp postgresql.conf /root; cp -a pg_hba.conf /etc");
    succeeds(&lab, "alice", r#"echo "hba_file = '/etc/pg_hba.conf'" >/etc/more.conf"#);
    succeeds(&lab, "alice", r#"echo "include '/etc/more.conf'" >>/srv/db/postgresql/postgresql.conf"#);
    shows(
        &lab,
        "bob",
        "palisade status | grep ^CRITICAL",
        "hba_file (/etc/pg_hba.conf), include (/etc/more.conf)",
    );
    succeeds(&lab, "alice", "cp /root/postgresql.conf /srv/db/postgresql");
    sql("create tablespace outside location '/var/lib/out'");
    shows(&lab, "bob", "palisade status | grep ^CRITICAL", "not on this volume");
    fails(&lab, "bob", "palisade service drill db", &["would leave data behind"]);
    assert!(
        succeeds(&lab, "bob", "palisade service move db --dry-run 2>&1").contains("does not move with 'db'")
    );
    succeeds(&lab, "alice", "umask 077; echo secret >/root/password");
    let setup = "palisade backup set db --repository /root/backups --password-file /root/password --on alice";
    succeeds(&lab, "alice", setup);
    let is_partial = |command: &str| {
        let printed = shell(&lab, "alice", &format!("palisade backup {command} db 2>&1; echo exit $?")).out;
        assert!(printed.contains("is partial") && printed.ends_with("exit 3\n"), "{printed}");
    };
    // The manager's periodic check, and then a stop that no command of ours sees.
    succeeds(&lab, "alice", "palisade service record-failures && pcs resource disable service_db --wait");
    is_partial("create");
    let record =
        |verb| format!("crm_resource --resource service_db --meta --{verb}-parameter palisade-data-outside");
    succeeds(
        &lab,
        "alice",
        &format!("palisade service start db && palisade service move db alice && {}", record("delete")),
    );
    assert!(succeeds(&lab, "bob", "palisade service stop db 2>&1").contains("lack that data"));
    assert_eq!(succeeds(&lab, "bob", &record("get")), "alice\n");
    // Without that record, the previous backup counts.
    succeeds(&lab, "bob", &record("delete"));
    is_partial("create");
    is_partial("verify");
    assert_eq!(succeeds(&lab, "alice", "palisade backup list db").matches("partial").count(), 2);
    succeeds(&lab, "alice", "palisade service start db && palisade service move db alice");
    shows(&lab, "bob", "palisade explain db", "points to /var/lib/out");
    sql("drop tablespace outside");
    succeeds(&lab, "alice", "palisade backup create db");
    healthy(&lab, "bob");
    // Nothing shows what has happened since the last check.
    succeeds(&lab, "alice", "palisade service stop db && palisade backup create db");
    assert!(succeeds(&lab, "alice", "palisade backup list db").contains("unproven"));
    succeeds(&lab, "alice", "palisade service start db && palisade service move db alice");
    succeeds(&lab, "alice", "mount -t tmpfs -o uid=postgres none /srv/db/postgresql/pg_twophase");
    shows(&lab, "bob", "palisade explain db", "pg_twophase is a mount point");
    succeeds(&lab, "alice", "umount /srv/db/postgresql/pg_twophase");

    // A second volume stays behind too, unless the service mounts it. A backup lacks it either way.
    let create = "palisade volume create more --size 16M --on alice,bob --tiebreaker charlie";
    let mount = "d=/dev/drbd/by-res/more/0; mkfs.ext4 -q $d && mount $d /var/lib/out";
    succeeds(&lab, "alice", &format!("{create} && {mount} && install -do postgres /var/lib/out/space"));
    sql("create tablespace more location '/var/lib/out/space'");
    shows(&lab, "bob", "palisade status | grep ^CRITICAL", "not on this volume");
    let agent = "ocf:palisade:Filesystem device=/dev/drbd/by-res/more/0 directory=/var/lib/out fstype=ext4";
    succeeds(
        &lab,
        "alice",
        &format!("pcs resource create more {agent} meta is-managed=false --group service_db"),
    );
    shows(
        &lab,
        "bob",
        "palisade explain db >/root/out; grep -q 'points to' /root/out || cat /root/out",
        "db: ",
    );
    is_partial("create");
    shows(&lab, "alice", "palisade backup verify db 2>&1", "the last one without a known flaw is backup");
    sql("drop tablespace more");
    succeeds(&lab, "alice", "pcs resource delete more --force && palisade backup create db");
    healthy(&lab, "bob");

    let finding = "palisade doctor --no-ssh --record >/dev/null; palisade monitor metrics --once | grep 'area=\"service\"'";
    assert_eq!(shell(&lab, "charlie", finding).out, "");
    succeeds(
        &lab,
        "alice",
        "cd /srv/db/postgresql && echo broken >>postgresql.conf && kill -9 $(head -1 postmaster.pid)",
    );
    shows(&lab, "charlie", finding, "result=\"error\"");
}

#[test]
fn another_host_with_the_address_of_a_service_is_reported() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    for (node, number) in [("alice", 1), ("bob", 2)] {
        succeeds(&lab, node, &format!("ip address add fd43::{number}/64 dev eth0 nodad"));
    }
    let mac = succeeds(&lab, "charlie", "cat /sys/class/net/eth0/address");
    let is_reported =
        |name| shell(&lab, "alice", &format!("palisade explain {name}")).out.contains(mac.trim());
    for (name, address) in [("four", "10.43.70.100/24"), ("six", "fd43::100/64")] {
        let create = format!("palisade service create {name} --nbd --size 16M --on alice,bob --ip {address}");
        succeeds(
            &lab,
            "alice",
            &format!("{create} && palisade service move {name} alice && crm_resource --wait"),
        );
        assert!(!is_reported(name));
        succeeds(&lab, "charlie", &format!("ip address add {address} dev eth0 nodad"));
        shows(&lab, "bob", "palisade status", &format!("{name}: another host has its address"));
        shows(&lab, "bob", &format!("palisade explain {name}"), mac.trim());
    }
    // A network that answers for every address is no second holder.
    assert!(is_reported("six"));
    succeeds(&lab, "charlie", "ip address add fd43::1/64 dev eth0 nodad");
    assert!(!is_reported("six"));

    // Nor does a fenced node that keeps the addresses prevent their first start on the standby.
    succeeds(
        &lab,
        "charlie",
        "for a in 10.43.70.100/24 fd43::100/64 fd43::1/64; do ip address del $a dev eth0; done",
    );
    succeeds(&lab, "bob", "rm -f /run/resource-agents/palisade-IPaddr2-*/checked");
    succeeds(
        &lab,
        "alice",
        "systemctl mask --runtime --now palisade-sentinel && systemctl kill --signal=STOP corosync",
    );
    for address in ["10.43.70.100/24", "fd43::100/64"] {
        shows(&lab, "bob", "ip address show eth0", address);
        assert!(succeeds(&lab, "alice", "ip address show eth0").contains(address));
    }
    assert_eq!(succeeds(&lab, "bob", "ls /run/resource-agents/palisade-IPaddr2-*/checked | wc -l"), "2\n");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_drill_finds_a_standby_that_cannot_start_the_service() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    let unit = "[Service]\nUser=www-data\nExecStartPre=cp /etc/app.conf /srv/app\nExecStart=python3 -m http.server -d /srv/app 8000\n";
    on_replicas(
        &lab,
        &format!(
            "echo '{unit}' > /etc/systemd/system/app.service; touch /etc/app.conf; install -d -o www-data -m 750 /srv/app"
        ),
    );
    succeeds(
        &lab,
        "alice",
        &format!("palisade service create app --unit app --mount /srv/app {NEW} --ip 10.43.70.100"),
    );
    succeeds(&lab, "alice", &format!("palisade service create db --postgresql {NEW} --ip 10.43.70.101"));
    succeeds(&lab, "alice", "palisade service move app alice && palisade service move db bob");
    assert_eq!(succeeds(&lab, "alice", "stat -c '%U %a' /srv/app"), "www-data 750\n");
    let unguarded =
        "printf '[Unit]\\nConditionPathIsMountPoint=\\n' >/etc/systemd/system/app.service.d/zz.conf";
    succeeds(&lab, "bob", &format!("{unguarded} && systemctl daemon-reload && systemctl start app"));
    shows(
        &lab,
        "charlie",
        "palisade status --timeout 30 | grep ^CRITICAL",
        "bob: app: unit runs without its volume",
    );
    for (drill, from) in [("db", "bob"), ("app --connect 10.43.70.100:8000", "alice")] {
        let report = succeeds(&lab, "charlie", &format!("palisade service drill {drill} --json"));
        let report: serde_json::Value = serde_json::from_str(&report).unwrap();
        assert!(report["from"] == from && report["downtime-ms"].as_u64() > Some(100), "{report}");
    }
    shows(&lab, "charlie", "palisade status --timeout 30 | cat", "bob: app: files outside the volume");
    succeeds(&lab, "bob", "sed -i '/added by/s/all all/all web/' /srv/db/postgresql/pg_hba.conf");
    plans(&lab, "alice", "palisade service set db --allow 10.8.0.0/16", "and restart");
    let printed = succeeds(&lab, "alice", "palisade service set db --allow 10.43.70.0/24,10.9.0.0/16 2>&1");
    assert!(printed.contains("no rule for 10.9.0.0/16") && !printed.contains("for 10.43"), "{printed}");
    let log = succeeds(&lab, "charlie", "palisade service logs db -n 500");
    assert!(
        ["alice postgresql-db:", "bob postgresql-db:", "stop operation for fs_db"]
            .iter()
            .all(|text| log.contains(text)),
        "{log}"
    );

    let pid = || succeeds(&lab, "bob", "head -1 /srv/db/postgresql/postmaster.pid");
    let before = pid();
    succeeds(&lab, "bob", "mv /etc/systemd/system/app.service /etc/app.conf /root; systemctl daemon-reload");
    fails(&lab, "charlie", "palisade service drill app", &["bob: unit app.service does not exist"]);
    succeeds(&lab, "bob", "mv /root/app.service /etc/systemd/system; systemctl daemon-reload");
    fails(
        &lab,
        "charlie",
        "palisade service drill app",
        &["cannot stat '/etc/app.conf'", "'app' runs on alice"],
    );
    // The warning outlives Pacemaker's record, and ends with a start on that node.
    shows(&lab, "alice", "cibadmin -Q -o resources", "palisade-failed-start-bob");
    succeeds(&lab, "alice", "crm_resource --cleanup && crm_resource --wait");
    fails(&lab, "charlie", "palisade explain app >&2", &["may not survive", "its last start on bob failed"]);
    fails(&lab, "charlie", "palisade node maintenance alice on", &["has failed to start"]);
    succeeds(&lab, "bob", "mv /root/app.conf /etc && palisade service drill app");
    assert!(!succeeds(&lab, "charlie", "palisade service show app").contains("failed"));
    assert_eq!(pid(), before);
    assert_eq!(succeeds(&lab, "charlie", "palisade service restart db"), "db: restarted on bob\n");
    assert_ne!(pid(), before);
    succeeds(&lab, "bob", "echo hots all all all md5 >> /srv/db/postgresql/pg_hba.conf");
    fails(&lab, "charlie", "palisade service restart db", &["would not start again: pg_hba.conf, line"]);
    succeeds(&lab, "bob", "sed -i /^hots/d /srv/db/postgresql/pg_hba.conf");
    on_replicas(&lab, "chmod -x /usr/lib/postgresql/*/bin/postgres");
    fails(&lab, "charlie", "palisade explain db >&2", &["could not start here again", "would not survive"]);
    on_replicas(&lab, "chmod +x /usr/lib/postgresql/*/bin/postgres");
    interrupt(&lab, "charlie", "palisade service restart db", "stopping");
    shows(&lab, "charlie", "pg_isready -h 10.43.70.101", "no response");
    shows(&lab, "alice", "palisade explain db | cat", "if that was interrupted");
    shows(&lab, "charlie", "pg_isready -h 10.43.70.101", "accepting");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_guest_moves_without_a_restart() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    define_guest(&lab);
    succeeds(
        &lab,
        "alice",
        &format!("palisade service create vm --guest /root/vm.xml {NEW} --live-migration"),
    );
    // The greeting of these servers' shells breaks libvirt's connection.
    fails(&lab, "charlie", "palisade service move vm", &["cannot migrate 'vm' live"]);
    on_replicas(&lab, "rm /root/.bashrc");
    succeeds(&lab, "charlie", "palisade service move vm alice");
    let maintenance = "node maintenance bob on && palisade node maintenance bob off";
    for (from, to, command) in [("alice", "bob", "service move vm"), ("bob", "alice", maintenance)] {
        let disk = |node, command: &str| {
            succeeds(
                &lab,
                node,
                &format!(
                    r#"virsh qemu-monitor-command vm --hmp 'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend "{command}"'"#
                ),
            )
        };
        succeeds(&lab, "charlie", &format!("palisade {command} && crm_resource --wait"));
        assert_eq!(succeeds(&lab, to, "virsh domstate --reason vm").trim(), "running (migrated)");
        assert_eq!(succeeds(&lab, from, "palisade drbdadm role vm"), "Secondary\n");
        disk(to, &format!("write -P {} 0 4k", to.as_bytes()[0]));
        assert_eq!(succeeds(&lab, from, "head -c 1 /var/lib/volumes/vm"), to[..1]);
    }
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_guest_on_the_vhost_socket_moves_without_a_restart() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    define_guest(&lab);
    on_replicas(&lab, "rm /root/.bashrc");
    let disk =
        include_str!("../../../../docs/guests.md").split("```").nth(1).unwrap().trim_start_matches("xml");
    let guest = format!(
        "<domain type='qemu'>\n<name>vm</name>\n<memory unit='MiB'>32</memory><os><type>hvm</type></os>{disk}</domain>"
    );
    let create = format!("palisade service create vm --guest /root/vm.xml {NEW} --live-migration");
    for (right, wrong, complaint) in [("memfd", "file", "<memoryBacking>"), ("'yes'", "'no'", "<reconnect")] {
        lab.write("alice", "/root/vm.xml", &guest.replace(right, wrong)).unwrap();
        fails(&lab, "alice", &create, &[complaint]);
    }
    lab.write("alice", "/root/vm.xml", &guest).unwrap();
    let users = "/etc/palisade/guests/vm.uid";
    succeeds(&lab, "bob", &format!("mkdir /etc/palisade/guests && id -u libvirt-qemu >{users}"));
    succeeds(&lab, "alice", &format!("{create} && palisade service move vm alice"));
    succeeds(&lab, "charlie", "palisade service move vm bob && crm_resource --wait");
    assert_eq!(succeeds(&lab, "bob", "virsh domstate --reason vm").trim(), "running (migrated)");
    assert!(!succeeds(&lab, "bob", "palisade status | cat").contains("convert"));
    fails(&lab, "bob", "palisade drbdadm secondary vm", &["virtual machine"]);
    let connect = "perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(shift)->getc' /run/palisade/vm.0.vhost";
    succeeds(&lab, "alice", &format!("setpriv --reuid 4242 {connect}"));
    shows(&lab, "alice", "journalctl -u palisaded@vm", "user 4242 has no access");
    succeeds(
        &lab,
        "alice",
        &format!(
            "palisade service delete vm --delete-volume vm && ! test -e {users} && ssh bob test -e {users}.old"
        ),
    );
}
