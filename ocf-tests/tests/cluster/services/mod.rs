//! `palisade service` and `palisade node maintenance`.

#![allow(clippy::unwrap_used)]

mod operation;
mod settings;

use crate::servers::{
    create_cluster, fails, healthy, interrupt, plans, power_on, shell, shows, some_servers, succeeds,
};
use palisade_ocf_tests::cib::meaning;
use palisade_ocf_tests::{Lab, Turn};

const NODES: [&str; 3] = ["alice", "bob", "charlie"];
const NEW: &str = "--size 200M --on alice,bob";

const APP: &str = "[Service]\nExecStartPre=sh -c 'hostname >> /srv/app/starts'\nExecStart=sleep infinity\n";

fn cluster() -> Lab {
    let lab = some_servers(3);
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    lab
}

fn on_replicas(lab: &Lab, line: &str) {
    ["alice", "bob"].iter().for_each(|node| drop(succeeds(lab, node, line)));
}

#[track_caller]
fn assert_nothing_is_left(lab: &Lab) {
    let left = "ls /etc/drbd.d/*.res /var/lib/volumes/* /var/lib/palisade/*/*.json /etc/systemd/system/*/palisade@* \
                /etc/systemd/system/*/palisade-volume.conf; \
                pidof palisaded; cibadmin -Q -o configuration | grep -E 'drbd|service_|link'";
    for node in NODES {
        assert_eq!(shell(lab, node, left).out, "", "{node}");
    }
}

