#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
ip=$1 own=$2
ip netns add client
ip link add front type veth peer name back netns client
ip netns exec client sysctl -qw net.ipv6.conf.back.accept_dad=0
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

# The first start after a boot does not take the address of another host. One that releases it only delays the start.
boot() { expect 0 stop && rm -rf /run/resource-agents/palisade-IPaddr2-test; }
ip -n client address add "$ip/${own#*/}" dev back nodad
expect 1 start lease=2
reason "in use by $(ip -n client -br link show back | awk '{print $3}')"
not shows .
expect 0 start check_conflict=false
boot
member() {
    printf '#!/bin/sh\necho "%s"\n' "runtime.members.2.ip (str) = r(0) ip(${1%/*})
runtime.members.2.status (str) = $2" >/usr/local/sbin/corosync-cmapctl
    chmod +x /usr/local/sbin/corosync-cmapctl
}
# Other traffic does not make the holder a member.
member "${own%/*}1" joined
while sleep 0.01; do { ip neighbour flush dev front; ping -qc 1 -W 1 "${3%/*}"; } >/dev/null || true; done &
expect 1 start lease=2
kill $!
# A member that Corosync has lost may keep the address.
member "$3" left
expect 0 start
rm /usr/local/sbin/corosync-cmapctl
expect 0 stop
expect 0 start
boot
(sleep 1 && ip -n client address del "$ip/${own#*/}" dev back) &
expect 0 start lease=20
wait
expect 0 stop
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
