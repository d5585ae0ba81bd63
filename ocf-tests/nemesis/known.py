"""Attributes violations to the entries of ocf-tests/known-failures.txt.

A rule needs the symptom and its cause: the faults, the engines' states and the disks' contents at the decisive moment.
A violation that no rule explains is an error, and so is one whose name is missing from the list.
"""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

from history import NEVER, DiskChange, History, Kind, Read, Violation, Write
from timeline import Timeline

LIST = Path(__file__).resolve().parent.parent / "known-failures.txt"

# A log line is stamped when the node's syslog receives it, which can be later than a client's next operation.
LOG_DELAY = 0.5
# With the default ping-int and ping-timeout an engine detects a silent peer within this time.
DETECTION_TIME = 12
_OLD_DATA = (Kind.LOST, Kind.STALE, Kind.WENT_BACK)
_SEPARATING_FAULTS = ("isolate", "cut", "oneway", "freeze")
# After these, clients work on a stale replica, and the data has two branches.
_FORKING = ("diskless-vote", "stale-replica-promotable")


def listed_names() -> set[str]:
    lines = LIST.read_text(encoding="utf-8").splitlines()
    return {line.partition(":")[0] for line in lines if line.strip() and not line.startswith("#")}


def classify(history: History, violations: list[Violation], listed: set[str]) -> list[str | None]:
    """Return for each violation the name of its known failure, or None."""
    evidence = Evidence(history)
    rules = {name: rule for name, rule in RULES.items() if name in listed}
    names = [next((name for name, rule in rules.items() if rule(evidence, violation)), None) for violation in violations]
    # What an opener writes on a stale replica is missing on the other branch, and the two meet as a split brain.
    writers = {write.opener for write in history.writes if write.ok}
    forks = {violation.witness.opener: name for violation, name in zip(violations, names)
             if name in _FORKING and violation.witness and violation.witness.opener in writers}
    for index, violation in enumerate(violations):
        if names[index] is None and violation.kind in _OLD_DATA and violation.missed:
            names[index] = forks.get(violation.missed.opener)
        elif violation.kind == Kind.SPLIT_BRAIN:
            names[index] = next(iter(forks.values()), None)
    return names


class Evidence:
    def __init__(self, history: History) -> None:
        self._history = history
        self._timeline = Timeline(history)

    def deposed_primary_read(self, violation: Violation) -> bool:
        """The reader was a Primary that was cut off and had not detected it yet, and it completed no further write."""
        read, write, timeline = violation.witness, violation.missed, self._timeline
        if violation.kind != Kind.DEPOSED_READ or not read or not write:
            return False
        cut_off = any(fault.kind in _SEPARATING_FAULTS and read.node in fault.nodes and fault.began < write.ended
                      for fault in self._history.faults)
        dropped = any(not timeline.connected(write.node, read.node, at)
                      for at in timeline.moments(write.began, write.ended + LOG_DELAY))
        before = read.began - LOG_DELAY
        unaware = all(timeline.state(read.node, "quorum", at) == "yes" and timeline.state(read.node, "role", at) == "Primary"
                      for at in timeline.moments(min(write.ended, before), before))
        # A node that keeps its quorum after it has lost the link to its successor is a different failure.
        detects_later = timeline.connected(read.node, write.node, before) or any(
            timeline.state(read.node, "quorum", at) != "yes" for at in timeline.moments(before, read.ended + DETECTION_TIME))
        wrote = any(own.ok and own.opener == read.opener and own.began > write.ended for own in self._history.writes)
        return cut_off and dropped and unaware and detects_later and not wrote

    def flush_after_lost_cache(self, violation: Violation) -> bool:
        """While its opener lived on, power cuts took the write from every disk that had it, before any flush."""
        read, write, block = violation.witness, violation.missed, violation.block
        if violation.kind not in _OLD_DATA or not read or not write or block is None:
            return False
        flushes = (flush.ended for flush in self._history.flushes
                   if flush.ok and flush.opener == write.opener and flush.began > write.ended)
        deadline = min(read.ended, min(flushes, default=NEVER))
        losses = list(self._losses(write, block))
        return bool(losses) and all(loss and loss.by_power_cut and loss.node != write.node and loss.at < deadline
                                    for loss in losses)

    def deposed_primary_resynced(self, violation: Violation) -> bool:
        """Between its successor's write and its own next one, the node was Primary and the target of a resync."""
        own, other, timeline = violation.witness, violation.missed, self._timeline
        if violation.kind != Kind.TWO_WRITERS or not own or not other:
            return False
        return any(timeline.state(own.node, "role", at) == "Primary"
                   and timeline.state(own.node, "repl", at, peer) in ("WFBitMapT", "SyncTarget")
                   for at in timeline.moments(other.ended, own.ended + LOG_DELAY) for peer in timeline.nodes)

    def diskless_vote(self, violation: Violation) -> bool:
        """A stale replica had quorum beside a node whose disk had the write, and was not attached."""
        write, block, timeline = violation.missed, violation.block, self._timeline
        if not write or block is None:
            return False
        for stale, at in self._stale_but_current(violation):
            holders = [node for node in timeline.replicas
                       if timeline.connected(stale, node, at) and timeline.holds(node, write, block, at)]
            if holders and not any(timeline.has_disk(node, at) for node in holders):
                return True
        return False

    def stale_replica_promotable(self, violation: Violation) -> bool:
        """A stale replica served the read while a connected neighbour had it down as Outdated."""
        read, timeline = violation.witness, self._timeline
        return read is not None and any(
            stale == read.node and at >= read.began and timeline.connected(stale, node, at)
            and timeline.connected(node, stale, at) and timeline.state(node, "pdsk", at, stale) == "Outdated"
            for stale, at in self._stale_but_current(violation) for node in timeline.nodes)

    def _stale_but_current(self, violation: Violation) -> Iterator[tuple[str, float]]:
        """Which replica, and when before the read, was UpToDate with quorum and had the old data that the read returned."""
        read, write, block, timeline = violation.witness, violation.missed, violation.block, self._timeline
        if violation.kind not in _OLD_DATA or not isinstance(read, Read) or not write or block is None:
            return
        for at, node in itertools.product((*timeline.moments(write.ended, read.ended), read.began), timeline.replicas):
            # A replica that reconnects is UpToDate until the handshake finds out; that moment does not count.
            current = all(timeline.state(node, "disk", moment) == "UpToDate"
                          and timeline.state(node, "quorum", moment) == "yes"
                          for moment in timeline.moments(at, min(at + LOG_DELAY, read.began)))
            if (current and timeline.content(node, block, at) == read.numbers[block - read.first]
                    and (node == read.node or any(timeline.connected(read.node, node, moment)
                                                  for moment in timeline.moments(at, read.ended)))):
                yield node, at

    def _losses(self, write: Write, block: int) -> Iterator[DiskChange | None]:
        """For each disk that has stored the write: the change that took it away again, if any."""
        for node in self._timeline.replicas:
            changes = self._timeline.disk_changes(node, block)
            if stored := next((change for change in changes if change.number == write.number), None):
                yield next((change for change in changes if change.at > stored.at
                            and not self._timeline.holds(node, write, block, change.at)), None)


RULES: dict[str, Callable[[Evidence, Violation], bool]] = {
    "deposed-primary-read": Evidence.deposed_primary_read,
    "flush-after-lost-cache": Evidence.flush_after_lost_cache,
    "deposed-primary-resynced": Evidence.deposed_primary_resynced,
    "diskless-vote": Evidence.diskless_vote,
    "stale-replica-promotable": Evidence.stale_replica_promotable,
}
