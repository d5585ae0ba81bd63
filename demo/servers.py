"""Three lab servers with a PostgreSQL service and a client: for the demo, bench/failover and the fault test half-broken.

The cluster and the service come from `palisade cluster create` and `palisade service create` alone.
"""

import contextlib
import datetime
import json
import re
import subprocess
import sys
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple
from xml.etree import ElementTree

sys.path.append(str(Path(__file__).resolve().parents[1] / "ocf-tests/lab"))

import labtest
from labtest import LAB, Failure, Lab, Waiter, say

# The scripts get these from here, so that only this module has to find the library.
__all__ = ["LAB", "Failure", "say"]

HERE = Path(__file__).resolve().parent
TOP = HERE.parent

REPLICAS = ("alice", "bob")
# The tiebreaker. By default it runs the client.
THIRD = "charlie"
NODES = (*REPLICAS, THIRD)
ADDRESS = "10.43.70.100"
REPLICATION_NETWORK = "10.43.71.0/24"
RESOURCE_FILE = "/etc/drbd.d/db.res"
CLIENT = "/usr/local/bin/commit-rows"
PASSWORD = "demonstration"
CONNINFO = f"host={ADDRESS} user=postgres password={PASSWORD}"
# That of `palisade cluster create`.
DEFAULT_TOKEN_MS = 1650
# For anything that takes seconds on an idle machine.
TIMEOUT = 240

# Pacemaker's report of a fence; the first group is the node.
FENCED = r"pacemaker-fenced.*Operation '(?:off|reboot)' targeting (\w+) by .*: (?:OK|Done|complete)"

run = partial(labtest.run, timeout=TIMEOUT)
# A probe may fail, because nodes come and go.
wait_for = Waiter(TIMEOUT, pause=0.3, tolerated=(Failure,))


class Commit(NamedTuple):
    """A commit that was acknowledged to the client."""

    number: int
    time: float
    server: str


class Message(NamedTuple):
    """An entry of a node's journal."""

    time: float
    node: str
    text: str


def install(directory: Path, *variables: str) -> Path:
    """Builds Palisade and installs it below `directory`. Returns the stage."""
    make, stage = ["make", "--no-print-directory", "-C", str(TOP), *variables], directory / "stage"
    if subprocess.run([*make, "build"], stdout=2, check=False).returncode:
        raise Failure("the build failed")
    run([*make, "-o", "build", "install", f"DESTDIR={stage}", "PREFIX=/usr"], timeout=3600)
    return stage


def other(replica: str) -> str:
    return REPLICAS[1 - REPLICAS.index(replica)]


