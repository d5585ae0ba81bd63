"""The application on a node. It competes for the device by auto-promote, and writes, flushes and reads with O_DIRECT.

usage: client.py SETTINGS_AS_JSON

It takes one Order a line on standard input, and reports events as JSON lines on standard output. A write is reported
before it is issued, so the history has it even if the node loses power.
"""

import enum
import itertools
import json
import mmap
import os
import random
import sys
import threading
import time
from pathlib import Path

import blocks

DEVICE = "/dev/drbd0"
# Client N numbers its openers and writes from N times this.
NUMBERS_PER_CLIENT = 10**7
OPERATIONS_PER_SECOND = 60


class Order(enum.StrEnum):
    PAUSE = "pause"  # close the device, and leave it alone
    RUN = "run"  # open it, use it for some seconds, close it, and repeat
    HOLD = "hold"  # as RUN, but a writer closes it only after an error
    READ_BACK = "read-back"  # read all chunks once, then pause


class Client:
    def __init__(self, ident: int, seed: str, chunks: list[int], zero: float, primary_only: bool) -> None:
        self.rng = random.Random(seed)
        self.chunks = chunks
        # Without the roster, fencing keeps a stale node from being promoted, not from reading as Secondary.
        self.primary_only = primary_only
        self.numbers = itertools.count(ident * NUMBERS_PER_CLIENT + 1)
        self.order = Order.PAUSE
        self._zero = zero

    def now(self) -> float:
        return round(time.monotonic() - self._zero, 6)

    def report(self, event: str, **fields: object) -> None:
        os.write(1, json.dumps({"event": event, **fields}).encode() + b"\n")

    def follow_orders(self) -> None:
        for line in sys.stdin:
            self.order = Order(line.strip())
        os._exit(0)

    def run(self) -> None:
        while True:
            wake = self.now() + self.rng.uniform(0.2, 2.5)
            time.sleep(0.1)
            while self.order == Order.PAUSE or self.now() < wake and self.order != Order.READ_BACK:
                time.sleep(0.1)
            self._use_device(read_only=not self.primary_only and self.rng.random() < 0.1)

    def _use_device(self, read_only: bool) -> None:
        try:
            if not _belongs_to_this_node(os.stat(DEVICE).st_rdev):
                return
            fd = os.open(DEVICE, os.O_DIRECT | (os.O_RDONLY if read_only else os.O_RDWR))
        except OSError:
            return
        self.report("open")
        if _belongs_to_this_node(os.fstat(fd).st_rdev):
            Opener(self, fd).run(read_only)
        os.close(fd)
        self.report("close")


