#!/bin/bash
# Sourced by the tests that run `palisade` over ssh: machines that reach each other, and helpers for their steps.

# shellcheck source-path=SCRIPTDIR
. "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/../lab/labtest.sh"
create_vm_state servers

cleanup() {
    local status=$? vm
    for vm in vm1 vm2; do
        ((status == 0)) || "$vmlab" exec -t 30 "$vm" -- sh -c 'palisade drbdsetup status; dmesg | tail -n 20' || true
    done
    "$vmlab" down || true
    rm -rf "$VMLAB_STATE"
    exit "$status"
}
trap cleanup EXIT

on() { on_vm 600 "$@"; }

# build_image NAME [OPTION]...: builds it once, with ssh. The options are those of `vmlab build`.
build_image() {
    [[ -e $VMLAB_CACHE/$1.built ]] ||
        "$vmlab" build --force --image "$@" --extra openssh-server openssh-client libtirpc3
    touch "$VMLAB_CACHE/$1.built"
}

# install_server VM PROGRAMS: installs the programs from that directory, and lets root log in from the others.
install_server() {
    local file
    if [[ ! -e $VMLAB_STATE/key ]]; then
        ssh-keygen -q -t ed25519 -N '' -f "$VMLAB_STATE/key"
        { printf '* '; cat "$VMLAB_STATE/key.pub"; } >"$VMLAB_STATE/known"
        for file in palisade palisaded palisade-manager; do strip -o "$VMLAB_STATE/$file" "$2/$file"; done
    fi
    for file in palisade palisaded palisade-manager; do "$vmlab" push "$1" "$VMLAB_STATE/$file" "/usr/sbin/$file"; done
    for file in key key.pub known; do "$vmlab" push "$1" "$VMLAB_STATE/$file" "/root/$file"; done
    on "$1" 'mkdir -p -m 700 /root/.ssh /run/sshd; cd /root
        # The packages were unpacked, and their scripts did not run.
        grep -q ^sshd: /etc/passwd || echo sshd:x:110:65534::/run/sshd:/usr/sbin/nologin >>/etc/passwd
        cp key .ssh/id_ed25519; cp key.pub .ssh/authorized_keys; cp known .ssh/known_hosts; chmod 600 .ssh/* key
        /usr/sbin/sshd -f /dev/null -o StrictModes=no -o UsePAM=no -o KexAlgorithms=curve25519-sha256 -h /root/key
        modprobe -a nbd loop; chmod 755 /usr/sbin/palisade*; rm -f /etc/drbd.conf'
}

# relax_timeouts VM: an emulated machine under load answers a ping later than the default allows.
relax_timeouts() {
    on "$1" "printf 'common { net { ping-timeout 80; } }\ninclude \"drbd.d/*.res\";\n' >/etc/drbd.conf"
}

# create_zfs_pool VM DISK: creates the pool `tank`. By default, its cache would take half of the memory.
create_zfs_pool() {
    on "$1" "modprobe zfs zfs_arc_max=67108864; zpool create -m none tank /dev/disk/by-id/virtio-data$2 && udevadm settle"
}
