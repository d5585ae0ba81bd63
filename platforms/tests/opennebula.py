"""Calls the drivers as OpenNebula does, with dave as the front-end."""

import base64
import re
import shlex

import guest
from packaged import lab, on, passed, wait
from servers import POOL, assert_filled, device, example, fill, labels, size, volumes, write

REMOTES = "/var/lib/one/remotes"
DIRECTORY = "/var/lib/one/datastores/0/7"
LINK = f"{DIRECTORY}/disk.0"
# The VM and the datastore.
IDS = ("7", "100")
FILE_DRIVER = """#!/usr/bin/python3
import base64, json, shutil, subprocess, sys, xml.etree.ElementTree as xml
request = xml.fromstring(base64.b64decode(sys.stdin.read()))
path = request.findtext("IMAGE/PATH")
info = json.loads(subprocess.check_output(["qemu-img", "info", "--output=json", path]))
if sys.argv[0].endswith("stat"):
    print(info["virtual-size"] >> 20)
else:
    print(shutil.copy(path, request.findtext("DATASTORE/BASE_PATH")), info["format"])
"""


def xml(**fields: object) -> str:
    return "".join(f"<{tag}>{value}</{tag}>" for tag, value in fields.items())


def description() -> str:
    template = xml(**dict(re.findall(r'(\w+) = "(.*)"', example("opennebula", "PALISADE_CA_FILE ="))))
    return xml(DATASTORE=xml(ID=100, BASE_PATH="/var/lib/one/datastores/100", TEMPLATE=template))


def call(words: list[str], stdin: str, error: str) -> str:
    """A call that succeeds is repeated, and must return the same."""
    line = f"echo {base64.b64encode(stdin.encode()).decode()} | runuser -u oneadmin -- {REMOTES}/{shlex.join(words)}"
    done = on("dave", line, check=False)
    assert done.returncode == bool(error) and error in done.stderr and "Traceback" not in done.stderr, (words, done.stderr)
    assert error or on("dave", line).stdout == done.stdout
    return done.stdout.strip()


def datastore(action: str, image: int, error: str = "", **fields: object) -> str:
    request = xml(DS_DRIVER_ACTION_DATA=xml(IMAGE=xml(ID=image, REGTIME=1700000000, **fields)) + description())
    return call([f"datastore/palisade/{action}", str(image)], request, error)


def tm(action: str, *arguments: str, error: str = "") -> None:
    call([f"tm/palisade/{action}", *arguments, *IDS], "", error)


def define_vm(host: str, source: str, **fields: object) -> None:
    disks = xml(DISK=xml(DISK_ID=0, DATASTORE_ID=100, TM_MAD="palisade", SOURCE=source, **fields))
    disks += xml(DISK=xml(DISK_ID=1, TM_MAD="ssh"))
    write("dave", "/tmp/onevm.7", xml(VM=xml(ID=7, TEMPLATE=disks, HISTORY_RECORDS=xml(HISTORY=xml(HOSTNAME=host)))))


def set_up() -> None:
    for node in ("alice", "charlie", "dave"):
        on(node, "useradd -m -d /var/lib/one -p '*' oneadmin && cp -rL /root/.ssh /var/lib/one && chown -R oneadmin /var/lib/one")
        on(node, example("opennebula", "usermod"))
    for program in ("onevm", "onedatastore"):
        write("dave", f"/usr/bin/{program}", f'#!/bin/sh\n[ "$1 $2" = "show -x" ] && cat /tmp/{program}.$3')
    for action in ("cp", "stat"):
        write("dave", f"{REMOTES}/datastore/fs/{action}", FILE_DRIVER)
    write("dave", "/tmp/onedatastore.100", description())
    on("dave", f"set -e; mkdir {REMOTES}/tm\n" + example("opennebula", "chgrp"))
    guest.build()


