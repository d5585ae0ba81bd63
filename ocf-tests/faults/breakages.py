"""The ways in which half-broken breaks a server, and how it removes each cause."""

import random
from typing import NamedTuple

# Each is a file system of its own.
DISKS = {"system": ("/dev/vdb", "/var/lib/palisade"), "pool": ("/dev/vdc", "/var/lib/volumes")}
PACEMAKER = ("based", "fenced", "execd", "attrd", "schedulerd", "controld")
UNITS = {"corosync": "corosync", "pacemakerd": "pacemaker", "engine": "palisaded@db", "manager": "palisade-manager",
         "sentinel": "palisade-sentinel", "sshd": "ssh"}
# The command that prints the process ID of each.
DAEMONS = {**{name: f"systemctl show --value --property=MainPID {unit}" for name, unit in UNITS.items()},
           **{name: f"pidof pacemaker-{name}" for name in PACEMAKER}, "postgres": "pgrep -ox postgres"}
# Exits with 0 while a process that was stopped is still there.
IS_STOPPED = "test -s /run/stopped && ps -o stat= -p \"$(paste -sd, /run/stopped)\" | grep -q T"
CLOCK_FILE = "/etc/faketimerc"
RULE = ("<rsc_location id='rule' rsc='service_db'><rule id='rule-1' score='-INFINITY'>"
        "<expression id='rule-2' attribute='#uname' operation='eq' value='$(hostname)'/></rule></rsc_location>")


class Breakage(NamedTuple):
    """A command is a shell script for the node, or the arguments of `lab`, with NODE in place of its name."""

    apply: str | tuple[str, ...]
    repair: str | tuple[str, ...] = "true"
    # The roles of the nodes on which it has an effect.
    roles: tuple[str, ...] = ("active", "standby", "tiebreaker")


def fill(directory: str) -> str:
    return f"fallocate -l 2G {directory}/filler; ! cat /dev/zero >>{directory}/filler.rest"


def of_daemon(name: str) -> dict[str, Breakage]:
    find = f"pid=$({DAEMONS[name]}) && [ \"$pid\" -gt 1 ]"
    kinds = {f"kill-{name}": Breakage(f"{find} && kill -KILL $pid"),
             f"stop-{name}": Breakage(f"{find} && kill -STOP $pid && echo $pid >>/run/stopped",
                                      "xargs -r kill -CONT </run/stopped; rm -f /run/stopped")}
    return {key: one._replace(roles=("active",)) if name == "postgres" else one for key, one in kinds.items()}


def of_disk(name: str) -> dict[str, Breakage]:
    at = DISKS[name][1]
    writer = f"while sleep 0.05; do dd if=/dev/zero of={at}/load bs=4M count=2 conv=fsync,notrunc status=none; done"
    # The node may still be booting.
    writable = f"mountpoint -q {at} || exit; chattr -Rf -i {at}"
    # ext4 refuses writes to an immutable file even through open descriptors, and unlike an abort that can be undone.
    kinds = {f"full-{name}": Breakage(fill(at), f"{writable}; rm -f {at}/filler*"),
             f"read-only-{name}": Breakage(f"chattr -Rf +i {at}; sync -f {at}; ! touch {at}/probe", f"{writable}; sync -f {at}"),
             f"slow-{name}": Breakage(f"systemd-run --unit=slow-{name} sh -c '{writer}'",
                                      f"systemctl stop slow-{name}; rm -f {at}/load; true")}
    return {key: one._replace(roles=("active", "standby")) if name == "pool" else one for key, one in kinds.items()}


def of_network(name: str) -> dict[str, Breakage]:
    link = ("link", "NODE", "--net", name)
    return {f"unplug-{name}": Breakage((*link, "--down"), (*link, "--up"))}


FAMILIES: dict[str, dict[str, Breakage]] = {
    "daemon": {key: one for name in DAEMONS for key, one in of_daemon(name).items()},
    "disk": {**of_disk("system"), **of_disk("pool"),
             "abort-volume": Breakage("mount -o remount,abort /srv/db", roles=("active",))},
    "link": {**of_network("ring"), **of_network("repl"),
             "drop-repl": Breakage(("partition", "--net", "repl", "NODE"), ("heal",)),
             "drop-corosync": Breakage("nft 'add table inet cut; add chain inet cut in { type filter hook input priority 0; };"
                                       "add chain inet cut out { type filter hook output priority 0; };"
                                       "add rule inet cut in udp dport 5405-5406 drop; add rule inet cut out udp dport 5405-5406 drop'",
                                       "nft delete table inet cut; true"),
             "hang": Breakage(("freeze", "NODE"), ("thaw", "NODE"))},
    "setup": {"no-package": Breakage("mount -t tmpfs hidden /usr/lib/postgresql", "umount -l /usr/lib/postgresql; true", ("standby",)),
              "other-user-id": Breakage("sed -i.right -E 's/^(postgres:x:)[0-9]+/\\14321/' /etc/passwd",
                                        "mv /etc/passwd.right /etc/passwd", ("standby",)),
              "no-sessions": Breakage("systemctl mask --runtime --now ssh palisade-manager",
                                      "systemctl unmask --runtime ssh palisade-manager; systemctl start ssh palisade-manager"),
              "rule": Breakage(f'cibadmin --create --scope constraints --xml-text "{RULE}"',
                               "crm_node -q | grep -q 1 && crmadmin -D && cibadmin --delete --xml-text '<rsc_location id=\"rule\"/>'",
                               ("standby",))},
    "clock": {name: Breakage(f"echo {offset} >{CLOCK_FILE}", f"echo +0 >{CLOCK_FILE}")
              for name, offset in (("clock-ahead", "+2h"), ("clock-behind", "-2h"))},
}
ALL = {name: one for family in FAMILIES.values() for name, one in family.items()}
WEIGHTS = {"daemon": 8, "disk": 4, "link": 4, "setup": 3, "clock": 2}


def choose(dice: random.Random, has_clocks: bool) -> list[tuple[str, str]]:
    """One or two breakages, each with the role of its node."""
    weights = {name: weight for name, weight in WEIGHTS.items() if has_clocks or name != "clock"}
    families = dice.choices(list(weights), list(weights.values()), k=dice.randint(1, 2))
    names = dict.fromkeys(dice.choice(list(FAMILIES[family])) for family in families)
    return [(name, dice.choice(ALL[name].roles)) for name in names]
