"""For the drivers that are programs: their arguments, and the programs that they run."""

from __future__ import annotations

import inspect
import re
import subprocess
from collections.abc import Callable, Iterable, Sequence

from . import Error


def dispatch(actions: Iterable[Callable[..., str | None]], name: str, arguments: Sequence[object]) -> str:
    """Calls the function of that name, and returns its output."""
    action = next((action for action in actions if action.__name__ == name), None)
    if action is None:
        raise Error(f"unsupported action {name!r}")
    try:
        inspect.signature(action).bind(*arguments)
    except TypeError as error:
        raise Error(f"{name}: {error}") from error
    return action(*arguments) or ""


def number(text: str, what: str) -> int:
    if not re.fullmatch("[0-9]{1,18}", text):
        raise Error(f"invalid {what} {text!r}; expected a number")
    return int(text)


def run(*words: str, stdin: str = "", timeout: int | None = 120) -> str:
    """Returns the standard output."""
    try:
        done = subprocess.run(words, input=stdin, capture_output=True, errors="replace", timeout=timeout, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Error(f"cannot run {words[0]}: {error}") from error
    if done.returncode:
        raise Error(f"{words[0]} failed: {(done.stderr or done.stdout).strip()}")
    return done.stdout
