"""Checks the clients' operations against what a block device promises. It knows nothing about faults or engines.

One operation precedes another only if it returned before the other began. A write that failed or never returned may
or may not have taken effect.
"""

import bisect
from collections import defaultdict
from collections.abc import Iterator

import blocks
from history import NEVER, History, Kind, Operation, Read, Violation, Write

_INITIAL = Write("", 0, -NEVER, -NEVER, True, blocks.ZEROES, 0, 0)


def check(history: History) -> list[Violation]:
    """Return every violation of a history, those that the nemesis observed included."""
    checker = Checker(history)
    writers = [] if any(setting.two_primaries for setting in history.settings) else checker.overlapping_writers()
    return [*checker.bad_reads(), *writers, *history.observed]


class Checker:
    def __init__(self, history: History) -> None:
        self.acknowledged = sorted((write for write in history.writes if write.ok), key=lambda write: write.began)
        self._reads = sorted((read for read in history.reads if read.ok), key=lambda read: read.began)
        self._by_number = {write.number: write for write in history.writes}
        self._by_block: dict[int, list[Write]] = defaultdict(list)
        self._by_opener: dict[int, list[Write]] = defaultdict(list)
        for write in self.acknowledged:
            self._by_opener[write.opener].append(write)
            for block in write.blocks:
                self._by_block[block].append(write)
        self._flushes: dict[int, list[Operation]] = defaultdict(list)
        for flush in sorted(history.flushes, key=lambda flush: flush.began):
            if flush.ok:
                self._flushes[flush.opener].append(flush)
        self._errors: dict[int, list[float]] = defaultdict(list)
        self._first_success: dict[int, float] = defaultdict(lambda: NEVER)
        for operation in (*history.writes, *history.reads, *history.flushes):
            if operation.ok:
                self._first_success[operation.opener] = min(self._first_success[operation.opener], operation.ended)
            else:
                self._errors[operation.opener].append(operation.ended)
        self._flushed = {write.number: self._next_flush(write.opener, write.ended) for write in self.acknowledged}

    def flushed_at(self, write: Write) -> float:
        """When the first flush that covers the write returned."""
        return self._flushed.get(write.number, NEVER)

    def bad_reads(self) -> Iterator[Violation]:
        # For each block: the writes that a Primary has read, and when its next flush returned.
        confirmed: dict[int, dict[int, float]] = defaultdict(dict)
        for read in self._reads:
            for block, number in enumerate(read.numbers, read.first):
                found = _INITIAL if number == blocks.ZEROES else self._by_number.get(number)
                if found is None or found is not _INITIAL and (block not in found.blocks or found.began > read.ended):
                    yield Violation(Kind.GARBAGE, f"{_describe(read, block)}: data that no client wrote there", read,
                                    block=block)
                    continue
                if violation := self._old_data(read, block, found, confirmed[block]):
                    yield violation
                # A Secondary's flush promises nothing; an opener is on a Primary once it has completed a write.
                if found is not _INITIAL and (own := self._by_opener.get(read.opener)):
                    flushed = self._next_flush(read.opener, max(read.ended, own[0].ended))
                    confirmed[block][number] = min(confirmed[block].get(number, NEVER), flushed)

    def overlapping_writers(self) -> Iterator[Violation]:
        """An opener keeps its node Primary, so no other node may complete a write between two of its own."""
        for own in self._by_opener.values():
            for other in self.acknowledged:
                if other.node != own[0].node and own[0].ended < other.began and other.ended < own[-1].began:
                    after = next(write for write in own if write.began > other.ended)
                    yield Violation(Kind.TWO_WRITERS, f"{other} lies between {own[0]} and {after} of one opener",
                                    after, other)
                    break

    def _old_data(self, read: Read, block: int, found: Write, confirmed: dict[int, float]) -> Violation | None:
        def violation(kind: Kind, missed: Write, reason: str) -> Violation:
            data = "zeroes" if found is _INITIAL else found
            return Violation(kind, f"{_describe(read, block)}: {data}, but {missed} {reason}", read, missed, block)

        candidates = self._by_block[block]
        start = bisect.bisect_right(candidates, found.ended, key=lambda write: write.began)
        end = bisect.bisect_left(candidates, read.began, key=lambda write: write.began)
        newer = [write for write in candidates[start:end] if write.ended < read.began]
        if flushed := [write for write in newer if self.flushed_at(write) < read.began]:
            # A write from before this opener's time is a loss, whatever else the read missed.
            lost = [write for write in flushed if not self._by_successor(write, read)]
            missed = (lost or flushed)[-1]
            return violation(Kind.LOST if lost else Kind.DEPOSED_READ, missed,
                             f"was flushed at {self.flushed_at(missed):.3f}")
        for write in reversed(newer):
            # After an I/O error an application cannot rely on what it has not flushed.
            if write.opener == read.opener and not any(write.began < at < read.ended for at in self._errors[read.opener]):
                return violation(Kind.STALE, write, "is its own")
        for number, at in confirmed.items():
            if at < read.began and self._by_number[number].began > found.ended:
                return violation(Kind.WENT_BACK, self._by_number[number], f"had been read, and flushed at {at:.3f}")
        return None

    def _by_successor(self, write: Write, read: Read) -> bool:
        """Whether another node made the write while the reader already used its device."""
        return not read.from_disk and write.node != read.node and write.ended > self._first_success[read.opener]

    def _next_flush(self, opener: int, after: float) -> float:
        flushes = self._flushes[opener]
        start = bisect.bisect_right(flushes, after, key=lambda flush: flush.began)
        return min((flush.ended for flush in flushes[start:]), default=NEVER)


def _describe(read: Read, block: int) -> str:
    if read.from_disk:
        return f"block {block} on the disk of {read.node} at {read.began:.3f}"
    return f"{read.node} read block {block} at {read.began:.3f}"
