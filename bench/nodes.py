"""Nodes of the lab with an engine on them, and what one volume does: for the measurements beside this file."""

import json
import os
import shutil
import sys
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

sys.path.append(str(Path(__file__).resolve().parents[1] / "ocf-tests/lab"))

import labtest
from labtest import Failure, Lab, Result, say, vmlab, wait_for

# The scripts get these from here, so that only this module has to find the library.
__all__ = ["Failure", "say", "vmlab", "wait_for"]

TOP = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))
STATE = os.environ.get("PALISADE_BENCH_DIR", "/var/tmp/palisade-bench")
TIMEOUT = 600

lab = Lab("palisade-bench", TIMEOUT)
on = lab.on
run = partial(labtest.run, timeout=TIMEOUT)


class Job(NamedTuple):
    """What fio does."""

    name: str
    arguments: list[str]
    # "read" or "write"
    direction: str
    # The figure is a rate in MiB/s, else IOPS.
    rate: bool


def drbd(node: str, tool: str, *arguments: str, **options: Any) -> Result:
    """A command of the product in a node."""
    return on(node, "palisade", tool, *arguments, **options)


def start(count: int, disks: int, size: str, stage: str | None, engine: bool = True) -> bool:
    """Nodes with so many disks each, which are full of zeroes; whether the disks work around the page cache."""
    if os.path.isdir(STATE):
        shutil.rmtree(STATE)
    os.makedirs(STATE)
    if engine and not stage:
        say("building")
        stage = f"{STATE}/stage"
        run(["make", "-C", TOP, "install", f"DESTDIR={stage}", "PREFIX=/usr"], timeout=3600)
    binds = []
    if engine and stage:
        for path in ("sbin/palisade", "sbin/palisaded", "lib/palisade"):
            binds += ["--bind", f"{os.path.realpath(stage)}/usr/{path}:/usr/{path}:ro"]
    say(f"starting {count} nodes and filling their disks")
    lab("up", "-n", str(count), "--no-cluster", "--disks", str(disks), "--disk-size", size, "--dir", f"{STATE}/lab", *binds)
    direct = set()
    for node in status():
        for disk in node["disks"]:
            # Around the machine's page cache, or "disk" would mean its memory.
            result = run(["losetup", "--direct-io=on", disk["device"]], check=False)
            direct.add(result.returncode == 0)
            run(["dd", "if=/dev/zero", f"of={disk['device']}", "bs=4M", "oflag=direct"], check=False)
    return direct == {True}


def stop() -> None:
    """Takes the nodes down, also those that an earlier measurement has left."""
    lab("down", "--dir", f"{STATE}/lab", check=False)
    shutil.rmtree(STATE, ignore_errors=True)


def status() -> list[dict[str, Any]]:
    """The nodes as the lab knows them."""
    nodes: list[dict[str, Any]] = json.loads(lab("status", "--json", "--brief").stdout)["nodes"]
    return nodes


def addresses() -> dict[str, str]:
    """Where each node replicates."""
    return {node["name"]: node["addresses"]["repl"] for node in status()}


def resource(node: str, name: str) -> dict[str, Any]:
    """The state of a resource on a node."""
    listed: list[dict[str, Any]] = json.loads(drbd(node, "drbdsetup", "status", name, "--json").stdout)
    for entry in listed:
        if entry["name"] == name:
            return entry
    raise Failure(f"{name} is not up on {node}")


def in_sync(name: str, nodes: Iterable[str]) -> bool:
    """All these nodes call their disk UpToDate."""
    return all(device["disk-state"] == "UpToDate" for node in nodes for device in resource(node, name)["devices"])


def is_connected(name: str, nodes: Iterable[str]) -> bool:
    """All these nodes are connected to all their peers."""
    return all(
        connection["connection-state"] == "Connected"
        for node in nodes
        for connection in resource(node, name)["connections"]
    )


def start_pair(stage: str, size: str) -> None:
    """Replicate r0 from alice to bob, in a new lab. Each node has a second, unused disk."""
    pair = ("alice", "bob")
    stop()
    start(len(pair), 2, size, stage)
    hosts = "".join(f"on {node} {{ node-id {number}; address {addresses()[node]}:7790; }} " for number, node in enumerate(pair))
    for node in pair:
        on(node, "tee", "/etc/drbd.conf", text=f"resource r0 {{ device minor 0; disk /dev/vdb; meta-disk internal; {hosts}}}\n")
        drbd(node, "drbdadm", "create-md", "--force", "r0")
        drbd(node, "drbdadm", "up", "r0")
    wait_for("the connection", 60, lambda: is_connected("r0", pair))
    drbd("alice", "drbdadm", "new-current-uuid", "--clear-bitmap", "r0/0")
    wait_for("the disks", 60, lambda: in_sync("r0", pair))
    drbd("alice", "drbdadm", "primary", "r0")


def engine_uri(node: str, name: str) -> str:
    """The NBD URI of a resource's export, found among the engine's sockets."""
    sockets = on(node, "find", "/run/palisade", "-name", "*.nbd").stdout.split()
    for path in sockets:
        for export in (name, f"{name}/0", ""):
            uri = f"nbd+unix:///{export}?socket={path}"
            if name in path + export and not on(node, "timeout", "3", "nbdinfo", "--size", uri, check=False).returncode:
                return uri
    raise Failure(f"no NBD export of {name} among {' '.join(sockets) or 'no sockets'}")


def fio(target: str, job: Job, seconds: int, area: int, *more: str) -> dict[str, float]:
    """IOPS, MiB/s, and the mean and 99th percentile of the latency in µs, of one job in node alice, on the first bytes."""
    how = ["--ioengine=io_uring", f"--filename={target}", "--direct=1"]
    if target.startswith("nbd"):
        how = ["--ioengine=nbd", f"--uri={target}"]
    result = on(
        "alice", "fio", "--name=job", "--output-format=json", "--time_based", f"--runtime={seconds}", "--ramp_time=1",
        "--randrepeat=0", f"--size={area}", *how, *job.arguments, *more,
    )  # fmt: skip
    figures = json.loads(result.stdout[result.stdout.index("{") :])["jobs"][0][job.direction]
    return {
        "iops": figures["iops"],
        "rate": figures["bw_bytes"] / (1 << 20),
        "latency": figures["clat_ns"]["mean"] / 1000,
        "tail": figures["clat_ns"]["percentile"]["99.000000"] / 1000,
    }


class Effort(NamedTuple):
    """What an engine has used so far."""

    user: float
    system: float
    # How often it gave the processor away.
    switches: int


def effort(node: str, name: str) -> Effort:
    """That of the engine of a resource: µs of processor, and switches."""
    pid = on(node, "pgrep", "-x", "-f", f".*palisaded {name}.*").stdout.split()[0]
    words = on(node, "cat", f"/proc/{pid}/stat").stdout.rpartition(")")[2].split()
    lines = on(node, "cat", f"/proc/{pid}/status").stdout.splitlines()
    switches = sum(int(line.split()[1]) for line in lines if "ctxt_switches" in line)
    tick = 1e6 / os.sysconf("SC_CLK_TCK")
    return Effort(int(words[11]) * tick, int(words[12]) * tick, switches)
