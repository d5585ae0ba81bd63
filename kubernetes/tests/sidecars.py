"""Stand-ins for the standard sidecars, which have no package. They run in the chart's pods, with its accounts and arguments.

They poll, and elect no leader.
"""

import json
import os
import signal
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import grpc
from client import Client, mounted

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
VOLUMES, CLAIMS = "api/v1/persistentvolumes", "api/v1/persistentvolumeclaims"

signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
options = dict(word.partition("=")[::2] for word in sys.argv[2:])
driver = Client(options["--csi-address"])
name = driver.GetPluginInfo().name


def api(path: str, method: str = "GET", body: object = None) -> Any:
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}", "Content-Type": kind}
    request = Request(f"https://{os.environ['KUBERNETES_SERVICE_HOST']}/{path}", body and json.dumps(body).encode(), headers, method=method)
    return json.load(urlopen(request, timeout=20, context=ssl.create_default_context(cafile=ACCOUNT / "ca.crt")))


def size(claim: Any) -> dict[str, int]:
    text = claim["spec"]["resources"]["requests"]["storage"]
    return {"required_bytes": int(text[:-2]) << {"Mi": 20, "Gi": 30}[text[-2:]]}


def registrar() -> None:
    # The kubelet's message PluginInfo has four short strings.
    fields = enumerate(("CSIPlugin", name, options["--kubelet-registration-path"], "1.0.0"), 1)
    info = b"".join(bytes([number << 3 | 2, len(text)]) + text.encode() for number, text in fields)
    methods = {"GetInfo": lambda *_: info, "NotifyRegistrationStatus": lambda *_: b""}
    handlers = {method: grpc.unary_unary_rpc_method_handler(answer) for method, answer in methods.items()}
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("pluginregistration.Registration", handlers)])
    server.add_insecure_port(f"unix:///registration/{name}-reg.sock")
    server.start()
    signal.pause()


def provision(claim: Any) -> None:
    metadata, spec = claim["metadata"], claim["spec"]
    storage_class = api(f"apis/storage.k8s.io/v1/storageclasses/{spec['storageClassName']}")
    parameters = storage_class.get("parameters", {})
    kind, preferred = parameters.pop("csi.storage.k8s.io/fstype", ""), []
    if node := metadata["annotations"].get("volume.kubernetes.io/selected-node"):
        labels = api(f"api/v1/nodes/{node}")["metadata"]["labels"]
        preferred = [{"segments": {key: value for key, value in labels.items() if key.startswith(name)}}]
    volume = driver.CreateVolume(name=f"pvc-{metadata['uid']}", capacity_range=size(claim), volume_capabilities=[mounted(kind)],
                                 parameters=parameters, accessibility_requirements={"preferred": preferred}).volume
    terms = [{"matchExpressions": [{"key": key, "operator": "In", "values": [value]} for key, value in topology.segments.items()]}
             for topology in volume.accessible_topology]
    api(VOLUMES, "POST", {
        "metadata": {"name": f"pvc-{metadata['uid']}", "annotations": {"pv.kubernetes.io/provisioned-by": name}},
        "spec": {
            "accessModes": spec["accessModes"],
            "storageClassName": spec["storageClassName"],
            "capacity": {"storage": f"{volume.capacity_bytes >> 10}Ki"},
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
            "csi": {"driver": name, "volumeHandle": volume.volume_id, "fsType": kind},
            "nodeAffinity": {"required": {"nodeSelectorTerms": terms}},
            "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
        },
    })


def delete(volume: Any) -> None:
    if volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain":
        return
    driver.DeleteVolume(volume_id=volume["spec"]["csi"]["volumeHandle"])
    api(f"{VOLUMES}/{volume['metadata']['name']}", "DELETE")


def provisioner() -> None:
    volumes = {volume["spec"]["claimRef"]["uid"]: volume for volume in api(VOLUMES)["items"]}
    claims = [claim for claim in api(CLAIMS)["items"] if claim["metadata"]["uid"] not in volumes
              and claim["metadata"].get("annotations", {}).get("volume.kubernetes.io/storage-provisioner") == name]
    with ThreadPoolExecutor(int(options["--worker-threads"])) as threads:
        list(threads.map(provision, claims))
        list(threads.map(delete, [volume for volume in volumes.values() if volume["status"]["phase"] == "Released"]))


def resizer() -> None:
    for claim in api(CLAIMS)["items"]:
        metadata, wanted, status = claim["metadata"], claim["spec"]["resources"]["requests"], claim["status"]
        if status["phase"] == "Bound" and wanted not in (status["capacity"], status.get("allocatedResources")):
            path = f"{VOLUMES}/{claim['spec']['volumeName']}"
            driver.ControllerExpandVolume(volume_id=api(path)["spec"]["csi"]["volumeHandle"], capacity_range=size(claim))
            api(path, "PATCH", {"spec": {"capacity": wanted}})
            api(f"api/v1/namespaces/{metadata['namespace']}/persistentvolumeclaims/{metadata['name']}/status", "PATCH",
                {"status": {"allocatedResources": wanted, "allocatedResourceStatuses": {"storage": "NodeResizePending"}}})


while True:
    try:
        {"registrar": registrar, "provisioner": provisioner, "resizer": resizer}[sys.argv[1]]()
    except (OSError, grpc.RpcError) as error:
        print(error, flush=True)
    time.sleep(1)
