"""Starts a client on each node, gives it orders, and records its operations in the history."""

import contextlib
import itertools
import json
import subprocess
import threading
from dataclasses import dataclass, field
from typing import Any

from client import Order
from cluster import COMMAND_TIMEOUT, PROGRAMS, Cluster
from history import NEVER, History, Operation, Read, Write
from support import HarnessError, wait_until


@dataclass
class _Process:
    child: subprocess.Popen[bytes]
    # Set when the client runs, or has exited.
    started: threading.Event = field(default_factory=threading.Event)
    is_open: bool = False
    has_read_back: bool = False
    in_flight: dict[int, Write] = field(default_factory=dict)


class Clients:
    def __init__(self, cluster: Cluster, history: History) -> None:
        self._cluster = cluster
        self._history = history
        self._idents = itertools.count(1)
        self._processes: dict[str, _Process] = {}
        self._recorders: list[threading.Thread] = []
        self._standing_order = Order.RUN
        # The node that completed the latest write.
        self.writer = cluster.layout.engines[0]
        # Nodes whose client raised an exception.
        self.crashed: list[str] = []

    def start(self, node: str) -> None:
        cluster = self._cluster
        if node not in cluster.layout.engines:
            return
        ident = next(self._idents)
        settings = {"ident": ident, "seed": f"{cluster.plan.seed} client {ident}", "chunks": cluster.plan.chunks,
                    "zero": cluster.zero, "primary_only": cluster.layout.fencing and not cluster.plan.roster}
        child = cluster.spawn(node, "/usr/bin/python3", "-BS", f"{PROGRAMS}/client.py", json.dumps(settings))
        self._processes[node] = process = _Process(child)
        recorder = threading.Thread(target=self._record, args=(node, process), daemon=True)
        recorder.start()
        self._recorders.append(recorder)
        # The lab refuses to start a program in a frozen node, so the next fault must wait.
        if not process.started.wait(COMMAND_TIMEOUT) or child.poll() is not None:
            raise HarnessError(f"the client of {node} did not start")
        self.resume(node)

    def join(self) -> None:
        """Wait for the last events, once the lab is down."""
        for recorder in self._recorders:
            recorder.join(30)

    def order(self, node: str, order: Order) -> None:
        if (process := self._processes.get(node)) and process.child.stdin:
            with contextlib.suppress(BrokenPipeError):  # the node is off
                process.child.stdin.write(f"{order}\n".encode())

    def order_all(self, order: Order) -> None:
        """Also applies to the clients of nodes that boot later."""
        self._standing_order = order
        for node in list(self._processes):
            self.resume(node)

    def resume(self, node: str) -> None:
        self.order(node, self._standing_order)

    def release(self, node: str, timeout: float) -> bool:
        """Pause a client, and return whether it has closed the device."""
        self.order(node, Order.PAUSE)
        return node not in self._processes or wait_until(lambda: not self._processes[node].is_open, timeout)

    def read_back(self, node: str, timeout: float) -> bool:
        process = self._processes[node]
        process.has_read_back = False
        self.order(node, Order.READ_BACK)
        return wait_until(lambda: process.has_read_back, timeout)

    def _record(self, node: str, process: _Process) -> None:
        assert process.child.stdout
        with process.child.stdout, open(process.child.stdout.fileno(), "rb", closefd=False) as lines:
            for line in lines:
                if line.startswith(b"{"):
                    self._handle(node, process, json.loads(line))
                else:
                    self._cluster.log(f"client of {node}: {line.decode(errors='replace').rstrip()}")
                    if line.startswith(b"Traceback"):
                        self.crashed.append(node)
        process.child.wait()
        process.started.set()
        process.is_open = False
        for write in process.in_flight.values():
            write.ended = self._cluster.now()

    def _handle(self, node: str, process: _Process, fields: dict[str, Any]) -> None:
        match fields.pop("event"):
            case "started":
                process.started.set()
            case "read":
                self._history.reads.append(Read(node, **fields))
            case "flush":
                self._history.flushes.append(Operation(node, **fields))
            case "write":
                process.in_flight[fields["number"]] = write = Write(node, ended=NEVER, ok=False, **fields)
                self._history.writes.append(write)
            case "wrote":
                write = process.in_flight.pop(fields["number"])
                write.ended, write.ok = fields["ended"], fields["ok"]
                if write.ok and self.writer != node:
                    self.writer = node
                    self._cluster.log(f"({node} writes)")
            case "read-back":
                process.has_read_back = True
            case event:
                process.is_open = event == "open"