#[test]
fn a_service_is_created_whole_or_not_at_all() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    succeeds(&lab, "bob", "mkdir -p /srv/full && echo mine > /srv/full/file");
    let reasons = [
        "nobody: ssh:",
        "nobody: is not a node of the cluster",
        "alice: unit missing.service does not exist",
        "bob: /srv/full is not empty",
        "10.43.70.13 is in use by the host",
        "alice: not enough space",
    ];
    let bad = "--unit missing --mount /srv/full --size 900T --on alice,bob,nobody --ip 10.43.70.13/24";
    fails(&lab, "alice", &format!("palisade service create app {bad}"), &reasons);
    succeeds(&lab, "bob", "usermod -u 4711 postgres");
    let db = format!("palisade service create db --postgresql {NEW} --ip 192.0.2.1 --agents packaged");
    succeeds(&lab, "bob", "mv /usr/lib/ocf/resource.d/heartbeat/pgsql /root");
    let reasons =
        ["user postgres is", "4711", "192.0.2.1 is not in any of its networks", "heartbeat: pgsql; install"];
    fails(&lab, "alice", &db, &reasons);
    succeeds(&lab, "bob", "mv /root/pgsql /usr/lib/ocf/resource.d/heartbeat");
    assert_nothing_is_left(&lab);

    for node in ["alice", "bob"] {
        lab.write(node, "/etc/systemd/system/app.service", APP).unwrap();
        lab.write(node, "/etc/systemd/system/broken.service", &APP.replace("hostname", "false")).unwrap();
    }
    on_replicas(&lab, "systemctl daemon-reload");
    let broken = format!("palisade service create app --unit broken.service --mount /srv/app {NEW}");
    fails(
        &lab,
        "alice",
        &broken,
        &["start of unit_app failed", "The last log lines of 'app'", "rolled back"],
    );
    assert_nothing_is_left(&lab);

    let create = format!("palisade service create app --unit app --mount /srv/app {NEW} --ip 10.43.70.100");
    lab.write("bob", "/etc/systemd/system/app.socket", "[Socket]\nListenStream=8000\n").unwrap();
    succeeds(&lab, "bob", "systemctl start app.socket");
    fails(&lab, "alice", &create, &["bob: app.socket is running or enabled"]);
    succeeds(&lab, "bob", "systemctl stop app.socket");
    assert!(
        succeeds(&lab, "alice", &format!("{create} --dry-run"))
            .contains("primitive unit_app ocf:palisade:systemd")
    );
    assert_nothing_is_left(&lab);
    for step in ["creating disks", "connecting the nodes", "preparing the file system", "handing the volume"]
    {
        interrupt(&lab, "alice", &create, step);
    }
    shows(&lab, "bob", "palisade explain", "palisade service create app --unit=app --size=200M");
    fails(&lab, "bob", &broken, &["another command for 'app' was interrupted"]);
    assert!(succeeds(&lab, "charlie", &create).contains("app: running on"));
    assert!(succeeds(&lab, "alice", &create).contains("nothing was changed"));
    let differences = ["--unit is app, not broken", "--ip is 10.43.70.100, not none", "--size is 200 MiB"];
    fails(&lab, "alice", &broken.replace("200M", "300M"), &differences);
    let twin = format!("palisade service create twin --unit app --mount /srv/app/in {NEW} --ip 10.43.70.100");
    fails(&lab, "alice", &twin, &["uses this address", "uses this mount point", "uses this unit"]);
    fails(&lab, "alice", "palisade volume delete app --yes", &["belongs to a service"]);

    succeeds(&lab, "charlie", "palisade service move app alice && palisade service move app");
    // Nothing starts the unit on the standby, even if an earlier release has created the service.
    let stays_down = "systemctl start app && ! systemctl is-active app && ! ls /srv/app/starts";
    succeeds(&lab, "alice", stays_down);
    succeeds(&lab, "alice", "rm -r /etc/systemd/system/app.service.d && systemctl daemon-reload");
    succeeds(&lab, "alice", &format!("palisade service record-failures && {stays_down}"));
    // A process of the unit has a file open on the node's own disk.
    let join = "echo $$ >/sys/fs/cgroup$(systemctl show --value -p ControlGroup app)/cgroup.procs";
    succeeds(&lab, "bob", &format!("{join}; sleep 600 3<>/var/lib/orders </dev/null >/dev/null 2>&1 &"));
    shows(&lab, "charlie", "palisade status | grep ^CRITICAL", "writes to /var/lib/orders");
    succeeds(&lab, "bob", "rm /var/lib/orders");
    plans(&lab, "charlie", "palisade service move app", "app: would move from bob to alice");
    plans(&lab, "charlie", "palisade node maintenance bob on", "app: would move to another node");
    fails(&lab, "charlie", "palisade service move app charlie", &["only on alice and bob"]);
    assert!(succeeds(&lab, "alice", "palisade node maintenance bob on").contains("app: running on alice"));
    fails(&lab, "alice", "palisade node maintenance alice on", &["no other node has a current copy"]);
    fails(&lab, "alice", "palisade node maintenance charlie on", &["would not be a majority"]);
    assert!(succeeds(&lab, "alice", "palisade service list").contains("alice,(bob)"));
    succeeds(&lab, "bob", "mv /var/lib/volumes/app /root/disk");
    fails(&lab, "alice", "palisade node maintenance bob off", &["bob: start of drbd_app failed"]);
    succeeds(&lab, "bob", "mv /root/disk /var/lib/volumes/app");
    succeeds(&lab, "alice", "palisade node maintenance bob off");
    assert_eq!(succeeds(&lab, "bob", "palisade drbdadm dstate app | cut -d/ -f1"), "UpToDate\n");
    succeeds(
        &lab,
        "bob",
        "palisade service stop app && palisade service list --json | grep '\"state\": \"stopped\"'",
    );
    succeeds(&lab, "bob", "palisade node maintenance bob on && palisade node maintenance alice on");
    fails(&lab, "bob", "palisade service start app", &["offline or in maintenance"]);
    fails(&lab, "bob", "palisade node maintenance bob off", &["not fully redundant: alice"]);
    succeeds(&lab, "bob", "palisade node maintenance alice off && palisade service start app");

    // What pcs and crmsh attach to it is theirs.
    succeeds(
        &lab,
        "bob",
        "pcs resource create mine ocf:pacemaker:Dummy --disabled && pcs resource group add service_app mine",
    );
    succeeds(&lab, "bob", "crm configure location preferred service_app 5: alice");
    fails(
        &lab,
        "alice",
        "palisade service delete app",
        &["resource 'mine' was added", "constraint 'preferred'"],
    );
    succeeds(&lab, "bob", "pcs resource delete mine && crm configure delete preferred");
    fails(&lab, "alice", "palisade service delete app --delete-volume db", &["nothing was removed"]);
    plans(&lab, "alice", "palisade service delete app --delete-volume app", "deleted with all its data");
    interrupt(&lab, "alice", "palisade service delete app", "stopping app");
    succeeds(
        &lab,
        "alice",
        "palisade service delete app && ! palisade drbdadm cstate app | grep -v Connected",
    );
    succeeds(
        &lab,
        "alice",
        "! grep 'palisade service' /etc/drbd.d/app.res && systemctl is-enabled palisade@app.target",
    );
    shows(&lab, "alice", "mount /dev/drbd100 /mnt && echo mounted", "mounted");
    assert!(succeeds(&lab, "alice", "cat /mnt/starts").contains("alice\nbob\nalice\n"));

    // A volume with data is used as it is, and survives a rollback.
    succeeds(&lab, "alice", "mkdir /mnt/postgresql && echo mine > /mnt/postgresql/file");
    succeeds(&lab, "bob", "usermod -u $(ssh alice id -u postgres | tail -1) postgres");
    let existing = "palisade service create app --postgresql --ip 10.43.70.100";
    fails(&lab, "alice", existing, &["alice: 'app' is in use"]);
    let begun = r#"{"name": "app", "command": "", "nodes": ["alice", "bob", "charlie"], "is_guest": false}"#;
    lab.write("alice", "/var/lib/palisade/services/app.json", begun).unwrap();
    fails(&lab, "alice", "palisade service delete app --delete-volume app", &["alice: 'app' is in use"]);
    succeeds(&lab, "alice", "rm /var/lib/palisade/services/app.json; ssh bob test -e /var/lib/volumes/app");
    fails(&lab, "alice", &format!("{existing} {NEW}"), &["volume 'app' already exists"]);
    succeeds(&lab, "alice", "umount /mnt && palisade drbdadm secondary app");
    fails(&lab, "alice", existing, &["'postgresql' on the volume has data", "The volume 'app' is kept"]);
    // A copy of Debian's instance, whose configuration still names the original.
    let copy = "palisade drbdadm primary app && mount /dev/drbd100 /mnt && cd /etc/postgresql/*/main && \
        cp -a postgresql.conf conf.d /var/lib/postgresql/*/main/PG_VERSION /mnt/postgresql && \
        chown postgres /mnt/postgresql && umount /mnt && palisade drbdadm secondary app";
    succeeds(&lab, "alice", copy);
    fails(&lab, "alice", existing, &["data_directory (/var/lib/postgresql/", "hba_file (/etc/", "is kept"]);
    on_replicas(&lab, "! pgrep -x postgres && ! findmnt /srv/app");
    let node = succeeds(
        &lab,
        "alice",
        "palisade service create app --unit app --mount /srv/app | sed -n 's/.*running on \\([a-z]*\\).*/\\1/p'",
    );
    assert_eq!(succeeds(&lab, node.trim(), "cat /srv/app/postgresql/file"), "mine\n");
    succeeds(&lab, "alice", "palisade service delete app --delete-volume app");
    assert_nothing_is_left(&lab);
    assert_eq!(succeeds(&lab, "bob", "cat /srv/full/file"), "mine\n");
}

