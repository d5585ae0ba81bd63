"""What `lab up --servers` and `lab up --stage` put into a node.

Nothing here may write to the host's own system: provision() runs after the node has changed its root, and
install_stage() writes only below the root that it is given.
"""

import ctypes
import glob
import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

# Where a node sees the lab's copy of the staged installation.
STAGE_IN_NODE = "/run/lab/stage"

MS_RDONLY, MS_REMOUNT, MS_BIND = 1, 32, 4096
MNT_DETACH, UMOUNT_NOFOLLOW = 2, 8
CLONE_NEWNS = 0x20000
LIBC = ctypes.CDLL(None, use_errno=True)

# The host's enabled services, cluster, volumes and keys.
HOST_STATE = (
    "/etc/systemd/system/*.wants", "/etc/systemd/system/*.requires", "/etc/systemd/system/*.upholds",
    "/etc/corosync/authkey", "/etc/corosync/uidgid.d/*", "/etc/pacemaker/authkey",
    "/etc/drbd.conf", "/etc/drbd.d", "/etc/palisade", "/var/lib/drbd", "/var/lib/palisade", "/var/lib/volumes",
    "/etc/ssh/ssh_host_*", "/etc/ssh/ssh_config.d/*", "/etc/ssh/sshd_config.d/*", "/root/.ssh",
    # Every ssh login runs it, which can take longer than the command.
    "/root/.bashrc",
)

# The default key exchange and a PAM session each cost more than the command that a test runs.
SSHD_CONFIG = """\
HostKey /etc/ssh/ssh_host_ed25519_key
KexAlgorithms curve25519-sha256
PermitRootLogin prohibit-password
PasswordAuthentication no
UsePAM no
"""

POOLS = "[files]\ndirectory = '/var/lib/volumes'\n"


def new_key() -> dict[str, str]:
    """The private and the public half of a new ssh key."""
    with tempfile.TemporaryDirectory() as directory:
        key = Path(directory, "key")
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "lab", "-f", key],
                       stdin=subprocess.DEVNULL, check=True)
        return {"private": key.read_text("utf-8"), "public": key.with_suffix(".pub").read_text("utf-8")}


def remove(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def write(name: str, text: str, mode: int = 0o644) -> None:
    path = Path(name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, "utf-8")
    path.chmod(mode)


def is_stock(conffile: Path) -> bool:
    """Whether a configuration file is as its Debian package installed it."""
    try:
        digest = hashlib.md5(conffile.read_bytes(), usedforsecurity=False).hexdigest()
        return f" {conffile} {digest}".encode() in Path("/var/lib/dpkg/status").read_bytes()
    except FileNotFoundError:
        return False


def provision(key: dict[str, str]) -> None:
    """First boot of a server: no cluster, no enabled service but sshd, and one key for every user and host."""
    for pattern in HOST_STATE:
        for name in glob.glob(pattern):
            remove(Path(name))
    # Disabled as update-rc.d does it: without any link, `systemctl enable` fails on a unit that has an init script.
    for link in list(Path("/etc").glob("rc[2-5S].d/S*")):
        link.rename(link.with_name(f"K{link.name[1:]}"))
    corosync = Path("/etc/corosync/corosync.conf")
    if not is_stock(corosync):
        remove(corosync)

    Path("/root/.ssh").mkdir(mode=0o700)
    for name in ("/root/.ssh/id_ed25519", "/etc/ssh/ssh_host_ed25519_key"):
        write(name, key["private"], 0o600)
        write(f"{name}.pub", key["public"])
    write("/root/.ssh/authorized_keys", key["public"], 0o600)
    write("/root/.ssh/known_hosts", f"* {key['public']}")
    write("/etc/ssh/sshd_config.d/lab.conf", SSHD_CONFIG)
    write("/etc/palisade/pools.toml", POOLS)

    wants = Path("/etc/systemd/system/multi-user.target.wants")
    wants.mkdir()
    for unit in ("ssh.service", "palisade-configured.target"):
        (wants / unit).symlink_to(f"/lib/systemd/system/{unit}")


def link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:
        shutil.copy2(source, target)


def keep_stage(stage: str, copy: str) -> None:
    """Keep the files of a staged installation in `copy`, so that the next build does not change a running lab."""
    remove(Path(copy, "usr"))
    shutil.copytree(Path(stage, "usr"), Path(copy, "usr"), symlinks=True, copy_function=link_or_copy)


def bind_read_only(source: Path, target: Path) -> None:
    for flags in (MS_BIND, MS_BIND | MS_REMOUNT | MS_RDONLY):
        if LIBC.mount(bytes(source), bytes(target), None, ctypes.c_ulong(flags), None):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(target))


def install_stage(stage: str, root: str, skipped: Sequence[str]) -> None:
    """Install a stage below `root`, except at and below the `skipped` paths. Programs are large and therefore bound."""
    for source in sorted(Path(stage).rglob("*")):
        relative = source.relative_to(stage)
        if any(Path("/", relative).is_relative_to(path) for path in skipped):
            continue
        target = root / relative
        if source.is_dir() and not source.is_symlink():
            target.mkdir(exist_ok=True)
            continue
        LIBC.umount2(bytes(target), MNT_DETACH | UMOUNT_NOFOLLOW)  # fails unless an earlier version is bound
        remove(target)
        if source.is_symlink() or not source.stat().st_mode & 0o100:
            shutil.copy2(source, target, follow_symlinks=False)
        else:
            target.touch()
            bind_read_only(source, target)


def update_stage(pid: int, skipped: Sequence[str]) -> None:
    """Install the stage again in the running node whose first process is `pid`. The caller stays in that node."""
    with Path(f"/proc/{pid}/ns/mnt").open("rb") as namespace:
        if LIBC.setns(namespace.fileno(), CLONE_NEWNS):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), namespace.name)
    install_stage(STAGE_IN_NODE, "/", skipped)
