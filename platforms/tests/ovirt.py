"""Calls the adapter and the helper as oVirt Engine and Vdsm do. This also covers what all drivers share."""

import json
import shlex
import uuid
from concurrent.futures import ThreadPoolExecutor

import guest
from packaged import lab, on, passed, wait
from servers import POOL, assert_filled, device, example, fill, get, labels, size, volumes, write

DISK, OTHER = str(uuid.uuid4()), str(uuid.uuid4())
NAME = f"ovirt.{DISK}"
HELPER = "/usr/libexec/vdsm/managedvolume-helper"
STAND_IN = '#!/bin/sh\necho "$1"; cat'


def adapter(action: str, *arguments: str, error: str = "", **options: object) -> str:
    options = dict(line.split() for line in example("ovirt", "managers").splitlines()) | options
    words = shlex.join([action, json.dumps(options), "postgresql://user:password@localhost/db", "42", *arguments])
    done = on("dave", f"cd /usr/share/ovirt-engine/managedblock && runuser -u ovirt -- ./palisade-adapter {words} 2>&1", check=False)
    tag, _, result = done.stdout.strip().partition(":")
    assert (done.returncode, tag) == ((1, "error") if error else (0, "42")) and error in result, (action, done.stdout)
    assert "\n" not in result and "password" not in result, result
    return result


def twice(action: str, *arguments: str) -> None:
    assert adapter(action, *arguments) == adapter(action, *arguments)


def helper(node: str, action: str, connection: str) -> None:
    assert on(node, f"printf %s {shlex.quote(connection)} | {HELPER}-palisade {action}").stdout == f"{action}\n{connection}"


def connect(node: str, disk: str = DISK) -> None:
    connection = adapter("connect_volume", disk, json.dumps({"host": f"{node}.example.org"}))
    helper(node, "attach", connection)
    adapter("save_device", disk, "{}")


def disconnect(node: str, disk: str = DISK) -> None:
    helper(node, "detach", adapter("get_connection_info", disk))
    adapter("disconnect_volume", disk)


def boot() -> guest.Guest:
    for node in ("alice", "dave"):
        on(node, "useradd ovirt && useradd vdsm && useradd qemu")
        write(node, HELPER, STAND_IN)
    on("dave", example("ovirt", "chgrp"))
    twice("create_volume", DISK, "1")
    connect("dave")
    guest.build()
    on("dave", f"dd if={guest.IMAGE} of={device(NAME)} count=1 conv=fsync,nocreat")
    return guest.Guest("dave", device(NAME), "qemu")


def migrate(vm: guest.Guest, target: str) -> None:
    source = vm.node
    connect(target)
    vm.migrate(target)
    disconnect(source)
    vm.assert_running()
    assert volumes()[NAME]["clients"] == (["dave"] if target == "dave" else [])
    passed(f"live migration from {source} to {target}")


def quick() -> None:
    vm = boot()
    migrate(vm, "alice")
    vm.stop()
    twice("delete_volume", DISK)


def test() -> None:
    vm = boot()
    migrate(vm, "alice")
    migrate(vm, "dave")
    snapshot = adapter("create_snapshot", DISK)
    adapter("delete_volume", DISK, error="in use")
    assert labels(NAME) == [f"ovirt-{snapshot}"]
    twice("extend_volume", DISK, "2")
    assert size(NAME) == 2 << 30
    vm.assert_running()
    vm.stop()
    disconnect("dave")
    attachments()
    copies(snapshot)
    bad_input()
    foreign_volumes()
    half_broken_nodes()
    lost_node()


