"""One run on real engines: start a cluster, inject the faults, heal, and inspect the replicas."""

import contextlib
import itertools
import random
import re
import time
from collections.abc import Callable
from pathlib import Path

import blocks
import status
import timeline
from client import Order
from clients import Clients
from cluster import COMMAND_TIMEOUT, Cluster
from faults import Faults
from fencing import Fencing
from history import DiskChange, History, Kind, Read, Settings, Violation
from nodes import Nodes
from plan import MIB, Plan
from support import HarnessError, wait_until

# Generous, for a loaded machine: only a failing run waits this long.
TIMEOUT = 90
# A cluster is stuck when its problems have not changed for this long. It exceeds every timeout of the engine.
STUCK_AFTER = 45
RECOVERY_TIMEOUT = 180
UNDO_INTERVAL = 4
ROSTER_FOUNDED = "the roster is in force"
ROSTER_DISSOLVED = "the roster is not in force"


class Trial:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.history = History(settings=[Settings(cluster.layout.two_primaries)])
        self.clients = Clients(cluster, self.history)
        self.nodes = Nodes(cluster, self.clients, self.history)
        self.faults = Faults(cluster, self.nodes, self.clients, self.history)

    def start(self) -> None:
        cluster, layout = self.cluster, self.cluster.layout
        cluster.create()
        if layout.fencing:
            cluster.enter_context(contextlib.closing(Fencing(cluster, self.nodes, self.faults)))
        for node in layout.nodes:
            self.nodes.undo(node)

        def skip_initial_sync() -> bool:
            statuses = [status.query(cluster, node) for node in layout.replicas]
            return (all(now and all(peer.replication == "Established" for peer in now.peers.values()) for now in statuses)
                    and cluster.drbdadm(layout.replicas[0], "new-current-uuid --clear-bitmap", "/0"))

        if not wait_until(skip_initial_sync, TIMEOUT, 0.3) or self._await_recovery():
            raise HarnessError(f"the new cluster is not healthy: {' '.join(status.problems(cluster))}")

        def has_roster() -> bool:
            return all(ROSTER_FOUNDED in cluster.node_log(node) for node in layout.nodes)

        if cluster.plan.roster and not wait_until(has_roster, TIMEOUT, 0.3):
            raise HarnessError("the new cluster has no roster")
        for node in layout.engines:
            self.clients.start(node)
        if not self._await_write():
            raise HarnessError("no client can write to the new cluster")

    def follow_plan(self) -> None:
        if self.cluster.plan.restored:
            self._restore(self.cluster.plan.restored)
        began = self.cluster.now()
        for step in self.cluster.plan.steps:
            time.sleep(max(0, began + step.at - self.cluster.now()))
            self.faults.inject(step)
        time.sleep(max(0, began + self.cluster.plan.seconds - self.cluster.now()))

    def heal(self) -> bool:
        """Undo the faults and stop the clients. Return whether the cluster has recovered by itself."""
        cluster, history = self.cluster, self.history
        cluster.log("=== healing")
        self.faults.heal()
        if not wait_until(lambda: not self.faults.active(), 2 * COMMAND_TIMEOUT):
            raise HarnessError("a fault does not finish")
        # An application does not close its device to help a cluster recover.
        self.clients.order_all(Order.HOLD)
        problems = self._await_recovery()
        in_use = problems and f"{' '.join(problems)}\n{status.describe(cluster)}"
        cluster.log("=== stopping the clients")
        self.clients.order_all(Order.PAUSE)
        for node in cluster.layout.engines:
            if not self.clients.release(node, STUCK_AFTER if in_use else TIMEOUT):
                history.observe(Kind.HANGS, f"the client of {node} waits for its I/O")
        if problems := self._await_recovery():
            logs = "".join(cluster.node_log(node) for node in cluster.layout.nodes)
            split = re.search("Split-Brain detected.*(unresolved|dropping)", logs)
            history.observe(Kind.SPLIT_BRAIN if split else Kind.NEEDS_ADMIN,
                            f"{' '.join(problems)}\n{status.describe(cluster)}")
        elif in_use:
            history.observe(Kind.NEEDS_CLOSE, in_use)
        return not problems

    def read_through_each_node(self) -> None:
        cluster = self.cluster
        cluster.log("=== reading back")
        for node in cluster.layout.engines:
            if problem := self._read_as_primary(node):
                self.history.observe(Kind.NEEDS_ADMIN, f"{node} {problem}\n{status.describe(cluster)}")
                return
        if problems := self._await_recovery():
            self.history.observe(Kind.NEEDS_ADMIN, f"after the promotions: {' '.join(problems)}\n{status.describe(cluster)}")

    def inspect_disks(self) -> None:
        """Each replica that claims to be current must have every flushed write, and equal the others."""
        cluster = self.cluster
        sizes = {node: now.size for node in cluster.layout.replicas
                 if (now := status.query(cluster, node)) and now.disk == "UpToDate" and now.quorum}
        for node, first in itertools.product(sizes, cluster.plan.chunks):
            numbers = blocks.decode_all(cluster.disks[node].read(first, blocks.CHUNK), first)
            self.history.reads.append(Read(node, 0, cluster.now(), cluster.now(), True, first, numbers, from_disk=True))
        for one, other in itertools.combinations(sizes, 2):
            if sizes[one] != sizes[other]:
                self.history.observe(Kind.DIFFER, f"{one} has {sizes[one]} bytes, {other} has {sizes[other]}")
            self._compare(one, other, min(sizes[one], sizes[other]) // blocks.SIZE)

    def collect(self) -> None:
        """Complete the history with what the engines and disks have recorded."""
        cluster, history = self.cluster, self.history
        if self.faults.errors or self.clients.crashed:
            raise HarnessError(f"a fault or a client raised an exception: {self.faults.errors or self.clients.crashed}")
        for command, child in cluster.overdue:
            if child.poll() is None:
                history.observe(Kind.HANGS, f"does not return: {command}")
        for node in cluster.layout.nodes:
            self.nodes.check_alive(node)
            log = cluster.node_log(node)
            history.states += timeline.parse_log(node, log, cluster.epoch)
            for line in re.findall(".*panicked.*", log):
                history.observe(Kind.DIED, line)
            # The first attempt to found it may be aborted. No client runs before it is in force.
            for line in re.findall(f".*{ROSTER_DISSOLVED}.*", log.partition(ROSTER_FOUNDED)[2]):
                history.observe(Kind.DISSOLVED, f"{node}: {line}")
        for node, disk in cluster.disks.items():
            history.disks += (DiskChange(node, at - cluster.zero, block, number, by_power_cut)
                              for at, block, number, by_power_cut in disk.changes())

    def _restore(self, node: str) -> None:
        """Roll a disk back to before its last resync, which the other nodes have witnessed."""
        rng, disk = random.Random(self.cluster.plan.seed), self.cluster.disks[node]
        self.nodes.power_off([node], rng)
        copy = disk.copy()
        self.nodes.boot(node)
        self.clients.order_all(Order.HOLD)
        problems = self._await_recovery()
        # The loss of the only holder needs an administrator. The checks after healing report a cluster that keeps its problems.
        if not problems and self._await_write() and not self._serves_remote_site(node):
            self.nodes.power_off([node], rng)
            self.cluster.log(f"restore the disk of {node}")
            disk.restore(copy)
            self.faults.spawn(lambda: self.nodes.boot(node))
        self.clients.order_all(Order.RUN)

    def _serves_remote_site(self, node: str) -> bool:
        writers = [write.node for write in self.history.writes if write.ok]
        return node in self.cluster.layout.remote and writers[-1] == node

    def _await_write(self) -> bool:
        first = len(self.history.writes)
        return wait_until(lambda: any(write.ok for write in self.history.writes[first:]), TIMEOUT)

    def _await_recovery(self) -> list[str]:
        """Retry what is still to be undone until the cluster is healthy or stuck, and return its problems."""
        cluster = self.cluster
        began = changed = cluster.now()
        next_undo = began
        previous: list[str] = []
        while True:
            if cluster.now() >= next_undo:
                for node in cluster.layout.nodes:
                    self.nodes.check_alive(node)
                    self.nodes.undo(node)
                next_undo = cluster.now() + UNDO_INTERVAL
            problems = status.problems(cluster)
            if not problems and not self.faults.active():
                return []
            if problems != previous:
                previous, changed = problems, cluster.now()
            # Waiting does not end StandAlone.
            gave_up = self.nodes.all_undone() and any(problem.endswith("StandAlone") for problem in problems)
            if cluster.now() > min(changed + (5 if gave_up else STUCK_AFTER), began + RECOVERY_TIMEOUT):
                return problems
            time.sleep(0.7)

    def _read_as_primary(self, node: str) -> str | None:
        if not wait_until(lambda: self.cluster.drbdadm(node, "primary"), STUCK_AFTER, 1):
            return "cannot be promoted"
        if not self.clients.read_back(node, STUCK_AFTER):
            return "cannot read its device"
        self.clients.release(node, TIMEOUT)
        if not wait_until(lambda: self.cluster.drbdadm(node, "secondary"), STUCK_AFTER, 1):
            return "cannot be demoted"
        return None

    def _compare(self, one: str, other: str, count: int) -> None:
        disks, step = self.cluster.disks, MIB // blocks.SIZE
        for first in range(0, count, step):
            span = min(step, count - first)
            if disks[one].read(first, span) == disks[other].read(first, span):
                continue
            for block in range(first, first + span):
                ours, theirs = disks[one].read(block, 1), disks[other].read(block, 1)
                if ours != theirs:
                    text = (f"block {block}: {one} has {blocks.decode(ours, block)}, "
                            f"{other} has {blocks.decode(theirs, block)}")
                    self.history.observed.append(Violation(Kind.DIFFER, text, block=block))


def run(plan: Plan, stage: Path, directory: Path, disturb: Callable[[Trial], None] = Trial.follow_plan,
        after_healing: Callable[[Trial], None] | None = None) -> History:
    """Run a plan, with the logs in `directory`. The callbacks are for deliberate damage."""
    with Cluster(plan, stage, directory) as cluster:
        trial = Trial(cluster)
        try:
            trial.start()
            disturb(trial)
            recovered = trial.heal()
            if after_healing:
                after_healing(trial)
            if recovered:
                trial.read_through_each_node()
            trial.inspect_disks()
            trial.collect()
        finally:
            trial.faults.heal()
    trial.clients.join()
    return trial.history
