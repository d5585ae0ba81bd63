//! `palisade cluster` on plain servers.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    add_firewall, booted, fails, interrupt, job_of, kill_at, plans, remove_firewall, servers, shows,
    some_servers, succeeds,
};
use palisade_ocf_tests::{Lab, Turn};

const CREATE: &str = "palisade cluster create alice bob charlie";

/// Debian's own file, which it starts a cluster of one node with.
const PLACEHOLDER: &str = "totem {\nversion: 2\ncluster_name: debian\ncrypto_cipher: none\ncrypto_hash: none\n}\n\
    quorum {\nprovider: corosync_votequorum\n}\nnodelist {\nnode {\nname: bob\nnodeid: 1\nring0_addr: 127.0.0.1\n}\n}\n";

fn online(lab: &Lab, node: &str, nodes: &str) {
    shows(lab, node, "crm_mon -1", &format!("Online: [ {nodes} ]"));
}

#[test]
fn a_killed_create_is_finished_unless_the_cluster_is_destroyed() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let wait = || format!("palisade job wait {}", job_of(&lab, "alice", "cluster create"));
    kill_at(&lab, "alice", CREATE, "starting Corosync");
    // The job cannot continue without this program.
    succeeds(&lab, "bob", "mv /usr/sbin/pacemakerd /root/");
    succeeds(&lab, "alice", "palisade cluster destroy palisade --yes --local");
    succeeds(&lab, "bob", "mv /root/pacemakerd /usr/sbin/");
    fails(&lab, "alice", &wait(), &["superseded"]);
    succeeds(&lab, "alice", "test ! -e /etc/corosync/authkey");

    kill_at(&lab, "alice", CREATE, "starting Corosync");
    fails(&lab, "bob", &format!("{CREATE} --name other"), &["exists with another --name"]);
    succeeds(&lab, "bob", &wait());
    online(&lab, "charlie", "alice bob charlie");
    succeeds(&lab, "bob", "cibadmin -Q | grep fence_palisade");
}

