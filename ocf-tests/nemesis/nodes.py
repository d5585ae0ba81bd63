"""Tracks what the faults have done to each node, and undoes exactly that.

Faults overlap, so an undo often has to wait: for a thaw, or for an engine. Nothing else is ever repaired, and no
command uses --force, because a cluster that needs more than this has failed the test.
"""

import contextlib
import os
import random
import signal
import threading
from dataclasses import dataclass, field
from typing import NamedTuple

import status
from clients import Clients
from cluster import Cluster
from fusefile import Mode
from history import History, Kind, StateChange
from support import wait_until
from timeline import STOPPED


class Undo(NamedTuple):
    """A drbdadm command that is still due."""

    command: str
    peer: str = ""


UP, ATTACH, SECONDARY = Undo("up"), Undo("attach"), Undo("secondary")


@dataclass
class _Node:
    off: bool = False
    frozen: bool = False
    # A stall, I/O errors or a missing disk: one at a time.
    disk_fault: bool = False
    disk_missing: bool = False
    # Counts stops of the engine: a command that overlapped one has undone nothing.
    stops: int = 0
    # The processes that were last told to exit. A freeze can delay that, and they must not pass for a restarted engine.
    signalled: frozenset[int] = frozenset()
    due: set[Undo] = field(default_factory=lambda: {UP})


class Nodes:
    def __init__(self, cluster: Cluster, clients: Clients, history: History) -> None:
        self._cluster, self._clients, self._history = cluster, clients, history
        self._nodes = {name: _Node() for name in cluster.layout.nodes}
        # Held while power, freezer or disk of any node changes.
        self.lock = threading.RLock()

    def is_responsive(self, name: str) -> bool:
        return not self._nodes[name].off and not self._nodes[name].frozen

    def takes_commands(self, name: str) -> bool:
        return self.is_responsive(name) and name in self._cluster.layout.engines and UP not in self._nodes[name].due

    def all_undone(self) -> bool:
        return not any(node.due for node in self._nodes.values())

    def power_off(self, names: list[str], rng: random.Random, share_lost: float | None = None) -> list[str]:
        """Return the nodes that were on."""
        with self.lock:
            names = [name for name in names if not self._nodes[name].off]
            for name in names:
                self._expect_stop(name)
                self._nodes[name].off, self._nodes[name].frozen = True, False
            if names:
                self._cluster.cut_power(names, rng, share_lost)
            for name in names:
                self._record_stop(name)
            return names

    def boot(self, name: str) -> None:
        with self.lock:
            self._cluster.power_on(name)
            if not self._nodes[name].disk_missing:
                self._cluster.plug_disk(name)
            self._nodes[name].off = False
            self._clients.start(name)
        self.undo(name)

    def freeze(self, name: str) -> bool:
        with self.lock:
            if not self.is_responsive(name):
                return False
            self._nodes[name].frozen = True
            self._cluster.log(f"freeze {name}")
            self._cluster.ask_lab("freeze", nodes=[name])
            return True

    def thaw(self, name: str) -> None:
        with self.lock:
            if self._nodes[name].frozen:
                self._cluster.log(f"thaw {name}")
                self._cluster.ask_lab("thaw", nodes=[name])
                self._nodes[name].frozen = False
        self.undo(name)

    def signal_engine(self, name: str, number: signal.Signals) -> bool:
        with self.lock:
            if not self.is_responsive(name) or not (pids := self._cluster.engine_pids(name)):
                return False
            self._expect_stop(name)
            self._nodes[name].signalled = frozenset(pids)
            self._cluster.log(f"{number.name} to the engine of {name}")
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)
        wait_until(lambda: set(pids).isdisjoint(self._cluster.engine_pids(name)), 30, 0.02)
        self._record_stop(name)
        return True

    def down(self, name: str) -> bool:
        with self.lock:
            self._expect_stop(name)
        ok = self._cluster.drbdadm(name, "down")
        with self.lock:
            # Another fault's undo can have run `up` meanwhile.
            self._nodes[name].stops += 1
            self._nodes[name].due.add(UP)
        return ok

    def break_disk(self, name: str, mode: Mode | None) -> bool:
        """Put the disk into a mode, or with None remove its device node."""
        with self.lock:
            node = self._nodes[name]
            if node.off or node.disk_fault:
                return False
            node.disk_fault, node.disk_missing = True, mode is None
            self._cluster.log(f"disk of {name}: {mode.name.lower() if mode else 'missing'}")
            if mode:
                self._cluster.disks[name].set_mode(mode)
            else:
                self._cluster.unplug_disk(name)
            return True

    def repair_disk(self, name: str) -> None:
        with self.lock:
            node = self._nodes[name]
            self._cluster.log(f"disk of {name}: ok")
            if not node.off:
                self._cluster.disks[name].set_mode(Mode.OK)
                if node.disk_missing:
                    self._cluster.plug_disk(name)
            node.disk_fault = node.disk_missing = False

    def schedule(self, name: str, *undos: Undo) -> None:
        with self.lock:
            self._nodes[name].due.update(undos)

    def undo(self, name: str, *only: Undo) -> None:
        """Try the given commands, or all that are due. Those that fail remain due."""
        node = self._nodes[name]
        for undo in only or sorted(node.due, key=lambda undo: (undo != UP, undo)):
            if not self.is_responsive(name) or undo not in node.due or undo != UP and UP in node.due:
                continue
            stops = node.stops
            done = self._start_engine(name) if undo == UP else self._run(name, undo)
            with self.lock:
                if done and stops == node.stops:
                    node.due.discard(undo)

    def check_alive(self, name: str) -> None:
        with self.lock:
            node = self._nodes[name]
            if not node.off and UP not in node.due and not self._cluster.engine_pids(name):
                self._history.observe(Kind.DIED, f"the engine of {name} was gone at {self._cluster.now():.3f}")
                node.due.add(UP)

    def _start_engine(self, name: str) -> bool:
        cluster = self._cluster
        if not self._nodes[name].signalled.isdisjoint(cluster.engine_pids(name)):
            return False
        if name not in cluster.layout.engines:
            return cluster.start_tiebreaker(name)
        # `up` fails on a resource that is partly up, for example after a refused `down`.
        return cluster.drbdadm(name, "up") or self.is_responsive(name) and cluster.drbdadm(name, "adjust")

    def _run(self, name: str, undo: Undo) -> bool:
        if undo == SECONDARY:
            self._clients.release(name, 3)
            ok = self._cluster.drbdadm(name, undo.command)
            self._clients.resume(name)
            return ok
        if self._cluster.drbdadm(name, undo.command, undo.peer and f":{undo.peer}"):
            return True
        # The command is also refused if there is nothing to undo.
        if not (now := status.query(self._cluster, name)):
            return False
        if undo == ATTACH:
            return now.disk in ("Inconsistent", "Outdated", "Consistent", "UpToDate")
        return undo.peer in now.peers and now.peers[undo.peer].connection not in ("StandAlone", "Disconnecting")

    def _expect_stop(self, name: str) -> None:
        self.check_alive(name)
        node = self._nodes[name]
        node.stops += 1
        node.due.add(UP)

    def _record_stop(self, name: str) -> None:
        self._history.states.append(StateChange(name, self._cluster.now(), STOPPED, "", ""))
