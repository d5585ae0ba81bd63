#!/usr/bin/python3
"""Runs a real Pacemaker/Corosync cluster in namespaces on one machine.  See README.md."""

import argparse
import contextlib
import fcntl
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
import uuid
import xml.etree.ElementTree as ElementTree
from pathlib import Path

HERE = os.path.dirname(os.path.realpath(__file__))
sys.path.insert(0, HERE)
sys.dont_write_bytecode = True

import labserver  # noqa: E402  # pylint: disable=wrong-import-position
import labsys  # noqa: E402  # pylint: disable=wrong-import-position

RUN = "/run/lab"
STATE = "/var/tmp/lab"
NAMES = ("alice", "bob", "charlie", "dave", "eve", "frank", "grace", "heidi",
         "ivan", "judy", "kate", "leo", "mallory", "nina", "oscar", "peggy")
OWN_FILES = ("lab.json", "labd.log", "events.log", "nodes", "stage")
ENVIRONMENT = {
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "LANG": "C.UTF-8",
    "OCF_ROOT": "/usr/lib/ocf",
}
SIZE = re.compile(r"^(\d+)([KMG]?)$")


class LabError(Exception):
    """Shown to the user as one line."""


def run_directory(name):
    return f"{RUN}/{name}"


def load_json(path):
    try:
        with open(path, encoding="utf-8") as f:
            return json.load(f)
    except (OSError, ValueError):
        return None


def supervisor_runs(name):
    record = load_json(f"{run_directory(name)}/run.json")
    return bool(record) and labsys.is_running(record["supervisor"]["pid"],
                                              record["supervisor"]["started"])


def ask(name, op, **request):
    """One request to the supervisor of a lab."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            sock.connect(f"{run_directory(name)}/control.sock")
            sock.sendall(json.dumps({"op": op, **request}).encode() + b"\n")
            line = sock.makefile(encoding="utf-8").readline()
    except OSError as error:
        raise LabError(f"lab {name} is not up") from error
    answer = json.loads(line) if line else {"ok": False, "error": "the supervisor went away"}
    if not answer["ok"]:
        raise LabError(answer["error"])
    return answer


@contextlib.contextmanager
def locked():
    """Only one lab is being created or removed at a time."""
    os.makedirs(RUN, exist_ok=True)
    fd = os.open(RUN, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX)
        yield
    finally:
        os.close(fd)


def node_status(name, node):
    for status in ask(name, "status")["nodes"]:
        if status["name"] == node:
            return status
    raise LabError(f"no such node: {node}")


# --- running commands in a node ---------------------------------------------------------------

def enter_command(name, node, command):
    """The argv that runs a command in a node, and the cgroup to join first (or None)."""
    if node == "@switch":
        pid = ask(name, "status")["pid"]
        return ["nsenter", "-t", str(pid), "-n", "--", *command], None
    status = node_status(name, node)
    if not status["pid"]:
        raise LabError(f"{node} is off")
    if status["frozen"]:
        raise LabError(f"{node} is frozen")
    return (["nsenter", "-t", str(status["pid"]), "-m", "-u", "-i", "-n", "-p", "-C", "-r", "-w",
             "--", *command], labsys.Cgroup(name, node))


def join(cgroup):
    """What a process does before it enters a node: share its fate, give up the machine's clock."""
    def enter():
        if cgroup:
            # Not the top cgroup of the node: systemd may own that one.
            cgroup.add(os.getpid(), below="lab-exec")
        labsys.drop_machine_capabilities()
    return enter


def in_node(name, node, command, timeout=20):
    """Run a command in a node and capture it; used by the lab's own checks."""
    argv, cgroup = enter_command(name, node, command)
    return subprocess.run(argv, env=ENVIRONMENT, text=True, capture_output=True, check=False,
                          timeout=timeout, stdin=subprocess.DEVNULL, preexec_fn=join(cgroup))


def cmd_exec(args):
    command = args.command[1:] if args.command[:1] == ["--"] else args.command
    if not command:
        raise LabError("nothing to run")
    argv, cgroup = enter_command(args.name, args.node, command)
    environment = dict(ENVIRONMENT)
    environment["TERM"] = os.environ.get("TERM", "dumb")
    for assignment in args.env:
        variable, _, value = assignment.partition("=")
        environment[variable] = value
    join(cgroup)()
    os.execvpe(argv[0], argv, environment)


