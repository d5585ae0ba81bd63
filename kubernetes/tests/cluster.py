"""Kubernetes in the lab: dave has the control plane, and the other three are workers."""

import json
from typing import Any

import downloads
import images
import servers
from packaged import NODES, on, passed

TESTS = "/srv/sources/kubernetes/tests"
WITNESS = "10.43.70.14"


def start() -> None:
    downloads.kubernetes()
    images.build()
    passed("the images are built")
    servers.start(None)
    on("dave", f"{TESTS}/start-node control-plane")
    on("dave", f"systemd-run -p StandardOutput=append:/srv/shared/reports /usr/bin/python3 {TESTS}/writer.py witness {WITNESS}")
    for node in NODES:
        on(node, f"{TESTS}/start-node worker")
    passed("Kubernetes runs")


def install() -> None:
    helm("install")
    wait_ready()
    assert sorted(member["name"] for member in servers.get("group")["members"]) == sorted(NODES)
    passed("one command has installed Palisade and its driver on three nodes, and joined them")


def helm(verb: str, options: str = "") -> None:
    stand_ins = ",".join(f"sidecars.{name}={name}" for name in ("registrar", "provisioner", "resizer"))
    on("dave", f"helm {verb} palisade /srv/sources/kubernetes/chart --namespace kube-system --wait --set hosts.pool={servers.POOL}"
               f" --set image=localhost/palisade-csi,sidecars.repository=localhost,imagePullPolicy=Never,controller.replicas=1,{stand_ins} {options}")


def wait_ready() -> None:
    def is_ready() -> bool:
        nodes = [node for node in items("nodes") if not node["spec"].get("taints")]
        return len(nodes) == len(NODES) and all(node["spec"]["drivers"] for node in items("csinodes"))

    servers.until("three nodes with the driver and without a taint", is_ready)


def kubectl(words: str) -> str:
    return on("dave", f"kubectl {words}").stdout


def items(kind: str) -> list[Any]:
    return json.loads(kubectl(f"get {kind} -o json"))["items"]


def create(*objects: object) -> None:
    (servers.SHARED / "objects.json").write_text("\n".join(map(json.dumps, objects)))
    kubectl("create -f /srv/shared/objects.json")


def storage_class(name: str, parameters: dict[str, str]) -> object:
    return {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name}, "provisioner": "palisade.csi",
            "allowVolumeExpansion": True, "parameters": parameters}


def claim(name: str, storage_class: str, size: str) -> object:
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": storage_class, "resources": {"requests": {"storage": size}}}
    return {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": spec}


def stateful_set(name: str, storage_class: str = "palisade", **pod: object) -> object:
    container = {"name": "writer", "image": "localhost/writer", "imagePullPolicy": "Never", "args": [WITNESS],
                 "env": [{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}],
                 "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    spec = {"selector": {"matchLabels": {"app": name}}, "volumeClaimTemplates": [claim("data", storage_class, "300Mi")],
            "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container], **pod}}}
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec}