def attachments() -> None:
    def owner(path: str) -> str:
        return on("alice", f"stat -L -c %U:%G {path}").stdout.strip()

    def refused(action: str, request: str, error: str) -> None:
        done = on("alice", f"printf %s {shlex.quote(request)} | {HELPER}-palisade {action} 2>&1", check=False)
        assert done.returncode == 1 and done.stdout.startswith("palisade: ") and error in done.stdout, done.stdout

    for step in (connect, connect, disconnect, disconnect):
        step("dave")
        assert volumes()[NAME]["clients"] == (["dave"] if step is connect else [])
    connection = adapter("get_connection_info", DISK)
    write("alice", "/tmp/foreign", "")
    for action, expected in (("attach", "vdsm:qemu"), ("detach", "root:disk")):
        helper("alice", action, json.dumps({"outer": json.loads(connection)}))
        assert owner(device(NAME)) == expected
        refused(action, connection.replace(device(NAME), "/tmp/foreign"), "invalid device")
        refused(action, connection.replace(NAME, "database"), "invalid device")
        assert owner("/tmp/foreign") == "root:root"
    refused("attach", connection.replace(DISK, OTHER), "not a block device")
    refused("attach", "{", "invalid JSON")
    refused("attach", "[]", "found 0")
    helper("alice", "other", "text")
    write("alice", HELPER, "#!/bin/sh\necho broken >&2; exit 1")
    refused("attach", connection, "broken")
    assert owner(device(NAME)) == "root:disk"
    write("alice", HELPER, STAND_IN)
    passed("repeated attachments, and the owner of the device")


def copies(snapshot: str) -> None:
    fill(NAME, 1)
    twice("clone_volume", DISK, OTHER)
    assert_filled(f"ovirt.{OTHER}", 1)
    restored = adapter("create_volume_from_snapshot", DISK, snapshot)
    assert_filled(f"ovirt.{restored}", 0)
    twice("remove_snapshot", snapshot, DISK)
    assert not labels(NAME)
    adapter("delete_volume", restored)
    twice("delete_volume", OTHER)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: adapter("create_volume", OTHER, "1", managers=node), ("alice", "bob", "charlie")))
        assert_filled(f"ovirt.{OTHER}", 0)
        list(pool.map(lambda node: adapter("delete_volume", OTHER, managers=node), ("alice", "bob", "charlie")))
    assert json.loads(adapter("storage_stats", "true"))["total_capacity_gb"] == 11
    assert json.loads(adapter("storage_stats", "true", pool="nowhere"))["free_capacity_gb"] == "unknown"
    passed("snapshots, clones and concurrent calls")


def bad_input() -> None:
    write("dave", "/tmp/wrong", "password")
    write("dave", "/tmp/lines", "password\npassword")
    for error, options in {"unknown setting 'replica'": {"replica": "2"}, "found only 2": {"replicas": "3"},
                           "nowhere": {"pool": "nowhere"}, "'prefix'": {"prefix": "../x"}, "token": {"token_file": "/tmp/wrong"},
                           "must contain only": {"token_file": "/tmp/lines"}, "certificates": {"ca_file": "/tmp/wrong"},
                           "certificate verify failed": {"managers": "dave"}}.items():
        adapter("create_volume", OTHER, "1", error=error, **options)
    adapter("create_volume", OTHER, "100", error="free")
    adapter("create_volume", OTHER, error="missing")
    adapter("create_volume", "../a; $(id)", "1", error="invalid ID")
    adapter("create_volume", DISK, "1", error="2 GiB")
    adapter("extend_volume", DISK, "1", error="shrinking")
    adapter("connect_volume", DISK, '{"host": "erin"}', error="not a Palisade node")
    adapter("create_volume_from_snapshot", DISK, OTHER, error=OTHER)
    adapter("create_volume_from_snapshot", DISK, OTHER, error="if volume 'ovirt.", managers="dave")
    adapter("create_volume", OTHER, "1", error="found only 2", replicas=3, sparse=True, pool=None)
    adapter("create_volume", OTHER, "1G", error="invalid size")
    adapter("format_volume", DISK, error="unsupported action")
    for connector in ("password", "[]", "{}"):
        adapter("connect_volume", DISK, connector, error="connector")
    assert list(volumes()) == [NAME]
    assert_filled(NAME, 1)
    options = {"sparse": "yes", "network": "10.43.71.0/24", "pool": "files"}
    adapter("create_volume", OTHER, "13", **options)
    adapter("clone_volume", OTHER, clone := str(uuid.uuid4()), **options)
    connect("dave", OTHER)
    on("bob", f"grep 10.43.71.14 /etc/drbd.d/ovirt.{OTHER}.res")
    for disk in (clone, OTHER):
        assert volumes()[f"ovirt.{disk}"]["policy"]["pool"] == "files"
        adapter("delete_volume", disk)
    passed("settings and bad input")


