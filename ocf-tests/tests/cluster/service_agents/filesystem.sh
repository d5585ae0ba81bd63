#!/bin/bash
# shellcheck source-path=SCRIPTDIR
. ./prelude.sh
dir='/srv/my data'
resource Filesystem device=/dev/vdb "directory=$dir"
is_free() { python3 -Sc 'import os; os.open("/dev/vdb", os.O_EXCL)'; }

# A missing device, bad parameters, and a device that is never formatted.
expect 7 probe device=/dev/missing
expect 0 stop device=/dev/missing
expect 6 start device=server:/export
expect 6 start statusfile_prefix=x
reason 'statusfile_prefix is not supported'
expect 6 start CRM_meta_clone_max=2
expect 0 stop directory=relative
expect 1 start fstype=ext4
cmp -n 1000000 /dev/vdb /dev/zero

# Another file system at the directory, and then on top of ours.
mkfs.ext4 -q -L agent-test /dev/vdb
mount -t tmpfs other "$dir"
expect 7 probe
expect 1 start
expect 0 stop
umount "$dir"
expect 0 start run_fsck=force
mount -t tmpfs other "$dir"
expect 1 stop CRM_meta_timeout=300
reason 'on top'
umount "$dir"

# Full or frozen is not broken, and the monitor leaves no file.
expect 0 monitor
[[ $(ls -A "$dir") == lost+found ]]
not fallocate -l 2G "$dir/all"
expect 0 monitor
rm "$dir/all"
fsfreeze -f "$dir"
expect 0 monitor CRM_meta_timeout=300
expect 0 monitor
expect 0 stop
is_free

# Users are killed in any namespace. A process that has only inherited the mount is not.
expect 0 start
cp /bin/sleep "$dir"
mkdir "$dir/below"
mount -t tmpfs below "$dir/below"
sleeper unshare -m
bystanders=("$pid")
sleeper unshare -Urm
bystanders+=("$pid")
sleeper env -C "$dir" --ignore-signal=TERM
users=("$pid")
sleeper env "PATH=$dir"
users+=("$pid")
sleeper unshare -m sh -c "exec \"\$@\" 3>'$dir/file'" -
users+=("$pid")
sleeper python3 -c "import os, socket, sys
s = socket.socket(socket.AF_UNIX); s.bind('$dir/socket'); s.set_inheritable(True); os.execvp('sleep', sys.argv[1:])"
users+=("$pid")
expect 1 stop force_unmount=false CRM_meta_timeout=300
reason 'in use by sleep'
for pid in "${users[@]}"; do is_alive "$pid"; done
expect 0 stop
is_free
for pid in "${users[@]}"; do not is_alive "$pid"; done
for pid in "${bystanders[@]}"; do is_alive "$pid"; done

# systemd moves the new root of a service over the old one, which keeps a copy of the mount.
expect 0 start
sleeper unshare -m sh -c 'mount --rbind / /mnt && cd /mnt && mount --move . / && exec chroot . "$@"' -
expect 0 stop
is_free
is_alive "$pid"
kill "$pid"

# The administrator's own mount of the device stays, with its user.
expect 0 start
mount /dev/vdb /mnt
sleeper env -C /mnt
expect 0 stop
is_alive "$pid"
kill "$pid"
await umount /mnt

expect 0 start options=ro
expect 0 monitor options=ro
expect 0 stop

breaks() {
    expect 0 start
    sleeper env -C "$dir"
    "$@" "$dir" || true
    await expect 1 monitor
    reason 'has failed'
    expect 0 stop
    is_free
}
breaks mount -o remount,ro
breaks mount -o remount,abort
breaks xfs_io -x -c shutdown
mkfs.xfs -qf /dev/vdb
breaks xfs_io -x -c shutdown

# The device fails every request, while data is waiting to be written.
for fstype in ext4 xfs; do
    truncate -s 400M /tmp/disk
    "mkfs.$fstype" -q /tmp/disk
    loop=$(losetup --find --show /tmp/disk)
    expect 0 start "device=$loop"
    # It is detached when it is unmounted.
    losetup --detach "$loop"
    echo data >"$dir/file"
    sleeper env -C "$dir"
    truncate -s 0 /tmp/disk
    losetup --set-capacity "$loop"
    sync -f "$dir" || true
    await expect 1 monitor "device=$loop"
    expect 0 stop "device=$loop"
    await not grep -s '^/tmp/disk$' "/sys/block/${loop#/dev/}/loop/backing_file"
done

# The name of the device disappears.
ln -s vdb /dev/alias
expect 0 start device=/dev/alias
rm /dev/alias
expect 0 stop device=/dev/alias
is_free

resource Filesystem device=/dev/vdb directory=/srv/data fstype=xfs
passes_ocf_tester
provider=heartbeat expect 0 start
expect 0 probe
expect 0 stop
is_free
