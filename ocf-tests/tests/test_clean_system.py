"""`with-pacemaker3` and its cache.

Scripts stand in for debootstrap and apt, which take minutes. The step `pacemaker3` of `make soak` runs the real ones.
"""

import os
import select
import subprocess
import tempfile
import unittest
from pathlib import Path

PROGRAM = Path(__file__).resolve().parent.parent / "with-pacemaker3"
# The third argument is the new system. What is mounted there must survive its removal.
DEBOOTSTRAP = 'echo >>"$TOP/calls"; mkdir -p "$3/proc" "$3/sys" "$3/tmp" "$3/usr/sbin"; mount --bind "$TOP/mounted" "$3/sys"'
INSTALL = 'touch "$1/complete"'


class Cache(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.cache = self.top / "a 'cache'"
        self.foreign = [self.top / "mounted/file", self.cache / "unfinished/file", self.cache / "unfinished.mine/root/file"]
        for file in self.foreign:
            file.parent.mkdir(parents=True)
            file.write_text("kept")
        self.before = set(self.cache.iterdir())
        self.environment = os.environ | {"PALISADE_CACHE": str(self.cache), "TOP": str(self.top),
                                         "PATH": f"{self.top}:{os.environ['PATH']}"}
        self.script("apt-get", "echo bookworm file:///mirror")
        self.script("debootstrap", DEBOOTSTRAP)
        self.script("chroot", INSTALL)

    def tearDown(self):
        self.assertEqual([file.read_text() for file in self.foreign], ["kept"] * len(self.foreign))

    def script(self, name, body):
        (self.top / name).write_text(f"#!/bin/sh -e\n{body}\n")
        (self.top / name).chmod(0o755)

    def start(self, *arguments):
        return self.enterContext(subprocess.Popen([PROGRAM, *arguments], env=self.environment, text=True,
                                                  stdout=subprocess.PIPE, stderr=subprocess.PIPE))

    def root(self, process):
        out, err = process.communicate(timeout=120)
        self.assertEqual(process.returncode, 0, err)
        root = Path(out.removesuffix("\n"))
        self.assertTrue((root / "complete").exists())
        return root

    def added(self):
        return set(self.cache.iterdir()) - self.before

    def test_concurrent_calls_create_one_system(self):
        roots = {self.root(process) for process in [self.start() for _ in range(3)]}
        self.assertEqual(self.added(), roots)
        self.assertEqual((self.top / "calls").read_text(), "\n")

    def test_the_command_gets_the_system_and_keeps_its_status(self):
        process = self.start("sh", "-c", 'echo "$LAB_PACEMAKER $LAB_ROOT"; exit 7')
        self.assertEqual(process.communicate(timeout=120)[0], f"3 {self.root(self.start())}\n")
        self.assertEqual(process.returncode, 7)

    def test_a_failure_is_reported_and_leaves_nothing(self):
        self.script("chroot", "echo 'E: no such package'; exit 1")
        process = self.start("touch", self.top / "ran")
        self.assertIn("E: no such package", process.communicate(timeout=120)[1])
        self.assertEqual(process.returncode, 1)
        self.assertEqual(self.added(), set())
        self.assertFalse((self.top / "ran").exists())

    def test_a_killed_creation_is_started_again(self):
        os.mkfifo(self.top / "alive")
        self.script("chroot", 'exec sleep 600 >"$TOP/alive"')
        process = self.start()
        with open(self.top / "alive", "rb") as alive:
            process.kill()
            self.assertTrue(select.select([alive], [], [], 60)[0], "the installation outlives its caller")
        self.script("chroot", INSTALL)
        root = self.root(self.start())
        self.assertEqual(self.added(), {root})


if __name__ == "__main__":
    unittest.main()
