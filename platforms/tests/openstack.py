"""Uses the driver through Cinder's API, as a user and Nova do."""

import json
import shlex
import uuid
from typing import Any

import guest
import openstack_services
from openstack_services import CINDER, GLANCE, PROJECT
from packaged import lab, on, passed, wait
from servers import POOL, assert_filled, device, example, fill, labels, size, volumes

CURL = f"curl -sS --fail-with-body --noproxy '*' -H 'X-Auth-Token: admin:{PROJECT}' -H 'OpenStack-API-Version: volume 3.66'"
# The test acts as Nova. For any other caller, Cinder asks Nova before it deletes an attachment.
CURL += " -H 'X-Service-Roles: service'"
INSTANCE = str(uuid.uuid4())


def request(path: str, body: object = None, base: str = CINDER) -> Any:
    data = "" if body is None else f"--json {shlex.quote(json.dumps(body))}"
    return json.loads(on("dave", f"{CURL} {data} {base}/{path}").stdout or "null")


def settle(path: str, expected: str = "available") -> None:
    wait("dave", f"""{CURL} {CINDER}/{path} | grep -E '"status": "(available|in-use|error)'""", 300)
    [found] = request(path).values()
    assert found["status"] == expected, (found, on("dave", "journalctl -n 60 -o cat -u 'cinder-*'").stdout)


def create(expected: str = "available", **fields: object) -> str:
    volume: str = request("volumes", {"volume": {"size": 1, "volume_type": "replicated", **fields}})["volume"]["id"]
    settle(f"volumes/{volume}", expected)
    return volume


def act(volume: str, action: str, expected: str = "available", **fields: object) -> Any:
    result = request(f"volumes/{volume}/action", {action: fields})
    settle(f"volumes/{volume}", expected)
    return result


def delete(path: str) -> None:
    on("dave", f"{CURL} -X DELETE {CINDER}/{path}")
    wait("dave", f"{CURL} {CINDER}/{path} | grep itemNotFound", 300)


def attach(volume: str, host: str) -> str:
    fields = {"volume_uuid": volume, "instance_uuid": INSTANCE, "connector": {"host": host, "mountpoint": "/dev/vda"}}
    attachment = request("attachments", {"attachment": fields})["attachment"]
    connection, path = attachment["connection_info"], f"attachments/{attachment['id']}"
    assert (connection["driver_volume_type"], connection["device_path"]) == ("local", device(f"cinder.{volume}"))
    request(f"{path}/action", {"os-complete": None})
    return path


def test() -> None:
    openstack_services.start()
    on("dave", f"set -e; export no_proxy=127.0.0.1 OS_AUTH_TYPE=noauth OS_USER_ID=admin OS_PROJECT_ID={PROJECT} "
               f"CINDER_ENDPOINT={CINDER}\n" + example("openstack", "type-create"))
    [first] = request("volumes")["volumes"]
    settle(f"volumes/{first['id']}")
    passed("the commands of the manual create a volume")
    copies(first["id"])
    instance()
    lost_node()
    bad_input()


def copies(volume: str) -> None:
    name = f"cinder.{volume}"
    fill(name, 1)
    snapshot = request("snapshots", {"snapshot": {"volume_id": volume}})["snapshot"]["id"]
    settle(f"snapshots/{snapshot}")
    fill(name, 2)
    restored, clone = create(snapshot_id=snapshot, size=2), create(source_volid=volume)
    act(volume, "revert", snapshot_id=snapshot)
    settle(f"snapshots/{snapshot}")
    assert_filled(name, 1)
    delete(f"snapshots/{snapshot}")
    assert f"cinder-{snapshot}" not in labels(name)
    act(volume, "os-extend", new_size=2)
    assert size(name) == size(f"cinder.{restored}") == 2 << 30
    delete(f"volumes/{volume}")
    for copy, byte in ((restored, 1), (clone, 2)):
        assert_filled(f"cinder.{copy}", byte)
        delete(f"volumes/{copy}")
    passed("snapshot, clone, revert, extend and delete")


def instance() -> None:
    guest.build()
    image = request("images", {"name": "guest", "disk_format": "raw", "container_format": "bare"}, GLANCE)
    on("dave", f"{CURL} -H 'Content-Type: application/octet-stream' -T {guest.IMAGE} {GLANCE}/images/{image['id']}/file")
    volume = create(imageRef=image["id"])
    name = f"cinder.{volume}"
    assert not volumes()[name]["clients"]
    # Neither a resize in place nor an upload may take the device from an instance that is shut off.
    old, attachment = attach(volume, "dave.example.org"), attach(volume, "dave")
    delete(old)
    assert volumes()[name]["clients"] == ["dave"]
    [upload] = act(volume, "os-volume_upload_image", "in-use", image_name="copy", disk_format="qcow2", force=True).values()
    on("dave", f"{CURL} -o /tmp/copy {GLANCE}/images/{upload['image_id']}/file && qemu-img compare /tmp/copy {guest.IMAGE}")
    passed("a volume is copied from and to an image")
    vm = guest.Guest("dave", device(name), "root")
    for target, clients in (("alice", []), ("dave", ["dave"])):
        old, attachment = attachment, attach(volume, target)
        vm.migrate(target)
        delete(old)
        vm.assert_running()
        assert volumes()[name]["clients"] == clients
        passed(f"live migration to {target}")
    vm.stop()
    act(volume, "os-force_detach", attachment_id=attachment.partition("/")[2])
    assert not volumes()[name]["clients"]
    delete(f"volumes/{volume}")


def lost_node() -> None:
    volume = create(size=7)
    lab("partition", "alice")
    wait("dave", f"{CURL} '{CINDER}/scheduler-stats/get_pools?detail=true' | grep '\"total_capacity_gb\": \"unknown'", 300)
    snapshot = request("snapshots", {"snapshot": {"volume_id": volume}})["snapshot"]["id"]
    settle(f"snapshots/{snapshot}")
    lab("heal")
    delete(f"snapshots/{snapshot}")
    delete(f"volumes/{volume}")
    wait("alice", f"! ls {POOL}/cinder*", 180)
    passed("a backend that is half full takes a snapshot while a replica is unreachable")


def bad_input() -> None:
    request("types", {"volume_type": {"name": "odd", "extra_specs": {"palisade:colour": "red"}}})
    # One full pool leaves enough capacity for the scheduler to pass the request on.
    on("bob", "fallocate -l 11400M /var/lib/volumes/filler")
    for volume_type, cause in (("odd", "unknown extra spec"), ("replicated", "bob.*free")):
        volume = create("error", volume_type=volume_type)
        on("dave", f"journalctl -u cinder-volume | grep 'VolumeBackendAPIException.*{cause}'")
        assert not volumes()
        delete(f"volumes/{volume}")
    on("bob", "rm /var/lib/volumes/filler")
    passed("an unknown parameter and a full pool are reported, and leave nothing")
