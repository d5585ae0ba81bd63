"""The record of one run. Times are seconds since its start; all nodes share the machine's monotonic clock."""

import dataclasses
import enum
import json
import math
from dataclasses import dataclass, field
from pathlib import Path

NEVER = math.inf


@dataclass
class Operation:
    """A system call of a client. `opener` identifies the open file that it was made on."""

    node: str
    opener: int
    began: float
    ended: float
    ok: bool


@dataclass
class Write(Operation):
    number: int
    first: int
    count: int

    @property
    def blocks(self) -> range:
        return range(self.first, self.first + self.count)

    def __str__(self) -> str:
        outcome = "" if self.ok else ", not acknowledged"
        return f"write {self.number} of {self.node} ({self.began:.3f}..{self.ended:.3f}{outcome})"


@dataclass
class Read(Operation):
    first: int
    # What each block decoded to.
    numbers: list[int]
    # The nemesis read the backing disk of an UpToDate replica, not the device.
    from_disk: bool = False


@dataclass
class Fault:
    """From `began` to `ended` the fault was in effect."""

    kind: str
    nodes: list[str]
    began: float
    ended: float = NEVER
    # The other side of a partition.
    others: list[str] = field(default_factory=list)

    def separates(self, one: str, other: str) -> bool:
        return one in self.nodes and other in self.others or other in self.nodes and one in self.others


@dataclass
class StateChange:
    """A transition in an engine's log, such as disk( Outdated -> UpToDate ). `peer` is empty for the node itself."""

    node: str
    at: float
    name: str
    peer: str
    value: str


@dataclass
class DiskChange:
    """A block of a backing disk changed to the data of write `number`."""

    node: str
    at: float
    block: int
    number: int
    by_power_cut: bool


class Kind(enum.StrEnum):
    """The violations. README.md defines them."""

    LOST = "lost"
    DEPOSED_READ = "deposed-read"
    STALE = "stale"
    WENT_BACK = "went-back"
    GARBAGE = "garbage"
    TWO_WRITERS = "two-writers"
    DIFFER = "differ"
    NEEDS_ADMIN = "needs-admin"
    NEEDS_CLOSE = "needs-close"
    SPLIT_BRAIN = "split-brain"
    DIED = "died"
    HANGS = "hangs"
    DISSOLVED = "dissolved"


@dataclass
class Violation:
    kind: Kind
    text: str
    # The operation that shows the violation, and the write that it missed or overtook.
    witness: Read | Write | None = None
    missed: Write | None = None
    block: int | None = None


@dataclass
class Settings:
    """What the checker has to know of the configuration."""
    two_primaries: bool


@dataclass
class History:
    settings: list[Settings] = field(default_factory=list)
    writes: list[Write] = field(default_factory=list)
    reads: list[Read] = field(default_factory=list)
    flushes: list[Operation] = field(default_factory=list)
    faults: list[Fault] = field(default_factory=list)
    states: list[StateChange] = field(default_factory=list)
    disks: list[DiskChange] = field(default_factory=list)
    # What the nemesis saw in the cluster itself. The checker adds what follows from the operations.
    observed: list[Violation] = field(default_factory=list)

    def observe(self, kind: Kind, text: str) -> None:
        self.observed.append(Violation(kind, text))

    def save(self, path: Path) -> None:
        """One record a line, for grep and jq."""
        with path.open("w", encoding="utf-8") as file:
            for part in dataclasses.fields(self):
                for record in getattr(self, part.name):
                    print(json.dumps({"in": part.name, **vars(record)}), file=file)

    @classmethod
    def load(cls, path: Path) -> "History":
        types = {"writes": Write, "reads": Read, "flushes": Operation, "faults": Fault, "states": StateChange,
                 "disks": DiskChange, "observed": Violation, "settings": Settings}
        history = cls()
        for line in path.read_text(encoding="utf-8").splitlines():
            record = json.loads(line)
            part = record.pop("in")
            getattr(history, part).append(types[part](**record))
        for violation in history.observed:
            violation.kind = Kind(violation.kind)
        return history
