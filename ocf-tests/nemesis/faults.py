"""The faults. Each runs in a thread of its own, lasts for its time or until healing starts, and then undoes itself."""

import contextlib
import functools
import random
import signal
import threading
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from clients import Clients
from cluster import Cluster
from fusefile import Mode
from history import Fault, History
from nodes import ATTACH, SECONDARY, Nodes, Undo
from plan import MIB, WRITER, Step


@dataclass
class Aim:
    node: str
    peer: str
    # `node` if it has a disk, else another node that has one.
    replica: str
    seconds: float
    rng: random.Random


class Faults:
    def __init__(self, cluster: Cluster, nodes: Nodes, clients: Clients, history: History) -> None:
        self._cluster, self._nodes, self._clients, self._history = cluster, nodes, clients, history
        self._layout = cluster.layout
        self._healing = threading.Event()
        self._threads: list[threading.Thread] = []
        self._network = threading.Lock()
        self._partitions: list[dict[str, object]] = []
        self.errors: list[Exception] = []

    def inject(self, step: Step) -> None:
        rng = random.Random(step.seed)
        node = self._clients.writer if step.target == WRITER else step.target
        peer = rng.choice(self._layout.peers(node))
        aim = Aim(node, peer, node if node in self._layout.replicas else peer, step.seconds, rng)
        self.spawn(lambda: getattr(self, step.kind)(aim))

    def spawn(self, function: Callable[[], None]) -> None:
        def run() -> None:
            try:
                function()
            except Exception as error:  # noqa: BLE001 - it is reported with the trial
                self._cluster.log(traceback.format_exc())
                self.errors.append(error)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        self._threads.append(thread)

    def heal(self) -> None:
        """Cut all faults short."""
        self._healing.set()

    def active(self) -> bool:
        return any(thread.is_alive() for thread in self._threads)

    def shoot(self, node: str, rng: random.Random) -> None:
        """Fence a node: return when it is off, and boot it later."""
        self._outage("fence", [node], rng, 3)

    def power(self, aim: Aim) -> None:
        self._outage("power", [aim.node], aim.rng, aim.seconds)

    def blackout(self, aim: Aim) -> None:
        nodes = aim.rng.choice((self._layout.nodes, self._layout.nodes, self._layout.replicas, (aim.node, aim.peer)))
        self._outage("blackout", list(nodes), aim.rng, min(aim.seconds, 3))

    def kill(self, aim: Aim) -> None:
        if self._nodes.signal_engine(aim.node, signal.SIGKILL):
            self._last("kill", [aim.node], aim.seconds)
            self._nodes.undo(aim.node)

    def down(self, aim: Aim) -> None:
        if aim.node not in self._layout.engines:
            stopped = self._nodes.signal_engine(aim.node, signal.SIGTERM)
        elif self._nodes.takes_commands(aim.node):
            with self._device_closed(aim.node):
                stopped = self._nodes.down(aim.node)
        else:
            return
        if stopped:
            self._last("down", [aim.node], aim.seconds)
        self._nodes.undo(aim.node)

    def freeze(self, aim: Aim) -> None:
        began = self._cluster.now()
        if self._nodes.freeze(aim.node):
            self._last("freeze", [aim.node], aim.seconds * 1.5, began)
            self._nodes.thaw(aim.node)

    def isolate(self, aim: Aim) -> None:
        self._partition("isolate", [aim.node], self._layout.peers(aim.node), aim.seconds)

    def cut(self, aim: Aim) -> None:
        self._partition("cut", [aim.node], [aim.peer], aim.seconds)

    def oneway(self, aim: Aim) -> None:
        others = aim.rng.choice(([aim.peer], self._layout.peers(aim.node)))
        senders, receivers = aim.rng.sample([[aim.node], others], 2)
        self._partition("oneway", senders, receivers, aim.seconds)

    def disconnect(self, aim: Aim) -> None:
        if aim.rng.random() < 0.6:
            self._command(aim.node, "disconnect", f":{aim.peer}", aim.seconds, Undo("connect", aim.peer))
        else:
            undos = [Undo("connect", peer) for peer in self._layout.peers(aim.node)]
            self._command(aim.node, "disconnect", "", aim.seconds, *undos)

    def detach(self, aim: Aim) -> None:
        self._command(aim.replica, "detach", "", aim.seconds, ATTACH)

    def promote(self, aim: Aim) -> None:
        self._command(aim.node, "primary", "", aim.seconds, SECONDARY)

    def demote(self, aim: Aim) -> None:
        node = self._clients.writer
        with self._device_closed(node) if aim.rng.random() < 0.8 else contextlib.nullcontext():
            self._command(node, "secondary", "", min(aim.seconds, 3))

    def resize(self, aim: Aim) -> None:
        with self._nodes.lock:
            self._cluster.log("all disks grow by 4 MiB")
            for disk in self._cluster.disks.values():
                disk.grow(4 * MIB, aim.rng)
        self._command(aim.replica, "resize", "", 0)

    def outdate(self, aim: Aim) -> None:
        self._command(aim.replica, "outdate", "", 0)

    def invalidate(self, aim: Aim) -> None:
        """Runs on the source, because `invalidate` on an isolated node could discard the last copy."""
        peer = aim.rng.choice([node for node in self._layout.replicas if node != aim.replica])
        self._command(aim.replica, "invalidate-remote", f":{peer}", 0)

    def verify(self, aim: Aim) -> None:
        peer = aim.rng.choice([node for node in self._layout.replicas if node != aim.replica])
        self._command(aim.replica, "verify", f":{peer}", 0)

    def stall(self, aim: Aim) -> None:
        if self._nodes.break_disk(aim.replica, Mode.STALLED):
            self._last("stall", [aim.replica], min(aim.seconds, 5))
            self._nodes.repair_disk(aim.replica)

    def eio(self, aim: Aim) -> None:
        if self._nodes.break_disk(aim.replica, Mode.FAILING):
            self._last("eio", [aim.replica], min(aim.seconds, 5))
            self._nodes.repair_disk(aim.replica)
            # The engine must have seen the last error before the disk counts as attached.
            self._cluster.run(aim.replica, "palisade", "drbdsetup", "status")
            self._nodes.schedule(aim.replica, ATTACH)
            self._nodes.undo(aim.replica)

    def late(self, aim: Aim) -> None:
        """The engine restarts before its disk has appeared."""
        if self._nodes.break_disk(aim.replica, None):
            if self._nodes.signal_engine(aim.replica, signal.SIGKILL):
                self._nodes.undo(aim.replica)
            self._last("late", [aim.replica], aim.seconds)
            self._nodes.repair_disk(aim.replica)
            self._nodes.schedule(aim.replica, ATTACH)
            self._nodes.undo(aim.replica)

    def _outage(self, kind: str, nodes: list[str], rng: random.Random, seconds: float) -> None:
        def boot_later(node: str, delay: float) -> None:
            self._last(kind, [node], delay, began)
            self._nodes.boot(node)

        began = self._cluster.now()
        were_on = self._nodes.power_off(nodes, rng)
        for node in rng.sample(were_on, len(were_on)):
            self.spawn(functools.partial(boot_later, node, seconds))
            seconds += rng.choice((0, 0, 1, 4))

    def _partition(self, kind: str, one: list[str], other: list[str], seconds: float) -> None:
        partition: dict[str, object] = {"groups": [one, other], "one_way": kind == "oneway"}
        title = f"{','.join(one)} {'->' if kind == 'oneway' else '|'} {','.join(other)}"
        began = self._cluster.now()
        with self._network:
            self._partitions.append(partition)
            self._cluster.ask_lab("partition", **partition)
            self._cluster.log(f"partition {title}")
        self._last(kind, one, seconds * 1.5, began, other)
        with self._network:
            # The lab can only remove all partitions at once.
            self._partitions.remove(partition)
            self._cluster.ask_lab("heal")
            for remaining in self._partitions:
                self._cluster.ask_lab("partition", **remaining)
            self._cluster.log(f"healed {title}")

    def _command(self, node: str, command: str, target: str, seconds: float, *undos: Undo) -> None:
        if not self._nodes.takes_commands(node):
            return
        if self._cluster.drbdadm(node, command, target):
            self._last(command, [node], seconds)
        # Also after a refusal: a part of the command may have been executed.
        self._nodes.schedule(node, *undos)
        if undos:
            self._nodes.undo(node, *undos)

    @contextlib.contextmanager
    def _device_closed(self, node: str) -> Iterator[None]:
        self._clients.release(node, 3)
        yield
        self._clients.resume(node)

    def _last(self, kind: str, nodes: list[str], seconds: float, began: float | None = None,
              others: Sequence[str] = ()) -> None:
        """Record a fault that is in effect, and wait until its time is up."""
        fault = Fault(kind, nodes, began or self._cluster.now(), others=list(others))
        self._history.faults.append(fault)
        self._healing.wait(seconds)
        fault.ended = self._cluster.now()
