"""The lab: alice and bob have pools, charlie is the tiebreaker, and dave runs the driver and has only attached volumes."""

import json
import re
import shlex
import textwrap
from typing import Any

from packaged import TARGET, TOP, lab, on, passed

NODES = ("alice", "bob", "charlie", "dave")
POOL = "/var/lib/volumes"
# As the nodes see them.
SOURCES, DOWNLOADS = "/srv/sources", "/srv/downloads"
CACHE = TARGET / "platforms"


def start(stage: str) -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    lab("up", "--servers", "-n", "4", "--stage", stage, "--disks", "1", "--disk-size", "12G",
        "--bind", f"{TOP}:{SOURCES}:ro", "--bind", f"{CACHE}:{DOWNLOADS}:ro")
    for node in NODES[:2]:
        on(node, f"mkfs.xfs -q /dev/vdb && mkdir -p {POOL} && mount /dev/vdb {POOL}")
    for node in NODES[2:]:
        on(node, "rm /etc/palisade/pools.toml")
    for node in ("alice", "dave"):
        on(node, f"{SOURCES}/platforms/install '' /usr /usr/lib/python3/dist-packages")
    on("alice", "palisade manager add bob charlie dave && palisade node set dave --placement off")
    on("dave", "set -e\n" + example("platforms", "token create"))


def example(page: str, text: str) -> str:
    """Returns the code block of the manual that contains `text`."""
    blocks = re.findall(r"(?:^    .*\n+)+", (TOP / f"docs/{page}.md").read_text(), re.MULTILINE)
    [block] = [block for block in blocks if text in block]
    return textwrap.dedent(block).strip() + "\n"


def write(node: str, path: str, text: str) -> None:
    mode = 755 if text.startswith("#!") else 644
    on(node, f"printf %s {shlex.quote(text)} | install -D -m {mode} /dev/stdin {path}")


def get(path: str) -> Any:
    return json.loads(on("dave", f"curl -sSf --unix-socket /run/palisade/manager/api.sock http://localhost/v1/{path}").stdout)


def volumes() -> dict[str, Any]:
    return {volume["name"]: volume for volume in get("volumes")}


def labels(name: str) -> list[str]:
    return [snapshot["label"] for snapshot in get(f"volumes/{name}/snapshots")]


def device(name: str) -> str:
    return f"/dev/drbd/by-res/{name}/0"


def size(name: str) -> int:
    return int(on("bob", f"blockdev --getsize64 {device(name)}").stdout)


def fill(name: str, byte: int) -> None:
    """Writes the second MiB, which the guest does not use."""
    on("bob", f"qemu-io -f raw -t none -c 'write -P {byte} 1M 1M' {device(name)}")


def assert_filled(name: str, byte: int) -> None:
    on("bob", f"qemu-io -r -f raw -t none -c 'read -P {byte} 1M 1M' {device(name)}")


def assert_empty() -> None:
    assert not volumes(), volumes()
    for node in NODES:
        left = on(node, f"find {POOL} /etc/drbd.d/*.res -type f", check=False).stdout
        assert not left, (node, left)
    passed("no volume, disk or snapshot is left")
