#!/bin/bash
# Sourced by the tests that run Corosync and Pacemaker on vm1 and vm2 without systemd, with a fence device that cuts the power.

# shellcheck source-path=SCRIPTDIR
. "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../lab/labtest.sh"
fence_device=

# Emulated machines on a busy computer stand still for seconds: the token is long.
corosync_configuration() {
    cat <<'CONF'
totem {
    version: 2
    cluster_name: vmlab
    transport: udpu
    token: 20000
    crypto_cipher: none
    crypto_hash: none
}
nodelist {
    node {
        name: vm1
        nodeid: 1
        ring0_addr: 10.77.0.1
    }
    node {
        name: vm2
        nodeid: 2
        ring0_addr: 10.77.0.2
    }
}
quorum {
    provider: corosync_votequorum
    two_node: 1
    wait_for_all: 0
}
logging {
    to_logfile: yes
    logfile: /var/log/corosync/corosync.log
    to_syslog: no
}
CONF
}

# The lab's own agent is Python, which takes longer to start in an emulated machine than Pacemaker waits for metadata.
fence_agent() {
    cat <<'AGENT'
#!/bin/sh
action=$2
[ "$action" ] || while read -r option; do
    case $option in
        action=*) action=${option#*=} ;;
        port=* | plug=*) node=${option#*=} ;;
    esac
done
case $action in
    metadata) cat /usr/share/fence_vmlab.xml ;;
    off | reboot) [ "$(echo "$node" | socat -t 60 - TCP:10.77.0.254:7799)" = cut ] ;;
esac
AGENT
}

fence_resource() {
    cat <<'XML'
  <primitive id="power" class="stonith" type="fence_vmlab"><instance_attributes id="power-a">
    <nvpair id="power-hosts" name="pcmk_host_list" value="vm1 vm2"/>
    <nvpair id="power-check" name="pcmk_host_check" value="static-list"/></instance_attributes></primitive>
XML
}

# The device appends each fenced machine to $VMLAB_STATE/shot, also one that had no power. The test restores the power.
start_fence_device() {
    "$vmlab" host -- python3 -c '
import os, socketserver, subprocess, sys
class Device(socketserver.StreamRequestHandler):
    def handle(self):
        node = self.rfile.readline().decode().strip()
        subprocess.run([sys.argv[1], "kill", node], stderr=subprocess.DEVNULL, check=False)
        with open(os.environ["VMLAB_STATE"] + "/shot", "a") as shot:
            print(node, file=shot)
        self.wfile.write(b"cut\n")
socketserver.ThreadingTCPServer(("10.77.0.254", 7799), Device).serve_forever()' "$vmlab" &
    fence_device=$!
}

stop_fence_device() { if [[ $fence_device ]]; then kill "$fence_device" 2>/dev/null || true; fi; }

# install_cluster VM PROGRAMS: does what the packages' scripts would have done, and installs the agent and the fence handlers.
install_cluster() {
    local files=$VMLAB_STATE/cluster program
    if [[ ! -d $files ]]; then
        mkdir "$files"
        corosync_configuration >"$files/corosync.conf"
        fence_agent >"$files/fence_vmlab"
        "${vmlab%/*}/../lab/fence_lab" -o metadata >"$files/metadata.xml"
        for program in palisade-agents palisade-fence-peer; do strip -o "$files/$program" "$2/$program"; done
    fi
    "$vmlab" push "$1" "$files" /root/cluster
    # shellcheck disable=SC2016
    sh_on "$1" 'cd /root/cluster
        echo "hacluster:x:189:189::/var/lib/pacemaker:/usr/sbin/nologin" >>/etc/passwd
        echo "haclient:x:189:" >>/etc/group
        mkdir -p /var/lib/pacemaker/blackbox /var/lib/pacemaker/cib /var/lib/pacemaker/cores /var/lib/pacemaker/pengine \
            /var/log/pacemaker /var/log/corosync /var/lib/corosync /etc/corosync /usr/lib/ocf/resource.d/palisade \
            /usr/lib/palisade
        chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker
        cp corosync.conf /etc/corosync/
        install -m 755 fence_vmlab /usr/sbin/; install -m 644 metadata.xml /usr/share/fence_vmlab.xml
        install -m 755 palisade-agents palisade-fence-peer /usr/lib/palisade/
        for handler in crm-fence-peer crm-unfence-peer crm-fence-peer.9 crm-unfence-peer.9; do
            ln -s palisade-fence-peer /usr/lib/palisade/$handler.sh
        done
        ln -s /usr/lib/palisade/palisade-agents /usr/lib/ocf/resource.d/palisade/drbd
        sync'
}

# start_cluster VM [VARIABLE=VALUE]: the agents inherit the variable.
start_cluster() { sh_on "$1" "corosync; ${2:-} setsid pacemakerd >/dev/null 2>&1 </dev/null &"; }

# Pacemaker 2.1.5 misses the exit of an agent's metadata call while it waits for that of a fence agent, and then does not
# start the resource. A SIGCHLD makes it check again.
wake_controller() { sh_on "$1" 'pkill -CHLD -x pacemaker-contr'; }

# replication cut|heal VM PORT: affects only that port, so the cluster still communicates.
replication() {
    local verb='tc filter replace' match=1
    if [[ $1 == heal ]]; then verb='tc filter del' match=; fi
    sh_on "$2" "tc qdisc add dev lan0 clsact 2>/dev/null || true
        for way in egress ingress; do
            $verb dev lan0 \$way protocol ip pref 78 ${match:+u32 match ip dport $3 0xffff action drop}
            $verb dev lan0 \$way protocol ip pref 79 ${match:+u32 match ip sport $3 0xffff action drop}
        done"
}
