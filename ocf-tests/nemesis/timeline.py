"""The state of each engine and the content of each disk at any moment of a history."""

import bisect
import datetime
import re
from collections import defaultdict
from collections.abc import Iterator

import blocks
from history import NEVER, DiskChange, History, StateChange, Write

# The nemesis records a change with this name when an engine is gone: all its states are void from then on.
STOPPED = "stopped"
# The engine started a new data generation.
GENERATION = "generation"

_LOG_LINE = re.compile(r"(?P<time>\d{4}-\S+) .*? r0(?:/0)?(?: (?P<peer>\w+))?: (?P<text>.*)")
_TRANSITION = re.compile(r"(?<!\S)(role|disk|quorum|conn|pdsk|repl)\( \w+ -> (\w+) \)")


def parse_log(node: str, syslog: str, epoch: float) -> Iterator[StateChange]:
    """Extract the state changes from a node's syslog. `epoch` is the wall-clock time of the run's start."""
    for line in syslog.splitlines():
        if match := _LOG_LINE.match(line):
            at = datetime.datetime.fromisoformat(match["time"]).timestamp() - epoch
            for name, value in _TRANSITION.findall(match["text"]):
                yield StateChange(node, at, name, match["peer"] or "", value)
            if generation := re.match(r"new current UUID: (\w+)", match["text"]):
                yield StateChange(node, at, GENERATION, "", generation[1])


class Timeline:
    def __init__(self, history: History) -> None:
        self._writes = {write.number: write for write in history.writes}
        self._states: dict[tuple[str, str, str], list[StateChange]] = defaultdict(list)
        self._disks: dict[tuple[str, int], list[DiskChange]] = defaultdict(list)
        for state in sorted(history.states, key=lambda state: state.at):
            self._states[state.node, state.name, state.peer].append(state)
        for change in sorted(history.disks, key=lambda change: change.at):
            self._disks[change.node, change.block].append(change)
        self._moments = sorted({state.at for state in history.states})
        self.nodes = sorted({state.node for state in history.states})
        self.replicas = sorted({change.node for change in history.disks})

    def state(self, node: str, name: str, at: float, peer: str = "") -> str:
        """Return the last value that the running engine has logged, or an empty string."""
        change, stop = self._last_state(node, name, peer, at), self._last_state(node, STOPPED, "", at)
        return change.value if change and not (stop and stop.at >= change.at) else ""

    def since(self, node: str, name: str, at: float, peer: str = "") -> float:
        change = self._last_state(node, name, peer, at)
        return change.at if change else -NEVER

    def connected(self, node: str, peer: str, at: float) -> bool:
        return self.state(node, "conn", at, peer) == "Connected"

    def linked(self, one: str, other: str, at: float) -> bool:
        """Whether both ends agree: one of them can take seconds to detect a broken connection."""
        return self.connected(one, other, at) and self.connected(other, one, at)

    def has_disk(self, node: str, at: float) -> bool:
        return self.state(node, "disk", at) in ("Inconsistent", "Outdated", "Consistent", "UpToDate")

    def moments(self, began: float, ended: float) -> list[float]:
        """The start of an interval, and each time within it at which some state changed."""
        return [began, *self._moments[bisect.bisect_right(self._moments, began):bisect.bisect_right(self._moments, ended)]]

    def disk_changes(self, node: str, block: int) -> list[DiskChange]:
        return self._disks[node, block]

    def content(self, node: str, block: int, at: float) -> int:
        changes = self._disks[node, block]
        index = bisect.bisect_right(changes, at, key=lambda change: change.at)
        return changes[index - 1].number if index else blocks.ZEROES

    def holds(self, node: str, write: Write, block: int, at: float) -> bool:
        """Whether the block on a node's disk has the data of this write, or of one that is not older."""
        found = self._writes.get(self.content(node, block, at))
        return (found.ended if found else -NEVER) >= write.began

    def _last_state(self, node: str, name: str, peer: str, at: float) -> StateChange | None:
        changes = self._states[node, name, peer]
        index = bisect.bisect_right(changes, at, key=lambda change: change.at)
        return changes[index - 1] if index else None