/// A `qemu-io` on charlie that stays connected, has no cache, and flushes only on request.
struct BlockClient<'l> {
    lab: &'l Lab,
    name: &'l str,
}

impl<'l> BlockClient<'l> {
    fn connect(lab: &'l Lab, name: &'l str, image: &str) -> Self {
        let client = format!("qemu-io -t none {image} <>/root/{name}.in >>/root/{name}.out 2>&1");
        succeeds(lab, "charlie", &format!("mkfifo /root/{name}.in && systemd-run sh -c '{client}'"));
        shows(lab, "charlie", &format!("cat /root/{name}.out"), "qemu-io>");
        Self { lab, name }
    }

    #[track_caller]
    fn run(&self, command: &str) {
        let Self { lab, name } = self;
        let output = format!("cat /root/{name}.out");
        succeeds(lab, "charlie", &format!(": >/root/{name}.out; echo '{command}' >/root/{name}.in"));
        shows(lab, "charlie", &output, "qemu-io>");
        let printed = succeeds(lab, "charlie", &output);
        let is_done = command == "flush" || printed.contains("ops/sec");
        assert!(is_done && !printed.contains("verification failed"), "{name}: {command}: {printed}");
    }
}

#[test]
fn block_exports_keep_writes_that_are_flushed_only_after_a_power_cut() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    on_replicas(&lab, "systemctl enable --now tgt");
    // As on 4Kn disks. The clients write single 512-byte sectors.
    let small = "--size 16M --on alice,bob";
    succeeds(&lab, "alice", &format!("palisade volume create san {small} --tiebreaker charlie"));
    on_replicas(&lab, "palisade drbdadm down san");
    for node in NODES {
        succeeds(
            &lab,
            node,
            "sed -i '1i common { disk { block-size 4096; } }' /etc/drbd.conf; palisade drbdadm adjust san",
        );
    }
    healthy(&lab, "alice");
    succeeds(&lab, "alice", "palisade service create san --iscsi=tgt --ip 10.43.70.101");
    succeeds(&lab, "alice", &format!("palisade service create disk --nbd {small} --ip 10.43.70.102"));
    let twin = format!("palisade service create SAN --iscsi=tgt {small} --ip 10.43.70.103");
    fails(&lab, "alice", &twin, &["already uses this iSCSI name"]);
    succeeds(&lab, "alice", "palisade service move san alice && palisade service move disk alice");
    assert_eq!(succeeds(&lab, "alice", "blockdev --getss /dev/drbd/by-res/san/0"), "4096\n");
    let target = "tgtadm --mode target --op show";
    succeeds(
        &lab,
        "alice",
        &format!("{target} | grep 'flags: sync' && {target} | grep -E 'ID: [0-9a-f]{{16}}'"),
    );

    succeeds(&lab, "bob", "systemctl stop tgt");
    shows(&lab, "charlie", "palisade status", "bob: san: tgtd is not running");
    succeeds(&lab, "charlie", "! palisade status | grep '^san .*any node'");
    succeeds(&lab, "bob", "systemctl start tgt");

    // As release 0.2 created it.
    let added = "//nvpair[@name='tgt_bsoflags' or @name='scsi_id' or @name='scsi_sn']";
    succeeds(
        &lab,
        "alice",
        r#"cibadmin --modify --xml-text '<primitive id="target_san" provider="heartbeat"/>'"#,
    );
    succeeds(
        &lab,
        "alice",
        &format!("cibadmin --delete-all --force --xpath \"{added}\" && crm_resource --wait"),
    );
    shows(&lab, "charlie", "palisade status", "san: export can lose writes");
    let nbd = "--image-opts driver=nbd,host=10.43.70.102,export=disk,reconnect-delay=300";
    let clients = [
        BlockClient::connect(&lab, "san", "-f raw iscsi://10.43.70.101/iqn.2001-04.com.example:san/1"),
        BlockClient::connect(&lab, "disk", nbd),
    ];
    let on_clients = |command| clients.iter().for_each(|client| client.run(command));
    on_clients("write -P 1 0 64k");
    succeeds(
        &lab,
        "bob",
        "palisade doctor --no-ssh | grep -oE '(crm_resource|cibadmin) .*' | sh -e && crm_resource --wait",
    );
    healthy(&lab, "charlie");
    let example = succeeds(&lab, "bob", "palisade config example iscsi-tgt --resource san --ip 10.43.70.101");
    assert!(!example.contains("scsi_id"), "{example}");

    on_clients("write -P 2 1M 512");
    lab.power_cut("alice").unwrap();
    ["flush", "read -P 1 0 64k", "read -P 2 1M 512"].into_iter().for_each(on_clients);
    assert!(succeeds(&lab, "bob", target).contains("SCSI ID: lun_san"));

    // The address of the other service stays, so this client keeps logging in.
    BlockClient::connect(&lab, "stray", "-f raw iscsi://10.43.70.102/iqn.2001-04.com.example:san/1");
    succeeds(&lab, "bob", "palisade service stop san");
    assert_eq!(succeeds(&lab, "bob", target), "");
}

