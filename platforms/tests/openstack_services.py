"""Debian's Cinder, Glance and RabbitMQ on dave's loopback interface."""

import re

from packaged import on, run, wait
from servers import CACHE, DOWNLOADS, SOURCES, example, write

PACKAGES = ("cinder-common", "python3-cinderclient", "python3-glance", "rabbitmq-server")
PROJECT = "0" * 31 + "1"
CINDER, GLANCE = f"http://127.0.0.1:8776/v3/{PROJECT}", "http://127.0.0.1:9292/v2"
CINDER_CONF = """[DEFAULT]
my_ip = 127.0.0.1
auth_strategy = noauth
osapi_volume_listen = 127.0.0.1
osapi_volume_workers = 1
api_paste_config = /usr/share/cinder-common/api-paste.ini
transport_url = rabbit://guest:guest@127.0.0.1/
glance_api_servers = http://127.0.0.1:9292
verify_glance_signatures = disabled
state_path = /var/lib/cinder
scheduler_driver_init_wait_time = 5
rpc_response_timeout = 300
enable_force_upload = true
[database]
connection = sqlite:////var/lib/cinder/cinder.db?timeout=60
[oslo_concurrency]
lock_path = /var/lib/cinder
"""
GLANCE_CONF = """[DEFAULT]
bind_host = 127.0.0.1
workers = 0
[database]
connection = sqlite:////var/lib/cinder/glance.db
[glance_store]
filesystem_store_datadir = /var/lib/cinder/images
[paste_deploy]
flavor =
"""
GLANCE_PASTE = """[pipeline:glance-api]
pipeline = versions context root
[filter:versions]
paste.filter_factory = glance.api.middleware.version_negotiation:VersionNegotiationFilter.factory
[filter:context]
paste.filter_factory = glance.api.middleware.context:UnauthenticatedContextMiddleware.factory
[composite:root]
paste.composite_factory = glance.api:root_app_factory
/v2: v2
[app:v2]
paste.app_factory = glance.api.v2.router:API.factory
"""


def unpack() -> None:
    """The packages are not installed, because their scripts would import Cinder without the launcher."""
    plan = run("apt-get", "--simulate", "install", "--no-install-recommends", *PACKAGES).stdout
    run("env", "-C", CACHE, "apt-get", "download", *re.findall(r"^Inst (\S+)", plan, re.MULTILINE))
    on("dave", f"for deb in {DOWNLOADS}/*.deb; do dpkg-deb --fsys-tarfile $deb | tar -xC / --keep-directory-symlink || exit; done")
    on("dave", "ldconfig && useradd -m -d /var/lib/cinder cinder")
    for name in ("cinder-manage", "cinder-api", "cinder-scheduler", "cinder-volume", "glance-manage", "glance-api", "privsep-helper"):
        on("dave", f"install {SOURCES}/platforms/tests/openstack-launcher /usr/bin/{name}")


def service(name: str, command: str = "") -> None:
    on("dave", f"systemd-run --uid cinder --unit {name} -E PYTHONPYCACHEPREFIX=/var/lib/cinder/pyc {command or name}")


def start() -> None:
    unpack()
    # os-brick asks for the system's UUID, and a lab node has no firmware.
    write("dave", "/usr/sbin/dmidecode", "#!/bin/sh\ncat /etc/machine-id")
    write("dave", "/etc/cinder/cinder.conf", CINDER_CONF + example("openstack", "volume_driver"))
    write("dave", "/etc/glance/glance-api.conf", GLANCE_CONF)
    write("dave", "/etc/glance/glance-api-paste.ini", GLANCE_PASTE)
    on("dave", example("openstack", "chgrp") + "install -d -o cinder /var/lib/rabbitmq/mnesia /var/log/rabbitmq")
    service("rabbit", "-E RABBITMQ_NODE_IP_ADDRESS=127.0.0.1 /usr/lib/rabbitmq/bin/rabbitmq-server")
    for project in ("cinder", "glance"):
        service(f"{project}-manage", f"--wait --pipe {project}-manage db sync")
    wait("dave", "ss -ltn | grep :5672", 300)
    for name in ("glance-api", "cinder-api", "cinder-scheduler", "cinder-volume"):
        service(name)
    wait("dave", f"curl -sSf --noproxy '*' {GLANCE}/images", 300)
    wait("dave", f"curl -sSf --noproxy '*' -H 'X-Auth-Token: admin:{PROJECT}' {CINDER}/scheduler-stats/get_pools | grep palisade", 300)
