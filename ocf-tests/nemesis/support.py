"""Paths, the lab's modules, and waiting."""

import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
LAB_DIRECTORY = HERE.parent / "lab"
sys.path.append(str(LAB_DIRECTORY))

import lab  # noqa: E402
import labsys  # noqa: E402
from labtest import LAB, Lab, wait_until  # noqa: E402

__all__ = ["HERE", "LAB", "HarnessError", "Lab", "lab", "labsys", "wait_until"]


class HarnessError(Exception):
    """The test itself did not work. This says nothing about the product."""
