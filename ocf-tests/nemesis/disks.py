"""A node's backing disk: a loop device over diskserver.py, with its data in memory."""

import fcntl
import multiprocessing
import os
import random
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any

import blocks
from diskserver import Change
from fusefile import Mode
from plan import MIB
from support import HERE, HarnessError, labsys, wait_until

_LOOP_SET_CAPACITY = 0x4C07
_BLKFLSBUF = 0x1261


class Disk:
    def __init__(self, size: int, watched: set[int]) -> None:
        """Every change of a `watched` block is recorded."""
        self._lock = threading.Lock()
        self._data = os.memfd_create("nemesis-disk")
        os.ftruncate(self._data, size)
        self._server, theirs = multiprocessing.Pipe()
        # In its own session, so that Ctrl-C leaves the disk working until the lab is down.
        with theirs:
            self._process = subprocess.Popen([sys.executable, "-BS", HERE / "diskserver.py", str(theirs.fileno())],
                                             pass_fds=(theirs.fileno(), self._data), start_new_session=True)
        with tempfile.NamedTemporaryFile(prefix="nemesis-disk-") as mount_point:
            self._request((self._data, mount_point.name, watched))
            self._attach(f"/proc/{self._process.pid}/root{mount_point.name}")
        self.device_number = os.fstat(self._loop).st_rdev

    def close(self) -> None:
        os.close(self._loop)
        self._server.close()
        self._process.wait()
        os.close(self._data)
        if self._created is not None:
            labsys.loop_remove(self._created)

    def set_mode(self, mode: Mode) -> None:
        self._call("set_mode", mode)

    def ignore_flushes(self) -> None:
        self._call("ignore_flushes")

    def lose_cache(self, rng: random.Random, share: float) -> str:
        """Call this when the node is off and the disk is FAILING."""
        # The kernel completes the I/O of a killed process in the background, and its page cache outlives the node.
        in_flight = Path("/sys/block", Path(self._path).name, "inflight")
        if not wait_until(lambda: in_flight.read_text().split() == ["0", "0"], 60, 0.01):
            raise HarnessError(f"{self._path} still has I/O in flight after a power cut")
        fcntl.ioctl(self._loop, _BLKFLSBUF)
        lost, cached = self._call("lose_cache", rng.random(), share)
        return f"{lost} of {cached} cached blocks lost"

    def changes(self) -> list[Change]:
        return list(self._call("changes"))

    def read(self, first: int, count: int) -> bytes:
        return os.pread(self._data, count * blocks.SIZE, first * blocks.SIZE)

    def copy(self) -> dict[int, bytes]:
        """Return each MiB that is not all zeroes, by its offset."""
        zeroes = bytes(MIB)
        return {offset: data for offset in range(0, os.fstat(self._data).st_size, MIB)
                if (data := os.pread(self._data, MIB, offset)) != zeroes}

    def restore(self, copy: dict[int, bytes]) -> None:
        for offset in self.copy().keys() | copy.keys():
            self.overwrite(offset, copy.get(offset, bytes(MIB)))

    def overwrite(self, offset: int, data: bytes) -> None:
        """Change the medium behind the engine's back."""
        os.pwrite(self._data, data, offset)

    def grow(self, more: int, rng: random.Random) -> None:
        """The new space differs between disks, as real disks do."""
        size = os.fstat(self._data).st_size
        os.ftruncate(self._data, size + more)
        for offset in range(size, size + more, 64 * blocks.SIZE):
            self.overwrite(offset, rng.randbytes(64))
        fcntl.ioctl(self._loop, _LOOP_SET_CAPACITY)

    def _attach(self, file: str) -> None:
        def attached() -> bool:
            try:
                self._path, self._loop, self._created = labsys.loop_attach(file)
            except OSError as error:  # another lab can remove the free device before it is opened
                errors.append(error)
                return False
            return True

        errors: list[OSError] = []
        if not wait_until(attached, 60):
            raise HarnessError(f"cannot attach a loop device: {errors[-1]}")

    def _call(self, method: str, *arguments: object) -> Any:
        return self._request((method, arguments))

    def _request(self, message: object) -> Any:
        with self._lock:
            try:
                self._server.send(message)
                return self._server.recv()
            except (EOFError, OSError) as error:
                raise HarnessError("the disk server has exited; it needs root and /dev/fuse") from error