def foreign_volumes() -> None:
    on("bob", f"palisade volume create {OTHER} --size 8M --replicas 2 && palisade snapshots create {NAME} {OTHER}")
    adapter("delete_volume", OTHER)
    adapter("delete_volume", DISK, prefix="second")
    adapter("remove_snapshot", OTHER, DISK)
    assert set(volumes()) == {NAME, OTHER} and labels(NAME) == [OTHER]
    adapter("create_volume", OTHER, "1")
    on("bob", f"palisade snapshots create ovirt.{OTHER} ovirt-2027")
    adapter("delete_volume", OTHER)
    # rm fails if the driver has deleted the snapshot.
    for node in ("bob", "alice"):
        on(node, f"rm {POOL}/ovirt.{OTHER}.ovirt-2027")
    on("bob", f"palisade volume delete --yes {OTHER} && palisade snapshots delete --yes {NAME} {OTHER}")
    passed("other volumes and snapshots stay")


def half_broken_nodes() -> None:
    snapshot = adapter("create_snapshot", DISK)
    on("bob", f"umount --lazy {POOL}")
    unmounted = f"{POOL} is not mounted"
    adapter("create_volume", OTHER, "1", error=unmounted)
    adapter("remove_snapshot", snapshot, DISK, error=unmounted)
    assert [pool["node"] for pool in get("pools")] == ["alice"]
    on("bob", f"mount /dev/vdb {POOL}")
    wait("bob", f"! ls {POOL}/*{snapshot}", 180)
    # charlie would be the tiebreaker.
    on("dave", "palisade node set dave --placement on")
    lab("partition", "charlie", "--net", "repl")
    adapter("create_volume", OTHER, "1", network="10.43.71.0/24")
    assert volumes()[f"ovirt.{OTHER}"]["nodes"] == ["alice", "bob", "dave"]
    lab("heal")
    lab("partition", "bob", "--net", "repl")
    wait("bob", f"palisade drbdsetup status ovirt.{OTHER} | grep quorum:no")
    adapter("connect_volume", OTHER, json.dumps({"host": "bob"}), error="is unavailable on bob")
    adapter("connect_volume", OTHER, json.dumps({"host": "charlie"}))
    on("charlie", f"qemu-io -f raw -t none -c 'write 0 4k' {device(f'ovirt.{OTHER}')}")
    adapter("disconnect_volume", OTHER)
    on("alice", f"palisade drbdadm down ovirt.{OTHER}")
    lab("heal")
    wait("dave", f"palisade drbdsetup status ovirt.{OTHER} | grep peer-disk:Outdated")
    adapter("connect_volume", OTHER, json.dumps({"host": "dave"}), error="is unavailable on dave")
    on("alice", f"palisade drbdadm up ovirt.{OTHER}")
    on("dave", "palisade node set dave --placement off")
    on("bob", f"umount --lazy {POOL}")
    adapter("delete_volume", OTHER, error=unmounted)
    on("bob", f"mount /dev/vdb {POOL}")
    adapter("delete_volume", OTHER)
    passed("a pool that is not mounted and a node without its replication network are avoided or reported")


def lost_node() -> None:
    adapter("create_snapshot", DISK)
    lab("partition", "alice")
    connect("dave")
    guest.Guest("dave", device(NAME), "qemu").stop()
    adapter("create_volume", OTHER, "1", error="alice")
    adapter("disconnect_volume", DISK)
    fill(NAME, 7)
    connect("dave")
    adapter("delete_volume", DISK)
    lab("heal")
    wait("alice", "! ls /var/lib/volumes /etc/drbd.d | grep ovirt", 180)
    passed("a guest starts, and its disk is detached and deleted, while the first manager and replica is unreachable")
