"""Reads tiers.toml, and assigns each Rust test to exactly one of its steps."""

import json
import subprocess
import tomllib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

TOP = Path(__file__).resolve().parent.parent
TABLE = TOP / "ocf-tests/tiers.toml"
NEXTEST = (str(TOP / "packaging/cargo-tool"), "nextest")
# With some packages alone, cargo would build their dependencies again, with other features.
WORKSPACE = ("--locked", "--workspace")


class InvalidTable(Exception):
    """tiers.toml does not fit the tests."""


@dataclass(frozen=True)
class Step:
    """One entry of tiers.toml, which explains the fields."""

    tier: str
    name: str
    tests: Sequence[str] = ()
    ignored: Sequence[str] = ()
    repeats: Sequence[str] = ()
    run: str = '"$@"'
    programs: Sequence[str] = ()
    release: bool = False
    packages: Sequence[str] = ()
    conda: Sequence[str] = ()
    needs: str | None = None


@dataclass(frozen=True)
class Test:
    """A Rust test. `program` is nextest's ID of the file that contains it."""

    program: str
    name: str
    is_ignored: bool

    def __str__(self) -> str:
        return f"{self.program} {self.name}"


def read_steps() -> list[Step]:
    """All steps, in order. The entry points of child processes form a step of a tier that never runs."""
    table = tomllib.loads(TABLE.read_text("utf-8"))
    steps = [Step("never", "children", ignored=table.pop("children"))]
    steps += [Step(tier, name, **fields) for tier, entries in table.items() for name, fields in entries.items()]
    names = [step.name for step in steps]
    if repeated := {name for name in names if names.count(name) > 1}:
        raise InvalidTable(f"several steps are named {', '.join(sorted(repeated))}")
    return steps


def list_tests() -> tuple[list[Test], dict[str, str]]:
    """All Rust tests, and the file of each test program. Builds them if necessary."""
    listing = subprocess.check_output([*NEXTEST, "list", *WORKSPACE, "--cargo-quiet", "--run-ignored=all", "--message-format=json"],
                                      cwd=TOP)
    suites = json.loads(listing)["rust-suites"]
    tests = [Test(program, name, case["ignored"]) for program, suite in suites.items() for name, case in suite["testcases"].items()]
    return tests, {program: suite["binary-path"] for program, suite in suites.items()}


def assign(steps: Sequence[Step], tests: Iterable[Test]) -> dict[str, list[Test]]:
    """The tests that each step runs, by its name. Fails unless each test has one step, and each pattern a test."""
    selected: dict[str, list[Test]] = {step.name: [] for step in steps}
    unused = {(step.name, pattern) for step in steps for pattern in (*step.tests, *step.ignored, *step.repeats)}
    problems = []
    for test in tests:
        claims = [(step.name, pattern) for step in steps for pattern in (step.ignored if test.is_ignored else step.tests)
                  if fnmatchcase(str(test), pattern)]
        longest = max((len(pattern) for _, pattern in claims), default=0)
        owners = [claim for claim in claims if len(claim[1]) == longest]
        if len(owners) != 1:
            problems.append(f"'{test}' is in {' and '.join(name for name, _ in owners) or 'no step'}; give it one step")
        repeats = [(step.name, pattern) for step in steps for pattern in step.repeats if fnmatchcase(str(test), pattern)]
        unused.difference_update(owners, repeats)
        for name in {name for name, _ in (*owners, *repeats)}:
            selected[name].append(test)
    problems += [f"'{pattern}' of the step {name} selects no test; correct or delete it" for name, pattern in sorted(unused)]
    if problems:
        raise InvalidTable("\n".join(problems))
    return selected
