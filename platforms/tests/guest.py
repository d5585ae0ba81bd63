"""A QEMU guest that writes numbers, prints those that were acknowledged, and halts if it reads back a wrong one."""

from packaged import on, wait
from servers import SOURCES

IMAGE = "/var/tmp/guest.raw"
# Twice the number of sectors that it cycles through.
WRITES = 128


def build() -> None:
    """Creates IMAGE on dave."""
    on("dave", f"as --32 -o /tmp/guest.o {SOURCES}/ocf-tests/tests/cluster/migration/guest.s && "
               f"ld -m elf_i386 -Ttext 0x7c00 --oformat binary -o {IMAGE} /tmp/guest.o && truncate -s 8M {IMAGE}")


class Guest:
    def __init__(self, node: str, disk: str, user: str) -> None:
        self.node, self.disk, self.user = node, disk, user
        self._start(node, "")
        self.assert_running()

    def migrate(self, target: str) -> None:
        self._start(target, f"-incoming tcp:{target}:4444")
        wait(target, "ss -ltn | grep :4444")
        on(self.node, f"echo 'migrate -d tcp:{target}:4444' | timeout 60 tee /run/vm/monitor.in")
        wait(target, "test $(wc -l </run/vm/console) -ge 2")
        self.stop()
        self.node = target
        assert int(on(target, "sed -n 2p /run/vm/console").stdout, 16) > WRITES, "the guest has rebooted"

    def assert_running(self) -> None:
        lines = int(on(self.node, "wc -l </run/vm/console").stdout)
        wait(self.node, f"tail -n 1 /run/vm/console; test $(wc -l </run/vm/console) -gt {lines + WRITES}")

    def stop(self) -> None:
        on(self.node, "systemctl stop vm")

    def _start(self, node: str, options: str) -> None:
        on(node, f"""rm -rf /run/vm && mkdir /run/vm && cd /run/vm && mkfifo monitor.in && touch console monitor.out &&
            chown -R {self.user} . && systemd-run --collect --same-dir --unit vm --uid {self.user} \
            qemu-system-x86_64 -nodefaults -display none -m 16 -monitor pipe:monitor -debugcon file:console {options} \
            -drive file={self.disk},format=raw,if=virtio,cache=directsync,werror=stop,rerror=stop""")
        wait(node, "grep -F '(qemu)' /run/vm/monitor.out || ! journalctl -n 5 -u vm")
