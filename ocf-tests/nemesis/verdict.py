"""The outcome of a history: its violations, sorted into known failures and errors, and the text that reports them."""

import itertools
from collections import Counter

import known
from checker import Checker, check
from history import NEVER, History, Violation
from timeline import Timeline

EXAMPLES_PER_KIND = 3


class Verdict:
    def __init__(self, history: History, roster: bool) -> None:
        """With the roster, no failure is known."""
        self._history = history
        violations = check(history)
        self._named = list(zip(violations, known.classify(history, violations, set() if roster else known.listed_names())))
        self.errors = Counter(violation.kind for violation, name in self._named if name is None)
        self.known = Counter(name for _, name in self._named if name is not None)

    @property
    def word(self) -> str:
        return "FAIL" if self.errors else "known" if self.known else "ok"

    def summary(self) -> str:
        checker = Checker(self._history)
        writes = checker.acknowledged
        counts = {
            "faults": len(self._history.faults),
            "writes": len(writes),
            "flushed": sum(checker.flushed_at(write) < NEVER for write in writes),
            "blocks-read": sum(len(read.numbers) for read in self._history.reads),
            "takeovers": sum(one.node != other.node for one, other in itertools.pairwise(writes)),
        }
        return " ".join(f"{name}={count}" for name, count in (*counts.items(), *self.errors.items(), *self.known.items()))

    def details(self) -> str:
        """The first violations of each kind, with what each disk held."""
        timeline = Timeline(self._history)
        shown: Counter[tuple[str, str | None]] = Counter()
        lines = []
        for violation, name in self._named:
            shown[violation.kind, name] += 1
            if shown[violation.kind, name] <= EXAMPLES_PER_KIND:
                lines.append(f"{violation.kind}{f' (known: {name})' if name else ''}: {violation.text}")
                lines += _disk_contents(timeline, violation)
        return "".join(f"{line}\n" for line in lines)


def _disk_contents(timeline: Timeline, violation: Violation) -> list[str]:
    if violation.block is None:
        return []
    until = violation.witness.ended if violation.witness else NEVER
    lines = []
    for node in timeline.replicas:
        changes = [change for change in timeline.disk_changes(node, violation.block) if change.at <= until]
        lines.append(f"    disk of {node}: " + ", ".join(
            f"{change.number} at {change.at:.3f}{' by a power cut' if change.by_power_cut else ''}"
            for change in changes[-4:]))
    return lines