/// Creates a service, writes through it, moves it, and reads.
fn keeps_its_data(lab: &Lab, kind: &str, write: (&str, &str), read: &str) {
    succeeds(lab, "alice", &format!("palisade service create one {kind} --size 300M --on alice,bob"));
    succeeds(lab, "alice", "palisade service move one alice");
    succeeds(lab, write.0, write.1);
    succeeds(lab, "alice", "palisade service move one bob");
    succeeds(lab, "charlie", read);
    succeeds(lab, "alice", "palisade service delete one --delete-volume one");
    assert_nothing_is_left(lab);
}

#[test]
#[ignore = "needs MariaDB: see ocf-tests/tiers.toml"]
fn all_state_of_mariadb_is_on_the_volume_or_reported() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    let create =
        format!("palisade service create db --mariadb {NEW} --ip 10.43.70.100").replace("200M", "300M");
    let configure = |option: &str| {
        on_replicas(&lab, &format!("printf '[mysqld]\\n{option}\\n' >/etc/mysql/mariadb.conf.d/90.cnf"));
    };
    configure("init_file=/etc/start.sql");
    fails(&lab, "alice", &create, &["init_file (/etc/start.sql) is not on this volume", "rolled back"]);
    assert_nothing_is_left(&lab);
    on_replicas(&lab, "install -do mysql /var/log/mysql");
    configure("log_bin=/var/log/mysql/binary\\ninnodb_log_group_home_dir=/var/log/mysql");
    succeeds(&lab, "alice", &format!("{create} && ls /var/log/mysql | (! grep .)"));
    succeeds(&lab, "alice", "palisade service move db alice && install -do mysql /var/lib/out");
    let sql = |statement: &str| {
        succeeds(&lab, "alice", &format!("mariadb --socket /run/mysqld_db/mysqld.sock -e \"{statement}\""))
    };
    assert!(sql("select @@log_bin_basename, @@sync_binlog").contains("/srv/db/mysql/binary\t1"));
    sql("create database shop");
    for engine in ["InnoDB", "MyISAM"] {
        healthy(&lab, "bob");
        sql(&format!("create table shop.t (n int) engine = {engine} data directory = '/var/lib/out'"));
        shows(&lab, "bob", "palisade explain db", "points to /var/lib/out");
        sql("drop table shop.t");
    }

    // As release 0.3.0 created it.
    configure("log_bin=/var/log/mysql/binary");
    succeeds(
        &lab,
        "alice",
        "crm_resource -r mariadb_db -d config && crm_resource --wait && rm /srv/db/my.cnf",
    );
    let critical = "palisade status --timeout 30 | grep ^CRITICAL";
    shows(
        &lab,
        "bob",
        critical,
        "(/var/log/mysql/binary) is not on this volume; run 'palisade service convert db'",
    );
    let pid = || succeeds(&lab, "alice", "crm_resource --wait && pidof mariadbd");
    let before = pid();
    succeeds(&lab, "bob", "palisade service convert db");
    assert_eq!(pid(), before);
    shows(&lab, "bob", critical, "change it in /srv/db/my.cnf");
    succeeds(&lab, "alice", "echo log_bin=binary >>/srv/db/my.cnf");
    shows(&lab, "bob", critical, "sync_binlog is not 1");
    // The running server still has the old log.
    succeeds(&lab, "alice", "echo sync_binlog=1 >>/srv/db/my.cnf");
    shows(&lab, "bob", critical, "writes to /var/log/mysql/binary");
    succeeds(&lab, "bob", "palisade service restart db");
    healthy(&lab, "bob");
}

