"""Serves a CachedDisk as a single FUSE file; see fuse(4) and linux/fuse.h.

A loop device turns a flush into fsync on its file, and FUSE is the one way to see that fsync on any kernel. The
protocol is spoken directly because requests must be held and answered later, and few are needed.
"""

import contextlib
import enum
import errno
import os
import stat
import struct

import blocks
from cache import CachedDisk

MAX_WRITE = 1 << 20

_IN_HEADER = struct.Struct("<4xIQ24x")  # opcode, unique
_OUT_HEADER = struct.Struct("<IiQ")  # length, error, unique
_IO_IN = struct.Struct("<8xQI20x")  # offset, size
_FALLOCATE_IN = struct.Struct("<8xQQ")  # offset, length
_ATTR_OUT = struct.Struct("<16xQQQ36xII12xI4x")  # inode, size, blocks, mode, links, block size
_INIT_OUT = struct.Struct("<II4xIHHIIH34x")  # version, flags, queue limits, max write, time granularity, max pages
_BIG_WRITES, _MAX_PAGES = 1 << 5, 1 << 22
_FOPEN_DIRECT_IO = 1


class Op(enum.IntEnum):
    FORGET = 2
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    INIT = 26
    INTERRUPT = 36
    BATCH_FORGET = 42
    FALLOCATE = 43


class Mode(enum.Enum):
    OK = enum.auto()
    # Writes and flushes wait. Reads and discards do not: their callers can hold a lock that all loop devices share.
    STALLED = enum.auto()
    FAILING = enum.auto()


class FuseFile:
    def __init__(self, fd: int, disk: CachedDisk) -> None:
        self._fd = fd
        self._disk = disk
        self._mode = Mode.OK
        self._held: list[bytes] = []

    def set_mode(self, mode: Mode) -> None:
        self._mode = mode
        held, self._held = self._held, []
        for request in held:
            self._handle(request)

    def serve_one(self) -> None:
        # The kernel withdraws a request whose caller was killed.
        with contextlib.suppress(BlockingIOError, FileNotFoundError):
            self._handle(os.read(self._fd, MAX_WRITE + blocks.SIZE))

    def _handle(self, request: bytes) -> None:
        op, unique = _IN_HEADER.unpack_from(request)
        if op in (Op.FORGET, Op.BATCH_FORGET, Op.INTERRUPT):
            return
        if self._mode == Mode.STALLED and op in (Op.WRITE, Op.FSYNC):
            self._held.append(request)
        elif self._mode == Mode.FAILING and op in (Op.READ, Op.WRITE, Op.FSYNC, Op.FALLOCATE):
            self._reply(unique, error=errno.EIO)
        elif (body := self._execute(op, request[_IN_HEADER.size:])) is None:
            self._reply(unique, error=errno.ENOSYS)
        else:
            self._reply(unique, body)

    def _execute(self, op: int, arguments: bytes) -> bytes | None:
        match op:
            case Op.READ:
                return self._disk.read(*_IO_IN.unpack_from(arguments))
            case Op.WRITE:
                offset, size = _IO_IN.unpack_from(arguments)
                self._disk.write(offset, arguments[_IO_IN.size:_IO_IN.size + size])
                return struct.pack("<I4x", size)
            case Op.FSYNC:
                self._disk.flush()
                return b""
            case Op.FALLOCATE:  # a discard, or a write of zeroes
                offset, length = _FALLOCATE_IN.unpack_from(arguments)
                for at in range(offset, offset + length, MAX_WRITE):
                    self._disk.write(at, bytes(min(MAX_WRITE, offset + length - at)))
                return b""
            case Op.GETATTR:
                size = self._disk.size
                return _ATTR_OUT.pack(1, size, size // 512, stat.S_IFREG | 0o600, 1, blocks.SIZE)
            case Op.INIT:
                return _INIT_OUT.pack(7, 31, _BIG_WRITES | _MAX_PAGES, 16, 12, MAX_WRITE, 1, MAX_WRITE // blocks.SIZE)
            case Op.OPEN:
                return struct.pack("<QI4x", 1, _FOPEN_DIRECT_IO)
            case Op.STATFS:
                return struct.pack("<40xIII28x", blocks.SIZE, 255, blocks.SIZE)
            case Op.RELEASE:
                return b""
        return None

    def _reply(self, unique: int, body: bytes = b"", error: int = 0) -> None:
        with contextlib.suppress(FileNotFoundError):
            os.writev(self._fd, [_OUT_HEADER.pack(_OUT_HEADER.size + len(body), -error, unique), body])
