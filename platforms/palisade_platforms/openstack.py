"""The volume driver for OpenStack Cinder (docs/openstack.md)."""

# Cinder is not installed where this is checked.
# mypy: disable-error-code="import-not-found", allow-subclassing-any

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from cinder import exception
from cinder.volume import configuration, driver
from oslo_config import cfg

from . import Error
from .settings import DESCRIPTIONS, Settings
from .volumes import GIB, Volumes, is_same_host

OPTIONS = [cfg.StrOpt(f"palisade_{key}", help=text) for key, text in DESCRIPTIONS.items()]
cfg.CONF.register_opts(OPTIONS, group=configuration.SHARED_CONF_GROUP)


@contextmanager
def _cinder_errors() -> Iterator[None]:
    try:
        yield
    except Error as error:
        raise exception.VolumeBackendAPIException(data=str(error)) from error


class PalisadeDriver(driver.VolumeDriver):
    """Replicated volumes, attached as local block devices. The base class copies images through such an attachment."""

    VERSION = "1.0.0"

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.configuration.append_config_values(OPTIONS)

    @staticmethod
    def get_driver_options() -> list[Any]:
        return OPTIONS

    @_cinder_errors()
    def do_setup(self, context: Any) -> None:
        values = {key: self.configuration.safe_get(f"palisade_{key}") or "" for key in DESCRIPTIONS}
        self._volumes = Volumes(Settings.parse(values, "cinder"))

    def check_for_setup_error(self) -> None:
        self._update_volume_stats()

    @_cinder_errors()
    def _update_volume_stats(self) -> None:
        # The scheduler would subtract all volumes from the pools that remain, and refuse even snapshots.
        capacity, is_sparse = self._volumes.capacity(is_partial_ok=False), self._volumes.settings.sparse
        self._stats = {
            "volume_backend_name": self.configuration.safe_get("volume_backend_name") or "palisade",
            "vendor_name": "Palisade",
            "driver_version": self.VERSION,
            "storage_protocol": "DRBD",
            "total_capacity_gb": round(capacity.total / GIB, 2) if capacity else "unknown",
            "free_capacity_gb": round(capacity.free / GIB, 2) if capacity else "unknown",
            "reserved_percentage": self.configuration.reserved_percentage,
            "max_over_subscription_ratio": self.configuration.max_over_subscription_ratio,
            "thin_provisioning_support": is_sparse,
            "thick_provisioning_support": not is_sparse,
            "multiattach": False,
            "shared_targets": False,
            # os-brick's connector for local devices cannot extend.
            "online_extend_support": False,
        }

    @_cinder_errors()
    def create_volume(self, volume: Any) -> None:
        _check_type(volume)
        self._volumes.create(volume.name_id, volume.size * GIB)

    @_cinder_errors()
    def create_cloned_volume(self, volume: Any, src_vref: Any) -> None:
        _check_type(volume)
        self._volumes.clone(src_vref.name_id, volume.name_id, size=volume.size * GIB)

    @_cinder_errors()
    def create_volume_from_snapshot(self, volume: Any, snapshot: Any) -> None:
        _check_type(volume)
        self._volumes.clone(snapshot.volume.name_id, volume.name_id, snapshot.id, volume.size * GIB)

    @_cinder_errors()
    def extend_volume(self, volume: Any, new_size: int) -> None:
        self._volumes.grow(volume.name_id, new_size * GIB)

    @_cinder_errors()
    def delete_volume(self, volume: Any) -> None:
        self._volumes.delete(volume.name_id)

    @_cinder_errors()
    def create_snapshot(self, snapshot: Any) -> None:
        self._volumes.create_snapshot(snapshot.volume.name_id, snapshot.id)

    @_cinder_errors()
    def delete_snapshot(self, snapshot: Any) -> None:
        self._volumes.delete_snapshot(snapshot.volume.name_id, snapshot.id)

    @_cinder_errors()
    def revert_to_snapshot(self, context: Any, volume: Any, snapshot: Any) -> None:
        self._volumes.restore_snapshot(volume.name_id, snapshot.id)

    @_cinder_errors()
    def initialize_connection(self, volume: Any, connector: dict[str, Any], **kwargs: Any) -> dict[str, Any]:
        device = self._volumes.attach(volume.name_id, str(connector.get("host", "")))
        return {"driver_volume_type": "local", "data": {"device_path": device}}

    @_cinder_errors()
    def terminate_connection(self, volume: Any, connector: dict[str, Any] | None, **kwargs: Any) -> None:
        if not connector:
            self._volumes.detach_unused(volume.name_id)
            return
        # A host has two connections while an instance is resized in place, or while its volume is uploaded from there.
        others = [attachment.connector for attachment in volume.volume_attachment if attachment.connector]
        if connector in others:
            others.remove(connector)
        host = str(connector.get("host", ""))
        if not any(is_same_host(str(other.get("host", "")), host) for other in others):
            self._volumes.detach(volume.name_id, host)

    def create_export(self, context: Any, volume: Any, connector: Any) -> None:
        """A local device needs no target."""

    def ensure_export(self, context: Any, volume: Any) -> None:
        """The nodes start their volumes at boot."""

    def remove_export(self, context: Any, volume: Any) -> None:
        """A local device has no target."""


def _check_type(volume: Any) -> None:
    # os-brick's encryptors replace the link to the device, which belongs to the engine.
    if volume.encryption_key_id:
        raise Error("encrypted volume types are not supported; encrypt the pool instead")
    for key in volume.volume_type.extra_specs if volume.volume_type else ():
        if key.startswith("palisade:"):
            raise Error(f"unknown extra spec {key!r}; configure a backend for each kind of volume in cinder.conf")
