"""Paths, the lab's modules, and waiting."""

import sys
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
LAB_DIRECTORY = HERE.parent / "lab"
sys.path.append(str(LAB_DIRECTORY))

import lab  # type: ignore[import-not-found]  # noqa: E402
import labsys  # type: ignore[import-not-found]  # noqa: E402

__all__ = ["HERE", "LAB_DIRECTORY", "HarnessError", "lab", "labsys", "wait_until"]


class HarnessError(Exception):
    """The test itself did not work. This says nothing about the product."""


def wait_until(condition: Callable[[], object], timeout: float, interval: float = 0.1) -> bool:
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True
