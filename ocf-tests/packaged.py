"""What the tests of packages and images share: commands, a lab of three nodes, and a root for rpm."""

import functools
import os
import pathlib
import subprocess
import sys
import time
import typing

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "lab"))

import labtest
from labtest import Failure, Lab, Result, Waiter, vmlab

# The tests get these from here, so that only this module has to find the library.
__all__ = ["Failure", "Waiter", "vmlab"]

TOP = pathlib.Path(__file__).resolve().parent.parent
NODES = ("alice", "bob", "charlie")
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).resolve()

lab = Lab(os.environ.get("LAB_NAME", "packages"))
on = lab.sh

# The README's, with the disks and addresses of the lab.
CONFIGURATION = """resource r0 {
    options { quorum majority; on-no-quorum io-error; auto-promote no; }
    net     { cram-hmac-alg sha256; shared-secret "change me"; }
    device /dev/drbd0 minor 0;
    disk /dev/vdb;
    meta-disk internal;
    on alice   { node-id 0; address 10.43.71.11:7789; }
    on bob     { node-id 1; address 10.43.71.12:7789; }
    on charlie { node-id 2; address 10.43.71.13:7789; }
    connection-mesh { hosts alice bob charlie; }
}
"""
TIEBREAKER_CONFIGURATION = CONFIGURATION.replace("10.43.71.13:7789;", "10.43.71.13:7789; disk none;")

# Begins each script of in_overlay: $root is a writable copy of a clean system, $rpms the directory of the packages.
OVERLAY = """set -e
rpms=$1/rpm/RPMS scratch=$1/scratch root=$1/scratch/root
all=$(rpm -qp --queryformat '%{NAME} ' "$rpms"/*/*.rpm)
mkdir -p "$scratch" && mount -t tmpfs none "$scratch" && mkdir "$scratch/upper" "$scratch/work" "$root"
mount -t overlay none -o "lowerdir=$2,upperdir=$scratch/upper,workdir=$scratch/work" "$root"
mount -t proc none "$root/proc"
mount --rbind /dev "$root/dev"
mount -t tmpfs none "$root/run"
fail() { echo "$*"; exit 1; }
"""


def run(*command: str | pathlib.Path, check: bool = True, **environment: str) -> Result:
    """Run a command on this machine, with additional environment variables."""
    return labtest.run(command, check=check, environment=environment)


@functools.cache
def began() -> float:
    """When the test began."""
    return time.monotonic()


def passed(text: str) -> None:
    """Tell what was seen."""
    print(f"[{time.monotonic() - began():4.0f} s] {text}", flush=True)


def wait(node: str, command: str, seconds: float = 90) -> None:
    """Wait until a line of shell succeeds in a node."""
    labtest.wait_for(f"a command to succeed on {node}", seconds, lambda: on(node, command), pause=0.3, tolerated=(Failure,))


def install(node: str, files: str) -> str:
    """Install packages, and return what apt prints. Nodes have no network from which to fetch recommended ones."""
    done = on(node, f"DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {files} 2>&1")
    return done.stdout


def in_overlay(script: str, folder: pathlib.Path, root: pathlib.Path, given: str = "") -> str:
    """Run a script after OVERLAY, in namespaces of its own, and return its output."""
    done = subprocess.run(["unshare", "--mount", "--net", "--uts", "--pid", "--fork", "--kill-child", "sh", "-c",
                           OVERLAY + script, "rpm", folder, root], input=given, text=True, capture_output=True, check=False)
    if done.returncode or "scriptlet failed" in done.stderr:
        raise Failure(f"rpm: status {done.returncode}\n{done.stdout}{done.stderr}")
    return done.stdout


def exit_status(test: typing.Callable[[], None]) -> int:
    """Run a test, and print why it failed."""
    began()
    try:
        test()
    except (Failure, LookupError, subprocess.CalledProcessError) as failed:
        print(f"{pathlib.Path(sys.argv[0]).name}: {failed}", getattr(failed, "stderr", None) or "", file=sys.stderr)
        return 1
    return 0
