"""The program that oVirt Engine runs for each operation on a disk. It prints CORRELATION_ID:RESULT, or error:CAUSE.

Every action can be repeated, except the two that return a new ID. Nothing in their arguments distinguishes a retry from
a second request, and two requests must never share a disk or a snapshot.
"""

from __future__ import annotations

import json
import re
import sys
import uuid
from typing import Any

from .. import Error
from ..api import Unavailable
from ..command import dispatch, number
from ..settings import Settings
from ..volumes import GIB, Volumes

USAGE = "palisade-adapter ACTION DRIVER_OPTIONS DATABASE_URL CORRELATION_ID [ARGUMENT...]"
ID_PATTERN = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


def create_volume(volumes: Volumes, disk: str, size: str) -> None:
    volumes.create(_id(disk), _bytes(size))


def extend_volume(volumes: Volumes, disk: str, size: str) -> None:
    volumes.grow(_id(disk), _bytes(size))


def clone_volume(volumes: Volumes, source: str, disk: str) -> None:
    volumes.clone(_id(source), _id(disk))


def delete_volume(volumes: Volumes, disk: str) -> None:
    volumes.delete(_id(disk))


def connect_volume(volumes: Volumes, disk: str, connector: str) -> str:
    host = _object(connector, "connector").get("host")
    if not isinstance(host, str):
        raise Error("invalid connector; expected the name of a node in 'host'")
    volumes.attach(_id(disk), host)
    return get_connection_info(volumes, disk)


def get_connection_info(volumes: Volumes, disk: str) -> str:
    return json.dumps({"driver_volume_type": "local", "data": {"device_path": volumes.device(_id(disk))}})


def save_device(_volumes: Volumes, disk: str, _device: str) -> None:
    """There is nothing to store, because the device's path follows from the ID."""
    _id(disk)


def disconnect_volume(volumes: Volumes, disk: str) -> None:
    """The call names no host, and after a migration the guest still runs on one."""
    volumes.detach_unused(_id(disk))


def create_snapshot(volumes: Volumes, disk: str) -> str:
    snapshot = str(uuid.uuid4())
    volumes.create_snapshot(_id(disk), snapshot)
    return snapshot


def remove_snapshot(volumes: Volumes, snapshot: str, disk: str) -> None:
    volumes.delete_snapshot(_id(disk), _id(snapshot))


def create_volume_from_snapshot(volumes: Volumes, source: str, snapshot: str) -> str:
    disk = str(uuid.uuid4())
    try:
        volumes.clone(_id(source), disk, _id(snapshot))
    except Unavailable as error:
        # The job may still finish, and oVirt cannot delete a disk whose ID it never got.
        raise Error(f"{error}; if volume '{volumes.name(disk)}' appears, delete it with 'palisade volume delete'") from error
    return disk


def storage_stats(volumes: Volumes, _refresh: str) -> str:
    """Nothing is cached, so every call refreshes."""
    capacity = volumes.capacity()
    return json.dumps({"total_capacity_gb": capacity.total // GIB if capacity else "unknown",
                       "free_capacity_gb": capacity.free // GIB if capacity else "unknown"})


ACTIONS = (create_volume, extend_volume, clone_volume, delete_volume, connect_volume, get_connection_info, save_device,
           disconnect_volume, create_snapshot, remove_snapshot, create_volume_from_snapshot, storage_stats)


def _id(text: str) -> str:
    if not re.fullmatch(ID_PATTERN, text):
        raise Error(f"invalid ID {text!r}; expected a UUID in lower case")
    return text


def _bytes(size: str) -> int:
    return number(size, "size in GiB") * GIB


def _object(text: str, what: str) -> dict[str, Any]:
    """Errors do not quote the text, which may contain a secret."""
    try:
        value = json.loads(text)
    except ValueError as error:
        raise Error(f"invalid JSON in the {what}: {error}") from error
    if not isinstance(value, dict):
        raise Error(f"invalid {what}; expected a JSON object")
    return value


def _settings(options: str) -> Settings:
    # The option 'adapter' is the engine's: it selects this program.
    values = {key: str(value) for key, value in _object(options, "driver options").items()
              if key != "adapter" and value is not None}
    return Settings.parse(values, "ovirt")


def main() -> int:
    if len(sys.argv) < 5:
        sys.exit(f"error:missing arguments; usage: {USAGE}")
    # The managers keep all state, so the engine's database is not needed. Its URL contains a password.
    action, options, _database, correlation_id, *arguments = sys.argv[1:]
    try:
        result = dispatch(ACTIONS, action, [Volumes(_settings(options)), *arguments])
    except Error as error:
        sys.exit(f"error:{' '.join(str(error).splitlines())}")
    print(f"{correlation_id}:{result}")
    return 0
