"""Stands in for Pacemaker and a fence device in the layout with two nodes.

It keeps the contract of docs/fencing.md: the peer is banned and powered off before the handler returns, and a banned
node cannot fence. Pacemaker itself would take over promotion and recovery from the clients and the nemesis;
ocf-tests/faults/fence-cycles tests the real handlers with it.
"""

import contextlib
import functools
import random
import select
import socket
import threading

from cluster import Cluster
from faults import Faults
from fencehandler import UNDECIDED
from nodes import Nodes

PEER_IS_DOWN = 7


class Fencing:
    def __init__(self, cluster: Cluster, nodes: Nodes, faults: Faults) -> None:
        self._cluster, self._nodes, self._faults = cluster, nodes, faults
        self._rng = random.Random(f"{cluster.plan.seed} fencing")
        self._banned: set[str] = set()
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.settimeout(None)
        self._listener.bind(str(cluster.shared / "fencing"))
        self._listener.listen()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        with self._nodes.lock:
            self._listener.shutdown(socket.SHUT_RDWR)
            self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # closed
            while True:
                self._faults.spawn(functools.partial(self._serve, self._listener.accept()[0]))

    def _serve(self, connection: socket.socket) -> None:
        with connection, contextlib.suppress(ConnectionError):
            request = connection.recv(64).decode().split()
            with self._nodes.lock:
                # In a fence race the loser's request dies with it: its socket is at EOF.
                if request and self._listener.fileno() >= 0 and not select.select([connection], [], [], 0)[0]:
                    connection.send(str(self._decide(*request)).encode())

    def _decide(self, node: str, action: str) -> int:
        (peer,) = self._cluster.layout.peers(node)
        if action == "unfence":
            self._cluster.log(f"{node} unfences {peer}")
            self._banned.discard(peer)
            return 0
        if node in self._banned:
            self._cluster.log(f"{node} is banned, and cannot fence {peer}")
            return UNDECIDED
        self._cluster.log(f"{node} fences {peer}")
        self._banned.add(peer)
        self._faults.shoot(peer, self._rng)
        return PEER_IS_DOWN
