"""Attributes violations to the entries of ocf-tests/failures-without-roster.txt.

A rule needs the symptom and its cause: the faults, the engines' states and the disks' contents at the decisive moment.
A violation that no rule explains is an error, and so is one whose name is missing from the list.
"""

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

from checker import Checker
from history import NEVER, DiskChange, History, Kind, Read, Violation, Write
from timeline import GENERATION, STOPPED, Timeline

LIST = Path(__file__).resolve().parent.parent / "failures-without-roster.txt"

# A log line is stamped when the node's syslog receives it, which can be later than a client's next operation.
LOG_DELAY = 0.5
_OLD_DATA = (Kind.LOST, Kind.STALE, Kind.WENT_BACK)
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
        elif names[index] is None and violation.kind == Kind.SPLIT_BRAIN:
            names[index] = next(iter(forks.values()), None)
    return names


class Evidence:
    def __init__(self, history: History) -> None:
        self._history = history
        self._timeline = Timeline(history)

    def deposed_primary_read(self, violation: Violation) -> bool:
        """The reader was cut off from all its peers, had not detected it yet, and completed no further write."""
        read, write, timeline = violation.witness, violation.missed, self._timeline
        if (violation.kind not in (Kind.DEPOSED_READ, Kind.LOST) or not isinstance(read, Read) or read.from_disk
                or not write or write.node == read.node):
            return False
        meanwhile = timeline.moments(write.ended, read.began)
        peers = [peer for peer in timeline.nodes if timeline.connected(read.node, peer, read.began)]
        unaware = all(timeline.state(read.node, "quorum", at) == "yes" and timeline.connected(read.node, peer, at)
                      for at in meanwhile for peer in peers)
        cut_off = all(self._silenced(read.node, peer, write.ended) for peer in peers)
        dropped = any(not timeline.connected(write.node, read.node, at)
                      for at in timeline.moments(write.began, write.ended + LOG_DELAY))
        wrote = any(own.ok and own.opener == read.opener and own.began > write.ended for own in self._history.writes)
        return bool(peers) and unaware and cut_off and dropped and not wrote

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
        if violation.kind == Kind.SPLIT_BRAIN:
            # No read need show it: the new generation on the stale replica is enough.
            return any(self._only_on_missing_disk(state.node, write, write.first, state.at)
                       for state in self._history.states
                       if state.name == GENERATION and self._is_current(state.node, state.at)
                       for write in self._history.writes if write.ok and write.ended < state.at)
        write, block = violation.missed, violation.block
        return write is not None and block is not None and any(
            self._only_on_missing_disk(stale, write, block, at) for stale, at in self._stale_but_current(violation))

    def stale_replica_promotable(self, violation: Violation) -> bool:
        """A stale replica served the read while a connected neighbour had it down as Outdated."""
        read, timeline = violation.witness, self._timeline
        return read is not None and any(
            stale == read.node and at >= read.began and timeline.linked(stale, node, at)
            and timeline.state(node, "pdsk", at, stale) == "Outdated"
            for stale, at in self._stale_but_current(violation) for node in timeline.nodes)

    def unreconciled_replicas_serve(self, violation: Violation) -> bool:
        """A diskless Primary used the crashed writer and a survivor while they were apart, and just one had the write."""
        read, write, block, timeline = violation.witness, violation.missed, violation.block, self._timeline
        if violation.kind != Kind.WENT_BACK or not read or not write or block is None:
            return False
        crashed = write.node
        return any(timeline.state(primary, "role", at) == "Primary" and not timeline.has_disk(primary, at)
                   and timeline.since(crashed, STOPPED, at) > write.began and not timeline.linked(crashed, survivor, at)
                   and all(timeline.linked(primary, node, at) and timeline.state(node, "disk", at) == "UpToDate"
                           for node in (crashed, survivor))
                   and timeline.holds(crashed, write, block, at) != timeline.holds(survivor, write, block, at)
                   for at in timeline.moments(write.began, read.began)
                   for primary, survivor in itertools.product(timeline.nodes, timeline.replicas))

    def no_replica_trusted(self, violation: Violation) -> bool:
        """A disk has failed, all replicas are back and connected, none is UpToDate, and one has every flushed write."""
        timeline = self._timeline
        if violation.kind != Kind.NEEDS_ADMIN:
            return False
        failed = any(state.name == "disk" and state.value == "Failed" for state in self._history.states)
        connected = all(timeline.linked(one, other, NEVER) for one, other in itertools.combinations(timeline.replicas, 2))
        waiting = all(timeline.state(node, "disk", NEVER) in ("Inconsistent", "Outdated", "Consistent")
                      for node in timeline.replicas)
        checker = Checker(self._history)
        flushed = [write for write in checker.acknowledged if checker.flushed_at(write) < NEVER]
        return failed and connected and waiting and any(
            all(timeline.holds(node, write, block, NEVER) for write in flushed for block in write.blocks)
            for node in timeline.replicas)

    def _stale_but_current(self, violation: Violation) -> Iterator[tuple[str, float]]:
        """Which replica, and when before the read, was UpToDate with quorum and had the old data that the read returned."""
        read, write, block, timeline = violation.witness, violation.missed, violation.block, self._timeline
        if violation.kind not in _OLD_DATA or not isinstance(read, Read) or not write or block is None:
            return
        for at, node in itertools.product((*timeline.moments(write.ended, read.ended), read.began), timeline.replicas):
            # A replica that reconnects is UpToDate until the handshake finds out; that moment does not count.
            current = all(self._is_current(node, moment) for moment in timeline.moments(at, min(at + LOG_DELAY, read.began)))
            if (current and timeline.content(node, block, at) == read.numbers[block - read.first]
                    and (node == read.node or any(timeline.connected(read.node, node, moment)
                                                  for moment in timeline.moments(at, read.ended)))):
                yield node, at

    def _is_current(self, node: str, at: float) -> bool:
        return self._timeline.state(node, "disk", at) == "UpToDate" and self._timeline.state(node, "quorum", at) == "yes"

    def _only_on_missing_disk(self, node: str, write: Write, block: int, at: float) -> bool:
        """Whether, among a node and its connected peers, just disks that are not attached have the write."""
        timeline = self._timeline
        holders = [other for other in timeline.replicas
                   if (other == node or timeline.linked(node, other, at)) and timeline.holds(other, write, block, at)]
        return bool(holders) and not any(timeline.has_disk(other, at) for other in holders)

    def _silenced(self, node: str, peer: str, at: float) -> bool:
        """Whether a fault broke the node's current connection to the peer without closing it."""
        since = self._timeline.since(node, "conn", at, peer)
        return any(fault.began < at and fault.ended > since - LOG_DELAY
                   and (fault.separates(node, peer) or fault.kind == "freeze" and node in fault.nodes
                        or fault.kind in ("freeze", "power", "blackout") and peer in fault.nodes)
                   for fault in self._history.faults)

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
    "unreconciled-replicas-serve": Evidence.unreconciled_replicas_serve,
    "no-replica-trusted": Evidence.no_replica_trusted,
}
