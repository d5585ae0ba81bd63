"""Three lab nodes under Pacemaker whose engine fences, and what can be seen of them.

The resource r0 has three replicas, `fencing resource-and-stonith`, a file system and recorders
(demo/agents/recorder) on its Primary.
"""

import glob
import json
import os
import re
import shutil
import sys
import time
import xml.etree.ElementTree as ElementTree

from common import Lab, TestFailed, wait_for

HERE = os.path.dirname(os.path.realpath(__file__))
TOP = os.path.dirname(os.path.dirname(HERE))
LAB_DIRECTORY = f"{TOP}/ocf-tests/lab"
sys.path.insert(0, LAB_DIRECTORY)

import labsys  # noqa: E402  # pylint: disable=wrong-import-position

NODES = {"alice": 0, "bob": 1, "charlie": 2}
DISK = "/dev/vdb"
DEVICE = "/dev/drbd0"
MOUNT_POINT = "/srv/data"
REPORT = "/srv/report"
# Each writes records of its own: several writes are in flight when a link is lost.
WRITERS = range(4)
CONSTRAINT = "drbd-fence-by-handler-r0-ms_r0"
OWN_HANDLERS = "/usr/lib/palisade"
PACKAGED_HANDLERS = "/usr/lib/drbd"
# No quorum of the replication engine: what keeps two nodes from going on is the fencing alone.
CONFIGURATION = """\
global {{ usage-count no; }}
resource r0 {{
    options {{ auto-promote no; }}
    net {{
        protocol C;
        fencing resource-and-stonith;
        cram-hmac-alg sha256;
        shared-secret "of the fencing test";
        timeout 20; ping-int 3; ping-timeout 10; connect-int 3;
    }}
    handlers {{
        fence-peer "{handlers}/crm-fence-peer.9.sh --timeout 60 --dc-timeout 20";
        unfence-peer "{handlers}/crm-unfence-peer.9.sh";
    }}
    disk {{ c-max-rate 4G; c-min-rate 0; }}
    device {device} minor 0;
    disk {disk};
    meta-disk internal;
{hosts}
    connection-mesh {{ hosts {names}; }}
}}
"""
HOST = "    on {name} {{ node-id {node_id}; address ipv4 {address}:7789; }}\n"
RECORDERS = "".join(f"""\
primitive recorder{writer} ocf:demo:recorder \
    params directory={MOUNT_POINT}/{writer} report={REPORT}/{writer} \
    op monitor interval=10s timeout=90s
""" for writer in WRITERS)
# Monitors are longer than a handler may take: a frozen device is no reason to give up.
CLUSTER = f"""\
property stonith-enabled=true no-quorum-policy=stop
rsc_defaults resource-stickiness=200
primitive drbd_r0 ocf:palisade:drbd params drbd_resource=r0 \
    op start timeout=90s interval=0 op stop timeout=90s interval=0 \
    op promote timeout=120s interval=0 op demote timeout=90s interval=0 \
    op notify timeout=90s interval=0 \
    op monitor role=Promoted interval=9s timeout=90s \
    op monitor role=Unpromoted interval=11s timeout=90s
clone ms_r0 drbd_r0 meta promotable=true promoted-max=1 promoted-node-max=1 \
    clone-max=3 clone-node-max=1 notify=true
primitive fs_r0 ocf:heartbeat:Filesystem \
    params device={DEVICE} directory={MOUNT_POINT} fstype=ext4 \
    op start timeout=90s interval=0 op stop timeout=90s interval=0 \
    op monitor interval=20s timeout=90s
{RECORDERS}group service fs_r0 {" ".join(f"recorder{writer}" for writer in WRITERS)}
colocation service_on_promoted inf: service ms_r0:Promoted
order service_after_promote Mandatory: ms_r0:promote service:start
commit
"""


def expected_constraint(admitted, role):
    """What the CIB holds while only these nodes may be promoted (`spec/fence-peer.md` §7)."""
    prefix, clone = "drbd-fence-by-handler-r0", "ms_r0"
    expressions = "".join(
        f'<expression attribute="#uname" operation="ne" value="{node}" '
        f'id="{prefix}-expr-{NODES[node]}-{clone}"/>' for node in sorted(admitted, key=NODES.get))
    return (f'<rsc_location rsc="{clone}" id="{prefix}-{clone}">'
            f'<rule role="{role}" score="-INFINITY" id="{prefix}-rule-{clone}">'
            f'{expressions}</rule></rsc_location>')


