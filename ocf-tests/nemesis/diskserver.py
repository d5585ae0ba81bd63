"""The process behind one disk. It mounts the FUSE file in a mount namespace of its own, and exits with its parent.

It cannot be a thread of the nemesis: a process that exits with the loop device open would wait for itself.
"""

import errno
import os
import random
import select
import sys
import time
from multiprocessing.connection import Connection

import blocks
from cache import CachedDisk
from fusefile import FuseFile, Mode
from support import labsys

# Monotonic time, block, number of the write, and whether a power cut did it.
Change = tuple[float, int, int, bool]


class Server:
    """The public methods are the requests of disks.Disk."""

    def __init__(self, fuse: int, data: int, watched: set[int]) -> None:
        self._watched = watched
        self._changes: list[Change] = []
        self._disk = CachedDisk(data, self._record)
        self.file = FuseFile(fuse, self._disk)

    def set_mode(self, mode: Mode) -> None:
        self.file.set_mode(mode)

    def ignore_flushes(self) -> None:
        self._disk.ignores_flushes = True

    def lose_cache(self, seed: float, share: float) -> tuple[int, int]:
        return self._disk.lose_cache(random.Random(seed), share)

    def changes(self) -> list[Change]:
        return self._changes

    def _record(self, block: int, data: bytes, by_power_cut: bool) -> None:
        if block in self._watched:
            self._changes.append((time.monotonic(), block, blocks.decode(data, block), by_power_cut))


def main() -> None:
    parent = Connection(int(sys.argv[1]))
    data, mount_point, watched = parent.recv()
    labsys.unshare(labsys.CLONE_NEWNS)
    labsys.mount(None, "/", None, labsys.MS_PRIVATE | labsys.MS_REC)
    fuse = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK)
    labsys.mount("nemesis", mount_point, "fuse", 0, f"fd={fuse},rootmode=100000,user_id=0,group_id=0")
    server = Server(fuse, data, watched)
    parent.send(None)
    try:
        while True:
            ready = select.select([fuse, parent.fileno()], [], [])[0]
            if fuse in ready:
                server.file.serve_one()
            if parent.fileno() in ready:
                method, arguments = parent.recv()
                parent.send(getattr(server, method)(*arguments))
    except EOFError:
        pass
    except OSError as error:
        # The loop device has released the file. A read that is under way at that moment is aborted.
        if error.errno not in (errno.ENODEV, errno.ECONNABORTED):
            raise


if __name__ == "__main__":
    main()
