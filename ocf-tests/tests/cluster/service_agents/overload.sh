#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
bin=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
all=('Filesystem device=/dev/vdb directory=/srv/db' 'IPaddr2 ip=10.43.71.100' 'pgsql pgdata=/srv/db/pg socketdir=/run/postgresql'
    'mysql datadir=/srv/db/my' 'systemd unit=app')
each() {
    for line in "${all[@]}"; do
        read -ra words <<<"$line"
        resource "${words[@]}"
        expect 0 "$1" CRM_meta_timeout=20000
    done
}
mkfs.ext4 -q /dev/vdb
mount -m /dev/vdb /srv/db
chown postgres /srv/db
runuser -u postgres -- "$bin/initdb" --no-sync /srv/db/pg >/dev/null
mariadb-install-db --user=mysql --datadir=/srv/db/my >/dev/null
umount /srv/db
printf '%s\n' '[Service]' 'ExecStart=sleep 600' >/etc/systemd/system/app.service
each start
each monitor

seconds=${1:-30}
for _ in $(seq $((16 * $(nproc)))); do timeout "$seconds" sh -c 'while :; do :; done' & done
fio --name=load --directory=/srv/db --size=16M --numjobs=8 --rw=randwrite --fsync=4 --time_based "--runtime=$seconds" >/dev/null &
load=$!
while is_alive $load; do each monitor; done
wait $load