/// NFS and LIO need a kernel of their own: `ocf-tests/vmlab/test-exports`.
#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn the_other_kinds_run_and_move() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    let sql =
        "create user client identified by 'x'; grant all on *.* to client; create table mysql.t as select 7";
    let write = format!("mariadb --socket /run/mysqld_one/mysqld.sock -e \"{sql}\"");
    let read = "mariadb -h 10.43.70.100 -u client -px -Ne 'select * from mysql.t' | grep 7";
    keeps_its_data(&lab, "--mariadb --fstype xfs --ip 10.43.70.100", ("alice", &write), read);

    fails(
        &lab,
        "alice",
        &format!("palisade service create one --iscsi=tgt {NEW} --ip 10.43.70.101"),
        &["enable --now tgt"],
    );
    on_replicas(&lab, "systemctl enable --now tgt");
    for (kind, url) in [
        ("--iscsi=tgt --ip 10.43.70.101", "iscsi://10.43.70.101/iqn.2001-04.com.example:one/1"),
        ("--nbd --ip 10.43.70.102", "nbd://10.43.70.102/one"),
    ] {
        let write = format!("qemu-io -f raw -c 'write -P 7 0 64k' -c flush {url}");
        keeps_its_data(
            &lab,
            kind,
            ("charlie", &write),
            &format!("qemu-io -f raw -c 'read -P 7 0 64k' {url}"),
        );
    }
}

