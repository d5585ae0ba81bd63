"""The programs that the tests need. They are unpacked in the build directory, and not installed."""

import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from packaged import TARGET, TOP, Failure, run

CACHE = TARGET / "kubernetes"


def once(name: str, create: Callable[[Path], object]) -> Path:
    path = CACHE / name
    if not (path / "complete").exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        create(path)
        (path / "complete").touch()
    return path


def grpc() -> Path:
    """Returns a directory with gRPC's own implementation for Python, and the messages of CSI."""
    def create(path: Path) -> None:
        run(sys.executable, "-m", "venv", "--clear", path)
        run(path / "bin/pip", "install", "--no-compile", "--target", path / "modules", "grpcio-tools==1.86.1", "grpcio==1.86.1")
        run(sys.executable, "-m", "grpc_tools.protoc", f"-I{TOP}/kubernetes/csi/proto", f"--python_out={path}/modules", "csi.proto",
            PYTHONPATH=f"{path}/modules")

    return once("grpc", create) / "modules"


def kubernetes() -> None:
    def conda(path: Path) -> None:
        if not shutil.which("micromamba"):
            raise Failure("install micromamba, which fetches Kubernetes from conda-forge")
        run("micromamba", "create", "--yes", "--prefix", path, "--override-channels", "--channel", "conda-forge",
            *(f"kubernetes-{part}=1.34" for part in ("server", "node", "client")), "kubernetes-helm", "etcd")

    def debian(path: Path) -> None:
        path.mkdir(exist_ok=True)
        run("env", "-C", path, "apt-get", "download", "containerd", "runc", "containernetworking-plugins")
        for package in path.glob("*.deb"):
            run("dpkg-deb", "--extract", package, path)

    once("conda", conda)
    once("debian", debian)
