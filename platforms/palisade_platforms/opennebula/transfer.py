"""The transfer driver, which manages the disks of virtual machines. The program's name is the action.

A `location` is HOST:DIRECTORY/disk.N, where libvirt expects a link to the device. The datastore in the arguments is the system
datastore for some actions, so all of them use the one in the VM's description of the disk.
"""

from __future__ import annotations

import re
import shlex
import sys
from pathlib import Path
from xml.etree.ElementTree import Element

from .. import Error
from ..command import dispatch, number, run
from ..volumes import MIB
from .objects import child, integer, show, source_key, volumes_of

# Shell scripts for a host: $1 is the device, and $2 the link. Neither replaces nor removes another file.
LINK = '[ "$(readlink "$2")" = "$1" ] || { mkdir -p "${2%/*}" && ln -sT "$1" "$2"; }'
UNLINK = '[ "$(readlink "$2")" != "$1" ] || rm "$2"'


class Disk:
    """A disk of a VM on one host. Its volume is a persistent image, or the VM's own clone of any other image."""

    def __init__(self, vm: Element, location: str) -> None:
        if not (found := re.fullmatch(r"(\w[\w.-]*):(/.*/disk\.([0-9]+))", location)):
            raise Error(f"invalid disk {location!r}; expected HOST:DIRECTORY/disk.N (system datastores are not supported)")
        self.host, self._path, disk_id = found.groups()
        self._description = child(vm, f"TEMPLATE/DISK[DISK_ID='{disk_id}']")
        self.volumes = volumes_of(show("onedatastore", integer(self._description, "DATASTORE_ID")))
        self._image = source_key(self.volumes, self._description.findtext("SOURCE", ""))
        self.is_clone = self._description.findtext("CLONE") == "YES" or self._description.findtext("PERSISTENT") != "YES"
        self.key = f"{self._image}-vm-{integer(vm, 'ID')}-{disk_id}" if self.is_clone else self._image

    def create(self) -> None:
        size = integer(self._description, "SIZE")
        is_resized = self._description.findtext("ORIGINAL_SIZE", str(size)) != str(size)
        self.volumes.clone(self._image, self.key, size=size * MIB if is_resized else None)

    def attach(self) -> None:
        self.volumes.attach(self.key, self.host)

    def detach(self) -> None:
        self.volumes.detach(self.key, self.host)

    def link(self) -> None:
        self._on_host(LINK)

    def unlink(self) -> None:
        try:
            self._on_host(UNLINK)
        except Error as error:
            # A dead host must not keep the VM from being deleted.
            print(f"palisade: warning: cannot remove {self._path} on {self.host}: {error}", file=sys.stderr)

    def _on_host(self, script: str) -> None:
        command = shlex.join(["sh", "-c", script, "sh", self.volumes.device(self.key), self._path])
        run("ssh", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10", self.host, command)


def clone(_source: str, location: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    is_new = disk.is_clone and not disk.volumes.exists(disk.key)
    disk.link()
    try:
        if disk.is_clone:
            disk.create()
        disk.attach()
    except Error:
        if is_new:
            disk.unlink()
            disk.volumes.delete(disk.key)
        raise


def ln(source: str, location: str, vm_id: str, datastore: str) -> None:
    """OpenNebula also links CD-ROMs. They get a clone, because one volume cannot be attached to every host."""
    clone(source, location, vm_id, datastore)


def delete(location: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    if disk.is_clone:
        disk.volumes.delete(disk.key)
    else:
        disk.detach()
    disk.unlink()


def mvds(location: str, _source: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    if disk.is_clone:
        raise Error(f"{location} is not persistent; save it with 'onevm disk-saveas'")
    disk.detach()
    disk.unlink()


def mv(source: str, target: str, vm_id: str, _datastore: str) -> None:
    """The driver of the system datastore moves the link with its directory."""
    vm = _vm(vm_id)
    old, new = Disk(vm, source), Disk(vm, target)
    if old.host != new.host:
        old.detach()
    # Otherwise the VM is being stopped or undeployed, and the target is the front-end.
    if new.host == vm.findtext("HISTORY_RECORDS/HISTORY[last()]/HOSTNAME"):
        new.attach()


def cpds(location: str, target: str, snapshot: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    disk.volumes.clone(disk.key, source_key(disk.volumes, target.rpartition(":")[2]), None if snapshot == "-1" else snapshot)


def resize(location: str, size: str, vm_id: str, _datastore: str = "") -> None:
    disk = Disk(_vm(vm_id), location)
    disk.volumes.grow(disk.key, number(size, "size") * MIB)


def snap_create(location: str, snapshot: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    disk.volumes.create_snapshot(disk.key, snapshot)


def snap_create_live(location: str, snapshot: str, vm_id: str, datastore: str) -> None:
    snap_create(location, snapshot, vm_id, datastore)


def snap_revert(location: str, snapshot: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    disk.volumes.restore_snapshot(disk.key, snapshot)


def snap_delete(location: str, snapshot: str, vm_id: str, _datastore: str) -> None:
    disk = Disk(_vm(vm_id), location)
    disk.volumes.delete_snapshot(disk.key, snapshot)


def premigrate(_source: str, target: str, directory: str, vm_id: str, *_rest: str) -> None:
    for disk in _disks(vm_id, target, directory):
        disk.link()
        disk.attach()


def postmigrate(source: str, _target: str, directory: str, vm_id: str, *_rest: str) -> None:
    """The links stay, because both hosts may share the directory."""
    for disk in _disks(vm_id, source, directory):
        disk.detach()


def failmigrate(source: str, target: str, directory: str, vm_id: str, *_rest: str) -> None:
    postmigrate(target, source, directory, vm_id)


ACTIONS = (clone, ln, delete, mvds, mv, cpds, resize, snap_create, snap_create_live, snap_revert, snap_delete, premigrate,
           postmigrate, failmigrate)


def _vm(vm_id: str) -> Element:
    return show("onevm", number(vm_id, "VM ID"))


def _disks(vm_id: str, host: str, directory: str) -> list[Disk]:
    vm = _vm(vm_id)
    return [Disk(vm, f"{host}:{directory}/disk.{integer(disk, 'DISK_ID')}")
            for disk in vm.findall("TEMPLATE/DISK[TM_MAD='palisade']")]


def main() -> int:
    try:
        dispatch(ACTIONS, Path(sys.argv[0]).name, sys.argv[1:])
    except Error as error:
        sys.exit(f"palisade: {error}")
    return 0
