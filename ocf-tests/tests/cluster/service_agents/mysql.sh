#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
data=/srv/db/data
resource mysql datadir=$data socket=/run/db/socket pid=/run/db/pid log=$data/error.log additional_parameters=--max-connections=10
sql() { mariadb --socket /run/db/socket -Ne "$1"; }

expect 7 probe binary=/missing user=missing
expect 0 stop binary=/missing user=missing
expect 5 start binary=/missing
expect 5 start
reason 'is it mounted'
expect 6 start replication_passwd=secret
not reason secret

mkfs.xfs -q /dev/vdb
mount -m /dev/vdb /srv/db
mariadb-install-db --user=mysql --datadir=$data >/dev/null
passes_ocf_tester
expect 1 start additional_parameters=--nonsense
reason "unknown option '--nonsense'"

sleeper setpriv --reuid mysql
innocent=$pid
echo "$innocent" >/run/db/pid
expect 7 probe
expect 0 stop
expect 0 start
is_alive "$innocent"
expect 0 monitor
not grep -E 'Aborted connection|Access denied' $data/error.log
mkdir -p /srv/other/mysql
expect 1 start datadir=/srv/other
reason 'another server listens'
expect 0 stop datadir=/srv/other
expect 0 monitor

# Refusals are not failures.
expect 0 monitor test_table=mysql.user
expect 1 monitor test_table=mysql.missing
expect 0 monitor test_table=mysql.user test_user=unknown test_passwd=wrong
is_full() {
    sql 'select sleep(600)' &
    sql 'select 1' 2>&1 | grep 'Too many connections'
}
await is_full
expect 0 monitor
expect 0 monitor test_table=mysql.user

hang "$(</run/db/pid)"
await expect 1 monitor CRM_meta_timeout=5000
reason 'idle but does not answer'
kill "$pid"
await not is_alive "$pid"
kill -STOP "$(</run/db/pid)"
expect 1 monitor
reason 'stopped by a signal'
expect 0 stop
was_quick

expect 0 start binary=mysqld_safe
expect 0 stop

# mysqld_safe must not bring the server back.
provider=heartbeat expect 0 start
expect 0 probe
xfs_io -x -c shutdown /srv/db
expect 0 stop
was_quick
await not pgrep 'mysqld|mariadbd'
umount /srv/db
