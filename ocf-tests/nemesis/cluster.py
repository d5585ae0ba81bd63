"""The lab of one run: its nodes, their disks and drbd.conf, and the commands that run on them."""

import contextlib
import itertools
import os
import random
import socket
import stat
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

import blocks
from disks import Disk
from fusefile import Mode
from plan import Plan
from support import HERE, LAB, HarnessError, Lab, lab, labsys, wait_until

RESOURCE = "r0"
# Where the nodes see this directory, and the directory of the fencing socket.
PROGRAMS = "/opt/nemesis"
SHARED = "/opt/nemesis-shared"
COMMAND_TIMEOUT = 150

_STAGED = ("sbin/palisade", "sbin/palisaded", "sbin/palisade-tiebreaker", "lib/palisade")
_lab_numbers = itertools.count()
# The only way to bound lab.ask.
socket.setdefaulttimeout(COMMAND_TIMEOUT)


class Cluster(contextlib.ExitStack):
    """Leaving the context saves the nodes' logs in `directory`, and removes the lab."""

    def __init__(self, plan: Plan, stage: Path, directory: Path) -> None:
        super().__init__()
        self.plan, self.layout = plan, plan.layout
        self.zero, self.epoch = time.monotonic(), time.time()
        self.disks: dict[str, Disk] = {}
        # Commands that exceeded their timeout. They are left running: one that waits in the kernel cannot be killed.
        self.overdue: list[tuple[str, subprocess.Popen[bytes]]] = []
        self._stage, self._directory = stage, directory
        self._name = f"nemesis{os.getpid()}-{next(_lab_numbers)}"
        self._init_pids: dict[str, int] = {}
        self._journal = self.enter_context((directory / "nemesis.log").open("w", buffering=1, encoding="utf-8"))
        # In memory, because stopping a node syncs the file system below its root, which can take a minute.
        self._state = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="nemesis-", dir="/dev/shm")))
        self.shared = self._state / "shared"
        self.shared.mkdir()

    def create(self) -> None:
        """Boot the nodes and create the metadata. No engine runs yet."""
        watched = {first + offset for first in self.plan.chunks for offset in range(blocks.CHUNK)}
        for node in self.layout.replicas:
            self.disks[node] = self.enter_context(contextlib.closing(Disk(self.plan.disk_size, watched)))
        binds = [f"{self._stage}/usr/{path}:/usr/{path}:ro" for path in _STAGED]
        binds += [f"{HERE}:{PROGRAMS}:ro", f"{self.shared}:{SHARED}"]
        self.callback(self._remove)
        self._lab_command("up", "--names", ",".join(self.layout.nodes), "--no-cluster", "--disks", "0",
                          "--dir", str(self._state), *(f"--bind={bind}" for bind in binds))
        configuration = self._configuration()
        self.log(f"{self.plan}\n{configuration}")
        for node in self.layout.nodes:
            self._booted(node)
            self._node_path(node, "/etc/drbd.conf").write_text(configuration, encoding="utf-8")
            if not self.plan.roster:
                settings = self._node_path(node, "/etc/palisade/palisade.toml")
                settings.parent.mkdir(exist_ok=True)
                settings.write_text("roster = false\n", encoding="utf-8")
            self.plug_disk(node)
            if node in self.disks and not self.drbdadm(node, "create-md"):
                raise HarnessError(f"create-md failed on {node}")

    def now(self) -> float:
        return time.monotonic() - self.zero

    def log(self, text: str) -> None:
        """The wall-clock time is for comparison with the nodes' logs."""
        wall = time.time()
        with contextlib.suppress(ValueError):  # a thread that outlived the run
            self._journal.write(f"{time.strftime('%T', time.localtime(wall))}.{int(wall % 1 * 1000):03} "
                                f"{self.now():8.3f} {text}\n")

    def ask_lab(self, operation: str, **request: object) -> Any:
        """A request to the lab's supervisor. Starting the `lab` command would delay a fault by up to a second."""
        try:
            return lab.ask(self._name, operation, **request)
        except lab.LabError as error:
            raise HarnessError(f"lab {operation} failed: {error}") from error

    def run(self, node: str, *command: str, timeout: float = COMMAND_TIMEOUT) -> tuple[bool, str]:
        return self._run(["exec", "--name", self._name, node, "--", *command], timeout)

    def spawn(self, node: str, *command: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(Lab(self._name).argv(node, *command), bufsize=0, stdin=subprocess.PIPE,
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True)

    def drbdadm(self, node: str, command: str, target: str = "") -> bool:
        """`target` is appended to the resource's name: ":PEER" or "/VOLUME"."""
        self.log(f"{node}# drbdadm {command} {RESOURCE}{target}")
        ok, output = self.run(node, "palisade", "drbdadm", *command.split(), RESOURCE + target)
        self.log(f"    {node}: {command}{target} {'ok' if ok else 'failed'} {' '.join(output.split())[:300]}")
        return ok

    def start_tiebreaker(self, node: str) -> bool:
        if not self.engine_pids(node):
            self.log(f"{node}# palisade-tiebreaker run")
            self.run(node, "sh", "-c", "mkdir -p /run/palisade-tiebreaker; "
                     "setsid palisade-tiebreaker run >>/var/log/tiebreaker 2>&1 &")
        return wait_until(lambda: self.engine_pids(node), 60)

    def engine_pids(self, node: str) -> list[int]:
        """The engine or tiebreaker processes in the node's own cgroup."""
        pids = []
        for pid in labsys.Cgroup(self._name, node).pids():
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text().startswith(("palisaded", "palisade-tie")):
                    pids.append(pid)
        return pids

    def cut_power(self, nodes: list[str], rng: random.Random, share_lost: float | None = None) -> None:
        self.log(f"power cut {' '.join(nodes)}")
        # The lab kills one node after another. Frozen, none sees the others go, nor its own disk fail.
        for node in nodes:
            labsys.Cgroup(self._name, node).freeze(timeout=0)
        time.sleep(0.05)
        disks = {node: self.disks[node] for node in nodes if node in self.disks}
        for disk in disks.values():
            disk.set_mode(Mode.FAILING)
        self.ask_lab("kill", nodes=nodes)
        for node, disk in disks.items():
            share = rng.choice((1, 1, 0.5, 0.5, 0)) if share_lost is None else share_lost
            self.log(f"    {node}: {disk.lose_cache(rng, share)}")

    def power_on(self, node: str) -> None:
        self.log(f"power on {node}")
        if node in self.disks:
            self.disks[node].set_mode(Mode.OK)
        self.ask_lab("start", nodes=[node])
        self._booted(node)

    def plug_disk(self, node: str) -> None:
        if node in self.disks:
            os.mknod(self._node_path(node, "/dev/vdb"), stat.S_IFBLK | 0o600, self.disks[node].device_number)

    def unplug_disk(self, node: str) -> None:
        """An engine that has the disk open keeps it."""
        self._node_path(node, "/dev/vdb").unlink()

    def node_log(self, node: str) -> str:
        directory = self._state / self._name / "nodes" / node / "root/var/log"
        paths = (directory / "syslog", directory / "tiebreaker")
        return "".join(path.read_text(errors="replace") for path in paths if path.exists())

    def _booted(self, node: str) -> None:
        self._init_pids[node] = next(entry["pid"] for entry in self.ask_lab("status")["nodes"] if entry["name"] == node)

    def _node_path(self, node: str, path: str) -> Path:
        """Unlike `lab exec`, this also works while the node is frozen."""
        return Path(f"/proc/{self._init_pids[node]}/root{path}")

    def _lab_command(self, verb: str, *arguments: str) -> None:
        ok, output = self._run([verb, "--name", self._name, *arguments], COMMAND_TIMEOUT)
        if not ok:
            raise HarnessError(f"lab {verb} failed: {output}")

    def _run(self, arguments: list[str], timeout: float) -> tuple[bool, str]:
        # No pipe: a daemon that the command starts would keep it open.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            child = subprocess.Popen([LAB, *arguments], stdin=subprocess.DEVNULL, stdout=output,
                                     stderr=output, start_new_session=True)
            try:
                child.wait(timeout)
            except subprocess.TimeoutExpired:
                self.overdue.append((" ".join(arguments[3:]), child))
                return False, f"timed out after {timeout} s"
            output.seek(0)
            return child.returncode == 0, output.read().strip()

    def _remove(self) -> None:
        for disk in self.disks.values():
            disk.set_mode(Mode.OK)
        for node in self.layout.nodes:
            (self._directory / f"{node}.log").write_text(self.node_log(node), encoding="utf-8")
        self._lab_command("down")

    def _configuration(self) -> str:
        plan, layout = self.plan, self.layout
        options = f"quorum {'majority' if plan.quorum else 'off'}; on-no-quorum io-error;"
        if plan.quorum and plan.suspend_io:
            options = ("quorum majority; on-no-quorum suspend-io; on-no-data-accessible suspend-io; "
                       "on-suspended-primary-outdated force-secondary;")
        net = 'protocol C; cram-hmac-alg sha256; shared-secret "nemesis"; verify-alg crc32c;'
        if plan.short_timeouts:
            net += " ping-int 1; ping-timeout 10; connect-int 2; timeout 30;"
        if layout.two_primaries:
            net += " allow-two-primaries yes;"
        sections = [f"options {{ {options} }}", "disk { al-extents 67; }"]
        if layout.fencing:
            net += " fencing resource-and-stonith;"
            handler = f"/usr/bin/python3 -BS {PROGRAMS}/fencehandler.py {SHARED}/fencing"
            sections.append(f'handlers {{ fence-peer "{handler} fence"; unfence-peer "{handler} unfence"; }}')
        sections.append(f"net {{ {net} }}")
        for node_id, node in enumerate(self.ask_lab("status")["nodes"]):
            disk = "disk /dev/vdb; meta-disk internal;" if node["name"] in layout.replicas else "disk none;"
            sections.append(f"on {node['name']} {{ node-id {node_id}; address {node['addresses']['repl']}:7789; "
                            f"volume 0 {{ device /dev/drbd0 minor 0; {disk} }} }}")
        site = [node for node in layout.nodes if node not in layout.remote]
        sections.append(f"connection-mesh {{ hosts {' '.join(site)}; }}")
        sections += (f"connection {{ host {near}; host {far}; net {{ protocol A; on-congestion pull-ahead; congestion-fill 1M; }} }}"
                     for near, far in itertools.product(site, layout.remote))
        return f"resource {RESOURCE} {{\n" + "".join(f"    {section}\n" for section in sections) + "}\n"
