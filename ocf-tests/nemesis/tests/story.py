"""Builds histories by hand. All operations are on one block; opener 1 is on alice, 2 on bob, 3 on charlie, 4 on alice."""

import checker
import known
from history import DiskChange, Fault, History, Operation, Read, StateChange, Write

BLOCK = 7
NODE = {1: "alice", 2: "bob", 3: "charlie", 4: "alice"}


class Story:
    def __init__(self):
        self.history = History()

    def write(self, opener, at, ok=True, takes=0.1, block=BLOCK, to=()):
        """Returns the number of the write. `to` names the disks that store it."""
        number = len(self.history.writes) + 1
        self.history.writes.append(Write(NODE[opener], opener, at, at + takes, ok, number, block, 1))
        for node in to:
            self.disk(node, at + takes / 2, number, block=block)
        return number

    def flush(self, opener, at, ok=True, takes=0.1):
        self.history.flushes.append(Operation(NODE[opener], opener, at, at + takes, ok))

    def read(self, opener, at, number, takes=0.1, from_disk=False):
        self.history.reads.append(Read(NODE[opener], opener, at, at + takes, True, BLOCK, [number], from_disk))

    def disk(self, node, at, number, by_power_cut=False, block=BLOCK):
        self.history.disks.append(DiskChange(node, at, block, number, by_power_cut))

    def state(self, node, at, peer="", **values):
        self.history.states += [StateChange(node, at, name, peer, value) for name, value in values.items()]

    def link(self, one, other, at, conn):
        self.state(one, at, other, conn=conn)
        self.state(other, at, one, conn=conn)

    def fault(self, kind, node, at, others=()):
        self.history.faults.append(Fault(kind, [node], at, others=list(others)))

    def kinds(self):
        return [violation.kind for violation in checker.check(self.history)]

    def names(self, listed=frozenset(known.RULES)):
        return known.classify(self.history, checker.check(self.history), listed)