#[test]
fn a_cluster_is_created_changed_and_destroyed() {
    let _turn = Turn::take().unwrap();
    let lab = servers();
    lab.write("bob", "/etc/corosync/corosync.conf", PLACEHOLDER).unwrap();
    let theirs = "CIB_file=/var/lib/pacemaker/cib/cib.xml; export CIB_file; cibadmin --empty > $CIB_file";
    let resource = r#"cibadmin -C -o resources -X '<primitive id="mine" class="ocf" provider="pacemaker" type="Dummy"/>'"#;
    succeeds(&lab, "bob", &format!("{theirs}; {resource}; systemctl start corosync"));
    succeeds(&lab, "alice", "mv /usr/sbin/pacemakerd /root/");
    add_firewall(&lab, "charlie", &["udp dport 5405"]);
    succeeds(&lab, "charlie", "mv /root/.ssh/id_ed25519 /root/key");
    let reasons = [
        "nobody: ssh:",
        "alice: missing packages: pacemaker",
        "bob: its own Pacemaker has resources (mine)",
        "charlie: root cannot ssh to alice",
        "bob: cannot reach charlie at 10.43.70.13; is a firewall blocking UDP port 5405?",
    ];
    fails(&lab, "alice", &format!("{CREATE} nobody"), &reasons);
    assert_eq!(succeeds(&lab, "bob", "cat /etc/corosync/corosync.conf"), PLACEHOLDER);
    succeeds(&lab, "alice", "mv /root/pacemakerd /usr/sbin/; test ! -e /etc/corosync/authkey");
    succeeds(&lab, "bob", theirs);
    remove_firewall(&lab, "charlie");
    succeeds(&lab, "charlie", "mv /root/key /root/.ssh/id_ed25519");
    succeeds(&lab, "charlie", "hostname charlie.example.test");
    let said = succeeds(&lab, "alice", &format!("! {CREATE} 2>&1"));
    assert!(said.contains("'charlie.example.test'") && !said.contains("firewall"), "{said}");
    succeeds(&lab, "charlie", "hostname charlie");
    fails(&lab, "alice", "palisade cluster create alice bob", &["--fence-devices", "add a third node"]);

    let create = format!("{CREATE} --token 3000 --network 10.43.70.0/24 --network 10.43.71.0/24");
    plans(&lab, "dave", &create, "ring1_addr: 10.43.71.12");
    assert_eq!(succeeds(&lab, "bob", "cat /etc/corosync/corosync.conf"), PLACEHOLDER);
    for step in ["writing corosync.conf", "starting Corosync", "setting up fencing"] {
        // From a machine that is not a member.
        interrupt(&lab, "dave", &create, step);
        if step == "starting Corosync" {
            for command in ["palisade status", "palisade doctor --no-ssh"] {
                shows(&lab, "alice", command, "cluster is not set up completely");
            }
        }
    }
    assert!(
        succeeds(&lab, "dave", &create).contains("alice, bob, charlie are online, fenced by fence_palisade")
    );
    assert_eq!(succeeds(&lab, "bob", "cat /var/lib/palisade/cluster-backup/*/corosync.conf"), PLACEHOLDER);
    assert_eq!(
        succeeds(&lab, "bob", "corosync-cfgtool -s | grep -c ^LINK; stat -c %a /etc/corosync/authkey"),
        "2\n600\n"
    );
    succeeds(&lab, "bob", "crm_verify -L && ! cibadmin -Q | grep dc-deadtime");
    assert!(succeeds(&lab, "bob", "pcs cluster config; pcs stonith config").contains("provides=unfencing"));
    fails(&lab, "alice", &format!("{CREATE} --token 1000"), &["exists with another --token"]);
    fails(&lab, "alice", "palisade cluster create alice bob dave", &["with the nodes alice, bob, charlie"]);
    fails(&lab, "alice", "palisade node remove charlie", &["two nodes would remain"]);

    let add = "palisade node add dave";
    fails(&lab, "alice", &format!("{add} --cluster-network 10.43.70.0/24"), &["2 Corosync links"]);
    plans(&lab, "alice", add, "dave: would join the cluster");
    interrupt(&lab, "alice", add, "writing corosync.conf");
    succeeds(&lab, "alice", add);
    online(&lab, "dave", "alice bob charlie dave");
    lab.power_cut("bob").unwrap();
    shows(&lab, "alice", "crm_mon -1", "OFFLINE: [ bob ]");
    succeeds(&lab, "alice", "palisade node remove bob");
    succeeds(
        &lab,
        "dave",
        "! grep bob /etc/corosync/corosync.conf && ! cibadmin -Q -o nodes | grep bob && ! crm_node -l | grep bob",
    );
    lab.order("start", &["bob"]).unwrap();
    booted(&lab, "bob");
    shows(&lab, "bob", "test -e /etc/corosync/corosync.conf || echo left", "left");
    online(&lab, "alice", "alice charlie dave");

    succeeds(&lab, "alice", resource);
    fails(&lab, "alice", "palisade cluster destroy other --yes", &["in cluster 'palisade'"]);
    fails(&lab, "alice", "palisade cluster destroy palisade --yes", &["still has resources (mine)"]);
    succeeds(&lab, "alice", "crm_resource -r mine -D -t primitive");
    fails(&lab, "alice", "palisade cluster destroy palisade", &["--yes"]);
    plans(&lab, "alice", "palisade cluster destroy palisade", "dave: would stop and leave");
    interrupt(&lab, "alice", "palisade cluster destroy palisade --yes", "stopping Pacemaker");
    succeeds(&lab, "alice", "palisade cluster destroy palisade --yes");
    let is_gone = "test ! -e /etc/corosync/corosync.conf && ! pidof corosync && ! systemctl is-enabled corosync pacemaker && \
                   grep -q fence_palisade /var/lib/palisade/cluster-backup/*/cib.xml";
    for node in ["alice", "bob", "charlie", "dave"] {
        succeeds(&lab, node, is_gone);
    }
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn two_nodes_fail_over_with_a_power_switch() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    let create = "palisade cluster create alice bob --fence-devices /root/devices.toml";
    lab.write("alice", "/root/devices.toml", "[switch]\nagent = 'fence_none'\nnodes = ['alice']\n").unwrap();
    fails(&lab, "alice", create, &["can fence bob", "cannot find fence_none"]);
    lab.write("alice", "/root/devices.toml", "[switch]\nagent = 'fence_lab'\nnodes = ['alice', 'bob']\n")
        .unwrap();
    succeeds(&lab, "alice", create);
    succeeds(&lab, "alice", "palisade service create disk --nbd --size 32M --on alice,bob --ip 10.43.70.100");
    succeeds(&lab, "bob", "palisade service move disk alice");
    shows(&lab, "bob", "palisade explain disk", "has the guarantee");
    succeeds(
        &lab,
        "bob",
        "crm_resource --ban -r service_disk -N bob && crm_attribute -n stonith-enabled -v false",
    );
    fails(&lab, "bob", "palisade node maintenance alice on", &["a constraint keeps it off"]);
    fails(&lab, "bob", "palisade status >&2", &["alice,(bob)", "not alice", "fencing is disabled"]);
    succeeds(&lab, "bob", "crm_resource --clear -r service_disk && crm_attribute -n stonith-enabled -v true");
    for node in ["alice", "bob"] {
        succeeds(&lab, node, "mount --bind /bin/false $(which fence_lab)");
    }
    shows(&lab, "bob", "palisade status | head -1", "would not survive the loss of alice: the fence device");
    for node in ["alice", "bob"] {
        succeeds(&lab, node, "umount $(which fence_lab)");
    }
    succeeds(&lab, "bob", "crm_resource --cleanup && crm_resource --wait");
    succeeds(&lab, "bob", "qemu-io -f raw -c 'write -P 7 0 64k' -c flush nbd://10.43.70.100/disk");
    lab.power_cut("alice").unwrap();
    shows(&lab, "bob", "palisade service list", "running  bob");
    succeeds(&lab, "bob", "qemu-io -f raw -c 'read -P 7 0 64k' nbd://10.43.70.100/disk");
    succeeds(&lab, "bob", "palisade node maintenance alice off");
    succeeds(&lab, "bob", "palisade node maintenance bob on && palisade node maintenance bob off");
    // One of two nodes must still win if they fence each other.
    lab.write("bob", "/root/more.toml", "[more]\nagent = 'fence_lab'\nnodes = ['charlie']\n").unwrap();
    succeeds(&lab, "bob", "palisade node replace alice charlie --fence-devices /root/more.toml");
    succeeds(&lab, "bob", "cibadmin --query --scope resources | grep bob:5s");
    // With a third node the volume uses quorum, and without it fencing again.
    succeeds(&lab, "bob", "palisade node add alice && grep 'quorum majority' /etc/drbd.d/disk.res");
    succeeds(&lab, "bob", "palisade node remove alice");
    shows(&lab, "bob", "palisade status", "yes        any node");
    succeeds(&lab, "bob", "palisade service move disk charlie");
    lab.power_cut("charlie").unwrap();
    shows(&lab, "bob", "palisade service list", "running  bob");
    succeeds(&lab, "bob", "qemu-io -f raw -c 'read -P 7 0 64k' nbd://10.43.70.100/disk");
    succeeds(&lab, "bob", "palisade node maintenance charlie off");
    succeeds(&lab, "bob", "palisade service delete disk && palisade volume delete disk --yes");
}

/// The lab's nodes share a kernel and have no watchdog. With `/dev/null`, sbd resets its node by itself.
#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn sbd_resets_a_node_that_has_lost_quorum() {
    let _turn = Turn::take().unwrap();
    let lab = some_servers(3);
    fails(&lab, "alice", &format!("{CREATE} --watchdog"), &["bob: /dev/watchdog does not exist"]);
    succeeds(&lab, "bob", "echo SBD_WATCHDOG_TIMEOUT=12 >>/etc/default/sbd");
    assert!(succeeds(&lab, "alice", &format!("{CREATE} --watchdog=/dev/null")).contains("fenced by sbd"));
    assert_eq!(succeeds(&lab, "bob", "crm_attribute -n stonith-watchdog-timeout -Gq"), "24s\n");
    succeeds(&lab, "alice", "palisade service create disk --nbd --size 32M --on alice,bob --ip 10.43.70.100");
    succeeds(&lab, "alice", "palisade service move disk alice");
    lab.partition(&["alice"]).unwrap();
    shows(&lab, "bob", "palisade service list", "running  bob");
    assert!(lab.order("events", &[]).unwrap().contains("alice: reboots itself"));
}