def test() -> None:
    set_up()
    on("dave", f"qemu-img convert -O qcow2 {guest.IMAGE} /tmp/image")
    assert datastore("stat", 1, PATH="/tmp/image") == "8"
    assert re.fullmatch(r"USED_MB=\d+\nTOTAL_MB=12\d{3}\nFREE_MB=1\d{4}", datastore("monitor", 1))
    image, image_format = datastore("cp", 1, PATH="/tmp/image").split()
    assert image_format == "raw" and not volumes()[image]["clients"]
    passed("an image is imported")
    cloned_disk(image)
    persistent_disk()
    bad_input(image)
    stale_snapshot(image)
    lost_host(image)
    hidden_snapshot()
    datastore("rm", 1, SOURCE=image)


def cloned_disk(image: str) -> None:
    name, disk = f"{image}-vm-7-0", f"dave:{LINK}"
    define_vm("dave", image, CLONE="YES", SIZE=12, ORIGINAL_SIZE=8)
    tm("clone", f"dave:{image}", disk)
    assert size(name) == 12 << 20
    vm = guest.Guest("dave", LINK, "oneadmin")
    for source, target, clients in (("dave", "alice", []), ("alice", "dave", ["dave"])):
        tm("premigrate", source, target, DIRECTORY)
        tm("failmigrate", source, target, DIRECTORY)
        assert volumes()[name]["clients"] != clients
        tm("premigrate", source, target, DIRECTORY)
        vm.migrate(target)
        tm("postmigrate", source, target, DIRECTORY)
        vm.assert_running()
        assert volumes()[name]["clients"] == clients
        passed(f"live migration from {source} to {target}")
    tm("delete", disk, error="in use")
    tm("resize", disk, "16")
    assert size(name) == 16 << 20
    tm("snap_create_live", disk, "0")
    vm.assert_running()
    vm.stop()
    fill(name, 1)
    for snapshot, byte in (("-1", 1), ("0", 0)):
        saved = datastore("mkfs", 2, FORMAT="save_as", SIZE=16)
        tm("cpds", disk, saved, snapshot)
        assert_filled(saved, byte)
        datastore("rm", 2, SOURCE=saved)
    tm("snap_revert", disk, "0")
    assert_filled(name, 0)
    tm("mv", disk, f"frontend:{LINK}")
    assert not volumes()[name]["clients"]
    tm("mv", f"frontend:{LINK}", disk)
    guest.Guest("dave", LINK, "oneadmin").stop()
    tm("delete", disk)
    assert list(volumes()) == [image]
    on("alice", f"rm -r {DIRECTORY}")
    passed("resize, save as, revert, stop, resume and delete")


def persistent_disk() -> None:
    image, disk = datastore("mkfs", 3, FORMAT="raw", FS="ext4", SIZE=16), f"dave:{LINK}"
    on("bob", f"blkid -p {device(image)} | grep ext4")
    define_vm("dave", image, CLONE="NO", PERSISTENT="YES", SIZE=16)
    tm("ln", f"dave:{image}", disk)
    on("dave", f"test -b {LINK}")
    for snapshot in range(4):
        fill(image, snapshot)
        tm("snap_create", disk, str(snapshot))
    tm("snap_delete", disk, "3")
    tm("mvds", disk, image)
    tm("delete", disk)
    assert not volumes()[image]["clients"]
    datastore("snap_delete", 3, SOURCE=image, TARGET_SNAPSHOT=0)
    assert labels(image) == ["one-1", "one-2"]
    datastore("snap_revert", 3, SOURCE=image, TARGET_SNAPSHOT=2)
    assert_filled(image, 2)
    datastore("snap_flatten", 3, SOURCE=image, TARGET_SNAPSHOT=1)
    assert not labels(image)
    datastore("mkfs", 3, FORMAT="raw", FS="ext4", SIZE=16)
    datastore("cp", 3, PATH="/tmp/image")
    clone = datastore("clone", 4, PATH=image)
    datastore("rm", 3, SOURCE=image)
    assert_filled(clone, 1)
    datastore("rm", 4, SOURCE=clone)
    passed("a persistent image keeps its data, and its snapshots work")