def canonical(text):
    return ElementTree.canonicalize(text, strip_text=True)


def parse(text):
    try:
        return ElementTree.fromstring(text)
    except ElementTree.ParseError as error:
        raise TestFailed(f"no XML: {error}: {text[:200]}") from error


class Cluster:
    """The nodes, as an administrator sees them; they go with `down()`."""

    def __init__(self, name, stage, directory, size):
        self.name, self.directory = name, directory
        self.lab = Lab(name)
        self.on = self.lab.on
        self.reports = f"{directory}/report"
        for writer in WRITERS:
            os.makedirs(f"{self.reports}/{writer}")
            with open(f"{self.reports}/{writer}/pause", "w", encoding="ascii") as f:
                f.write("0.1")
        usr = f"{os.path.realpath(stage)}/usr"
        binds = [f"{usr}/{path}:/usr/{path}:ro" for path in
                 ("sbin/palisade", "sbin/palisaded", "lib/palisade", "lib/ocf/resource.d/palisade")]
        binds += [f"{TOP}/demo/agents:/usr/lib/ocf/resource.d/demo:ro", f"{self.reports}:{REPORT}"]
        self.lab("up", "-n", "3", "--names", ",".join(NODES), "--stonith", "--disk-size", size,
                 "--token", "3000", "--timeout", "120", "--dir", f"{directory}/lab",
                 *[word for bind in binds for word in ("--bind", bind)], timeout=180)
        status = json.loads(self.lab("status", "--json", "--brief").stdout)["nodes"]
        self.addresses = {node["name"]: node["addresses"]["repl"] for node in status}

    # --- commands ---

    def drbdadm(self, node, *arguments, **options):
        return self.on(node, "palisade", "drbdadm", *arguments, **options)

    def down(self):
        self.lab("down", check=False)
        shutil.rmtree(self.directory, ignore_errors=True)

    # --- setting up ---

    def write_configuration(self, handlers):
        hosts = "".join(HOST.format(name=name, node_id=node_id, address=self.addresses[name])
                        for name, node_id in NODES.items())
        text = CONFIGURATION.format(handlers=handlers, device=DEVICE, disk=DISK, hosts=hosts,
                                    names=" ".join(NODES))
        for node in NODES:
            self.on(node, "tee", "/etc/drbd.conf", text=text)

    def configure(self):
        """Replicas, a file system, and Pacemaker with all of it running."""
        self.write_configuration(OWN_HANDLERS)
        for node in NODES:
            self.on(node, "mkdir", "-p", MOUNT_POINT)
            # Handlers of drbd-utils call its tools by these names.
            self.on(node, "ln", "-sf", "/usr/lib/palisade/compat/drbdsetup",
                    "/usr/lib/palisade/compat/drbdadm", "/usr/sbin/")
            self.drbdadm(node, "create-md", "r0")
            self.drbdadm(node, "up", "r0")
        first = next(iter(NODES))
        wait_for("three connected nodes", 60, lambda: all(self.is_connected(n) for n in NODES))
        self.drbdadm(first, "new-current-uuid", "--clear-bitmap", "r0/0")
        wait_for("three UpToDate replicas", 60, self.is_whole)
        self.drbdadm(first, "primary", "r0")
        self.on(first, "mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", DEVICE)
        self.on(first, "mount", DEVICE, MOUNT_POINT)
        self.on(first, "mkdir", *[f"{MOUNT_POINT}/{writer}" for writer in WRITERS])
        self.on(first, "umount", MOUNT_POINT)
        self.drbdadm(first, "secondary", "r0")
        for node in NODES:
            self.drbdadm(node, "down", "r0")
        self.on(first, "crm", "configure", text=CLUSTER)
        wait_for("a promoted node", 120, self.promoted)
        self.wait_whole()
        self.wait_service()

    # --- what the engine says ---

    def status(self, node):
        text = self.on(node, "palisade", "drbdsetup", "status", "--json", "r0", timeout=20).stdout
        return json.loads(text)[0]

    def is_connected(self, node):
        connections = self.status(node)["connections"]
        return len(connections) == len(NODES) - 1 and all(
            connection["connection-state"] == "Connected" for connection in connections)

    def is_whole(self):
        """Every node sees every replica UpToDate; TestFailed says what is not so."""
        for node in NODES:
            status = self.status(node)
            if status["suspended"]:
                raise TestFailed(f"I/O is suspended on {node}")
            seen = {f"own disk {status['devices'][0]['disk-state']}"}
            for connection in status["connections"]:
                seen |= {f"{connection['name']} {device['replication-state']} "
                         f"{device['peer-disk-state']}" for device in connection["peer_devices"]}
            wanted = {"own disk UpToDate"} | {f"{peer} Established UpToDate" for peer in NODES
                                              if peer != node}
            if seen != wanted:
                raise TestFailed(f"{node} sees {', '.join(sorted(seen))}")
        return True

    # --- what Pacemaker says ---

    def crm_mon(self, node):
        return parse(self.on(node, "crm_mon", "-1", "--output-as=xml", timeout=20).stdout)

    def roles(self, witness):
        found = {}
        for instance in self.crm_mon(witness).iterfind("resources/clone[@id='ms_r0']/resource"):
            where = instance.find("node")
            if where is not None and instance.get("failed") == "false":
                found[where.get("name")] = instance.get("role")
        return found

    def promoted(self, witness="alice"):
        """The promoted node, None without one; TestFailed with two."""
        names = [name for name, role in self.roles(witness).items() if role == "Promoted"]
        if len(names) > 1:
            raise TestFailed(f"{' and '.join(names)} are promoted at the same time")
        return names[0] if names else None

    def constraint(self, node):
        """The fence handler's constraint as text, None without one."""
        constraints = parse(self.on(node, "cibadmin", "-Q", "-o", "constraints", timeout=20).stdout)
        found = constraints.find(f"rsc_location[@id='{CONSTRAINT}']")
        return None if found is None else ElementTree.tostring(found, encoding="unicode")

    def promoted_role(self, node):
        """The role in the handler's constraint: `Promoted` from schema 4.0 on (docs/fencing.md, `--role`)."""
        cib = parse(self.on(node, "cibadmin", "-Q", "--no-children", timeout=20).stdout)
        major = int(cib.get("validate-with").removeprefix("pacemaker-").split(".")[0])
        return "Promoted" if major >= 4 else "Master"

    def banned(self, node, victim):
        return any(ban.get("node") == victim and ban.get("resource") == "ms_r0"
                   for ban in self.crm_mon(node).iterfind("bans/ban"))

    def controller(self):
        """The node whose controller decides."""
        text = self.on("alice", "crmadmin", "-D", "-q", timeout=20).stdout
        return next(node for node in NODES if node in text.split())

    # --- waiting for all to be well ---

    def wait_whole(self, seconds=180):
        wait_for("three UpToDate replicas, no device frozen", seconds, self.is_whole)

    def wait_unfenced(self, seconds=60):
        def gone():
            text = self.constraint("alice")
            if text:
                raise TestFailed(f"a constraint is stuck: {text}")
            return True
        wait_for("the constraint to be removed", seconds, gone)

    def wait_service(self, seconds=180):
        """Acknowledged records grow."""
        before = self.records()
        wait_for("acknowledged records to grow", seconds, lambda: self.records() > before + 5)

    # --- records and logs, read from outside ---

    def acknowledged(self, node, writers=WRITERS):
        """(time, number) of each record that the service on a node reported."""
        found = []
        for writer in writers:
            try:
                with open(f"{self.reports}/{writer}/acknowledged.{node}", encoding="ascii") as f:
                    lines = f.read().split("\n")[:-1]
            except FileNotFoundError:
                continue
            found += [(float(words[2]), int(words[1])) for words in map(str.split, lines)
                      if words[0] == "ack"]
        return found

    def records(self):
        return sum(len(self.acknowledged(node)) for node in NODES)

    def check_records(self):
        """No number was acknowledged twice: a node that lacks a record writes its number again."""
        for writer in WRITERS:
            seen = sorted((*record, node) for node in NODES
                          for record in self.acknowledged(node, [writer]))
            for (_, last, before), (_, number, node) in zip(seen, seen[1:]):
                if number <= last:
                    raise TestFailed(f"{node} acknowledged record {number} of writer {writer}, "
                                     f"{before} had acknowledged {last} before: acknowledged "
                                     "records are lost")

    def verify_records(self, node):
        for writer in WRITERS:
            paths = [f"{REPORT}/{writer}/{os.path.basename(path)}"
                     for path in glob.glob(f"{self.reports}/{writer}/acknowledged.*")]
            self.on(node, "/usr/lib/ocf/resource.d/demo/recorder", "verify",
                    f"{MOUNT_POINT}/{writer}/records", *paths, timeout=300)

    def log_lines(self, node, since=0.0):
        """(time, text) of what programs on a node logged."""
        path = f"{self.directory}/lab/{self.name}/nodes/{node}/root/var/log/syslog"
        found = []
        with open(path, encoding="utf-8", errors="replace") as f:
            for line in f:
                at = stamp_seconds(line)
                if at is not None and at >= since:
                    found.append((at, line[24:].rstrip("\n")))
        return found

    def events(self, since=0.0):
        lines = self.lab("events").stdout.splitlines()
        return [(at, line[24:]) for line in lines if (at := stamp_seconds(line)) and at >= since]

    def fence_calls(self, node, since):
        """(time, seconds, exit code) of each fence-peer that ended on a node, by its log."""
        calls, begun = [], []
        for at, line in self.log_lines(node, since):
            if "palisaded[" not in line:
                continue
            if re.search(r"helper command: fence-peer$", line):
                begun.append(at)
            elif begun and (end := re.search(r"helper command: fence-peer exit code (.*)$", line)):
                call = begun.pop(0)
                code = re.search(r"\d+", end[1])
                calls.append((call, at - call, int(code[0]) if code else None))
        return calls

    def fencing_begun(self, node, since):
        """When the engine of a node called fence-peer."""
        return [at for at, line in self.log_lines(node, since)
                if "palisaded[" in line and line.endswith("helper command: fence-peer")]

    def primaries(self):
        """(begin, end, node) of each time in which an engine was Primary; the end may be open."""
        ends = [(at, text.split(":")[0]) for at, text in self.events()
                if re.search(r": (power cut|fence (reboot|off) done|reboots itself)", text)]
        found = []
        for node in NODES:
            begin = None
            changes = [(at, 0, line) for at, line in self.log_lines(node)
                       if "palisaded[" in line and "r0: role( " in line]
            changes += [(at, 1, "") for at, name in ends if name == node]
            for at, cut, line in sorted(changes):
                if "r0: role( Secondary -> Primary" in line and begin is None:
                    begin = at
                elif begin is not None and (cut or "r0: role( Primary -> Secondary" in line):
                    found.append((begin, at, node))
                    begin = None
            if begin is not None:
                found.append((begin, float("inf"), node))
        return sorted(found)

    def check_primaries(self):
        """At no time two nodes were Primary."""
        times = self.primaries()
        for (begin, end, node), (later, _, other) in zip(times, times[1:]):
            if later < end:
                raise TestFailed(f"{other} became Primary {end - later:.2f} s before {node} ceased "
                                 f"to be, after {later - begin:.2f} s")
        return len(times)

    def process(self, node, name):
        """The process id, outside of the node, of a program in it."""
        for pid in labsys.Cgroup(self.name, node).pids():
            try:
                with open(f"/proc/{pid}/comm", encoding="ascii") as f:
                    if f.read().strip() == name[:15]:
                        return pid
            except OSError:
                pass
        raise TestFailed(f"{name} does not run on {node}")


def stamp_seconds(line):
    """Seconds since the epoch of a line's stamp; None for one without."""
    try:
        return time.mktime(time.strptime(line[:19], "%Y-%m-%dT%H:%M:%S")) + float(line[19:23])
    except ValueError:
        return None
