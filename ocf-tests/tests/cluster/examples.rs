//! The files of `crm-examples/` in a live cluster: every form loads and means the same, and the services survive the
//! power cut of their node.
#![allow(clippy::unwrap_used)]

use palisade_testing::Wait;
use std::fs;

use crate::servers::shell;
use palisade_ocf_tests::cib::meaning;
use palisade_ocf_tests::{Lab, Turn, run, staged, top};

/// The endings of the forms, and how each is loaded from standard input.
const FORMS: [(&str, &str); 3] =
    [("crm", "crm configure load update -"), ("pcs", "sh -"), ("xml", "cibadmin -M -c -o configuration -p")];

/// Names of the examples, by their files.
fn examples() -> Vec<String> {
    let folder = fs::read_dir(top().join("crm-examples")).unwrap();
    let files = folder.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> =
        files.filter_map(|file| Some(file.strip_suffix(".crm")?.to_owned())).collect();
    names.sort();
    names
}

/// Loads examples in every form. Nothing is started: the agents' services are not there.
fn compare_forms(examples: &[String]) {
    let _turn = Turn::take().unwrap();
    let off = ["stonith-enabled=false", "stop-all-resources=true", "enable-startup-probes=false"];
    let options = off.map(|property| ["--property", property]).concat();
    let lab = Lab::up(1, &staged().unwrap(), &options).unwrap();
    let ask = |command: &str| lab.must_on("alice", &["sh", "-c", command]).unwrap();
    let empty = ask("cibadmin -Q -o configuration");
    for example in examples {
        let mut first = None;
        for (ending, load) in FORMS {
            let text = fs::read_to_string(top().join(format!("crm-examples/{example}.{ending}"))).unwrap();
            let ran = lab.on("alice", &["sh", "-c", load], &text).unwrap();
            assert!(ran.success, "{example}.{ending}: {}{}", ran.out, ran.err);
            ask("crm_verify -L");
            let meaning = meaning(&ask("cibadmin -Q"));
            assert!(meaning.contains("primitive"), "{example}.{ending}: {meaning}");
            match &first {
                None => first = Some(meaning),
                Some(first) => assert_eq!(*first, meaning, "{example}.{ending}"),
            }
            lab.on("alice", &["cibadmin", "-R", "-o", "configuration", "-p"], &empty).unwrap();
        }
    }
}

/// One that has a group, a clone with roles and all common constraints.
#[test]
fn the_forms_of_an_example_mean_the_same() {
    compare_forms(&["tiebreaker".to_owned()]);
}

/// pcs takes more than a second for each statement.
#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn the_forms_of_every_example_mean_the_same() {
    // pcs asks systemd for the unit, and these nodes have none. `services.rs` runs that example.
    compare_forms(&examples().into_iter().filter(|name| name != "systemd").collect::<Vec<_>>());
}

#[test]
fn libvirt_knows_every_element_of_the_virtual_machines() {
    for name in ["kvm-nbd", "kvm-iscsi"] {
        let path = top().join(format!("crm-examples/{name}.libvirt.xml"));
        // Debian 12 has libvirt 9.0, the last one without this element.
        let text = fs::read_to_string(path).unwrap();
        let known: String = text.lines().filter(|line| !line.contains("<reconnect ")).collect();
        let ran = run(&["virt-xml-validate", "-", "domain"], &known).unwrap();
        assert!(ran.success, "{name}: {}{}", ran.out, ran.err);
    }
}

/// What a client needs to try an example's service.
struct Service {
    example: &'static str,
    /// Its `drbd.conf`.
    conf: &'static str,
    /// Run on every node: what its administrator does there.
    on_every_node: &'static str,
    /// Run once where the volume is Primary, mounted at /srv/data unless the example has no file system.
    prepare: &'static str,
    /// Run by a client before the power cut, and after it.
    write: &'static str,
    read: &'static str,
    /// Runs from before the power cut until after it, as a virtual machine does, and says what it wrote.
    stays: &'static str,
}

