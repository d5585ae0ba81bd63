"""Measures the CPU time of a command with a cgroup. getrusage(2) would miss daemons, and everything in a lab."""

import contextlib
import os
import pathlib
import subprocess


class Meter:
    """A cgroup for one command. Where none can be created, the command runs without it."""

    def __init__(self, name: str) -> None:
        root = subprocess.run(["findmnt", "--noheadings", "--first-only", "--output", "TARGET", "--types", "cgroup2"],
                              capture_output=True, text=True, check=False).stdout.strip()
        self.path = pathlib.Path(root, f"palisade-{name}-{os.getpid()}") if os.access(root, os.W_OK) else None
        if self.path:
            self.path.mkdir(exist_ok=True)

    def wrap(self, command: list[str]) -> list[str]:
        """The command line that runs a command, and its labs, in the cgroup."""
        enter = 'echo $$ >"$0/cgroup.procs" && LAB_CGROUP=$0 exec "$@"'
        return ["sh", "-c", enter, str(self.path), *command] if self.path else command

    def finish(self) -> float:
        """Removes the cgroup unless a process is left in it. Returns the CPU seconds, or NaN without a cgroup."""
        if not self.path:
            return float("nan")
        counters = dict(line.split() for line in (self.path / "cpu.stat").read_text("ascii").splitlines())
        with contextlib.suppress(OSError):
            self.path.rmdir()
        return int(counters["usage_usec"]) / 1e6
