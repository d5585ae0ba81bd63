"""Each kind of violation, beside the closest history that is legal."""

import tempfile
import unittest
from pathlib import Path

import blocks
from history import NEVER, History, Kind
from verdict import Verdict

from .story import BLOCK, Story


class CheckerTest(unittest.TestCase):
    def setUp(self):
        self.story = Story()

    def expect(self, *kinds):
        self.assertEqual(self.story.kinds(), list(kinds))

    def test_a_takeover_with_the_flushed_data_is_legal(self):
        number = self.story.write(1, 1)
        self.story.flush(1, 2)
        self.story.read(2, 3, number)
        self.story.write(2, 4)
        self.expect()

    def test_a_flushed_write_is_lost(self):
        self.story.write(1, 1)
        self.story.flush(1, 2)
        self.story.read(2, 3, blocks.ZEROES)
        self.expect(Kind.LOST)

    def test_an_older_write_replaces_a_flushed_one(self):
        old = self.story.write(1, 1)
        self.story.write(1, 2)
        self.story.flush(1, 3)
        self.story.read(1, 4, old)
        self.expect(Kind.LOST)

    def test_a_disk_lacks_a_flushed_write(self):
        self.story.read(2, 0, blocks.ZEROES)
        self.story.write(1, 1)
        self.story.flush(1, 2)
        self.story.read(2, 3, blocks.ZEROES, from_disk=True)
        self.expect(Kind.LOST)

    def test_a_write_may_be_lost_unless_a_later_flush_of_its_opener_succeeded(self):
        self.story.write(1, 1)
        self.story.flush(1, 1.05)
        self.story.flush(1, 2, ok=False)
        self.story.flush(3, 2)
        self.story.flush(1, 2.5, takes=1)
        self.story.read(2, 3, blocks.ZEROES)
        self.expect()

    def test_a_flush_covers_writes_from_before_a_failed_flush(self):
        self.story.write(1, 1)
        self.story.flush(1, 2, ok=False)
        self.story.flush(1, 3)
        self.story.read(2, 4, blocks.ZEROES)
        self.expect(Kind.LOST)

    def test_a_failed_write_may_or_may_not_take_effect(self):
        number = self.story.write(1, 1, ok=False)
        self.story.flush(1, 2)
        self.story.read(2, 3, blocks.ZEROES)
        self.story.read(2, 4, number)
        self.expect()

    def test_a_failed_write_must_not_replace_a_later_one(self):
        failed = self.story.write(1, 1, ok=False)
        self.story.write(2, 2)
        self.story.flush(2, 3)
        self.story.read(2, 4, failed)
        self.expect(Kind.LOST)

    def test_a_write_that_never_returned_is_concurrent_with_all_later_ones(self):
        pending = self.story.write(1, 1, ok=False, takes=NEVER)
        self.story.write(2, 2)
        self.story.flush(2, 3)
        self.story.read(2, 4, pending)
        self.expect()

    def test_a_deposed_primary_reads_old_data(self):
        old = self.story.write(1, 1)
        self.story.write(2, 2)
        self.story.flush(2, 3)
        self.story.read(1, 4, old)
        self.expect(Kind.DEPOSED_READ)

    def test_a_deposed_primary_that_also_lacks_its_own_flushed_write_has_lost_it(self):
        self.story.write(1, 1)
        self.story.flush(1, 1.5)
        self.story.write(2, 2)
        self.story.flush(2, 3)
        self.story.read(1, 4, blocks.ZEROES)
        self.expect(Kind.LOST)

    def test_an_opener_misses_its_own_write(self):
        self.story.write(1, 1)
        self.story.read(1, 2, blocks.ZEROES)
        self.expect(Kind.STALE)

    def test_an_opener_may_miss_its_own_write_after_an_error_or_while_it_is_in_flight(self):
        self.story.write(1, 1)
        self.story.read(1, 1.05, blocks.ZEROES)
        self.story.flush(1, 2, ok=False)
        self.story.read(1, 3, blocks.ZEROES)
        self.expect()

    def test_data_that_a_primary_has_read_and_flushed_goes_back(self):
        number = self.story.write(1, 1, ok=False)
        self.story.read(2, 2, number)
        self.story.write(2, 3, block=BLOCK + 1)
        self.story.flush(2, 4)
        self.story.read(3, 5, blocks.ZEROES)
        self.expect(Kind.WENT_BACK)

    def test_the_flush_of_a_secondary_promises_nothing(self):
        number = self.story.write(1, 1, ok=False)
        self.story.read(2, 2, number)
        self.story.flush(2, 4)
        self.story.read(3, 5, blocks.ZEROES)
        self.expect()

    def test_garbage(self):
        elsewhere, future = self.story.write(1, 1, block=BLOCK + 1), self.story.write(1, 9)
        for number in (blocks.GARBAGE, 4711, elsewhere, future):
            self.story.read(1, 2, number)
        self.expect(*[Kind.GARBAGE] * 4)

    def test_two_writers(self):
        for opener, at in ((1, 1), (2, 2), (1, 3)):
            self.story.write(opener, at)
        self.expect(Kind.TWO_WRITERS)

    def test_a_node_may_write_again_after_it_has_reopened_the_device(self):
        for opener, at in ((1, 1), (2, 2), (4, 3)):
            self.story.write(opener, at)
        self.story.write(1, 2.5, ok=False)
        self.expect()

    def test_what_the_nemesis_observed_is_an_error(self):
        for kind in (Kind.DIFFER, Kind.NEEDS_ADMIN, Kind.NEEDS_CLOSE, Kind.SPLIT_BRAIN, Kind.DIED, Kind.HANGS):
            history = History()
            history.observe(kind, "seen")
            verdict = Verdict(history, roster=False)
            self.assertEqual((verdict.word, verdict.details()), ("FAIL", f"{kind}: seen\n"))

    def test_a_saved_history_loads_unchanged(self):
        self.story.write(1, 1, takes=NEVER, ok=False)
        self.story.read(2, 3, self.story.write(1, 2, to=["bob"]))
        self.story.flush(1, 4)
        self.story.fault("cut", "bob", 5)
        self.story.state("bob", 6, disk="Outdated")
        self.story.history.observe(Kind.DIED, "gone")
        with tempfile.TemporaryDirectory() as directory:
            self.story.history.save(Path(directory, "history"))
            self.assertEqual(History.load(Path(directory, "history")), self.story.history)
