//! The agents for the parts of a service: each alone on a node, by the script of its name, and under Pacemaker.

#![allow(clippy::unwrap_used)]

use std::thread::sleep;
use std::time::{Duration, Instant};

use palisade_ocf_tests::{Lab, Turn, staged, top};

use crate::servers::{LOOP_DEVICES, shows, succeeds};

fn passes(script: &str) {
    let _turn = Turn::take().unwrap();
    run(script);
}

fn run(script: &str) {
    let scripts = format!("{}/ocf-tests/tests/cluster/service_agents:/opt/tests:ro", top().display());
    let options = ["--disks", "1", "--disk-size", "512M", "--bind", &scripts];
    let lab = Lab::servers_with(1, &staged().unwrap(), &options).unwrap();
    succeeds(&lab, "alice", LOOP_DEVICES);
    // The processes that a script leaves behind would keep a pipe open.
    succeeds(
        &lab,
        "alice",
        &format!("cd /opt/tests; bash {script} >/run/test.log 2>&1 || ! cat /run/test.log"),
    );
}

#[test]
fn filesystem() {
    passes("filesystem.sh");
}

#[test]
fn ipv4_address() {
    passes("address.sh 10.43.72.100 10.43.72.1/24 10.43.72.2/24");
}

#[test]
#[ignore = "waits for leases: see ocf-tests/tiers.toml"]
fn ipv6_address() {
    passes("address.sh fd43::100 fd43::1/64 fd43::2/64");
}

#[test]
fn postgresql() {
    passes("pgsql.sh");
}

#[test]
#[ignore = "needs MariaDB: see ocf-tests/tiers.toml"]
fn mariadb() {
    passes("mysql.sh");
}

#[test]
fn systemd_unit() {
    passes("systemd.sh");
}

#[test]
#[ignore = "a minute: see ocf-tests/tiers.toml"]
fn no_monitor_fails_under_overload() {
    let _turn = Turn::alone().unwrap();
    run("overload.sh");
}

const IP: &str = "10.43.71.100";
const ADDRESSES: &str = "ip -o address show eth1";

/// The address runs on alice, and prefers nodes with a carrier.
fn cluster() -> Lab {
    let lab =
        Lab::up(2, &staged().unwrap(), &["--token", "5000", "--property", "stonith-enabled=false"]).unwrap();
    for line in [
        "ocf-tester -n test -o name=test -o nic=eth1 /usr/lib/ocf/resource.d/palisade/link",
        &format!("pcs resource create link ocf:palisade:link name=carrier ip={IP} clone --wait"),
        &format!(
            "crm -w configure primitive ip ocf:palisade:IPaddr2 ip={IP} check_link=false op monitor interval=2s meta resource-stickiness=100"
        ),
        "crm -w configure location with-carrier ip rule 1000: carrier eq 1",
    ] {
        succeeds(&lab, "alice", line);
    }
    shows(&lab, "alice", ADDRESSES, IP);
    lab
}

/// It changes whenever the address is restarted.
fn keeper(lab: &Lab) -> String {
    succeeds(lab, "alice", "cat /run/resource-agents/palisade-IPaddr2-ip/address-keeper")
}

fn await_attributes(lab: &Lab, value: u8) {
    for node in ["alice", "bob"] {
        let query = format!("cibadmin -Q --xpath \"//node_state[@uname='{node}']//nvpair[@name='carrier']\"");
        shows(lab, "alice", &query, &format!("value=\"{value}\""));
    }
    succeeds(lab, "alice", "crm_resource --wait");
}

#[test]
#[ignore = "a minute: see ocf-tests/tiers.toml"]
fn an_address_moves_only_to_a_better_link() {
    // It checks the documented time of a move.
    let _turn = Turn::alone().unwrap();
    let lab = cluster();
    let cable = |node, state| lab.order("link", &[node, "--net", "repl", state]).unwrap();
    let before = keeper(&lab);

    cable("alice", "--down");
    sleep(Duration::from_secs(1));
    cable("alice", "--up");
    sleep(Duration::from_secs(5));
    assert_eq!(keeper(&lab), before, "a blip");

    // The active node loses its port first, and gets it back last.
    cable("alice", "--down");
    cable("bob", "--down");
    await_attributes(&lab, 0);
    cable("bob", "--up");
    sleep(Duration::from_secs(5));
    cable("alice", "--up");
    await_attributes(&lab, 1);
    assert_eq!(keeper(&lab), before, "a reboot of the switch");

    cable("alice", "--down");
    let lost = Instant::now();
    shows(&lab, "bob", ADDRESSES, IP);
    println!("moved after {:?}", lost.elapsed());
    assert!(lost.elapsed() < Duration::from_secs(10));

    succeeds(&lab, "bob", "ip link set eth1 down");
    await_attributes(&lab, 0);
    cable("alice", "--up");
    shows(&lab, "alice", ADDRESSES, IP);
}

#[test]
#[ignore = "a minute: see ocf-tests/tiers.toml"]
fn a_lease_outlasts_pacemaker_but_not_a_hang() {
    const LONGER_THAN_THE_LEASE: Duration = Duration::from_secs(7);
    let _turn = Turn::take().unwrap();
    let lab = cluster();
    let before = keeper(&lab);
    let ping = format!("ping -c 1 -W 1 {IP}");
    succeeds(&lab, "alice", "crm_attribute -n maintenance-mode -v true && crm_resource --wait");
    lab.order("cluster", &["stop", "alice"]).unwrap();
    sleep(LONGER_THAN_THE_LEASE);
    succeeds(&lab, "bob", &ping);
    lab.order("cluster", &["start", "alice"]).unwrap();
    await_attributes(&lab, 1);
    assert_eq!(keeper(&lab), before);

    lab.freeze("alice").unwrap();
    sleep(LONGER_THAN_THE_LEASE);
    succeeds(&lab, "bob", &format!("ping -c 1 alice-repl && ! {ping}"));
    lab.order("thaw", &["alice"]).unwrap();
    shows(&lab, "alice", "cat /var/log/syslog", "has expired");
    assert!(!succeeds(&lab, "alice", ADDRESSES).contains(IP));
}
