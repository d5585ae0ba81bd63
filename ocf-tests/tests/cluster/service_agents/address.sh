#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
ip=$1 own=$2
ip netns add client
ip link add front type veth peer name back netns client
sysctl -qw net.ipv6.conf.front.disable_ipv6=0 net.ipv6.conf.front.accept_dad=0
ip address add "$own" dev front
ip link set front up
ip -n client link set back up
ip -n client address add "$3" dev back
resource IPaddr2 "ip=$ip" lease=3
shows() { ip -o address show to "$ip" | grep -q "$1"; }
keeper() { cut -d ' ' -f 1 /run/resource-agents/palisade-IPaddr2-test/address-keeper; }
is_announced() { ip -n client neighbour show "$ip" | grep "$(ip -br link show front | awk '{print $3}')"; }

expect 6 start ip=nonsense
expect 6 start cidr_netmask=129
expect 6 start lease=soon
expect 6 start unique_clone_address=true
expect 5 start nic=missing
expect 7 probe nic=missing
expect 0 stop nic=missing
passes_ocf_tester

# Announcements are repeated, in case a former holder answers too.
expect 0 start lease=20
for _ in 1 2; do
    ip -n client neighbour replace "$ip" lladdr 02:00:00:00:00:01 dev back nud stale
    await is_announced
done
expect 0 monitor
await grep '^VmLck:.*[1-9]' "/proc/$(keeper)/status"
for signal in KILL STOP; do
    old=$(keeper)
    kill -$signal "$old"
    await not grep '^State:.[RSD]' "/proc/$old/status"
    await expect 0 monitor
    [[ $(keeper) != "$old" ]]
done

# The keeper restores neither an expired address nor a removed one. The node keeps its own route.
kill -STOP "$(keeper)"
await not shows .
kill -CONT "$(keeper)"
await not is_alive "$(keeper)"
expect 7 monitor
ip route get "$ip" | grep -q front
expect 0 start
ip address del "$ip/${own#*/}" dev front
await not is_alive "$(keeper)"
expect 7 monitor

# Without a carrier: briefly, for good, and with the interface down.
expect 0 start
ip -n client link set back down
(sleep 0.3 && ip -n client link set back up) &
expect 0 monitor
wait
ip -n client link set back down
expect 1 monitor
reason 'front has no carrier'
expect 1 start CRM_meta_timeout=200
ip link set front down
expect 0 monitor check_link=false
expect 0 stop
expect 0 start check_link=false
expect 0 monitor check_link=false
expect 0 stop
ip link set front up
ip -n client link set back up
ip address replace "$own" dev front

expect 0 start lease=0
shows 'valid_lft forever'
expect 0 stop

provider=heartbeat expect 0 start "cidr_netmask=${own#*/}" arp_count=1
expect 0 probe
shows 'valid_lft forever'
expect 0 monitor
shows dynamic
not grep expires <(ip -6 route show dev front)
expect 0 stop
not shows .
ip route get "$ip" | grep -q front

# Removing the first address of a network leaves the later ones.
sysctl -qw net.ipv4.conf.{all,front}.promote_secondaries=0
ip address del "$own" dev front
expect 0 start nic=front "cidr_netmask=${own#*/}"
ip address add "$own" dev front
expect 0 stop
ip address show front | grep -q "$own"
