"""The application: verifies its file, then appends to it, and reports each flushed block to a witness outside the node.

usage: writer.py write|witness ADDRESS
"""

import hashlib
import itertools
import os
import signal
import socket
import sys
import time

BLOCK_BYTES = 4096
address, reports = (sys.argv[2], 9000), socket.socket(type=socket.SOCK_DGRAM)


def block(number: int) -> bytes:
    return hashlib.shake_128(str(number).encode()).digest(BLOCK_BYTES)


def report(event: str, blocks: int) -> None:
    # All nodes of a lab have the same clock.
    reports.sendto(f"{socket.gethostname()} {os.environ['NODE']} {event} {blocks} {time.time()}".encode(), address)


def write() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    file = os.open("/data/blocks", os.O_RDWR | os.O_CREAT)
    valid = next(number for number in itertools.count() if os.read(file, BLOCK_BYTES) != block(number))
    report("verified", valid)
    for number in itertools.count(valid):
        os.pwrite(file, block(number), number * BLOCK_BYTES)
        os.fsync(file)
        report("flushed", number + 1)
        time.sleep(0.2)


def witness() -> None:
    reports.bind(address)
    while True:
        print(reports.recv(200).decode(), flush=True)


{"write": write, "witness": witness}[sys.argv[1]]()