/// Writes each second over one connection, which QEMU restores as for a virtual machine. It says so at once.
const NBD_DISK: &str = "
    for i in 1 2 3 4 5 6 7 8 9; do set -- \"$@\" -c \"write -P $i ${i}M 64k\" -c 'sleep 1000'; done
    server=file.server.type=inet,file.server.host=10.43.70.100,file.server.port=10809
    stdbuf -oL qemu-io --image-opts driver=raw,file.driver=nbd,$server,file.export=r0,file.reconnect-delay=120 \"$@\"";

const POSTGRESQL: Service = Service {
    example: "postgresql",
    conf: "two-nodes.res",
    on_every_node: "true",
    prepare: "install -d -o postgres /srv/data/postgresql
        su postgres -c '/usr/lib/postgresql/*/bin/initdb /srv/data/postgresql'
        echo 'host all all 10.43.70.0/24 trust' >> /srv/data/postgresql/pg_hba.conf",
    write: "psql -h 10.43.70.100 -U postgres -c \"create table t as select 'kept' as word\"",
    read: "psql -h 10.43.70.100 -U postgres -Atc 'select word from t'",
    stays: "true",
};

/// From 11.4 on, a client without a password rejects the self-signed certificate of the server: hence `--skip-ssl`.
const MARIADB: Service = Service {
    example: "mariadb",
    conf: "two-nodes.res",
    on_every_node: "true",
    prepare: "echo [mysqld] >/srv/data/my.cnf
        mariadb-install-db --defaults-file=/srv/data/my.cnf --user=mysql --datadir=/srv/data/mysql
        printf '%s\\n' 'flush privileges;' 'create user client;' 'grant all on *.* to client;' |
            mariadbd --bootstrap --user=mysql --datadir=/srv/data/mysql",
    write: "mariadb --skip-ssl -h 10.43.70.100 -u client -e \"create table mysql.t as select 'kept' as word\"",
    read: "mariadb --skip-ssl -h 10.43.70.100 -u client -Ne 'select word from mysql.t'",
    stays: "true",
};

const WEB: Service = Service {
    example: "web",
    conf: "two-nodes.res",
    on_every_node: "echo 'pid /run/nginx.pid; error_log /var/log/nginx/error.log; events {} http { server { listen 80; root /srv/data/www; } }' > /etc/nginx/nginx.conf",
    prepare: "mkdir /srv/data/www && echo kept > /srv/data/www/word",
    write: "true",
    read: "curl -sf http://10.43.70.100/word",
    stays: "true",
};

const NBD: Service = Service {
    example: "nbd",
    conf: "two-nodes.res",
    on_every_node: "true",
    prepare: "",
    write: "qemu-io -f raw -c 'write -P 7 0 64k' -c flush nbd://10.43.70.100/r0",
    read: "qemu-io -f raw -c 'read -P 7 0 64k' nbd://10.43.70.100/r0 | grep -q 'read 65536/65536' && echo kept",
    stays: NBD_DISK,
};

const ISCSI: Service = Service {
    example: "iscsi-tgt",
    conf: "two-nodes.res",
    on_every_node: "tgtd",
    prepare: "",
    write: "qemu-io -f raw -c 'write -P 7 0 64k' -c flush iscsi://10.43.70.100/iqn.2001-04.com.example:r0/1",
    read: "qemu-io -f raw -c 'read -P 7 0 64k' iscsi://10.43.70.100/iqn.2001-04.com.example:r0/1 |
        grep -q 'read 65536/65536' && echo kept",
    stays: "true",
};

/// A file of the file system, by a server that runs on every node.
const fn files(example: &'static str, conf: &'static str) -> Service {
    Service {
        example,
        conf,
        on_every_node: "mkdir -p /srv/data
            setsid python3 -m http.server -d /srv/data 80 > /dev/null 2>&1 < /dev/null &",
        prepare: "echo kept > /srv/data/word",
        write: "true",
        read: "curl -sf http://10.43.70.100/word",
        stays: "true",
    }
}

/// The `drbd.conf` of the examples, with the addresses and disks of the lab.
fn configuration(file: &str) -> String {
    let text = fs::read_to_string(top().join("crm-examples/conf").join(file)).unwrap();
    text.replace("10.0.0.", "10.43.71.1").replace("/dev/vg0/r0", "/dev/vdb")
}

