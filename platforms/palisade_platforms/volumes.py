"""The operations that every platform needs. Each can be repeated, and reaches only names with the driver's prefix."""

from __future__ import annotations

import re
from typing import Any, NamedTuple

from . import Error
from .api import Client, JobFailed
from .settings import Settings

MIB = 1 << 20
GIB = 1 << 30
UUID = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}"


class Capacity(NamedTuple):
    """Bytes of volumes, not of their replicas."""

    total: int
    free: int


class Volumes:
    """A `key` is the platform's name for a volume, and a `snapshot` its name for a snapshot. Sizes are in bytes."""

    def __init__(self, settings: Settings, snapshot_pattern: str = UUID) -> None:
        """The pattern matches the platform's names for snapshots."""
        self.settings = settings
        self._snapshot_pattern = snapshot_pattern
        self._api = Client(settings)

    def name(self, key: str) -> str:
        """Returns the name of the volume in Palisade."""
        return f"{self.settings.prefix}.{_checked(key)}"

    def device(self, key: str) -> str:
        """Returns a path that is the same on all nodes. Unlike /dev/drbdN, it never leads to a later volume."""
        return f"/dev/drbd/by-res/{self.name(key)}/0"

    def exists(self, key: str) -> bool:
        return self._find(key) is not None

    def create(self, key: str, size: int) -> None:
        self._create(key, size, live_migration=True)

    def create_formatted(self, key: str, size: int, file_system: str) -> None:
        """Takes two jobs, because `mkfs` excludes `live-migration`."""
        if not self.exists(key):
            self._create(key, size, mkfs=file_system)
        self._allow_migration(key)

    def clone(self, source: str, key: str, snapshot: str | None = None, size: int | None = None) -> None:
        is_new = not self.exists(key)
        self._run("clone-volume", source, new=self.name(key), snapshot=None if snapshot is None else self._label(snapshot),
                  pool=self.settings.pool, sparse=self.settings.sparse)
        try:
            self._allow_migration(key)
            if size is not None:
                self.grow(key, size)
        except JobFailed:
            if is_new:
                self.delete(key)
            raise

    def grow(self, key: str, size: int) -> None:
        self._run("grow-volume", key, size=_size(size), sparse=self.settings.sparse)

    def rename(self, key: str, new: str) -> None:
        self._run("rename-volume", key, new=self.name(new))

    def delete(self, key: str) -> None:
        """Deletes the volume with the driver's snapshots, which a thin pool would keep."""
        # The job of an interrupted call may be about to create it.
        self._api.wait_for_jobs(self.name(key))
        if (volume := self._find(key)) is None:
            return
        snapshots = self.snapshots(key)
        # The managers refuse this too, but the snapshots would be gone by then.
        if snapshots and (users := self._users(key)):
            raise Error(f"cannot delete '{self.name(key)}': it is in use on {', '.join(users)}")
        for snapshot in snapshots:
            self.delete_snapshot(key, snapshot)
        self._run("delete-volume", key, id=volume["id"])

    def attach(self, key: str, host: str) -> str:
        """Returns the device."""
        node = _node(host, [member["name"] for member in self._api.get("group")["members"]])
        if node is None:
            raise Error(f"host {host!r} is not a Palisade node; join it with 'palisade manager add'")
        if not self.exists(key):
            raise Error(f"volume '{self.name(key)}' not found")
        self._run("attach-volume", key, node=node)
        return self.device(key)

    def detach(self, key: str, host: str) -> None:
        if node := _node(host, self._clients(key)):
            self._run("detach-volume", key, node=node)

    def detach_unused(self, key: str) -> None:
        """The managers refuse a node that has the device open without being Primary. The others are still detached."""
        if not (clients := self._clients(key)):
            return
        failures = []
        for node in sorted(set(clients) - set(self._users(key))):
            try:
                self._run("detach-volume", key, node=node)
            except JobFailed as error:
                failures.append(str(error))
        if failures:
            raise JobFailed("; ".join(failures))

    def snapshots(self, key: str) -> list[str]:
        """Leaves out those of a schedule or an administrator, and those that only an absent replica has."""
        labels = (snapshot["label"].partition("-") for snapshot in self._snapshots(key))
        return [snapshot for prefix, _, snapshot in labels if prefix == self.settings.prefix and re.fullmatch(self._snapshot_pattern, snapshot)]

    def absent_replicas(self, key: str) -> list[str]:
        down = {member["name"] for member in self._api.get("group")["members"] if member["error"]}
        members = (member for volume in self._status(key) for member in volume["members"]) if down else ()
        return [member["node"] for member in members if member["has-disk"] and member["node"] in down]

    def create_snapshot(self, key: str, snapshot: str) -> None:
        label = self._label(snapshot)
        copies = [copy for found in self._snapshots(key) if found["label"] == label for copy in found["replicas"]]
        # A deleted volume of this name may have left one. The job then reports that the label is taken.
        if all(copy["earlier-disk"] for copy in copies):
            self._run("create-snapshot", key, label=label)

    def restore_snapshot(self, key: str, snapshot: str) -> None:
        self._run("restore-snapshot", key, label=self._label(snapshot))

    def delete_snapshot(self, key: str, snapshot: str) -> None:
        if self.exists(key) and (snapshot in self.snapshots(key) or self.absent_replicas(key)):
            self._run("delete-snapshot", key, label=self._label(snapshot), unseen=True)

    def capacity(self, is_partial_ok: bool = True) -> Capacity | None:
        """Returns None if no node has a usable pool. It is partial if fewer nodes have one than a new volume needs."""
        name = self.settings.pool
        pools = [pool for pool in self._api.get("pools") if pool["zeroed"] and (pool["name"] == name if name else pool["default"])]
        if len(pools) < (1 if is_partial_ok else self.settings.replicas):
            return None
        return Capacity(*(sum(pool[field] for pool in pools) // self.settings.replicas for field in ("size", "free")))

    def _run(self, action: str, key: str, **fields: object) -> None:
        self._api.run(action, name=self.name(key), **fields)

    def _create(self, key: str, size: int, **fields: object) -> None:
        settings = self.settings
        self._run("create-volume", key, size=_size(size), replicas=settings.replicas, pool=settings.pool,
                  network=settings.network, sparse=settings.sparse, zeroed=True, **fields)

    def _allow_migration(self, key: str) -> None:
        self._run("set-options", key, options={"allow-two-primaries": "yes"})

    def _label(self, snapshot: str) -> str:
        return f"{self.settings.prefix}-{_checked(snapshot)}"

    def _find(self, key: str) -> Any:
        name = self.name(key)
        found = [volume for volume in self._api.get("volumes") if volume["name"] == name]
        if len(found) > 1:
            raise Error(f"several volumes are named '{name}'; rename those that this driver did not create")
        return found[0] if found else None

    def _snapshots(self, key: str) -> Any:
        return self._api.get(f"volumes/{self.name(key)}/snapshots")

    def _clients(self, key: str) -> list[str]:
        volume = self._find(key)
        return volume["clients"] if volume else []

    def _users(self, key: str) -> list[str]:
        return [node for volume in self._status(key) for node in volume["in-use-on"]]

    def _status(self, key: str) -> list[Any]:
        return [volume for volume in self._api.get("status")["volumes"] if volume["name"] == self.name(key)]


def _checked(key: str) -> str:
    # With the longest prefix, a name then has the 64 characters that Palisade allows.
    if not re.fullmatch("[A-Za-z0-9-]{1,47}", key):
        raise Error(f"invalid name {key!r}; expected up to 47 letters, digits and hyphens")
    return key


def _size(size: int) -> str:
    return f"{(size + MIB - 1) // MIB}M"


def is_same_host(one: str, other: str) -> bool:
    """One of the two names may lack the domain."""
    return one == other or one.startswith(f"{other}.") or other.startswith(f"{one}.")


def _node(host: str, nodes: list[str]) -> str | None:
    """Returns the node that a platform calls `host`."""
    if host in nodes:
        return host
    similar = [node for node in nodes if is_same_host(node, host)]
    return similar[0] if len(similar) == 1 else None
