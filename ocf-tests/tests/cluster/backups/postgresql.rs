//! Backups of a database under load.

use super::*;
use crate::servers::{Load, create_cluster};

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn postgresql_is_intact_in_ten_backups_with_failovers() {
    const SIZE: u64 = 1024 * MIB;
    const CLIENT: &str = "-h /run/postgresql_db -U postgres";
    let _turn = Turn::take().unwrap();
    let lab = servers();
    create_cluster(&lab, ["alice", "bob", "charlie"]);
    succeeds(
        &lab,
        "alice",
        "palisade service create db --postgresql --size 1G --on alice,bob --ip 10.43.70.100",
    );
    succeeds(&lab, "alice", "palisade service move db alice");
    let pgbench = |words: &str| format!("runuser -u postgres -- pgbench {CLIENT} {words} postgres");
    succeeds(&lab, "alice", &format!("cd / && {}", pgbench("-i -s 2")));
    backup(&lab, "alice", &format!("set db {SFTP}"));
    healthy(&lab, "alice");
    create(&lab, "alice", "db");

    let mut backups = Vec::new();
    for round in 0..10 {
        let (primary, other) = if round % 2 == 0 { ("alice", "bob") } else { ("bob", "alice") };
        let load = Load::start(&lab, primary, &format!("(cd / && {})", pgbench("-n -c 2 -t 100")));
        let count = format!(
            "cd / && runuser -u postgres -- psql {CLIENT} -Atc 'select count(*) from pgbench_history'"
        );
        let committed: u64 = succeeds(&lab, primary, &count).trim().parse().unwrap();
        let created = create(&lab, primary, "db");
        assert_eq!(load.finish().1, "");
        println!("backup {round}: {} MiB read on {}", created.read / MIB, created.node);
        assert!(created.node == other && created.read < SIZE / 4);
        backups.push((created.id, committed));
        if round % 3 == 1 {
            lab.power_cut(primary).unwrap();
            shows(&lab, other, &format!("pg_isready {CLIENT}"), "accepting");
            power_on(&lab, primary);
        }
        healthy(&lab, other);
        succeeds(&lab, other, &format!("palisade service move db {other}"));
    }

    // The four tables of pgbench have the same sum after every transaction.
    let sums = "select sum(abalance) from pgbench_accounts union select sum(tbalance) from pgbench_tellers union \
                select sum(bbalance) from pgbench_branches union select sum(delta) from pgbench_history";
    let check = format!(
        "set -e; cd /; PATH=$(echo /usr/lib/postgresql/*/bin):$PATH; export PGHOST=/tmp PGPORT=5999; \
         data=$(dirname /mnt/*/PG_VERSION); rm $data/postmaster.pid; \
         pg_ctl -s -w -D $data -l /tmp/postgres.log -o '-k /tmp -c listen_addresses=' start; \
         pg_amcheck --install-missing --heapallindexed --parent-check postgres; \
         psql -Atc 'select count(*) from ({sums}) as sums' -c 'select count(*) from pgbench_history'; pg_ctl -s -D $data stop"
    );
    lab.write("alice", "/tmp/check", &check).unwrap();
    for (id, committed) in backups {
        backup(&lab, "alice", &format!("restore db {id} --as copy"));
        let found =
            succeeds(&lab, "alice", "mount /dev/drbd101 /mnt && runuser -u postgres -- sh /tmp/check");
        // `pg_ctl stop` returns when the PID file is gone, which is before the server has exited.
        shows(&lab, "alice", "umount -v /mnt 2>&1", "unmounted");
        let found: Vec<u64> = found.lines().map(|line| line.parse().unwrap()).collect();
        assert!(found[0] == 1 && found[1] >= committed, "{id}: {found:?}, {committed} were committed");
        succeeds(&lab, "alice", "palisade volume delete copy --yes");
    }
}
