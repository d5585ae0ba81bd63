//! Allowed clients, TLS, CHAP and containers, with real clients.

use palisade_ocf_tests::{Lab, Turn};

use super::{NEW, NODES, cluster, on_replicas};
use crate::servers::{create_cluster, fails, shows, some_servers, succeeds};

const TLS: &str = "--tls-cert /root/tls/server-cert.pem --tls-key /root/tls/server-key.pem";
const SECRET: &str = "open&sesame=1$x";

/// Creates /root/tls on charlie, for a server at 10.43.70.100 and its client.
fn certificates(lab: &Lab) {
    let script = "set -e; mkdir /root/tls; cd /root/tls
        new() { n=$1; shift; openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$n \
                -keyout $n-key.pem -out $n-cert.pem \"$@\"; }
        new ca
        for name in server client; do
            new $name -CA ca-cert.pem -CAkey ca-key.pem -addext basicConstraints=CA:false -addext subjectAltName=IP:10.43.70.100
        done";
    succeeds(lab, "charlie", script);
}

#[track_caller]
fn assert_secret_is_kept(lab: &Lab) {
    for node in NODES {
        let public = succeeds(
            lab,
            node,
            "journalctl; cibadmin -Q; palisade config history; palisade config export; ps axww; cat /var/log/pacemaker/*.log",
        );
        assert!(!public.contains("sesame") && !public.contains("PRIVATE KEY"), "{node}");
    }
    assert_eq!(succeeds(lab, "bob", "find /etc/palisade/services -type f -perm /o+r"), "");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_database_keeps_its_settings_through_a_recovery_and_on_a_new_node() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(4);
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    certificates(&lab);
    succeeds(
        &lab,
        "charlie",
        &format!(
            "palisade service create db --postgresql {NEW} --ip 10.43.70.100 && palisade service move db alice"
        ),
    );
    succeeds(
        &lab,
        "alice",
        r#"runuser -u postgres -- psql -h /run/postgresql_db -c "alter user postgres password 'x'""#,
    );
    let psql = |mode: &str| {
        format!(
            "psql 'host=10.43.70.100 user=postgres password=x connect_timeout=5 sslrootcert=/root/tls/ca-cert.pem sslmode={mode}' -c 'select 6*7'"
        )
    };
    let is_protected = || {
        shows(&lab, "charlie", &psql("verify-full"), "42");
        fails(&lab, "charlie", &psql("disable"), &["no encryption"]);
    };
    let set = format!("palisade service set db {TLS} --allow 10.43.70.13,10.9.0.0/16");
    fails(&lab, "charlie", &set.replace("server-key", "client-key"), &["--tls-key does not match"]);
    succeeds(
        &lab,
        "bob",
        "mkdir -p /etc/palisade/services/db; cd /etc/palisade/services/db; umask 077; echo mine | tee server-key.pem ca-cert.pem",
    );
    fails(&lab, "charlie", &set, &["bob: /etc/palisade/services/db/server-key.pem already exists"]);
    succeeds(&lab, "bob", ": > /etc/palisade/services/db/server-key.pem");
    fails(&lab, "charlie", &set, &["server-key.pem already exists"]);
    succeeds(&lab, "bob", "rm /etc/palisade/services/db/server-key.pem");
    succeeds(&lab, "charlie", &set);
    assert!(succeeds(&lab, "charlie", &set).contains("already has"));
    let renewed = |days: i32| {
        format!(
            "cd /root/tls && openssl x509 -in server-cert.pem -key server-key.pem -days {days} -out short.pem && palisade service set db --tls-cert short.pem"
        )
    };
    fails(&lab, "charlie", &renewed(-1), &["short.pem expired at"]);
    succeeds(&lab, "charlie", &renewed(3));
    shows(&lab, "charlie", "palisade status --timeout 30 | cat", "certificate needs renewal");
    succeeds(&lab, "bob", ": > /etc/palisade/services/db/server-key.pem");
    fails(&lab, "charlie", "palisade service drill db", &["bob: --tls-key"]);
    succeeds(&lab, "charlie", &set);
    is_protected();
    succeeds(&lab, "alice", "nft delete table inet palisade_access_db");
    shows(&lab, "alice", "nft list tables", "palisade_access_db");
    fails(&lab, "dave", &psql("require"), &["timeout expired"]);
    assert_secret_is_kept(&lab);

    succeeds(
        &lab,
        "charlie",
        "palisade config export | sed s/10.9.0.0/10.8.0.0/ > /root/all.toml && palisade config apply /root/all.toml",
    );
    succeeds(&lab, "charlie", "palisade config export | cmp - /root/all.toml");
    let repository = "--repository /srv/repository --password-file /root/secret";
    succeeds(
        &lab,
        "alice",
        &format!(
            "(umask 077; echo word > /root/secret); palisade backup set db {repository} --on alice && palisade backup create db"
        ),
    );
    succeeds(
        &lab,
        "alice",
        "palisade service delete db --delete-volume db && test ! -e /etc/palisade/services/db",
    );
    assert_eq!(succeeds(&lab, "bob", "cat /etc/palisade/services/db/*"), "mine\n");
    succeeds(&lab, "alice", &format!("palisade backup recover db {repository}"));
    is_protected();
    fails(&lab, "dave", &psql("require"), &["timeout expired"]);

    succeeds(&lab, "alice", "palisade node replace bob dave");
    shows(&lab, "alice", "palisade service show db | grep ^link_db", "Started on alice, Started on dave");
    succeeds(&lab, "alice", "palisade service move db dave");
    is_protected();
    lab.power_cut("dave").unwrap();
    is_protected();
    fails(&lab, "bob", &psql("require"), &["timeout expired"]);
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn block_exports_authenticate_their_clients_after_a_power_cut() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    certificates(&lab);
    on_replicas(&lab, "systemctl enable --now tgt");
    lab.write("charlie", "/root/chap", SECRET).unwrap();
    let chap = "--chap-password-file /root/chap";
    let disk = format!("palisade service create disk --nbd {NEW} --ip 10.43.70.100 {TLS}");
    fails(&lab, "charlie", &disk, &["also needs --tls-ca"]);
    succeeds(&lab, "charlie", &format!("{disk} --tls-ca /root/tls/ca-cert.pem"));
    fails(
        &lab,
        "charlie",
        "palisade service set disk --tls-ca /root/tls/client-cert.pem",
        &["alice: The certificate --tls-ca"],
    );
    succeeds(
        &lab,
        "charlie",
        &format!("palisade service create san --iscsi=tgt {NEW} --ip 10.43.70.101 {chap}"),
    );

    let target = "--image-opts driver=iscsi,transport=tcp,portal=10.43.70.101,target=iqn.2001-04.com.example:san,lun=1";
    let export = "--image-opts driver=nbd,host=10.43.70.100,export=disk";
    let only_with_credentials = |command: &str| {
        for (image, credentials, refusal) in [
            (
                target,
                "user=palisade-san,password-secret=s --object secret,id=s,file=/root/chap",
                "Authentication failure",
            ),
            (export, "tls-creds=s --object tls-creds-x509,id=s,endpoint=client,dir=/root/tls", "TLS"),
        ] {
            shows(
                &lab,
                "charlie",
                &format!("timeout 10 qemu-io -c '{command}' {image},{credentials} && echo done"),
                "done",
            );
            fails(&lab, "charlie", &format!("qemu-io -c '{command}' {image}"), &[refusal]);
        }
    };
    only_with_credentials("write -P 7 0 4k");
    succeeds(
        &lab,
        "charlie",
        &format!("palisade service set san --no-chap && qemu-io -c 'read -P 7 0 4k' {target}"),
    );
    succeeds(&lab, "charlie", &format!("palisade service set san {chap} --allow 10.43.70.13"));
    succeeds(&lab, "charlie", "palisade service move san alice && palisade service move disk alice");
    assert_secret_is_kept(&lab);
    lab.power_cut("alice").unwrap();
    only_with_credentials("read -P 7 0 4k");
}

/// The lab's nodes can use neither overlayfs nor cgroups for containers, and cannot raise limits.
const IMAGES: &str = r#"set -e
    printf '[storage]\ndriver="vfs"\ngraphroot="/var/lib/images"\nrunroot="/run/images"\n' > /etc/containers/storage.conf
    printf '[containers]\ncgroups="disabled"\nkeyring=false\ndefault_ulimits=["nofile=1024:1024","nproc=1024:1024"]\n' > /etc/containers/containers.conf
    test -e /root/images.tar && exec podman load -i /root/images.tar
    mkdir -p /root/image/bin; cd /root/image; install -d -o 33 www; cp /bin/busybox bin/sh; ln bin/sh bin/true
    echo 'echo $(hostname) $WORD >> /www/index.html; trap exit TERM; httpd -f -p 8000 -h /www & wait' > 1
    echo 'echo no such table; exit 1' > 2
    for tag in 1 2; do tar c . | podman import -c "USER 33" -c "CMD sh /$tag" - localhost/web:$tag; done
    podman save -m localhost/web:1 localhost/web:2 | ssh bob 'cat > /root/images.tar'"#;

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn a_container_keeps_its_data_and_survives_a_bad_image() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    on_replicas(&lab, IMAGES);
    lab.write("charlie", "/root/env", &format!("WORD={SECRET}\n")).unwrap();
    let create = format!(
        "palisade service create web --container localhost/web:1 --data /www {NEW} --ip 10.43.70.100 --env-file /root/env"
    );
    succeeds(&lab, "bob", "podman create --pull=never --name palisade_web localhost/web:1");
    fails(
        &lab,
        "charlie",
        &create.replace("web:1", "web:9"),
        &["cannot find the image", "bob: Podman already has"],
    );
    succeeds(&lab, "bob", "podman rm palisade_web");
    on_replicas(&lab, "tar cT /dev/null | podman import -c 'VOLUME /www/db' - localhost/web:3");
    fails(&lab, "charlie", &create.replace("web:1", "web:3"), &["has a VOLUME at /www/db"]);
    succeeds(&lab, "charlie", &format!("{create} && {create} && palisade service move web alice"));
    succeeds(
        &lab,
        "alice",
        "podman exec -du 0 palisade_web sh -c 'exec 3<>/orders; while test -e /orders; do sleep 1; done'",
    );
    shows(&lab, "bob", "palisade status --timeout 30 | grep ^CRITICAL", "writes to /orders");
    succeeds(&lab, "alice", "podman exec -u 0 palisade_web sh -c 'rm /orders'");
    fails(
        &lab,
        "charlie",
        "palisade service set web --image localhost/web:2",
        &["no such table", "rolled back"],
    );
    assert_secret_is_kept(&lab);
    succeeds(
        &lab,
        "alice",
        "palisade config export > /root/all.toml && palisade service delete web && palisade config apply /root/all.toml",
    );
    succeeds(
        &lab,
        "alice",
        "palisade service move web alice && echo kept > /srv/web/data/index.html && sync -f /srv/web",
    );
    lab.power_cut("alice").unwrap();
    shows(&lab, "charlie", "curl --noproxy '*' -m 3 10.43.70.100:8000", &format!("kept\nbob {SECRET}\n"));
}

