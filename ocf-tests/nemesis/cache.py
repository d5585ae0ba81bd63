"""A disk with a volatile write cache: a power cut loses all, some or none of the blocks written since the last flush."""

import os
import random
from collections.abc import Callable

import blocks


class CachedDisk:
    """The file holds what a reader sees; the older versions of unflushed blocks are kept to roll it back."""

    def __init__(self, fd: int, on_change: Callable[[int, bytes, bool], None]) -> None:
        """`on_change` is called with a block's address, its new data, and whether a power cut changed it."""
        self._fd = fd
        self._on_change = on_change
        self._versions: dict[int, list[bytes]] = {}
        self.ignores_flushes = False

    @property
    def size(self) -> int:
        return os.fstat(self._fd).st_size

    def read(self, offset: int, length: int) -> bytes:
        return os.pread(self._fd, length, offset)

    def write(self, offset: int, data: bytes) -> None:
        start = offset - offset % blocks.SIZE
        old = self.read(start, -(-(offset + len(data) - start) // blocks.SIZE) * blocks.SIZE)
        new = old[:offset - start] + data + old[offset - start + len(data):]
        if new == old:
            return
        os.pwrite(self._fd, data, offset)
        for at in range(0, len(old), blocks.SIZE):
            before, after = old[at:at + blocks.SIZE], new[at:at + blocks.SIZE]
            if before != after:
                block = (start + at) // blocks.SIZE
                self._versions.setdefault(block, []).append(before)
                self._on_change(block, after, False)

    def flush(self) -> None:
        if not self.ignores_flushes:
            self._versions.clear()

    def lose_cache(self, rng: random.Random, share: float) -> tuple[int, int]:
        """Roll back about `share` of the unflushed blocks. Return how many were rolled back, and of how many."""
        versions, self._versions = self._versions, {}
        lost = [block for block in versions if rng.random() < share]
        for block in lost:
            data = versions[block][0] if share == 1 else rng.choice(versions[block])
            os.pwrite(self._fd, data, block * blocks.SIZE)
            self._on_change(block, data, True)
        return len(lost), len(versions)
