"""Each known failure is recognised by its cause. The same symptom with another cause remains an error."""

import datetime
import unittest

import blocks
import known
import timeline
from history import Kind, StateChange

from .story import BLOCK, Story


def healthy():
    story = Story()
    for node in ("alice", "bob", "charlie"):
        story.state(node, 0, disk="UpToDate", quorum="yes")
        story.disk(node, 0, blocks.ZEROES)
    for one, other in (("alice", "bob"), ("alice", "charlie"), ("bob", "charlie")):
        story.link(one, other, 0, "Connected")
    return story


class ListTest(unittest.TestCase):
    def test_every_rule_is_in_the_list(self):
        self.assertLessEqual(set(known.RULES), known.listed_names())

    def test_state_changes_are_read_from_the_log(self):
        log = ("2030-01-01T10:00:01.500 bob palisaded[7]: INFO r0/0: disk( Outdated -> UpToDate ) quorum( no -> yes ) [x]\n"
               "2030-01-01T10:00:02.000 bob palisaded[7]: INFO r0 alice: conn( Connecting -> Connected ) [x]\n"
               "2030-01-01T10:00:03.000 bob palisaded[7]: INFO r0: susp-io(quorum)( no -> yes ) [x]\n")
        self.assertEqual(list(timeline.parse_log("bob", log, datetime.datetime(2030, 1, 1, 10).timestamp())), [
            StateChange("bob", 1.5, "disk", "", "UpToDate"), StateChange("bob", 1.5, "quorum", "", "yes"),
            StateChange("bob", 2, "conn", "alice", "Connected")])


class DeposedPrimaryReadTest(unittest.TestCase):
    def story(self, cut_from=("bob", "charlie"), reader=1):
        story = healthy()
        old = story.write(1, 1)
        story.fault("cut", "alice", 2, cut_from)
        story.state("bob", 3, "alice", conn="NetworkFailure")
        story.write(2, 4)
        story.flush(2, 5)
        story.read(reader, 8, old)
        return story

    def test_known(self):
        self.assertEqual(self.story().names(), ["deposed-primary-read"])

    def test_known_for_a_new_opener(self):
        self.assertEqual(self.story(reader=4).names(), ["deposed-primary-read"])

    def test_not_if_the_name_is_not_listed(self):
        self.assertEqual(self.story().names(listed=set()), [None])

    def test_not_if_the_reader_still_reached_a_peer(self):
        self.assertEqual(self.story(cut_from=["bob"]).names(), [None])

    def test_not_after_the_reader_has_lost_quorum(self):
        story = self.story()
        story.state("alice", 6, quorum="no")
        self.assertEqual(story.names(), [None])

    def test_not_if_the_reader_keeps_quorum_without_peers(self):
        story = self.story()
        for peer in ("bob", "charlie"):
            story.state("alice", 3, peer, conn="NetworkFailure")
        self.assertEqual(story.names(), [None])

    def test_not_after_the_reader_has_reconnected(self):
        story = self.story()
        story.link("alice", "bob", 6, "Connecting")
        story.link("alice", "bob", 7, "Connected")
        self.assertEqual(story.names(), [None])

    def test_not_if_the_reader_completes_another_write(self):
        story = self.story()
        story.write(1, 9)
        self.assertEqual(story.names(), [None, None])


class FlushAfterLostCacheTest(unittest.TestCase):
    def story(self, disks=("bob",), lost_at=2, by_power_cut=True):
        story = healthy()
        story.write(3, 1, to=disks)
        story.disk("bob", lost_at, blocks.ZEROES, by_power_cut)
        story.flush(3, 3)
        story.read(3, 5, blocks.ZEROES)
        return story

    def test_known(self):
        self.assertEqual(self.story().names(), ["flush-after-lost-cache"])

    def test_not_if_the_power_cut_followed_the_flush(self):
        self.assertEqual(self.story(lost_at=4).names(), [None])

    def test_not_if_another_disk_kept_the_write(self):
        self.assertEqual(self.story(disks=("alice", "bob")).names(), [None])

    def test_not_if_a_resync_overwrote_it(self):
        self.assertEqual(self.story(by_power_cut=False).names(), [None])

    def test_not_if_no_disk_ever_had_it(self):
        self.assertEqual(self.story(disks=()).names(), [None])


class DeposedPrimaryResyncedTest(unittest.TestCase):
    def story(self, resync_at):
        story = healthy()
        story.state("alice", 0, role="Primary")
        for opener, at in ((1, 1), (2, 2), (1, 5)):
            story.write(opener, at)
        story.state("alice", resync_at, "bob", repl="SyncTarget")
        story.state("alice", resync_at + 0.2, "bob", repl="Established")
        return story

    def test_known(self):
        self.assertEqual(self.story(resync_at=3).names(), ["deposed-primary-resynced"])

    def test_not_for_two_primaries_that_write_apart(self):
        self.assertEqual(self.story(resync_at=0.5).names(), [None])
        self.assertEqual(self.story(resync_at=7).names(), [None])


