//! A PostgreSQL from the two commands of the README, and `fence_palisade`, under faults.

#![allow(clippy::unwrap_used)]

use crate::servers::{
    add_firewall, booted, create_cluster, fails, remove_firewall, shell, shows, some_servers, succeeds,
};
use palisade_ocf_tests::{Lab, Turn};

const CLIENT: &str = "export PGHOST=10.43.70.100 PGUSER=postgres PGPASSWORD=secret PGCONNECT_TIMEOUT=2";

/// With one table of numbers.
fn postgresql() -> Lab {
    let lab = some_servers(3);
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(
        &lab,
        "alice",
        "palisade service create db --postgresql --size 300M --on alice,bob --ip 10.43.70.100/24",
    );
    let sql = "alter role postgres password 'secret'; create table numbers (round int, number int)";
    succeeds(&lab, &active(&lab), &format!("runuser -u postgres -- psql -h /run/postgresql_db -c \"{sql}\""));
    lab
}

fn active(lab: &Lab) -> String {
    shows(lab, "charlie", "palisade service list", "running");
    succeeds(lab, "charlie", "palisade service list | awk 'NR == 2 { printf $4 }'")
}

fn other(node: &str) -> &'static str {
    if node == "alice" { "bob" } else { "alice" }
}

fn query(lab: &Lab, sql: &str) -> String {
    succeeds(lab, "charlie", &format!("{CLIENT}; psql -Atc '{sql}'")).trim().to_owned()
}

/// Waits until a node that was off is a full member again.
fn rejoined(lab: &Lab, node: &str) {
    booted(lab, node);
    succeeds(lab, "charlie", &format!("palisade node maintenance {node} off"));
    assert_eq!(succeeds(lab, "charlie", &format!("fence_palisade -o status -n {node}")), "Status: ON\n");
}