/// The nodes' kernel has no NFS server, so Pacemaker's dummy agent stands in for the two of NFS, and a web server listens.
#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn nfs_has_one_export_for_each_allowed_network() {
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    on_replicas(
        &lab,
        "cd /usr/lib/ocf/resource.d && cp pacemaker/Dummy heartbeat/nfsserver && cp pacemaker/Dummy heartbeat/exportfs",
    );
    on_replicas(
        &lab,
        "ln -sf /bin/true /usr/sbin/exportfs; printf '[Service]\\nExecStart=true' > /etc/systemd/system/nfs-server.service",
    );
    on_replicas(&lab, "systemd-run python3 -m http.server -d /mnt 2049");
    let exports_after = |command: &str| {
        succeeds(&lab, "alice", &format!("palisade service {command}"));
        succeeds(
            &lab,
            "alice",
            r#"cibadmin -Q -o resources | grep -oP '"clientspec" value="\K[^"]*' | xargs -r"#,
        )
    };
    let create = format!("create files --nfs {NEW} --ip 10.43.70.100 --allow 10.43.70.13,10.43.71.0/24");
    assert_eq!(exports_after(&create), "10.43.70.13/32 10.43.71.0/24\n");
    assert_eq!(exports_after("set files --no-allow"), "10.43.70.0/24\n");
    let set = "set files --allow 10.43.71.0/24,10.43.70.12,10.43.70.13";
    succeeds(
        &lab,
        "alice",
        "crm configure primitive export-allow2_files ocf:pacemaker:Dummy meta target-role=Stopped",
    );
    fails(&lab, "alice", &format!("palisade service {set}"), &["already has a resource"]);
    succeeds(&lab, "alice", "crm configure delete export-allow2_files");
    assert_eq!(exports_after(set), "10.43.71.0/24 10.43.70.12/32 10.43.70.13/32\n");
    assert_eq!(exports_after("delete files --delete-volume files"), "");
}
