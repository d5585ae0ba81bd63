"""The blocks, and what a power cut does to a disk."""

import os
import random
import unittest

import blocks
from cache import CachedDisk


class BlocksTest(unittest.TestCase):
    def test_only_an_intact_block_at_its_own_address_decodes(self):
        data = blocks.encode(42, 7)
        self.assertEqual(blocks.decode_all(bytes(blocks.SIZE) + data + data, 6), [blocks.ZEROES, 42, blocks.GARBAGE])
        torn = data[:512] + blocks.encode(41, 7)[512:]
        self.assertEqual(blocks.decode(torn, 7), blocks.GARBAGE)
        self.assertEqual(blocks.decode(data[:-1] + b"\xff", 7), blocks.GARBAGE)


class CacheTest(unittest.TestCase):
    def setUp(self):
        fd = os.memfd_create("disk")
        self.addCleanup(os.close, fd)
        os.ftruncate(fd, 64 * blocks.SIZE)
        self.changes = []
        self.disk = CachedDisk(fd, lambda block, _, by_power_cut: self.changes.append((block, by_power_cut)))

    def test_a_power_cut_keeps_only_what_was_flushed(self):
        self.disk.write(blocks.SIZE - 2, b"kept")
        self.disk.flush()
        self.disk.write(blocks.SIZE, b"lo")
        self.disk.write(blocks.SIZE, b"st")
        self.assertEqual(self.disk.read(blocks.SIZE - 2, 4), b"kest")
        self.assertEqual(self.disk.lose_cache(random.Random(1), 1), (1, 1))
        self.assertEqual(self.disk.read(blocks.SIZE - 2, 4), b"kept")
        self.assertEqual(self.changes, [(0, False), (1, False), (1, False), (1, False), (1, True)])

    def test_a_partial_loss_leaves_each_block_at_any_of_its_versions(self):
        for version in (b"\1", b"\2"):
            self.disk.write(0, version * self.disk.size)
        self.disk.lose_cache(random.Random(1), 0.5)
        left = {self.disk.read(at, blocks.SIZE) for at in range(0, self.disk.size, blocks.SIZE)}
        self.assertEqual(left, {bytes([version]) * blocks.SIZE for version in range(3)})