# --- up and down ----------------------------------------------------------------------------------

def parse_size(text):
    match = SIZE.match(text)
    if not match:
        raise LabError(f"size must look like 64M or 1G, not {text}")
    return int(match[1]) << {"": 0, "K": 10, "M": 20, "G": 30}[match[2]]


def parse_bind(text):
    parts = text.split(":")
    readonly = parts[-1] == "ro"
    if readonly:
        parts.pop()
    source = os.path.realpath(parts[0])
    target = parts[1] if len(parts) > 1 else source
    if not os.path.exists(source) or not target.startswith("/"):
        raise LabError(f"cannot bind {text}")
    return {"source": source, "target": target, "readonly": readonly}


def parse_root(text):
    root = os.path.realpath(text)
    if re.search(r"[,:\\]", root):
        raise LabError(f"invalid root {root}: the path of an overlay cannot contain a comma, colon or backslash")
    for program in ("corosync", "pacemakerd", "cibadmin"):
        if not os.path.lexists(f"{root}/usr/sbin/{program}"):
            raise LabError(f"invalid root {root}: it has no /usr/sbin/{program}; install Pacemaker there "
                           "(`make setup` for this machine, ocf-tests/with-pacemaker3 for Debian 13)")
    return root


def parse_stage(text):
    stage = os.path.realpath(text)
    if not os.path.isfile(f"{stage}/usr/sbin/palisade"):
        raise LabError(f"invalid stage {stage}: it has no usr/sbin/palisade; "
                       f"run `make install DESTDIR={stage} PREFIX=/usr`")
    return stage


def server_options(args):
    """Apply what --servers implies; returns its part of the configuration."""
    if args.stonith or args.property:
        raise LabError("--servers creates no cluster, so it cannot be combined with --stonith or --property")
    for program in ("usr/lib/systemd/systemd", "usr/bin/dbus-daemon", "usr/sbin/sshd", "usr/bin/ssh"):
        if not os.path.lexists(os.path.join(args.root, program)):
            raise LabError(f"invalid root {args.root} for --servers: it has no /{program}; "
                           "install systemd, dbus and openssh-server there")
    args.init, args.no_cluster = "systemd", True
    return {"servers": True, "ssh_key": labserver.new_key()}


def new_configuration(args):
    servers = server_options(args) if args.servers else {}
    names = args.names.split(",") if args.names else list(NAMES[:args.nodes])
    if not 1 <= len(names) <= 30 or (not args.names and len(names) != args.nodes):
        raise LabError(f"1 to {len(NAMES)} nodes, or up to 30 with --names")
    for node in names:
        if not re.match(r"^[a-z][a-z0-9]{0,8}$", node):
            raise LabError(f"node name {node}: 1 to 9 lower-case letters and digits")
    if len(set(names)) != len(names):
        raise LabError("node names must differ")
    networks = [{"name": "ring", "card": "eth0", "prefix": args.ring},
                {"name": "repl", "card": "eth1", "prefix": args.repl}]
    properties = {"cluster-name": args.name, "dc-deadtime": "1s",
                  "cluster-recheck-interval": "60s"}
    for assignment in args.property:
        key, _, value = assignment.partition("=")
        properties[key] = value
    return {
        "name": args.name,
        "disks": args.disks, "disk_size": parse_size(args.disk_size),
        "disk_kind": args.disk_kind,
        "boot_delay": args.boot_delay, "networks": networks,
        "nodes": [{"name": node, "id": index, "machine_id": uuid.uuid4().hex,
                   "addresses": {network["name"]: f"{network['prefix']}.{10 + index}"
                                 for network in networks}}
                  for index, node in enumerate(names, 1)],
        "common": {"init": args.init, "authkey": uuid.uuid4().hex, "token": args.token,
                   "rings": args.rings, "cluster": not args.no_cluster, "stonith": args.stonith,
                   "properties": properties, "binds": [parse_bind(bind) for bind in args.bind],
                   "root": parse_root(args.root), "stage": args.stage and parse_stage(args.stage),
                   **servers},
    }


