"""Everything that a seed decides: the configuration, the clients' blocks, and the schedule of faults."""

import random
from dataclasses import dataclass

import blocks

MIB = 1 << 20
# Aims a fault at the node that completed the latest write.
WRITER = "writer"
# How often each fault is drawn; faults.py has one method for each.
WEIGHTS = {"power": 4, "blackout": 1, "kill": 3, "freeze": 2, "isolate": 2, "cut": 3, "oneway": 2, "disconnect": 2,
           "detach": 2, "down": 2, "demote": 1.5, "promote": 0.5, "resize": 0.7, "verify": 1, "stall": 1, "eio": 1,
           "late": 1, "outdate": 0.7, "invalidate": 0.7}


@dataclass(frozen=True)
class Layout:
    name: str
    nodes: tuple[str, ...]
    # The other nodes run palisade-tiebreaker.
    engines: tuple[str, ...]
    replicas: tuple[str, ...]
    fencing: bool = False
    two_primaries: bool = False
    # The asynchronous replicas.
    remote: tuple[str, ...] = ()

    @property
    def needs_roster(self) -> bool:
        return self.two_primaries or bool(self.remote)

    def peers(self, node: str) -> list[str]:
        return [peer for peer in self.nodes if peer != node]


_TWO, _THREE = ("alice", "bob"), ("alice", "bob", "charlie")
LAYOUTS = {layout.name: layout for layout in (
    Layout("tiebreaker", _THREE, engines=_TWO, replicas=_TWO),
    Layout("diskless", _THREE, engines=_THREE, replicas=_TWO),
    Layout("three", _THREE, engines=_THREE, replicas=_THREE),
    Layout("fencing", _TWO, engines=_TWO, replicas=_TWO, fencing=True),
    Layout("migration", _THREE, engines=_TWO, replicas=_TWO, two_primaries=True),
    Layout("sites", (*_THREE, "dave"), engines=(*_TWO, "dave"), replicas=(*_TWO, "dave"), remote=("dave",)),
)}


@dataclass(frozen=True)
class Step:
    at: float
    kind: str
    target: str
    seconds: float
    seed: float


@dataclass(frozen=True)
class Plan:
    seed: int
    layout: Layout
    seconds: float
    disk_size: int
    # The first block of each run of blocks that the clients use.
    chunks: list[int]
    quorum: bool
    suspend_io: bool
    short_timeouts: bool
    steps: list[Step]
    roster: bool = True
    # The replica whose disk is rolled back just before the first step.
    restored: str | None = None

    def __str__(self) -> str:
        return f"seed={self.seed} layout={self.layout.name}{'' if self.roster else ' no-roster'}"


def create(seed: int, layout: Layout, seconds: float, kinds: list[str] | None = None, roster: bool = True) -> Plan:
    """With `kinds`, only those faults are drawn."""
    rng = random.Random(f"{seed} options")
    # A large volume has chunks in more extents than the smallest activity log holds.
    size, chunk_count = rng.choice([(40 * MIB, 24)] * 7 + [(400 * MIB, 160)])
    # The last MiB holds the metadata.
    chunks = sorted(rng.sample(range(0, (size - MIB) // blocks.SIZE, blocks.CHUNK), chunk_count))
    # Without the roster, these two override what protects the data.
    steps = [step for step in _schedule(seed, layout, seconds, kinds)
             if roster or step.kind not in ("outdate", "invalidate")]
    # With fencing, a restored node can fence its only witness, and then rightly serves its old data.
    restorable = layout.replicas if roster and not kinds and not layout.fencing else ()
    restored = random.Random(f"{seed} restore").choice([*restorable, *[None] * 6])
    return Plan(seed, layout, seconds, size, chunks, quorum=not layout.fencing, suspend_io=rng.random() < 0.25,
                short_timeouts=rng.random() < 0.67, steps=steps, roster=roster, restored=restored)


def _schedule(seed: int, layout: Layout, seconds: float, kinds: list[str] | None) -> list[Step]:
    rng = random.Random(f"{seed} faults")
    # Swarm testing: a seed that leaves some faults out reaches states that the full mix keeps destroying.
    weights = {kind: weight * rng.choice((0, 1, 1, 3)) for kind, weight in WEIGHTS.items()}
    if kinds or not any(weights.values()):
        weights = {kind: WEIGHTS[kind] for kind in kinds or WEIGHTS}
    mean_gap = rng.choice((2, 3, 5))
    steps: list[Step] = []
    at = rng.uniform(0, 1)
    while at < seconds:
        kind = rng.choices(list(weights), list(weights.values()))[0]
        steps.append(Step(at, kind, rng.choice((*layout.nodes, WRITER, WRITER)), rng.choice((0.2, 1, 2, 4, 6, 10)),
                          rng.random()))
        # A quarter of the faults follow the previous one at once.
        at += rng.uniform(0, 0.3) if rng.random() < 0.25 else rng.expovariate(1 / mean_gap)
    return steps
