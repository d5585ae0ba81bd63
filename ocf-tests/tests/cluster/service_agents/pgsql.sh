#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
bin=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1) data=/srv/db/data
as_postgres=(setpriv --reuid postgres --regid postgres --init-groups)
resource pgsql "pgctl=$bin/pg_ctl" pgdata=$data socketdir=/run/db
sql() { "${as_postgres[@]}" "$bin/psql" -h /run/db -Atc "$1"; }
server() { head -n 1 $data/postmaster.pid; }

expect 7 probe pgctl=/missing pgdba=missing
expect 0 stop pgctl=/missing pgdba=missing
expect 5 start pgctl=/missing
expect 5 start
reason 'is it mounted'
expect 6 start rep_mode=sync
reason rep_mode

mkfs.xfs -q /dev/vdb
mount -m /dev/vdb /srv/db
chown postgres /srv/db
"${as_postgres[@]}" "$bin/initdb" --no-sync $data >/dev/null
printf '%s\n' "unix_socket_directories='/run/db'" max_connections=2 superuser_reserved_connections=0 fsync=off >>$data/postgresql.conf

# A start with the wrong user ID does not spoil the next one. A directory of the administrator's keeps its owner.
expect 1 start pgdba=nobody
reason 'user nobody has the ID 65534 here'
passes_ocf_tester

# A configuration that was copied from another instance still names that one's data.
cp -a $data /srv/db/other
echo "data_directory='/srv/db/other'" >>$data/postgresql.conf
expect 0 start CRM_meta_timeout=30000
[[ $(sql 'show data_directory') == "$data" ]]
expect 0 stop
sed -i /^data_directory/d $data/postgresql.conf

mkdir /run/mine
expect 1 start socketdir=/run/mine 'start_opt=-k /run/mine -c log_destination=syslog'
[[ $(stat -c %U /run/mine) == root ]]
reason 'could not create lock file'
expect 1 start 'start_opt=-c nonsense=1'
reason 'unrecognized configuration parameter'
expect 1 start 'start_opt=-h 10.43.70.99' logfile=/srv/db/log
reason 'could not bind'

# The PID file of another node names a process of the same user.
sleeper "${as_postgres[@]}"
innocent=$pid
printf '%s\n' "$innocent" $data 1 5432 /run/db '' '' ready | "${as_postgres[@]}" tee $data/postmaster.pid /run/db/.s.PGSQL.5432.lock >/dev/null
expect 7 probe
expect 0 stop
expect 0 start
sql 'create table kept as select 7'
is_alive "$innocent"
expect 0 stop pgdata=/srv/other
expect 0 monitor

# Refusals are not failures.
expect 0 monitor 'monitor_sql=select * from kept' pgdb=postgres
expect 1 monitor 'monitor_sql=select * from missing'
expect 0 monitor monitor_user=unknown
for _ in 1 2; do sql 'select pg_sleep(600)' >/dev/null 2>&1 & done
is_full() { (($(pgrep -cf '^postgres: .*SELECT') == 2)); }
await is_full
sql 'select 1' 2>&1 | grep -q 'too many clients'
expect 0 monitor
expect 0 monitor 'monitor_sql=select 1'
expect 0 stop

# The main process waits for the disk, to write its log.
expect 0 start logfile=/srv/db/log
fsfreeze -f /srv/db
kill -HUP "$(server)"
expect 0 monitor CRM_meta_timeout=4000 || echo failed >/tmp/output
fsfreeze -u /srv/db
grep -q 'is busy' /tmp/output

hang "$(server)"
await expect 1 monitor CRM_meta_timeout=5000
reason 'idle but does not answer'
kill "$pid"
await not is_alive "$pid"
kill -STOP "$(server)"
expect 1 monitor
reason 'stopped by a signal'
expect 0 stop
was_quick

# A worker survives a crash.
expect 0 start
pkill -STOP -P "$(server)"
kill -KILL "$(server)"
await expect 1 monitor
expect 0 start
[[ $(sql 'select * from kept') == 7 ]]
expect 0 stop

provider=heartbeat expect 0 start "psql=$bin/psql"
expect 0 probe
rm -r /run/resource-agents/palisade-pgsql-test
xfs_io -x -c shutdown /srv/db
expect 0 stop
was_quick
umount /srv/db