/// Waits until a shell command in a node succeeds, and gives its output; the node may be down meanwhile.
fn wait_for(lab: &Lab, node: &str, command: &str) -> String {
    Wait::seconds(90).until_ok(&format!("'{command}' on {node}"), || {
        match lab.on(node, &["timeout", "5", "sh", "-c", command], "") {
            Ok(ran) if ran.success => Ok(ran.out),
            last => Err(std::fmt::from_fn(move |f| {
                write!(f, "{last:?}\n{}", shell(lab, node, "crm_mon -1rf").out)
            })),
        }
    })
}

/// Two nodes keep the data, charlie is a client. The power of the Primary is cut, and the client finds what it wrote.
fn survives_a_power_cut(service: &Service) {
    let _turn = Turn::take().unwrap();
    let lab = Lab::up(3, &staged().unwrap(), &["--stonith", "--disk-size", "512M"]).unwrap();
    let run = |node: &str, command: &str| lab.must_on(node, &["sh", "-ec", command]).unwrap();
    for node in ["alice", "bob", "charlie"] {
        lab.write(node, "/etc/drbd.conf", &configuration(service.conf)).unwrap();
        run(node, service.on_every_node);
    }
    let votes = configuration(service.conf).contains("on charlie");
    let hosts = if votes { &["alice", "bob", "charlie"][..] } else { &["alice", "bob"] };
    for node in hosts {
        if *node != "charlie" {
            run(node, "palisade drbdadm create-md r0");
        }
        run(node, "palisade drbdadm up r0");
    }
    run("alice", "palisade drbdadm wait-connect r0; palisade drbdadm new-current-uuid --clear-bitmap r0/0");
    if !service.prepare.is_empty() {
        run("alice", "palisade drbdadm primary r0; mkfs.ext4 -q /dev/drbd0");
        run("alice", "mkdir -p /srv/data; mount /dev/drbd0 /srv/data");
        run("alice", service.prepare);
        run("alice", "umount /srv/data; palisade drbdadm secondary r0");
    }
    // Without a clone it is up before Pacemaker needs it.
    if service.example != "auto-promote" {
        hosts.iter().for_each(|node| drop(run(node, "palisade drbdadm down r0")));
    }
    let print = format!("palisade config example {} --resource r0 --ip 10.43.70.100/24", service.example);
    run("alice", &format!("{print} > /tmp/example.crm; crm configure load update /tmp/example.crm"));

    wait_for(&lab, "charlie", service.write);
    assert_eq!(wait_for(&lab, "charlie", service.read), "kept\n");
    let primary = "crm_resource --locate --resource ip_r0 | sed -n 's/.* running on: \\([a-z]*\\).*/\\1/p'";
    let first = run("charlie", primary).trim().to_owned();
    lab.write("charlie", "/tmp/stays", service.stays).unwrap();
    run("charlie", "(sh /tmp/stays; echo $? > /tmp/stayed) > /tmp/log 2>&1 < /dev/null &");
    wait_for(&lab, "charlie", "test -e /tmp/stayed || grep wrote /tmp/log");
    lab.power_cut(&first).unwrap();
    assert_eq!(wait_for(&lab, "charlie", service.read), "kept\n");
    assert_ne!(run("charlie", primary).trim(), first);
    assert_eq!(wait_for(&lab, "charlie", "cat /tmp/stayed"), "0\n", "{}", run("charlie", "cat /tmp/log"));
}

macro_rules! services {
    ($($name:ident: $service:expr;)*) => {
        $(#[test]
        #[ignore = "minutes: see ocf-tests/tiers.toml"]
        fn $name() {
            survives_a_power_cut(&$service);
        })*
    };
}

services! {
    postgresql_survives_a_power_cut: POSTGRESQL;
    mariadb_survives_a_power_cut: MARIADB;
    a_web_server_survives_a_power_cut: WEB;
    an_nbd_export_survives_a_power_cut: NBD;
    an_iscsi_target_survives_a_power_cut: ISCSI;
    a_tiebreaker_lets_the_service_go_on: files("tiebreaker", "tiebreaker.res");
    a_file_system_that_promotes_by_itself_survives_a_power_cut: files("auto-promote", "auto-promote.res");
    a_fenced_pair_survives_a_power_cut: files("resource-fencing", "two-nodes.res");
}
