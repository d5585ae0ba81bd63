"""The lab's helpers, with the defaults of the fault tests."""

import sys
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "lab"))

import labtest
from labtest import Failure as TestFailed

TIMEOUT = 60

Lab = partial(labtest.Lab, timeout=TIMEOUT)
run = partial(labtest.run, timeout=TIMEOUT)
# A probe may fail or print nothing, because nodes come and go.
wait_for = partial(labtest.wait_for, tolerated=(TestFailed, ValueError, IndexError, KeyError))
