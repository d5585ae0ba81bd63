"""The lab: alice, bob and charlie have pools, and dave has none. No node runs sshd."""

import json
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from downloads import CACHE
from packaged import NODES, TARGET, TOP, Waiter, lab, on, passed

POOL = "/var/lib/volumes"
# systemd ignores the devices in /etc/fstab when it runs in a container.
POOL_UNIT = f"""[Unit]
DefaultDependencies=no
Before=local-fs.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount /dev/vdb {POOL}
[Install]
WantedBy=local-fs.target"""
PROGRAMS = Path(os.environ.get("PALISADE_PROGRAMS", TARGET / "debug"))
# Its path is short enough for sockets.
SHARED = Path(f"/run/palisade-test-{lab.name}")

until = Waiter(180, pause=0.5)


@contextmanager
def cleaned_up(keep: bool) -> Iterator[None]:
    SHARED.mkdir()
    try:
        yield
    finally:
        if keep:
            print(f"to clean up: ocf-tests/lab/lab down --name {lab.name} && rm -r {SHARED}")
        else:
            lab("down")
            shutil.rmtree(SHARED)


def start(stage: str | None) -> None:
    """With a stage, all nodes have joined. Without one, none has Palisade."""
    installed = ("--stage", stage) if stage else ()
    lab("up", "--servers", "-n", "4", *installed, "--disks", "1", "--disk-size", "12G", "--bind", f"{SHARED}:/srv/shared",
        "--bind", f"{TOP}:/srv/sources:ro", "--bind", f"{CACHE}:/srv/downloads:ro", "--bind", f"{PROGRAMS}:/srv/programs:ro")
    for node in NODES:
        on(node, f"mkfs.xfs -q /dev/vdb && mkdir -p {POOL} && echo '{POOL_UNIT}' >/etc/systemd/system/pool.service")
        on(node, "systemctl enable --now pool")
    for node in ("dave",) if stage else (*NODES, "dave"):
        on(node, "rm /etc/palisade/pools.toml")
    if stage:
        on("alice", "palisade manager add bob charlie dave")
    for node in (*NODES, "dave"):
        on(node, "systemctl disable --now ssh")


def volumes(node: str = "alice") -> dict[str, Any]:
    return {volume["name"]: volume for volume in get("volumes", node)}


def get(path: str, node: str = "alice") -> Any:
    return json.loads(on(node, f"curl -sSf --unix-socket /run/palisade/manager/api.sock http://localhost/v1/{path}").stdout)


def assert_empty() -> None:
    assert not volumes(), volumes()
    for node in (*NODES, "dave"):
        left = on(node, f"find {POOL} /etc/drbd.d/*.res -maxdepth 1 -type f; grep ^/dev/drbd /proc/mounts;"
                        " find /run/palisade /var/lib/drbd -maxdepth 1 -name 'k8s.*' -o -name '*.lkbd';"
                        " systemctl list-units --no-legend --state active,failed 'palisade*@k8s.*'", check=False).stdout
        assert not left, (node, left)
    passed("no volume, disk, mount, unit or state file is left")
