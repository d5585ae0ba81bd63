"""The datastore driver, which manages images. The program's name is the action."""

from __future__ import annotations

import base64
import copy
import json
import os
import shutil
import socket
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from xml.etree.ElementTree import Element, SubElement, tostring

from .. import Error
from ..command import dispatch, run
from ..volumes import MIB, Volumes
from .objects import child, decode, integer, new_key, source_key, volumes_of


def stat(_volumes: Volumes, request: Element) -> str:
    return _file_driver("stat", request)


def cp(volumes: Volumes, request: Element) -> str:
    key = new_key(child(request, "IMAGE"))
    if not volumes.exists(key):
        parent, prefix = _clear_staging(volumes, request, key)
        with tempfile.TemporaryDirectory(dir=parent, prefix=prefix) as staging:
            child(request, "DATASTORE/BASE_PATH").text = staging
            file, _, file_format = _file_driver("cp", request).rpartition(" ")
            _import(volumes, key, file, file_format)
    return f"{volumes.name(key)} raw"


def mkfs(volumes: Volumes, request: Element) -> str:
    image = child(request, "IMAGE")
    key, image_format = new_key(image), image.findtext("FORMAT") or "raw"
    if image_format == "raw" and (file_system := image.findtext("FS")):
        volumes.create_formatted(key, integer(image, "SIZE") * MIB, file_system)
    elif image_format == "raw":
        volumes.create(key, integer(image, "SIZE") * MIB)
    # The transfer driver's cpds creates the volume of a saved disk.
    elif image_format != "save_as":
        raise Error(f"unsupported FORMAT {image_format!r}; use raw")
    return volumes.name(key)


def clone(volumes: Volumes, request: Element) -> str:
    key = new_key(child(request, "IMAGE"))
    volumes.clone(source_key(volumes, request.findtext("IMAGE/PATH", "")), key)
    return volumes.name(key)


def rm(volumes: Volumes, request: Element) -> None:
    key = _own_key(volumes, request)
    _clear_staging(volumes, request, key)
    volumes.delete(_partial(key))
    volumes.delete(key)


def monitor(volumes: Volumes, _request: Element) -> str:
    total, free = volumes.capacity() or (0, 0)
    return f"USED_MB={(total - free) // MIB}\nTOTAL_MB={total // MIB}\nFREE_MB={free // MIB}"


def snap_delete(volumes: Volumes, request: Element) -> None:
    volumes.delete_snapshot(_own_key(volumes, request), _snapshot(request))


def snap_revert(volumes: Volumes, request: Element) -> None:
    volumes.restore_snapshot(_own_key(volumes, request), _snapshot(request))


def snap_flatten(volumes: Volumes, request: Element) -> None:
    key, target = _own_key(volumes, request), _snapshot(request)
    if absent := volumes.absent_replicas(key):
        raise Error(f"cannot flatten while {', '.join(absent)} is down, because it may have snapshots that the other replicas lack")
    if snapshots := volumes.snapshots(key):
        volumes.restore_snapshot(key, target)
        # The target goes last, so that an interrupted call can be repeated.
        for snapshot in sorted(snapshots, key=lambda snapshot: snapshot == target):
            volumes.delete_snapshot(key, snapshot)


ACTIONS = (stat, cp, mkfs, clone, rm, monitor, snap_delete, snap_revert, snap_flatten)


def _own_key(volumes: Volumes, request: Element) -> str:
    """SOURCE is empty if the image's creation has failed."""
    key, source = new_key(child(request, "IMAGE")), request.findtext("IMAGE/SOURCE")
    if source and source != volumes.name(key):
        raise Error(f"{source!r} was not created for this image; 'oneimage delete --force' removes only the image")
    return key


def _snapshot(request: Element) -> str:
    return str(integer(request, ".//TARGET_SNAPSHOT"))


def _partial(key: str) -> str:
    return f"{key}-partial"


def _clear_staging(volumes: Volumes, request: Element, key: str) -> tuple[Path, str]:
    """Removes what a killed cp of this image has downloaded. Returns the parent and the prefix of its directories."""
    parent, prefix = Path(request.findtext("DATASTORE/TEMPLATE/STAGING_DIR") or "/var/tmp"), f"palisade-{volumes.name(key)}."
    for old in parent.glob(f"{prefix}*"):
        if not old.is_symlink() and old.is_dir() and old.stat().st_uid == os.geteuid():
            shutil.rmtree(old)
    return parent, prefix


def _file_driver(action: str, request: Element) -> str:
    """Runs OpenNebula's driver for files on this host. It downloads, unpacks, verifies, and enforces RESTRICTED_DIRS."""
    request = copy.deepcopy(request)
    template = child(request, "DATASTORE/TEMPLATE")
    template[:] = [attribute for attribute in template if attribute.tag not in ("BRIDGE_LIST", "CONVERT")]
    SubElement(template, "CONVERT").text = "no"
    program = Path(sys.argv[0]).absolute().parent.parent / "fs" / action
    return run(str(program), *sys.argv[1:], stdin=base64.b64encode(tostring(request)).decode(), timeout=None).strip()


def _import(volumes: Volumes, key: str, file: str, file_format: str) -> None:
    """The volume gets its name when it is complete, so a repeated call neither accepts half an image nor overwrites one."""
    if file_format not in ("raw", "qcow2"):
        raise Error(f"unsupported image format {file_format!r}; convert it to raw or qcow2")
    info = json.loads(run("qemu-img", "info", "--output=json", "-f", file_format, file))
    # Such an image would let its author read any file or disk of the front-end.
    if "backing-filename" in info or "data-file" in info.get("format-specific", {}).get("data", {}):
        raise Error("the image refers to another file; flatten it with 'qemu-img convert'")
    partial, host = _partial(key), socket.gethostname()
    volumes.create(partial, info["virtual-size"])
    try:
        device = volumes.attach(partial, host)
        run("qemu-img", "convert", "-n", "-t", "none", "-f", file_format, "-O", "raw", file, device, timeout=None)
        volumes.detach(partial, host)
        volumes.rename(partial, key)
    except Error:
        # The first error is the cause, and rm tries this again.
        with suppress(Error):
            volumes.delete(partial)
        raise


def main() -> int:
    try:
        request = decode(sys.stdin.read())
        print(dispatch(ACTIONS, Path(sys.argv[0]).name, [volumes_of(child(request, "DATASTORE")), request]))
    except (Error, OSError) as error:
        sys.exit(f"palisade: {error}")
    return 0