def spawn_supervisor(directory, log_path):
    """Start the supervisor as a daemon; returns its error text, empty when it is ready."""
    read_end, write_end = os.pipe()
    if os.fork() == 0:
        os.setsid()
        os.chdir("/")
        log = os.open(log_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        null = os.open("/dev/null", os.O_RDONLY)
        for target, source in ((0, null), (1, log), (2, log)):
            os.dup2(source, target)
        os.closerange(3, write_end)  # nothing of the caller's stays open in the lab
        os.closerange(write_end + 1, os.sysconf("SC_OPEN_MAX"))
        os.set_inheritable(write_end, True)
        if os.fork() == 0:
            os.execve(sys.executable, [sys.executable, "-B", f"{HERE}/labd.py", directory,
                                       str(write_end)],
                      ENVIRONMENT | {"LAB_CGROUP": os.environ.get("LAB_CGROUP", "")})
        os._exit(0)
    os.close(write_end)
    os.wait()
    with os.fdopen(read_end) as pipe:
        text = pipe.read()
    return "" if text == "ok" else text or f"the supervisor did not start, see {log_path}"


def check_pacemaker(name, node, release):
    """Fail unless a node has that release of Pacemaker: 3 stands for any 3.x, 3.0 for any 3.0.x."""
    found = in_node(name, node, ["pacemakerd", "--version"]).stdout.partition("\n")[0]
    if not f"{found}.".startswith(f"Pacemaker {release}."):
        raise LabError(f"{node} has {found or 'no Pacemaker that runs'}, not Pacemaker {release}; "
                       "remove the lab with `lab down` and choose another --root")


def cmd_up(args):
    if os.geteuid():
        raise LabError("must run as root")
    if not re.match(r"^[A-Za-z0-9][A-Za-z0-9_-]{0,23}$", args.name):
        raise LabError("bad lab name")
    began = time.monotonic()
    with locked():
        if supervisor_runs(args.name):
            ask(args.name, "start")
        else:
            clean_up(args.name, keep=True)
            directory = run_directory(args.name)
            state = os.path.realpath(f"{args.dir or os.environ.get('LAB_DIR', STATE)}/{args.name}")
            conf = load_json(f"{state}/lab.json")
            created = not conf
            if created:
                if os.path.isdir(state) and os.listdir(state):
                    raise LabError(f"{state} is not empty and not a lab")
                conf = new_configuration(args)
                os.makedirs(state, exist_ok=True)
                with open(f"{state}/lab.json", "w", encoding="utf-8") as f:
                    json.dump(conf, f, indent=1)
                if args.stage:
                    labserver.keep_stage(args.stage, f"{state}/stage")
            os.makedirs(directory, mode=0o755)
            os.symlink(state, f"{directory}/state")
            error = spawn_supervisor(directory, f"{state}/labd.log")
            if error:
                if os.environ.get("LAB_DEBUG"):
                    print(f"lab: files kept in {state}", file=sys.stderr)
                clean_up(args.name, keep=not created or bool(os.environ.get("LAB_DEBUG")))
                raise LabError(error)
    conf = load_json(f"{run_directory(args.name)}/state/lab.json")
    if args.pacemaker:
        check_pacemaker(args.name, conf["nodes"][0]["name"], args.pacemaker)
    if conf["common"].get("servers") and not args.no_wait:
        wait_for_ssh(args.name, None, args.timeout)
    if conf["common"]["cluster"] and not args.no_wait:
        dc = wait_for_cluster(args.name, None, args.timeout)
        print(f"lab {args.name} is up: {len(conf['nodes'])} nodes, DC {dc}, "
              f"{time.monotonic() - began:.1f} s")
    else:
        print(f"lab {args.name} is up: {len(conf['nodes'])} nodes, "
              f"{time.monotonic() - began:.1f} s")


def cmd_stage(args):
    status = ask(args.name, "status")
    common = load_json(f"{status['state']}/lab.json")["common"]
    if not common.get("stage"):
        raise LabError(f"lab {args.name} was created without --stage")
    labserver.keep_stage(parse_stage(args.directory or common["stage"]), f"{status['state']}/stage")
    for node in status["nodes"]:
        if not node["pid"]:
            continue
        child = os.fork()
        if child == 0:
            code = 1
            try:
                labserver.update_stage(node["pid"], [bind["target"] for bind in common["binds"]])
                code = 0
            except OSError as error:
                print(f"lab: {error}", file=sys.stderr, flush=True)
            finally:
                os._exit(code)
        if os.waitpid(child, 0)[1]:
            raise LabError(f"cannot install the stage in {node['name']}")
        if status["init"] == "systemd" and not node["frozen"]:
            in_node(args.name, node["name"], ["systemctl", "daemon-reload"], timeout=90)


def clean_up(name, keep):
    """Remove what a lab left, using only what it recorded; harmless when there is nothing."""
    directory = run_directory(name)
    record = load_json(f"{directory}/run.json") or {"nodes": {}, "loops_created": []}
    for process in [record.get("supervisor"), *record["nodes"].values()]:
        if process and process["pid"] and process["started"] is not None:
            if not labsys.kill_recorded(process["pid"], process["started"]):
                raise LabError(f"process {process['pid']} does not end")
    for node in record["nodes"]:
        cgroup = labsys.Cgroup(name, node)
        if os.path.isdir(cgroup.path):
            cgroup.kill()
            cgroup.remove()
    for index in record["loops_created"]:
        deadline = time.monotonic() + 5
        while (os.path.exists(f"/sys/block/loop{index}/loop/backing_file")
               and time.monotonic() < deadline):
            time.sleep(0.01)
        labsys.loop_remove(index)
    state = None
    if os.path.islink(f"{directory}/state"):
        state = os.path.realpath(f"{directory}/state")
    if state and not keep and load_json(f"{state}/lab.json"):
        for entry in OWN_FILES:
            path = f"{state}/{entry}"
            if os.path.isdir(path) and not os.path.islink(path):
                shutil.rmtree(path)
            elif os.path.lexists(path):
                os.unlink(path)
        for path in (state, os.path.dirname(state)):
            with contextlib.suppress(OSError):
                os.rmdir(path)
    if os.path.isdir(directory):
        shutil.rmtree(directory)


def cmd_down(args):
    with locked():
        if supervisor_runs(args.name):
            record = load_json(f"{run_directory(args.name)}/run.json")["supervisor"]
            ask(args.name, "down")
            deadline = time.monotonic() + 10
            while (labsys.is_running(record["pid"], record["started"])
                   and time.monotonic() < deadline):
                time.sleep(0.005)
        elif not args.keep and not os.path.isdir(run_directory(args.name)):
            # Kept by an earlier `down --keep`: remove its files now.
            state = os.path.realpath(f"{args.dir or os.environ.get('LAB_DIR', STATE)}/{args.name}")
            if load_json(f"{state}/lab.json"):
                os.makedirs(run_directory(args.name))
                os.symlink(state, f"{run_directory(args.name)}/state")
        clean_up(args.name, args.keep)
        with contextlib.suppress(OSError):
            os.rmdir(RUN)


# --- looking -----------------------------------------------------------------------------------

def cluster_view(name, node):
    """(DC name or None, quorum, set of online nodes) as one node sees it."""
    try:
        result = in_node(name, node, ["crm_mon", "-1", "--output-as=xml"])
        root = ElementTree.fromstring(result.stdout)
    except (LabError, ElementTree.ParseError, subprocess.TimeoutExpired, OSError):
        return None, False, set()
    current = root.find("summary/current_dc")
    if current is None or current.get("present") != "true":
        return None, False, set()
    online = {entry.get("name") for entry in root.iterfind("nodes/node")
              if entry.get("online") == "true" and entry.get("pending") == "false"}
    return current.get("name"), current.get("with_quorum") == "true", online


def wait_for_cluster(name, expected, timeout):
    """Wait until the expected nodes (default: all that are on) form one quorate cluster."""
    deadline = time.monotonic() + timeout
    view = None
    while time.monotonic() < deadline:
        nodes = [node["name"] for node in ask(name, "status")["nodes"]
                 if node["power"] != "off" and not node["frozen"]]
        wanted = set(expected or nodes)
        views = []
        for node in sorted(wanted):
            view = cluster_view(name, node)
            if not view[0] or not view[1] or view[2] != wanted:
                break
            views.append(view)
        if len(views) == len(wanted) and len({view[0] for view in views}) == 1:
            return views[0][0]
        time.sleep(0.1)
    raise LabError(f"no quorate cluster after {timeout} s; last view (DC, quorum, online): {view}")


def ssh_problem(name, node):
    """Why root cannot log in to a node, or None. The node calls itself, so partitions do not matter."""
    try:
        result = in_node(name, node, ["ssh", "-o", "BatchMode=yes", node, "true"])
    except (LabError, subprocess.TimeoutExpired, OSError) as error:
        return str(error)
    return (result.stderr.strip() or f"exit status {result.returncode}") if result.returncode else None


def wait_for_ssh(name, expected, timeout):
    """Wait until root can log in to the expected nodes (default: all that are on or rebooting)."""
    deadline = time.monotonic() + timeout
    nodes = [node_status(name, node)["name"] for node in expected or ()] or [
        node["name"] for node in ask(name, "status")["nodes"]
        if node["power"] != "off" and not node["frozen"]]
    for node in nodes:
        while problem := ssh_problem(name, node):
            if time.monotonic() > deadline:
                raise LabError(f"timed out after {timeout:g} s waiting for ssh on {node}: {problem}")
            time.sleep(0.2)


def cmd_wait(args):
    if args.ssh:
        wait_for_ssh(args.name, args.nodes.split(",") if args.nodes else None, args.timeout)
        return
    dc = wait_for_cluster(args.name, args.nodes.split(",") if args.nodes else None, args.timeout)
    print(f"DC {dc}")


def memory_of(pids):
    """Proportional set size of some processes in KiB."""
    total = 0
    for pid in pids:
        with contextlib.suppress(OSError), open(f"/proc/{pid}/smaps_rollup",
                                                encoding="ascii") as f:
            total += next(int(line.split()[1]) for line in f if line.startswith("Pss:"))
    return total


def cmd_status(args):
    if not os.path.isdir(RUN) or not supervisor_runs(args.name):
        if args.json:
            print("null")
        else:
            print(f"lab {args.name} is not up")
        sys.exit(3)
    status = ask(args.name, "status")
    for node in status["nodes"]:
        node["memory_kib"] = memory_of(labsys.Cgroup(args.name, node["name"]).pids())
    if args.json:
        print(json.dumps(status, indent=1))
        return
    print(f"lab {status['name']}  state {status['state']}  supervisor {status['pid']}")
    for node in status["nodes"]:
        power = "frozen" if node["frozen"] else node["power"]
        addresses = " ".join(f"{net}={address}" for net, address in node["addresses"].items())
        disks = " ".join(disk["path"] for disk in node["disks"])
        links = " ".join(f"{net}:{settings}" for net, settings in node["links"].items())
        print(f"  {node['name']:10} {power:7} pid {node['pid'] or '-':<7} {addresses}  "
              f"{node['memory_kib'] // 1024:4} MiB  {disks} {links}".rstrip())
    for network, source, target in status["cuts"]:
        print(f"  cut on {network}: {source} -> {target}")
    if args.brief:
        return
    for node in status["nodes"]:
        if node["power"] == "on" and not node["frozen"]:
            dc, quorum, online = cluster_view(args.name, node["name"])
            print(f"  seen by {node['name']}: DC {dc or 'none'}, "
                  f"{'quorum' if quorum else 'no quorum'}, "
                  f"online {','.join(sorted(online)) or '-'}")


def cmd_list(_args):
    for name in sorted(os.listdir(RUN)) if os.path.isdir(RUN) else []:
        state = "up" if supervisor_runs(name) else "dead"
        print(f"{name} {state} {os.path.realpath(f'{RUN}/{name}/state')}")


def cmd_events(args):
    with open(f"{run_directory(args.name)}/state/events.log", encoding="utf-8") as f:
        sys.stdout.write(f.read())


def cmd_logs(args: argparse.Namespace) -> None:
    state = Path(run_directory(args.name), "state")
    logs = [state / "events.log", *state.glob("nodes/*/root/var/log/syslog")]
    lines = [line for log in logs for line in log.read_text(encoding="utf-8", errors="replace").splitlines()]
    # Every line starts with its time.
    print(*sorted(lines, key=lambda line: line.partition(" ")[0])[-args.lines:], sep="\n")


# --- power, network, fencing --------------------------------------------------------------------

def cmd_nodes_op(args):
    ask(args.name, args.op, nodes=args.nodes)


def cmd_stop(args):
    ask(args.name, "stop", node=args.node)


def cmd_cluster(args):
    if ask(args.name, "status")["init"] == "systemd":
        result = in_node(args.name, args.node, ["systemctl", args.action, "corosync", "pacemaker"],
                         timeout=600)
        if result.returncode:
            raise LabError(result.stderr.strip())
        return
    ask(args.name, "cluster", node=args.node, start=args.action == "start")


def cmd_partition(args):
    groups = [[node for node in part.replace(",", " ").split() if node]
              for part in re.split(r"[|/]", "|".join(args.groups))]
    groups = [group for group in groups if group]
    if not groups:
        raise LabError("no nodes given")
    ask(args.name, "partition", groups=groups, network=args.net, one_way=args.one_way)


def cmd_heal(args):
    ask(args.name, "heal", network=args.net)


def cmd_link(args):
    settings = {}
    for key in ("rate", "delay", "loss"):
        if getattr(args, key) is not None:
            settings[key] = getattr(args, key)
    if args.down or args.up:
        settings["down"] = args.down
    if not settings and not args.reset:
        raise LabError("nothing to change: give --rate, --delay, --loss, --down, --up or --reset")
    ask(args.name, "link", nodes=args.nodes, network=args.net, settings=settings,
        reset=args.reset)


def cmd_fencing(args):
    ask(args.name, "fencing", nodes=args.nodes, mode=args.mode, delay=args.delay)


def build_parser():
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--name", default=os.environ.get("LAB_NAME", "lab"),
                        help="name of the lab (default: $LAB_NAME or lab)")
    parser = argparse.ArgumentParser(prog="lab", description=__doc__)
    commands = parser.add_subparsers(dest="subcommand", required=True, metavar="COMMAND")

    def add(name, function, text, **defaults):
        sub = commands.add_parser(name, help=text, description=text, parents=[common])
        sub.set_defaults(function=function, **defaults)
        return sub

    sub = add("up", cmd_up, "create and start a lab, or switch its nodes on again")
    sub.add_argument("-n", "--nodes", type=int, default=3)
    sub.add_argument("--names", help="node names, comma separated (default: alice,bob,...)")
    sub.add_argument("--dir", help=f"directory for the lab's files (default: $LAB_DIR or {STATE})")
    sub.add_argument("--disks", type=int, default=1, help="disks per node (default: 1)")
    sub.add_argument("--disk-size", default="256M", help="of each, sparse (default: 256M)")
    sub.add_argument("--disk-kind", choices=("loop", "file"), default="loop",
                     help="loop: /dev/vdb...; file: /srv/disks/disk0.img...")
    sub.add_argument("--bind", action="append", default=[], metavar="SRC[:DST][:ro]",
                     help="share a path of this machine with every node")
    sub.add_argument("--root", default=os.environ.get("LAB_ROOT") or "/", metavar="DIR",
                     help="system that the nodes boot, with Pacemaker (default: $LAB_ROOT or this machine's)")
    sub.add_argument("--pacemaker", default=os.environ.get("LAB_PACEMAKER"), metavar="RELEASE",
                     help="fail unless the nodes have this release, such as 3 or 2.1 (default: $LAB_PACEMAKER)")
    sub.add_argument("--token", type=int, default=1000, help="corosync token timeout in ms")
    sub.add_argument("--boot-delay", type=float, default=3.0, metavar="SECONDS",
                     help="time from a reboot or fence power-on to the boot (default: 3)")
    sub.add_argument("--rings", type=int, choices=(1, 2), default=1,
                     help="networks corosync uses (default: 1, the ring network only)")
    sub.add_argument("--ring", default="10.43.70", help="first three numbers of the ring network")
    sub.add_argument("--repl", default="10.43.71", help="the same for the replication network")
    sub.add_argument("--stonith", action="store_true", help="start with a fence_lab resource")
    sub.add_argument("--property", action="append", default=[], metavar="NAME=VALUE",
                     help="cluster property to start with")
    sub.add_argument("--init", choices=("lab", "systemd"), default="lab",
                     help="first process of each node (default: lab, a small one of our own)")
    sub.add_argument("--no-cluster", action="store_true", help="do not start corosync, pacemaker")
    sub.add_argument("--servers", action="store_true",
                     help="plain servers with systemd and ssh, and no cluster configuration")
    sub.add_argument("--stage", metavar="DIR",
                     help="install the result of `make install DESTDIR=DIR PREFIX=/usr` in every node")
    sub.add_argument("--no-wait", action="store_true", help="do not wait for quorum and a DC, or for ssh")
    sub.add_argument("--timeout", type=float, default=60)

    sub = add("stage", cmd_stage, "install a new build in a lab that was created with --stage")
    sub.add_argument("directory", nargs="?", metavar="DIR", help="default: the directory given to `up`")

    sub = add("down", cmd_down, "remove a lab and everything it made")
    sub.add_argument("--keep", action="store_true", help="keep the nodes' files for the next up")
    sub.add_argument("--dir", help="where kept files are, when the lab is already down")

    sub = add("exec", cmd_exec, "run a command in a node (or in @switch, the network switch)")
    sub.add_argument("-e", "--env", action="append", default=[], metavar="NAME=VALUE")
    sub.add_argument("node")
    sub.add_argument("command", nargs=argparse.REMAINDER, metavar="-- COMMAND")

    sub = add("status", cmd_status, "show nodes, cuts and each node's view of the cluster")
    sub.add_argument("--json", action="store_true")
    sub.add_argument("--brief", action="store_true", help="do not ask the nodes")
    add("list", cmd_list, "list the labs on this machine")
    add("events", cmd_events, "show the power and network events of a lab")
    sub = add("logs", cmd_logs, "show the events and the syslog files of all nodes, merged by time")
    sub.add_argument("--lines", type=int, default=400, help="show only this many of the last lines")
    sub = add("wait", cmd_wait, "wait for one quorate cluster of all (or the given) nodes")
    sub.add_argument("nodes", nargs="?", help="comma separated; default: all that are on")
    sub.add_argument("--ssh", action="store_true", help="wait for ssh instead (up --servers)")
    sub.add_argument("--timeout", type=float, default=60)

    for op, text in (("kill", "cut the power of nodes"), ("start", "switch nodes on"),
                     ("freeze", "stop all processes of nodes"), ("thaw", "let them run again")):
        sub = add(op, cmd_nodes_op, text, op=op)
        sub.add_argument("nodes", nargs="+", metavar="NODE")
    sub = add("stop", cmd_stop, "shut a node down cleanly and power it off")
    sub.add_argument("node")
    sub = add("cluster", cmd_cluster, "start or stop the cluster stack of a running node")
    sub.add_argument("action", choices=("start", "stop"))
    sub.add_argument("node")

    sub = add("partition", cmd_partition, "cut the network between groups: A,B '|' C")
    sub.add_argument("groups", nargs="+", metavar="GROUP",
                     help="comma separated nodes; groups are separated by spaces, '|' or /")
    sub.add_argument("--net", choices=("ring", "repl", "all"), default="all")
    sub.add_argument("--one-way", action="store_true", help="drop only from the earlier group "
                     "to the later one")
    sub = add("heal", cmd_heal, "undo partitions")
    sub.add_argument("--net", choices=("ring", "repl", "all"), default="all")
    sub = add("link", cmd_link, "set the properties of nodes' cables")
    sub.add_argument("nodes", nargs="*", metavar="NODE", help="default: all nodes")
    sub.add_argument("--net", choices=("ring", "repl", "all"), default="all")
    sub.add_argument("--rate", help="bandwidth each way, e.g. 100mbit")
    sub.add_argument("--delay", type=float, metavar="MS", help="extra delay each way")
    sub.add_argument("--loss", type=float, metavar="PERCENT", help="loss each way")
    group = sub.add_mutually_exclusive_group()
    group.add_argument("--down", action="store_true", help="unplug the cable (carrier loss)")
    group.add_argument("--up", action="store_true", help="plug it in again")
    sub.add_argument("--reset", action="store_true", help="forget all earlier settings first")

    sub = add("fencing", cmd_fencing, "how the fence device treats requests against nodes")
    sub.add_argument("mode", choices=("ok", "fail", "hang"))
    sub.add_argument("nodes", nargs="*", metavar="NODE", help="default: all nodes")
    sub.add_argument("--delay", type=float, default=0.0, metavar="SECONDS")
    return parser


def main():
    args = build_parser().parse_args()
    try:
        args.function(args)
    except (LabError, OSError) as error:
        print(f"lab: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
