"""The blocks that clients write. Each carries the number of its write and its own address, so any copy can be traced."""

import struct

SIZE = 4096
# Clients work on aligned runs of this many blocks.
CHUNK = 16
ZEROES = 0
GARBAGE = -1

_STAMP = struct.Struct("<16sQQ")
_EMPTY = bytes(SIZE)


def encode(number: int, block: int) -> bytes:
    """The stamp fills the block, so a change of any byte is detected."""
    return _STAMP.pack(b"palisade nemesis", number, block) * (SIZE // _STAMP.size)


def decode(data: bytes, block: int) -> int:
    """Return the number of the write that put `data` at `block`, ZEROES or GARBAGE."""
    if data == _EMPTY:
        return ZEROES
    number: int = _STAMP.unpack_from(data)[1]
    return number if number and data == encode(number, block) else GARBAGE


def decode_all(data: bytes, first: int) -> list[int]:
    return [decode(data[at:at + SIZE], first + at // SIZE) for at in range(0, len(data), SIZE)]
