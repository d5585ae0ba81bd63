#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
unit() { printf '%s\n' '[Service]' "${@:2}" >"/etc/systemd/system/$1.service"; }
property() { systemctl show --value -p "$1" app; }
unit app 'ExecStart=sleep 600' Restart=always
unit stubborn 'ExecStart=env --ignore-signal=TERM sleep 600'
unit denied User=nobody 'ExecStart=sh -c "echo starting; touch /srv/file; echo bye; exit 1"'
unit once Type=oneshot RemainAfterExit=yes ExecStart=true
# Like the real one, it stops its resources when it is stopped.
unit pacemaker 'ExecStart=sleep 600' 'ExecStop=systemctl is-active app' \
    "ExecStop=env OCF_RESKEY_unit=app $OCF_ROOT/resource.d/palisade/systemd stop" 'ExecStop=touch /run/stopped-in-order'
systemctl daemon-reload
resource systemd unit=app

expect 7 probe unit=missing
expect 0 stop unit=missing
expect 5 start unit=missing
expect 6 start 'unit=*'
# On a starved node, the start returns before the program has failed.
expect 1 start unit=denied || await expect 1 monitor unit=denied
reason 'Permission denied'
grep -q 'log: starting' /tmp/output
expect 0 stop unit=denied
expect 0 start unit=once
expect 0 monitor unit=once

# A running unit is taken over, and systemd no longer restarts it.
systemctl start app
expect 0 probe
expect 0 monitor
kill -KILL "$(property MainPID)"
await expect 1 monitor
[[ $(property NRestarts) == 0 ]]
expect 0 stop
passes_ocf_tester

# One that no probe has found is restarted, but only once.
systemctl start app
pid=$(property MainPID)
expect 0 start
not is_alive "$pid"
pid=$(property MainPID)
expect 0 start
is_alive "$pid"
expect 0 stop

expect 0 start unit=stubborn
systemctl kill -s STOP stubborn
await expect 1 monitor unit=stubborn
reason 'stopped by a signal'
expect 0 stop unit=stubborn
was_quick
expect 7 probe unit=stubborn

# One transaction stops both, as at shutdown.
printf '%s\n' '[Unit]' 'Conflicts=app.service pacemaker.service' 'After=app.service pacemaker.service' >/etc/systemd/system/down.target
systemctl start pacemaker
expect 0 start
systemctl start down.target
[[ -e /run/stopped-in-order ]]
