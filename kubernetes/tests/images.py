"""Builds the driver's image, and those of the stand-ins and the application from this machine's Python. Nothing is pulled."""

import json
import re
import shutil
import sys
import sysconfig
import tempfile
from pathlib import Path

import downloads
from packaged import TOP, run
from servers import PROGRAMS

ARCHIVES = downloads.CACHE / "images"
PYTHON = [sys.executable, "-B"]
ENTRY_POINTS = {
    "pause": ["/busybox", "sleep", "inf"],
    "writer": [*PYTHON, "/tests/writer.py", "write"],
    **{name: [*PYTHON, "/tests/sidecars.py", name] for name in ("registrar", "provisioner", "resizer")},
}


def build() -> None:
    with tempfile.TemporaryDirectory() as work:
        podman = ("podman", "--root", f"{work}/store", "--runroot", f"{work}/run", "--storage-driver", "vfs", "--events-backend", "none")
        run(TOP / "kubernetes/build-image", PROGRAMS, "localhost/palisade-csi", ARCHIVES / "driver.tar", *podman)
        run(TOP / "kubernetes/build-image", next_release(Path(work)), "localhost/palisade-csi:next", ARCHIVES / "next.tar", *podman)
        copy_python(Path(work, "root"))
        run("tar", "-C", f"{work}/root", "-cf", f"{work}/root.tar", ".")
        for name, command in ENTRY_POINTS.items():
            run(*podman, "import", "--change", f"ENTRYPOINT {json.dumps(command)}", f"{work}/root.tar", f"localhost/{name}")
        run(*podman, "save", "--multi-image-archive", "--output", f"{work}/tests.tar", *(f"localhost/{name}" for name in ENTRY_POINTS))
        shutil.move(f"{work}/tests.tar", ARCHIVES / "tests.tar")


def next_release(directory: Path) -> Path:
    """The same programs, in files that differ."""
    for name in ("palisade-csi", "palisade", "palisaded", "palisade-manager"):
        run("objcopy", "--strip-all", "--add-section", f".next-release={TOP}/LICENSE", PROGRAMS / name, directory / name)
    return directory


def copy_python(root: Path) -> None:
    library, unused = sysconfig.get_path("stdlib"), shutil.ignore_patterns("config-*", "test", "grpc_tools", "setuptools")
    for source, target in ((library, library[1:]), (downloads.grpc(), "tests"), (Path(__file__).parent, "tests")):
        shutil.copytree(source, root / target, ignore=unused, dirs_exist_ok=True, ignore_dangling_symlinks=True)
    needed = re.findall(r"(/\S+) \(0x", run("ldd", sys.executable, *root.rglob("*.so")).stdout)
    run("cp", "--dereference", "--parents", sys.executable, *set(needed), root)
    shutil.copy("/bin/busybox", root)