/// Starts libvirt, and writes /root/vm.xml on alice.
fn define_guest(lab: &Lab) {
    // The lab's nodes may not create namespaces or cgroups for QEMU.
    let confinement = "printf 'namespaces = []\\ncgroup_controllers = []\\nsecurity_driver = \"none\"\\nmax_core = 0\\n' >> /etc/libvirt/qemu.conf";
    // libvirt refuses to migrate between two hosts with one UUID.
    let identity =
        r#"echo "host_uuid = '$(cat /proc/sys/kernel/random/uuid)'" >> /etc/libvirt/libvirtd.conf"#;
    on_replicas(lab, &format!("{confinement}; {identity}; systemctl enable --now libvirtd virtlogd.socket"));
    let guest = "<domain type='qemu'>\n<name>vm</name>\n<memory unit='MiB'>32</memory><os><type>hvm</type></os><devices>\
        <disk type='block'><driver type='raw' cache='none'/><source dev='/dev/drbd/by-res/vm/0'/><target dev='vda'/></disk>\
        </devices></domain>";
    lab.write("alice", "/root/vm.xml", guest).unwrap();
}

/// The guest has no operating system, so it never obeys a shutdown, and each stop waits for its timeout.
#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_guest_boots_on_the_other_node_after_a_power_cut() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    define_guest(&lab);
    let create = format!("palisade service create vm --guest /root/vm.xml {NEW}");
    succeeds(&lab, "alice", "virsh define /root/vm.xml");
    lab.write("bob", "/etc/pacemaker/guest_vm.xml", "mine").unwrap();
    fails(
        &lab,
        "alice",
        &create,
        &["alice: libvirt already has a guest named 'vm'", "bob: /etc/pacemaker/guest_vm.xml already exists"],
    );
    succeeds(&lab, "alice", "virsh undefine vm; ssh bob rm /etc/pacemaker/guest_vm.xml");
    let (first, second) = if succeeds(&lab, "alice", &create).contains("running on alice") {
        ("alice", "bob")
    } else {
        ("bob", "alice")
    };
    assert_eq!(succeeds(&lab, first, "virsh domstate vm").trim(), "running");
    lab.power_cut(first).unwrap();
    shows(&lab, second, "virsh domstate vm", "running");

    power_on(&lab, first);
    succeeds(&lab, second, &format!("palisade node maintenance {first} off"));
    succeeds(&lab, first, "echo '<!-- mine -->' >>/etc/pacemaker/guest_vm.xml");
    succeeds(
        &lab,
        second,
        "palisade service delete vm --delete-volume vm && test ! -e /etc/pacemaker/guest_vm.xml",
    );
    succeeds(&lab, first, "grep mine /etc/pacemaker/guest_vm.xml");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn every_format_of_a_dry_run_means_the_same() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    let formats = [
        ("crmsh", "crm configure load update -"),
        ("pcs", "sh -"),
        ("xml", "cibadmin -M -c -o configuration -p"),
    ];
    let meanings = formats.map(|(format, load)| {
        let create =
            format!("palisade service create db --postgresql {NEW} --ip 10.43.70.100 --dry-run={format}");
        succeeds(
            &lab,
            "alice",
            &format!("{create} > /tmp/service; cibadmin -Q -o configuration > /tmp/before"),
        );
        succeeds(
            &lab,
            "alice",
            &format!("crm_attribute -n stop-all-resources -v true; {load} < /tmp/service"),
        );
        let meaning = meaning(&succeeds(&lab, "alice", "cibadmin -Q"));
        succeeds(&lab, "alice", "cibadmin -R -o configuration -x /tmp/before");
        meaning
    });
    assert!(meanings[0].contains("resource-discovery"), "{}", meanings[0]);
    for other in &meanings[1..] {
        assert!(meanings[0] == *other, "{}\ndiffers from\n{other}", meanings[0]);
    }
}
