"""Runs commands in `lab` and `vmlab`, and waits for events. Shared by the Python tests, the benchmarks and the demo."""

import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

TOP = Path(__file__).resolve().parents[2]
LAB = str(TOP / "ocf-tests/lab/lab")
VMLAB = str(TOP / "ocf-tests/vmlab/vmlab")

T = TypeVar("T")
Word = str | Path
Result = subprocess.CompletedProcess[str]
Errors = tuple[type[Exception], ...]


class Failure(Exception):
    """A command or a check has failed. The message is shown without a traceback."""


class TimedOut(Failure):
    """A command has not exited, or an event has not occurred, within its timeout."""


def say(text: str) -> None:
    """Reports progress. Standard output is reserved for results."""
    print(text, file=sys.stderr, flush=True)


def run(argv: Sequence[Word], text: str = "", *, timeout: float | None = None, check: bool = True, merged: bool = False,
        environment: Mapping[str, str] | None = None) -> Result:
    """Runs a command with `text` as its input. With `merged`, its errors are part of `stdout`.

    Without `check`, any exit status is accepted, but a timeout still fails.
    """
    shown = shlex.join(map(str, argv))
    try:
        done = subprocess.run(argv, input=text, stdout=subprocess.PIPE, stderr=subprocess.STDOUT if merged else subprocess.PIPE,
                              errors="replace", timeout=timeout, env={**os.environ, **(environment or {})}, check=False)
    except subprocess.TimeoutExpired as error:
        raise TimedOut(f"timed out after {timeout} s: {shown}") from error
    if check and done.returncode:
        raise Failure(f"exit status {done.returncode} of: {shown}\n{done.stdout}{done.stderr or ''}".rstrip())
    return done


@dataclass(frozen=True)
class Lab:
    """A lab of namespaces. Call it to run a command of `lab`. `timeout` applies to each command that sets none."""

    name: str
    timeout: float | None = None
    shell: tuple[str, ...] = ("sh", "-c")

    def __call__(self, verb: str, *words: Word, text: str = "", timeout: float | None = None, check: bool = True) -> Result:
        return run([LAB, verb, "--name", self.name, *words], text, timeout=timeout or self.timeout, check=check)

    def on(self, node: str, *command: Word, text: str = "", timeout: float | None = None, check: bool = True) -> Result:
        """Runs a program on a node."""
        return self("exec", node, "--", *command, text=text, timeout=timeout, check=check)

    def sh(self, node: str, script: str, text: str = "", *, timeout: float | None = None, check: bool = True) -> Result:
        """Runs a shell script on a node."""
        return self.on(node, *self.shell, script, text=text, timeout=timeout, check=check)

    def argv(self, node: str, *command: str) -> list[str]:
        """The command line of `on`, for a caller that starts the process itself."""
        return [LAB, "exec", "--name", self.name, node, "--", *command]


def vmlab(*words: Word, timeout: float | None = None, check: bool = True, enter: Sequence[str] = ()) -> str:
    """Runs a command of the VM lab in $VMLAB_STATE, and returns its output. `enter` is a prefix such as nsenter."""
    return run([*enter, VMLAB, *words], timeout=timeout, check=check).stdout


def on_vm(vm: str, script: str, timeout: int) -> str:
    """Runs a shell script in a virtual machine until its first error, and returns its output."""
    return vmlab("exec", "-t", str(timeout), vm, "--", "sh", "-euc", script)


def wait_until(condition: Callable[[], object], timeout: float, interval: float = 0.1) -> bool:
    """Returns whether `condition` became true within the timeout."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def wait_for(what: str, seconds: float, condition: Callable[[], T | None], pause: float = 0.05, tolerated: Errors = ()) -> T:
    """Returns the first true result of `condition`. A `tolerated` error counts as false, for nodes that may be down."""
    deadline = time.monotonic() + seconds
    while True:
        cause = ""
        try:
            if result := condition():
                return result
        except tolerated as error:
            cause = f": {error}"
        if time.monotonic() > deadline:
            raise TimedOut(f"timed out after {seconds:g} s waiting for {what}{cause}")
        time.sleep(pause)


@dataclass(frozen=True)
class Waiter:
    """`wait_for` with the defaults of one test."""

    seconds: float
    pause: float
    tolerated: Errors = ()

    def __call__(self, what: str, condition: Callable[[], T | None], seconds: float | None = None, interval: float | None = None) -> T:
        return wait_for(what, self.seconds if seconds is None else seconds, condition,
                        self.pause if interval is None else interval, self.tolerated)