class StaleReplicaTest(unittest.TestCase):
    def story(self):
        """bob misses a flushed write, and serves a read as UpToDate."""
        story = healthy()
        story.link("alice", "bob", 0.5, "Connecting")
        story.link("charlie", "bob", 0.5, "Connecting")
        story.write(1, 1, to=["alice"])
        story.flush(1, 2)
        story.read(2, 6, blocks.ZEROES)
        return story

    def diskless_vote(self):
        story = self.story()
        story.state("alice", 3, disk="Diskless")
        story.link("alice", "bob", 4, "Connected")
        return story

    def test_a_replica_with_quorum_on_its_own_is_not_known(self):
        story = self.story()
        story.state("alice", 3, disk="Diskless")
        self.assertEqual(story.names(), [None])

    def test_diskless_vote(self):
        self.assertEqual(self.diskless_vote().names(), ["diskless-vote"])

    def test_no_diskless_vote_if_the_disk_with_the_write_is_attached(self):
        story = self.story()
        story.link("alice", "bob", 4, "Connected")
        self.assertEqual(story.names(), [None])

    def test_no_diskless_vote_from_a_node_that_is_gone(self):
        story = self.diskless_vote()
        story.state("alice", 4, **{timeline.STOPPED: ""})
        self.assertEqual(story.names(), [None])

    def test_no_diskless_vote_if_the_reader_was_inconsistent(self):
        story = self.diskless_vote()
        story.state("bob", 3.5, disk="Inconsistent")
        self.assertEqual(story.names(), [None])

    def test_states_end_with_their_engine(self):
        story = self.diskless_vote()
        story.state("bob", 3.5, **{timeline.STOPPED: ""})
        self.assertEqual(story.names(), [None])

    def test_a_split_brain_is_known_only_if_the_stale_replica_was_written(self):
        story = self.diskless_vote()
        story.history.observe(Kind.SPLIT_BRAIN, "")
        story.history.observe(Kind.NEEDS_ADMIN, "")
        self.assertEqual(story.names(), ["diskless-vote", None, None])
        story.write(2, 7, block=BLOCK + 1)
        self.assertEqual(story.names(), ["diskless-vote", "diskless-vote", None])

    def test_a_split_brain_is_known_if_the_vote_let_the_stale_replica_start_a_generation(self):
        story = self.diskless_vote()
        story.history.reads.clear()
        story.history.observe(Kind.SPLIT_BRAIN, "")
        story.state("bob", 3.5, **{timeline.GENERATION: "A"})
        self.assertEqual(story.names(), [None])
        story.state("bob", 5, **{timeline.GENERATION: "B"})
        self.assertEqual(story.names(), ["diskless-vote"])

    def test_stale_replica_promotable(self):
        story = self.story()
        story.link("charlie", "bob", 4, "Connected")
        self.assertEqual(story.names(), [None])
        story.state("charlie", 4, "bob", pdsk="Outdated")
        self.assertEqual(story.names(), ["stale-replica-promotable"])


class UnreconciledReplicasTest(unittest.TestCase):
    def story(self):
        """alice crashes and loses a write that bob keeps. charlie reads it from bob, and later from alice."""
        story = healthy()
        story.state("charlie", 0.5, disk="Diskless")
        number = story.write(1, 1, to=["alice", "bob"])
        story.state("alice", 2, **{timeline.STOPPED: ""})
        story.disk("alice", 2, blocks.ZEROES, by_power_cut=True)
        story.state("alice", 3, disk="UpToDate")
        story.link("alice", "charlie", 3, "Connected")
        story.state("charlie", 4, role="Primary")
        story.read(3, 5, number)
        story.write(3, 6, block=BLOCK + 1)
        story.flush(3, 7)
        story.read(3, 8, blocks.ZEROES)
        return story

    def test_known(self):
        self.assertEqual(self.story().names(), ["unreconciled-replicas-serve"])

    def test_not_if_the_replicas_were_connected(self):
        story = self.story()
        story.link("alice", "bob", 3.5, "Connected")
        self.assertEqual(story.names(), [None])

    def test_not_for_a_flushed_write(self):
        story = self.story()
        story.flush(1, 1.5)
        self.assertEqual(story.names(), [None])


class NoReplicaTrustedTest(unittest.TestCase):
    def story(self, left_by="Failed"):
        story = healthy()
        story.write(1, 1, to=["alice"])
        story.flush(1, 2)
        story.state("alice", 3, disk=left_by)
        for node in ("alice", "bob", "charlie"):
            story.state(node, 4, disk="Outdated")
        story.history.observe(Kind.NEEDS_ADMIN, "")
        return story

    def test_known(self):
        self.assertEqual(self.story().names(), ["no-replica-trusted"])

    def test_not_without_a_disk_failure(self):
        self.assertEqual(self.story(left_by="Detaching").names(), [None])

    def test_not_if_replicas_stay_apart(self):
        story = self.story()
        story.link("alice", "bob", 5, "StandAlone")
        self.assertEqual(story.names(), [None])

    def test_not_if_a_flushed_write_is_on_no_disk(self):
        story = self.story()
        story.disk("alice", 5, blocks.ZEROES)
        self.assertEqual(story.names(), [None])