def bad_input(image: str) -> None:
    on("dave", f"qemu-img create -f qcow2 -F raw -b {guest.IMAGE} /tmp/overlay")
    datastore("cp", 5, PATH="/tmp/overlay", error="refers to another file")
    datastore("mkfs", 5, SIZE=100000, error="free")
    datastore("mkfs", 5, SIZE=8, FORMAT="qcow2", error="use raw")
    datastore("clone", 5, PATH="../a; $(id)", error="not created by this datastore")
    datastore("rm", 5, SOURCE=image, error="not created for this image")
    datastore("rm", 5)
    define_vm("dave", image, CLONE="YES", SIZE=100000, ORIGINAL_SIZE=8)
    tm("clone", image, f"dave:{LINK}", error="free")
    tm("delete", f"dave:{DIRECTORY}", error="system datastores")
    staging = "/var/tmp/palisade-one.image-5-1700000000"
    on("dave", f"install -d -o oneadmin {staging}.killed {staging}0.other && mkdir {staging}.foreign")
    datastore("rm", 5)
    assert on("dave", f"echo {staging}*").stdout.split() == [f"{staging}.foreign", f"{staging}0.other"]
    on("dave", f"test ! -L {LINK} && echo mine >{LINK}")
    define_vm("dave", image, CLONE="NO", SIZE=8)
    tm("ln", image, f"dave:{LINK}", error="File exists")
    assert list(volumes()) == [image]
    tm("delete", f"dave:{LINK}")
    on("dave", f"grep mine {LINK} && rm {LINK}")
    odd = "/var/lib/one/it's $(id); a/disk.0"
    tm("ln", image, f"dave:{odd}")
    on("dave", f"test -b {shlex.quote(odd)}")
    tm("delete", f"dave:{odd}")
    passed("bad input; other images and files stay")


def stale_snapshot(image: str) -> None:
    disk = f"dave:{LINK}"
    define_vm("dave", image, CLONE="YES", SIZE=8)
    tm("clone", image, disk)
    tm("snap_create", disk, "0")
    on("bob", f"palisade volume delete --yes {image}-vm-7-0")
    tm("clone", image, disk)
    tm("snap_create", disk, "0", error="exists")
    tm("delete", disk)
    passed("the snapshot of a deleted volume does not pass for a new one")


def lost_host(image: str) -> None:
    define_vm("charlie", image, CLONE="YES", SIZE=8)
    tm("clone", image, f"charlie:{LINK}")
    guest.Guest("charlie", LINK, "oneadmin")
    lab("kill", "charlie")
    define_vm("dave", image, CLONE="YES", SIZE=8)
    tm("mv", f"charlie:{LINK}", f"dave:{LINK}")
    guest.Guest("dave", device(f"{image}-vm-7-0"), "oneadmin").stop()
    tm("delete", f"charlie:{LINK}")
    lab("start", "charlie")
    wait("charlie", f"test ! -e /etc/drbd.d/{image}-vm-7-0.res", 180)
    passed("a guest restarts elsewhere after a power cut")


def hidden_snapshot() -> None:
    image = datastore("mkfs", 6, SIZE=8)
    on("alice", f"palisade snapshots create {image} one-0")
    # As if bob had been down.
    on("bob", f"rm {POOL}/{image}.one-0")
    lab("partition", "alice")
    wait("dave", "palisade status | grep '^alice.*down'")
    datastore("snap_flatten", 6, SOURCE=image, TARGET_SNAPSHOT=0, error="while alice is down")
    datastore("snap_delete", 6, SOURCE=image, TARGET_SNAPSHOT=0)
    datastore("rm", 6, SOURCE=image)
    lab("heal")
    wait("alice", f"! ls {POOL}/{image}*", 180)
    passed("a snapshot that only an absent replica has is not flattened, and is deleted when that returns")