class Opener:
    """One open file. It reads all chunks first, so whatever a takeover has lost is seen before it is overwritten."""

    def __init__(self, client: Client, fd: int) -> None:
        self._client = client
        self._fd = fd
        self._id = next(client.numbers)
        self._failed_at: float | None = None
        rng = client.rng
        self._until = client.now() + rng.choice((1, 4, 10, 25))
        self._retry_seconds = rng.choice((0, 0, 2, 8))
        self._flush_share = rng.choice((1, 0.5, 0.1))
        # An idle Primary with unflushed writes is where caches matter.
        self._idle_share = rng.choice((0, 0, 0, 0.05))

    def run(self, read_only: bool) -> None:
        client, rng = self._client, self._client.rng
        reading_back = client.order == Order.READ_BACK
        buffer = _aligned_buffer()
        if client.primary_only and not reading_back and not self._write(buffer, rng.choice(client.chunks), 1):
            return
        if not all(self._read(buffer, first, blocks.CHUNK) for first in client.chunks):
            return
        if reading_back:
            client.order = Order.PAUSE
            client.report("read-back")
        elif read_only:
            until = client.now() + rng.choice((0, 1, 3))
            while client.now() < until and self._continues():
                self._read(buffer, rng.choice(client.chunks), blocks.CHUNK)
                time.sleep(0.1)
        else:
            self._flush()
            self._run_workers()

    def _run_workers(self) -> None:
        """Two writers on separate chunks, and sometimes a reader of the rest: it continues when the writers block."""
        chunks, rng = self._client.chunks, self._client.rng
        written = rng.sample(chunks, rng.choice((2, 4, 8)))
        tasks = [(written[::2], 0.7), (written[1::2], 0.7), ([first for first in chunks if first not in written], 0.0)]
        workers = [threading.Thread(target=self._work, args=(random.Random(rng.random()), *task))
                   for task in tasks[:rng.choice((2, 3))]]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        if rng.random() < 0.7:
            self._flush()

    def _work(self, rng: random.Random, chunks: list[int], write_share: float) -> None:
        buffer = _aligned_buffer()
        while self._continues():
            count = rng.choice((1, 1, 1, 2, 4, blocks.CHUNK))
            first = rng.choice(chunks) + rng.randrange(blocks.CHUNK - count + 1)
            if rng.random() >= write_share:
                ok = self._read(buffer, first, count)
            elif ok := self._write(buffer, first, count):
                if rng.random() < self._idle_share:
                    self._idle(rng.uniform(1, 10))
                if rng.random() < self._flush_share:
                    self._flush()
            time.sleep(rng.expovariate(OPERATIONS_PER_SECOND / 2 if write_share else 5) if ok else 0.3)

    def _continues(self) -> bool:
        now, order = self._client.now(), self._client.order
        if self._failed_at is not None and now > self._failed_at + self._retry_seconds:
            return False
        return order == Order.HOLD or order == Order.RUN and now < self._until

    def _idle(self, seconds: float) -> None:
        wake = self._client.now() + seconds
        while self._client.now() < wake and self._client.order in (Order.RUN, Order.HOLD):
            time.sleep(0.1)

    def _read(self, buffer: memoryview, first: int, count: int) -> bool:
        data, began = buffer[:count * blocks.SIZE], self._client.now()
        try:
            ok = os.preadv(self._fd, [data], first * blocks.SIZE) == len(data)
        except OSError:
            ok = False
        ended = self._finish(ok)
        self._client.report("read", opener=self._id, began=began, ended=ended, ok=ok, first=first,
                            numbers=blocks.decode_all(bytes(data), first) if ok else [])
        return ok

    def _write(self, buffer: memoryview, first: int, count: int) -> bool:
        data, number = buffer[:count * blocks.SIZE], next(self._client.numbers)
        data[:] = b"".join(blocks.encode(number, block) for block in range(first, first + count))
        self._client.report("write", opener=self._id, began=self._client.now(), number=number, first=first, count=count)
        try:
            ok = os.pwritev(self._fd, [data], first * blocks.SIZE) == len(data)
        except OSError:
            ok = False
        self._client.report("wrote", number=number, ended=self._finish(ok), ok=ok)
        return ok

    def _flush(self) -> None:
        began, ok = self._client.now(), True
        try:
            os.fsync(self._fd)
        except OSError:
            ok = False
        self._client.report("flush", opener=self._id, began=began, ended=self._finish(ok), ok=ok)

    def _finish(self, ok: bool) -> float:
        now = self._client.now()
        if not ok and self._failed_at is None:
            self._failed_at = now
        return now


def _aligned_buffer() -> memoryview:
    return memoryview(mmap.mmap(-1, blocks.CHUNK * blocks.SIZE))


def _belongs_to_this_node(device: int) -> bool:
    """Loop numbers are shared by the whole machine: after an engine has died, its number can be another lab's disk."""
    try:
        backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file").read_text()
    except OSError:
        return False
    return f"/palisade-drbd0.{os.stat('/proc/self/ns/pid').st_ino}." in backing


def main() -> None:
    client = Client(**json.loads(sys.argv[1]))
    threading.Thread(target=client.follow_orders, daemon=True).start()
    client.report("started")
    client.run()


if __name__ == "__main__":
    main()