class Servers:
    """The lab `name`, with its files in `directory`."""

    def __init__(self, name: str, directory: Path, token_ms: int | None = None, client_node: str = THIRD) -> None:
        self.name, self.directory, self.token_ms, self.client_node = name, directory, token_ms, client_node
        self.lab = Lab(name, TIMEOUT)
        self.on = self.lab.on
        self.logs = directory / "log"
        self.programs: list[subprocess.Popen[bytes]] = []
        self.client: subprocess.Popen[bytes] | None = None

    # --- commands ---

    def spawn(self, log: str, node: str, *command: str) -> subprocess.Popen[bytes]:
        """Starts a program in a node. It exits with this process at the latest."""
        argv = ["setpriv", "--pdeathsig", "TERM", *self.lab.argv(node, *command)]
        with (self.logs / log).open("wb") as output:
            self.programs.append(subprocess.Popen(argv, bufsize=0, stdin=subprocess.PIPE, stdout=output, stderr=output))
        return self.programs[-1]

    def stop_programs(self) -> None:
        for program in self.programs:
            program.terminate()
            try:
                program.communicate(timeout=10)
            except subprocess.TimeoutExpired:
                program.kill()
                program.wait()
        self.programs.clear()

    # --- setup ---

    def up(self, stage: Path, *options: str) -> None:
        self.logs.mkdir(exist_ok=True)
        names = dict.fromkeys([*NODES, self.client_node])
        self.lab("up", "--servers", "-n", str(len(names)), "--names", ",".join(names), "--stage", str(stage.resolve()),
                 "--dir", str(self.directory / "lab"), "--timeout", str(TIMEOUT), "--bind", f"{HERE}/client:{CLIENT}:ro",
                 *options, timeout=2 * TIMEOUT)

    def down(self) -> None:
        self.stop_programs()
        self.lab("down", "--dir", str(self.directory / "lab"))

    def setup_commands(self, size: str) -> list[list[str]]:
        """The two commands, to be run on any node."""
        token = ["--token", str(self.token_ms)] if self.token_ms else []
        return [["palisade", "cluster", "create", *NODES, *token],
                ["palisade", "service", "create", "db", "--postgresql", "--size", size, "--on", ",".join(REPLICAS),
                 "--ip", f"{ADDRESS}/24", "--network", REPLICATION_NETWORK]]

    def start_client(self, pause: float) -> Commit:
        """Sets a password, creates the table and starts the client. Returns its first commit."""
        self.on(self.primary(), "runuser", "-u", "postgres", "--", "env", "--chdir=/", "psql", "-h", "/run/postgresql_db", "-c",
                f"ALTER ROLE postgres PASSWORD '{PASSWORD}'; CREATE TABLE commits (number bigint PRIMARY KEY)")
        # A failover takes more than twice the token, so the client has stopped waiting for the old server by then.
        timeout = (self.token_ms or DEFAULT_TOKEN_MS) / 1000
        self.client = self.spawn("client", self.client_node, CLIENT, CONNINFO, str(timeout))
        self.set_pause(pause)
        return wait_for("the client's first commit", self.commits)[0]

    def set_pause(self, seconds: float) -> None:
        """Sets the client's pause between commits."""
        if not self.client or not self.client.stdin or self.client.poll() is not None:
            raise Failure("the client is not running")
        self.client.stdin.write(f"{seconds}\n".encode())

    # --- faults ---

    def cut_power(self, node: str) -> float:
        """Returns the time of the cut."""
        self.lab("kill", node)
        return self.events(f"{node}: power cut")[-1]

    def power_on(self, node: str) -> None:
        self.lab("start", node)
        self.lab("wait", "--ssh", "--timeout", str(TIMEOUT), node)

    def isolate(self, node: str) -> float:
        """Cuts a node off the replication network, and returns when that happened."""
        self.lab("partition", "--net", "repl", node)
        return self.events("partition ")[-1]

    # --- the client's view ---

    def commits(self) -> list[Commit]:
        found = re.findall(r"^(\d+) ([\d.]+) (\w+)\n", (self.logs / "client").read_text("utf-8"), re.MULTILINE)
        return [Commit(int(number), float(at), server) for number, at, server in found]

    def first_commit(self, server: str, since: float, seconds: float = TIMEOUT) -> Commit:
        """Waits for a commit on a server. This asks no node, so it does not slow a failover down."""
        return wait_for(f"a commit on {server}",
                        lambda: next((one for one in self.commits() if one.server == server and one.time > since), None), seconds)

    def downtime(self, first: Commit) -> float:
        """The seconds between a commit and the one before it."""
        return first.time - max(one.time for one in self.commits() if one.number < first.number)

    def check_commits(self) -> int:
        """Fails unless the database has every acknowledged commit. Returns their number."""
        acknowledged = {commit.number for commit in self.commits()}
        rows = self.on(self.client_node, "psql", "-XAt", "-c", "SELECT number FROM commits", CONNINFO).stdout
        if lost := acknowledged - set(map(int, rows.split())):
            raise Failure(f"{len(lost)} acknowledged commits are lost; the first is row {min(lost)}")
        return len(acknowledged)

    # --- the cluster's view ---

    def primary(self) -> str:
        """Waits until the service runs, and returns where."""
        def node() -> str | None:
            services = json.loads(self.on(THIRD, "palisade", "service", "list", "--json").stdout)
            (service,) = (one for one in services if one["name"] == "db")
            return str(service["node"]) if service["state"] == "running" else None
        return wait_for("the service to run", node)

    def crm_mon(self) -> ElementTree.Element:
        return ElementTree.fromstring(self.on(THIRD, "crm_mon", "-1", "--output-as=xml").stdout)

    def roles(self) -> dict[str, str]:
        """Pacemaker's role of the volume on each node where it is active."""
        instances = self.crm_mon().iterfind("resources/clone[@id='ms_db']/resource[@failed='false']")
        return {node.attrib["name"]: instance.attrib["role"] for instance in instances for node in instance.iterfind("node")}

    def volume(self, node: str) -> dict[str, Any] | None:
        """The volume as in `drbdsetup status --json`, unless it is down."""
        listed = json.loads(self.on(node, "palisade", "drbdsetup", "status", "--json").stdout)
        return next((entry for entry in listed if entry["name"] == "db"), None)

    def check_in_sync(self, node: str) -> None:
        """Fails unless a replica is connected to both peers, and sees both disks UpToDate."""
        status = self.volume(node)
        # A resource that is starting has no volume yet.
        if not status or not status["devices"]:
            raise Failure(f"db is not up on {node}")
        if (disk := status["devices"][0]["disk-state"]) != "UpToDate":
            raise Failure(f"the disk of {node} is {disk}")
        for peer in status["connections"]:
            device = peer["peer_devices"][0]
            seen = (device["replication-state"], device["peer-disk-state"], device["out-of-sync"])
            if seen[0] != "Established" or (peer["name"] in REPLICAS and seen[1:] != ("UpToDate", 0)):
                raise Failure(f"{node} sees {peer['name']} as {seen[0]}, {seen[1]}, {seen[2]} KiB out of sync")

    def wait_redundant(self) -> None:
        """Waits until the service could fail over again."""
        def is_redundant() -> bool:
            for node in REPLICAS:
                self.check_in_sync(node)
            return sorted(self.roles().values()) == ["Promoted", "Unpromoted", "Unpromoted"]
        wait_for("two UpToDate replicas and their tiebreaker", is_redundant)
        self.wait_idle()

    def wait_idle(self) -> None:
        self.on(THIRD, "crm_resource", "--wait")

    def set_volume_role(self, role: str) -> None:
        """Has Pacemaker start or stop the volume, and with it the service."""
        self.on(THIRD, "crm_resource", "--resource", "ms_db", "--meta", "--set-parameter", "target-role", "--parameter-value", role)
        count = 0 if role == "Stopped" else len(NODES)
        wait_for(f"the volume to be {role.lower()}", lambda: len(self.roles()) == count)
        self.wait_idle()

    # --- logs ---

    def events(self, pattern: str) -> list[float]:
        """The times of the lab's events that match."""
        lines = (line.partition(" ") for line in self.lab("events").stdout.splitlines())
        return [datetime.datetime.fromisoformat(stamp).timestamp() for stamp, _, text in lines if re.match(pattern, text)]

    def journal(self, nodes: Iterable[str], since: float) -> list[Message]:
        """The journals of running nodes, merged. All nodes have the same clock."""
        messages = []
        for node in nodes:
            text = self.on(node, "journalctl", "--quiet", "--output=short-unix", f"--since=@{int(since)}").stdout
            messages += [Message(float(at), node, rest) for at, rest in re.findall(r"^([\d.]+) \S+ (.*)", text, re.MULTILINE)]
        return sorted(message for message in messages if message.time >= since)

    def fences(self, node: str, since: float) -> list[float]:
        """When Pacemaker has fenced a node."""
        return [one.time for one in self.journal([THIRD], since) if (found := re.search(FENCED, one.text)) and found[1] == node]

    def collect_logs(self) -> None:
        """Saves what explains a failure."""
        commands = {"journal": ["journalctl", "--output=short-unix"], "crm_mon": ["crm_mon", "-1rfA"],
                    "pacemaker.log": ["cat", "/var/log/pacemaker/pacemaker.log"],
                    "status": ["palisade", "drbdsetup", "status", "--verbose", "--statistics"]}
        with contextlib.suppress(Failure, OSError):
            (self.logs / "lab.events").write_text(self.lab("events").stdout, "utf-8")
        for node in NODES:
            for name, command in commands.items():
                with contextlib.suppress(Failure, OSError):
                    result = self.on(node, *command, check=False, timeout=20)
                    (self.logs / f"{node}.{name}").write_text(result.stdout + result.stderr, "utf-8")
