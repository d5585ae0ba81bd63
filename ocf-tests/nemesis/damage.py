"""Deliberate damage in real runs. The nemesis must report each, and not as a known failure."""

import dataclasses
import random
from collections.abc import Callable
from dataclasses import dataclass

import blocks
import plan
from checker import Checker
from client import Order
from history import NEVER, Kind, Write
from plan import Plan, Step
from support import HarnessError, wait_until
from trial import TIMEOUT, Trial


@dataclass(frozen=True)
class Damage:
    plan: Plan
    expected: set[Kind]
    disturb: Callable[[Trial], None]
    after_healing: Callable[[Trial], None] | None = None


def _flushed_writes(trial: Trial) -> list[Write]:
    checker = Checker(trial.history)
    return [write for write in checker.acknowledged if checker.flushed_at(write) < NEVER]


def _await_flush(trial: Trial, wanted: Callable[[Write], bool] = lambda _: True) -> None:
    if not wait_until(lambda: any(map(wanted, _flushed_writes(trial))), TIMEOUT, 0.3):
        raise HarnessError("no client has flushed a write")


def _corrupt_disks(trial: Trial) -> None:
    """Erase a flushed write from both replicas, scribble on a client's block of both, and on a spare block of one."""
    chunks, erased = trial.cluster.plan.chunks, _flushed_writes(trial)[0].first
    scribbled = next(first for first in chunks if first != erased)
    spare = next(first for first in range(0, chunks[-1], blocks.CHUNK) if first not in chunks)
    for disk in trial.cluster.disks.values():
        disk.overwrite(erased * blocks.SIZE, bytes(blocks.SIZE))
        disk.overwrite(scribbled * blocks.SIZE + 100, b"\xff")
    trial.cluster.disks["bob"].overwrite(spare * blocks.SIZE, b"\xff")


def _ignore_flushes(trial: Trial) -> None:
    """All nodes lose power after their disks have ignored a flush."""
    for disk in trial.cluster.disks.values():
        disk.ignore_flushes()
    since = trial.cluster.now()
    _await_flush(trial, lambda write: write.began > since)
    for node in trial.nodes.power_off(list(trial.cluster.layout.nodes), random.Random(0), share_lost=1):
        trial.nodes.boot(node)


def _split(trial: Trial) -> None:
    """Without quorum both sides of a partition write."""
    trial.clients.order_all(Order.HOLD)
    trial.faults.inject(Step(0, "isolate", "alice", 10 * TIMEOUT, 0))
    # The third time, a node writes that already had the device open during the other's write.
    since = trial.cluster.now()
    for node in ("alice", "bob") * 3:
        _await_flush(trial, lambda write: write.node == node and write.began > since)  # noqa: B023 - called at once
        since = trial.cluster.now()


def _plan(layout: plan.Layout, quorum: bool = True) -> Plan:
    return dataclasses.replace(plan.create(1, layout, 0, roster=quorum), quorum=quorum, suspend_io=False, short_timeouts=True)


_PAIR = dataclasses.replace(plan.LAYOUTS["fencing"], name="unprotected", fencing=False)
DAMAGES = {
    "corrupt-disks": Damage(_plan(plan.LAYOUTS["tiebreaker"]), {Kind.LOST, Kind.GARBAGE, Kind.DIFFER}, _await_flush,
                            _corrupt_disks),
    "ignored-flushes": Damage(_plan(plan.LAYOUTS["tiebreaker"]), {Kind.LOST}, _ignore_flushes),
    "no-quorum": Damage(_plan(_PAIR, quorum=False), {Kind.TWO_WRITERS, Kind.SPLIT_BRAIN}, _split),
}