fn the_status_names_what_prevents_a_failover(lab: &Lab) {
    let node = active(lab);
    let standby = other(&node);
    let rule = format!("crm configure location away service_db rule -inf: '#uname' eq {standby}");
    let cases = [
        (standby, "mount -t tmpfs hidden /usr/lib/postgresql", "umount /usr/lib/postgresql", "postgresql"),
        (standby, &rule, "crm configure delete away", "Pacemaker has no node for it"),
        (
            "charlie",
            "mount --bind -o ro /var/lib/palisade/fenced /var/lib/palisade/fenced",
            "umount /var/lib/palisade/fenced",
            "charlie: cannot write",
        ),
        (
            &node,
            "! fallocate -l 1G /srv/db/filler",
            "rm /srv/db/filler; sync -f /srv/db",
            "palisade volume grow db",
        ),
        (
            &node,
            "echo 'typo = 1' >> /srv/db/postgresql/postgresql.conf",
            "sed -i /^typo/d /srv/db/postgresql/postgresql.conf; sync -f /srv/db",
            "typo",
        ),
    ];
    for (on, fault, repair, cause) in cases {
        succeeds(lab, on, fault);
        let first = format!(
            "palisade status --timeout 30 | head -1 | grep '^WARNING.*db would not survive the loss of {node}: .*{cause}'"
        );
        shows(lab, &node, &first, cause);
        if cause == "postgresql" {
            fails(lab, &node, "palisade service move db", &["missing"]);
            fails(lab, &node, &format!("palisade node maintenance {node} on"), &["missing"]);
        }
        if on == node {
            for command in ["move db", "restart db", "set db --allow 10.43.70.0/24"] {
                fails(lab, standby, &format!("palisade service {command}"), &["would not start again"]);
            }
        }
        succeeds(lab, on, repair);
    }
    succeeds(lab, standby, "systemctl mask --runtime --now palisade-sentinel");
    shows(lab, &node, "palisade status --timeout 30 | head -1", "palisade-sentinel.service is not running");
    succeeds(
        lab,
        standby,
        "systemctl unmask --runtime palisade-sentinel && systemctl start palisade-sentinel",
    );
    let signal = |name| format!("systemctl kill --kill-who=main --signal={name} pacemaker");
    succeeds(lab, standby, &signal("STOP"));
    shows(lab, &node, "palisade status --timeout 30 | cat", "is suspended");
    succeeds(lab, standby, &signal("CONT"));
    shows(
        lab,
        "charlie",
        "palisade explain db",
        &format!("running on {node}, and would survive the loss of any node"),
    );
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn fencing_outlasts_its_obstacle_and_ignores_a_volume_with_one_copy() {
    let _turn = Turn::take().unwrap();
    let lab = postgresql();
    let (lost, heir) = (active(&lab), other(&active(&lab)));
    succeeds(
        &lab,
        &lost,
        &format!("palisade volume create scratch --size 8M --on {lost},charlie --tiebreaker {heir}"),
    );
    succeeds(
        &lab,
        "charlie",
        "palisade drbdadm detach scratch && cd /var/lib/palisade && mount --bind -o ro fenced fenced",
    );
    succeeds(&lab, &lost, "dd if=/dev/urandom of=/dev/drbd/by-res/scratch/0 count=8 conv=fsync");
    lab.power_cut(&lost).unwrap();
    // By default, Pacemaker gives up after ten attempts.
    shows(
        &lab,
        heir,
        &format!("test $(stonith_admin --history {lost} --verbose | grep -ci fail) -gt 10 && echo many"),
        "many",
    );
    assert!(
        shell(&lab, heir, "palisade explain db").out.contains(&format!("stonith_admin --confirm {lost}"))
    );
    succeeds(&lab, "charlie", "umount /var/lib/palisade/fenced");
    assert_eq!(active(&lab), heir);
    assert!(
        !shell(&lab, "charlie", "palisade drbdadm attach scratch; palisade drbdadm primary scratch").success
    );
}

#[test]
fn a_fenced_node_completes_no_write_and_rejoins_by_itself() {
    let _turn = Turn::take().unwrap();
    let lab = postgresql();
    assert_eq!(succeeds(&lab, "bob", "fence_palisade -o list"), "alice,\nbob,\ncharlie,\n");
    let tools = "stonith_admin --validate -a fence_palisade && pcs stonith describe fence_palisade && \
                 crm ra info stonith:fence_palisade && echo action=monitor | fence_palisade";
    succeeds(&lab, "bob", tools);
    fails(&lab, "bob", "fence_palisade -o off -n mallory", &["not a node of this cluster"]);
    fails(&lab, "bob", "palisade volume create pair --size 8M --on alice,bob", &["it needs a third"]);
    query(&lab, "insert into numbers values (0, 1)");

    // The writer is frozen with its node, and writes as soon as it thaws. Corosync's network stays cut, or the node would
    // learn of its fencing and reboot.
    let (frozen, survivor) = (active(&lab), other(&active(&lab)));
    let writer = "until test -e /tmp/thawed; do sleep 0.01; done; \
                  dd if=/dev/zero of=/srv/db/late count=1 conv=fsync 2> /tmp/why; echo \"status $?\" > /tmp/status";
    succeeds(&lab, &frozen, &format!("systemd-run sh -c '{}'", writer.replace('$', "$$")));
    // Neither its Pacemaker nor its sentinel must be the one that stops the write.
    let unwatched = "printf '[Service]\\nWatchdogSec=0' | install -D /dev/stdin /run/systemd/system/palisade-sentinel.service.d/test.conf";
    succeeds(
        &lab,
        &frozen,
        &format!("{unwatched} && systemctl daemon-reload && systemctl restart palisade-sentinel"),
    );
    succeeds(
        &lab,
        &frozen,
        "ip address add 10.43.70.99/24 dev eth0 && systemd-run --unit=foreign sleep infinity",
    );
    succeeds(&lab, &frozen, "pkill -STOP pacemaker-execd && systemctl kill -s STOP palisade-sentinel");
    lab.freeze(&frozen).unwrap();
    shows(&lab, "charlie", "palisade service list", &format!("running  {survivor}"));
    assert_eq!(shell(&lab, "charlie", &format!("fence_palisade -o status -n {frozen}")).code, Some(2));
    assert!(shell(&lab, survivor, "palisade explain db").out.contains("was fenced by fence_palisade"));
    let address = if frozen == "alice" { "10.43.70.11" } else { "10.43.70.12" };
    for node in ["charlie", survivor] {
        add_firewall(&lab, node, &[&format!("ip saddr {address} udp dport 5405")]);
        // It outlasts a new `connect`, although the replication network works.
        assert!(shell(&lab, node, "palisade drbdadm adjust db").err.contains("it is fenced"));
    }
    lab.order("thaw", &[&frozen]).unwrap();
    succeeds(&lab, &frozen, "touch /tmp/thawed");
    shows(&lab, &frozen, "cat /tmp/status", "status");
    assert_eq!(succeeds(&lab, &frozen, "cat /tmp/status"), "status 1\n");
    succeeds(&lab, survivor, "test ! -e /srv/db/late");

    fails(&lab, "charlie", &format!("fence_palisade -o off -n {survivor}"), &["not a majority"]);
    query(&lab, "insert into numbers values (0, 2)");

    let started = query(&lab, "select pg_postmaster_start_time()");
    assert!(!succeeds(&lab, &frozen, "ip address").contains("10.43.70.100"));
    succeeds(&lab, &frozen, "systemctl kill -s CONT palisade-sentinel");
    shows(&lab, &frozen, "journalctl -u palisade-sentinel | grep rejoining", "rejoining");
    succeeds(&lab, &frozen, "! mountpoint /srv/db && ! pgrep -x postgres");
    succeeds(&lab, &frozen, "ip address del 10.43.70.99/24 dev eth0 && systemctl is-active foreign");
    for node in ["charlie", survivor] {
        remove_firewall(&lab, node);
    }
    rejoined(&lab, &frozen);

    let count = "psql -Atc 'select count(*) from numbers' | grep -x 2";
    shows(&lab, "charlie", &format!("{CLIENT}; crm_resource --wait && {count}"), "2");

    assert_eq!(query(&lab, "select pg_postmaster_start_time()"), started);

    // The only holder could write alone, so even a majority cannot fence it. The attempt changes nothing.
    succeeds(&lab, "charlie", &format!("palisade node maintenance {frozen} on"));
    fails(
        &lab,
        "charlie",
        &format!("fence_palisade -o off -n {survivor}"),
        &["only current copy of 'db'", "was not fenced"],
    );
    succeeds(&lab, "charlie", &format!("fence_palisade -o status -n {survivor}"));
    rejoined(&lab, &frozen);

    the_status_names_what_prevents_a_failover(&lab);

    // After a power failure one server stays off. No engine runs when Pacemaker fences it.
    let dead = active(&lab);
    lab.order("freeze", &["alice", "bob", "charlie"]).unwrap();
    for node in ["alice", "bob", "charlie"] {
        lab.power_cut(node).unwrap();
    }
    for node in [other(&dead), "charlie"] {
        lab.order("start", &[node]).unwrap();
        booted(&lab, node);
    }
    assert_eq!(active(&lab), other(&dead));
    assert_eq!(query(&lab, "select count(*) from numbers"), "2");
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn pgbench_keeps_every_commit_through_ten_power_cuts() {
    let _turn = Turn::take().unwrap();
    let lab = postgresql();
    succeeds(&lab, "charlie", &format!("{CLIENT}; pgbench -qi && psql -c 'create sequence counter'"));
    // `\shell` runs when the commit has been acknowledged.
    let script = "\\set aid random(1, 100000)\n\\set delta random(-5000, 5000)\nbegin;\n\
        update pgbench_accounts set abalance = abalance + :delta where aid = :aid;\n\
        update pgbench_branches set bbalance = bbalance + :delta;\n\
        insert into numbers values (:round, nextval('counter')) returning number \\gset\ncommit;\n\
        \\shell echo :round :number >> /root/committed\n";
    lab.write("charlie", "/root/script", script).unwrap();
    for round in 1..=10 {
        let victim = active(&lab);
        let pgbench = format!(
            "{CLIENT}; echo $$ > /tmp/pid; exec pgbench -n -c 4 -T 600 -D round={round} -f /root/script"
        );
        let mut client = lab.begin("charlie", &["sh", "-c", &pgbench]).unwrap();
        shows(
            &lab,
            "charlie",
            &format!("test $(grep -c '^{round} ' /root/committed) -ge 300 && echo enough"),
            "enough",
        );
        lab.power_cut(&victim).unwrap();
        shows(&lab, "charlie", "palisade service list", &format!("running  {}", other(&victim)));
        shell(&lab, "charlie", "kill $(cat /tmp/pid)");
        client.wait().unwrap();
        lab.order("start", &[&victim]).unwrap();
        rejoined(&lab, &victim);
    }
    let kept = format!("{CLIENT}; psql -AtF ' ' -c 'select * from numbers' | sort > /root/kept");
    assert_eq!(
        succeeds(&lab, "charlie", &format!("{kept}; sort /root/committed | comm -23 - /root/kept")),
        ""
    );
    let is_balanced =
        "select (select sum(abalance) from pgbench_accounts) = (select sum(bbalance) from pgbench_branches)";
    assert_eq!(query(&lab, is_balanced), "t");
    println!("commits kept: {}", succeeds(&lab, "charlie", "wc -l < /root/committed"));
}
