"""The program that Vdsm runs on a host. It adds one thing to Vdsm's own helper: QEMU may open a disk while it is attached.

It runs as root for an unprivileged caller, so it must never change a file other than the device of a disk.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import sys
from pathlib import Path
from typing import Any

from .. import Error
from ..command import dispatch, run
from .adapter import ID_PATTERN

VDSM_HELPER = "/usr/libexec/vdsm/managedvolume-helper"


def attach(request: str) -> str:
    device = _device(request)
    if not device.is_block_device():
        raise Error(f"{device} is not a block device on this host; see 'palisade status'")
    result = run(VDSM_HELPER, "attach", stdin=request)
    shutil.chown(device, "vdsm", "qemu")
    device.chmod(0o660)
    return result


def detach(request: str) -> str:
    device = _device(request)
    result = run(VDSM_HELPER, "detach", stdin=request)
    # A replica keeps its device. On another host it is gone if the engine has already disconnected the disk.
    if device.is_block_device():
        shutil.chown(device, "root", "disk")
    return result


def _device(request: str) -> Path:
    """Finds the adapter's connection at any depth, because Vdsm does not document what surrounds it."""
    objects: list[dict[str, Any]] = []
    try:
        json.loads(request, object_hook=objects.append)
    except ValueError as error:
        raise Error(f"invalid JSON on standard input: {error}") from error
    paths = {str(found["device_path"]) for found in objects if "device_path" in found}
    if len(paths) != 1:
        raise Error(f"expected one 'device_path' on standard input, found {len(paths)}")
    [path] = paths
    if not re.fullmatch(rf"/dev/drbd/by-res/\w+\.{ID_PATTERN}/0", path):
        raise Error(f"invalid device {path!r}; expected /dev/drbd/by-res/PREFIX.UUID/0")
    return Path(path)


def main() -> int:
    if len(sys.argv) < 2:
        sys.exit("usage: managedvolume-helper-palisade ACTION <CONNECTION")
    action, *arguments = sys.argv[1:]
    try:
        if not os.access(VDSM_HELPER, os.X_OK):
            raise Error(f"cannot run {VDSM_HELPER}; install Vdsm")
        if action not in ("attach", "detach"):
            os.execv(VDSM_HELPER, [VDSM_HELPER, action, *arguments])
        sys.stdout.write(dispatch((attach, detach), action, [sys.stdin.buffer.read().decode(errors="replace"), *arguments]))
    # LookupError is a missing user or group.
    except (Error, OSError, LookupError) as error:
        sys.exit(f"palisade: {error}")
    return 0
