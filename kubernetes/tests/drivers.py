"""A driver on each node, and the calls that a kubelet and the sidecars would send. dave has the controller."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import grpc
import servers
from client import BLOCK, Client
from packaged import NODES, on

MIB = 1 << 20
nodes = {node: Client(servers.SHARED / node) for node in (*NODES, "dave")}
controller = nodes["dave"]


def start(stage: str) -> None:
    servers.start(stage)
    on("alice", "palisade node set dave --placement off")
    for node in nodes:
        launch(node)


def launch(node: str) -> None:
    on(node, f"systemd-run --unit csi -p Restart=always /srv/programs/palisade-csi --node --socket /srv/shared/{node}")
    servers.until(f"the driver on {node}", lambda: nodes[node].Probe().ready.value)


@contextmanager
def fails(code: str, text: str = "") -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        # tonic's own timer races with the client's. The sidecars retry after both codes.
        found = "DEADLINE_EXCEEDED" if error.details() == "Timeout expired" else error.code().name
        assert found == code and text in error.details(), (error.code(), error.details())
    else:
        raise AssertionError(f"expected {code}")


class Volume:
    def __init__(self, name: str, capability: Any = BLOCK, mib: int = 16, via: Client = controller, **fields: Any) -> None:
        self.info = via.CreateVolume(name=name, volume_capabilities=[capability], capacity_range={"required_bytes": mib * MIB}, **fields).volume
        self.id, self.capability = self.info.volume_id, capability
        self.staging, self.path = f"/mnt/{self.id}/staged", f"/mnt/{self.id}/pod"

    def stage(self, node: str, **fields: Any) -> None:
        on(node, f"mkdir -p {self.staging}", check=False)
        nodes[node].NodeStageVolume(**self._request() | fields)

    def publish(self, node: str, **fields: Any) -> None:
        nodes[node].NodePublishVolume(**self._request() | {"target_path": self.path} | fields)

    def unpublish(self, node: str, path: str = "") -> None:
        nodes[node].NodeUnpublishVolume(volume_id=self.id, target_path=path or self.path)

    def use(self, node: str) -> None:
        self.stage(node)
        self.publish(node)

    def release(self, node: str) -> None:
        self.unpublish(node)
        nodes[node].NodeUnstageVolume(volume_id=self.id, staging_target_path=self.staging)

    @contextmanager
    def used(self, node: str) -> Iterator[str]:
        self.use(node)
        yield self.path
        self.release(node)

    def stats(self, node: str) -> Any:
        return nodes[node].NodeGetVolumeStats(volume_id=self.id, volume_path=self.path)

    def condition(self) -> Any:
        return controller.ControllerGetVolume(volume_id=self.id).status.volume_condition

    def expand(self, mib: int) -> Any:
        return controller.ControllerExpandVolume(volume_id=self.id, capacity_range={"required_bytes": mib * MIB})

    def delete(self) -> None:
        controller.DeleteVolume(volume_id=self.id)

    def _request(self) -> dict[str, Any]:
        return {"volume_id": self.id, "staging_target_path": self.staging, "volume_capability": self.capability}
