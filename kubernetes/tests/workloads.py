"""StatefulSets and claims under real Kubernetes, through upgrades, power cuts and partitions."""

import statistics
import time
from typing import NamedTuple

import cluster
from cluster import items, kubectl
from packaged import NODES, Failure, lab, on, passed, wait
from servers import POOL, SHARED, get, until, volumes

FAULTS = ("power cut", "partition")
# Kubernetes alone needs more than five minutes.
FAILOVER_TIMEOUT = 60


class Report(NamedTuple):
    node: str
    event: str
    blocks: int
    time: float


class Writer:
    """The one pod of a StatefulSet, as the witness sees it."""

    def __init__(self, name: str) -> None:
        self.pod = f"{name}-0"

    def reports(self) -> list[Report]:
        lines = map(str.split, (SHARED / "reports").read_text().split("\n")[:-1])
        found = [Report(node, event, int(blocks), float(at)) for pod, node, event, blocks, at in lines if pod == self.pod]
        found.sort(key=lambda report: report.time)
        # A writer continues after the blocks that it has verified. Only its flush counts, because a failed mount still has a cache.
        flushed, has_verified = Report("", "flushed", 0, 0), set()
        for report in found:
            if report.event == "verified":
                has_verified.add(report.node)
            else:
                assert report.blocks > flushed.blocks, ("a flushed block is lost", flushed, report)
                assert report.node == flushed.node or report.node in has_verified, ("two nodes write", flushed, report)
                flushed, has_verified = report, set()
        return found

    def starts(self) -> int:
        return sum(report.event == "verified" for report in self.reports())

    def next_write(self, not_on: str = "", seconds: float = 180) -> Report:
        now = time.time()
        return until(f"{self.pod} to write", lambda: [report for report in self.reports() if report.time > now
                                                      and report.event == "flushed" and report.node != not_on], seconds)[0]


def demo() -> None:
    cluster.start()
    cluster.install()
    writer = start_writer()
    for fault in FAULTS:
        fail_over(writer, fault)
    delete_all()


def test() -> None:
    cluster.start()
    cluster.install()
    writer = start_writer()
    bad_values()
    for check in (upgrade, only_tiebreaker, failed_mounts, one_link, reinstalled_node, shutdown, failovers):
        check(writer)
    delete_all()
    other_volumes()
    many_claims()
    removed_node()
    own_installation()


def start_writer() -> Writer:
    cluster.create(cluster.stateful_set("db"))
    writer = Writer("db")
    passed(f"the StatefulSet has its volume, and writes on {writer.next_write().node}")
    return writer


def wait_redundant() -> None:
    cluster.wait_ready()
    until("redundant volumes", lambda: all(volume["state"] == "ok" for volume in get("status")["volumes"]))


def fail_over(writer: Writer, fault: str) -> float:
    old, began = writer.next_write().node, time.time()
    lab("kill" if fault == "power cut" else "partition", old)
    new = writer.next_write(old, FAILOVER_TIMEOUT)
    passed(f"{fault} of {old}: the pod writes on {new.node} after {new.time - began:.1f} s, and has all {new.blocks - 1} blocks")
    lab(*(("start", old) if fault == "power cut" else ("heal",)))
    wait(old, "systemctl is-active kubelet && ! grep ^/dev/drbd /proc/mounts", 180)
    wait_redundant()
    return new.time - began


def failovers(writer: Writer) -> None:
    seconds = [fail_over(writer, fault) for fault in FAULTS * 10]
    passed(f"{len(seconds)} failovers: {min(seconds):.1f} to {max(seconds):.1f} s, median {statistics.median(seconds):.1f} s")


def shutdown(writer: Writer) -> None:
    old = writer.next_write().node
    # As with the cgroupfs driver, no unit stops the lab's containers.
    on(old, "systemd-run --on-active=1 systemctl poweroff")
    writer.next_write(old, 2 * FAILOVER_TIMEOUT)
    lab("kill", old)
    lab("start", old)
    wait_redundant()
    passed("a pod moves if its node shuts down without a drain")


def upgrade(writer: Writer) -> None:
    starts, old = writer.starts(), {pod["metadata"]["uid"] for pod in items("pods -n kube-system")}
    cluster.helm("upgrade", "--set image=localhost/palisade-csi:next")
    until("new pods of the driver", lambda: old.isdisjoint(pod["metadata"]["uid"] for pod in items("pods -n kube-system")))
    kubectl("rollout status -n kube-system daemonset/palisade-node")
    on("alice", "palisade upgrade")
    for node in NODES:
        for unit in ("palisade-manager", "'palisaded@*'"):
            wait(node, f"grep -qF .next-release /proc/$(systemctl show --value -p MainPID {unit})/exe")
    writer.next_write()
    assert writer.starts() == starts
    passed("an upgrade to another image replaces all drivers, managers and engines, and the application has no error")


def failed_mounts(writer: Writer) -> None:
    for fault in ("xfs_io -x -c shutdown /var/lib/kubelet/plugins/kubernetes.io/csi/palisade.csi/*/globalmount",
                  "systemctl kill -s KILL 'palisaded@*'"):
        starts = writer.starts()
        on(writer.next_write().node, fault)
        until("a new start", lambda starts=starts: writer.starts() > starts, 90)
        writer.next_write(seconds=90)
        wait_redundant()
    passed("a pod is replaced after its file system has shut down, and after its engine and guard were killed")


def one_link(writer: Writer) -> None:
    for other in sorted(set(NODES) - {node := writer.next_write().node}):
        starts, blocks = writer.starts(), writer.next_write().blocks
        lab("partition", node, "|", other)
        until("60 more blocks", lambda blocks=blocks: writer.next_write().blocks > blocks + 60)
        lab("heal")
        wait_redundant()
        assert writer.starts() == starts
    passed("a pod stays if its node loses one link, and keeps quorum")


def replicas() -> list[str]:
    return [node for node in NODES if on(node, f"ls {POOL}/k8s.*", check=False).stdout]


def only_tiebreaker(writer: Writer) -> None:
    old = writer.next_write().node
    for node in replicas():
        on(node, "pkill -STOP -x palisade-csi")
    # A pod on the tiebreaker would leave no driver.
    assert old in replicas()
    lab("partition", old)
    until("the eviction", lambda: all(pod["spec"].get("nodeName") != old for pod in items("pods")), FAILOVER_TIMEOUT)
    for node in replicas():
        on(node, "pkill -CONT -x palisade-csi")
    writer.next_write(old)
    lab("heal")
    wait_redundant()
    passed("the tiebreaker evicts a pod while the replicas' drivers hang")


def other_volumes() -> None:
    cluster.create(cluster.storage_class("xfs", {"csi.storage.k8s.io/fstype": "xfs", "replicas": "3"}))
    kubectl("cordon alice charlie")
    cluster.create(cluster.stateful_set("moves", "xfs"), cluster.stateful_set("stays", volumes=[{"name": "host", "hostPath": {"path": "/srv"}}]))
    moves, stays = Writer("moves"), Writer("stays")
    assert moves.next_write().node == stays.next_write().node == "bob"
    kubectl("uncordon alice charlie")
    kubectl("""patch pvc data-moves-0 -p '{"spec": {"resources": {"requests": {"storage": "500Mi"}}}}'""")
    kubectl("wait pvc/data-moves-0 --for jsonpath={.status.capacity.storage}=500Mi --timeout 3m")
    assert int(kubectl("exec moves-0 -- /busybox df -Pm /data").split()[-5]) > 400 and moves.starts() == 1
    passed("a claim grows while it is in use")
    lab("partition", "bob")
    moves.next_write("bob", FAILOVER_TIMEOUT)
    lab("heal")
    assert stays.next_write().node == "bob" and stays.starts() == 1
    passed("a pod with another kind of volume is left alone, and continues without an error after the partition")
    wait_redundant()
    delete_all()


def many_claims(count: int = 100) -> None:
    began = time.monotonic()
    cluster.create(cluster.storage_class("immediate", {}), *(cluster.claim(f"c{number}", "immediate", "16Mi") for number in range(count)))
    kubectl("wait pvc --all --for jsonpath={.status.phase}=Bound --timeout 30m")
    assert len(volumes()) == count
    passed(f"{count} claims are bound in {time.monotonic() - began:.0f} s")
    delete_all()


def restart_driver(node: str) -> None:
    kubectl(f"delete pods -n kube-system --field-selector spec.nodeName={node}")
    kubectl("rollout status -n kube-system daemonset/palisade-node --timeout 3m")


def reinstalled_node(writer: Writer) -> None:
    node = min(set(replicas()) - {writer.next_write().node})
    on(node, "systemctl stop palisade-manager 'palisaded@*' && xargs rm </usr/local/lib/palisade/installed-files")
    on(node, f"rm -r /var/lib/palisade /var/lib/drbd/* /etc/drbd.d/*.res {POOL}/k8s.* && echo '# edited' >>/etc/palisade/pools.toml")
    on(node, f"sed -i.good s,{POOL},/dev/null/pool, /etc/palisade/pools.toml")
    restart_driver(node)
    until("a failed attempt", lambda: any(job["state"] == "failed" and "node replace" in job["command"] for job in get("jobs")))
    on(node, "grep edited /etc/palisade/pools.toml")
    on(node, "mv /etc/palisade/pools.toml.good /etc/palisade/pools.toml")
    until("its new replica", lambda: node in replicas())
    wait_redundant()
    passed("a reinstalled node joins again, keeps its pools, and gets its replica back once they work")


def own_installation() -> None:
    on("bob", "cd /usr/local/sbin && (cat palisade; echo mine) >/tmp/palisade && install /tmp/palisade .")
    restart_driver("bob")
    on("bob", "cmp /tmp/palisade /usr/local/sbin/palisade && ! ls /usr/local/lib/palisade/installed-files")
    passed("programs that the administrator has installed are kept")


def removed_node() -> None:
    def is_labelled() -> bool:
        return "bob" in kubectl("get nodes -l palisade.csi/member")

    # A setup that is still running would join again.
    kubectl("rollout status -n kube-system daemonset/palisade-node")
    on("alice", "palisade node remove bob")
    until("bob to lose its label", lambda: not is_labelled())
    restart_driver("bob")
    until("bob to join again", lambda: len(get("group")["members"]) == len(NODES) and is_labelled())
    passed("a removed node gets no pods with a volume, and joins again with a new pod of the driver")


def bad_values() -> None:
    for value, cause in (("prefix=other", "must stay"), ("hosts.pool=/srv", "must stay"), ("eviction.enable=false", "schema"),
                         ("eviction.afterSeconds=2s", "schema"), ("storageClass.parameters.replica=3", "schema")):
        try:
            cluster.helm("upgrade", f"--set {value}")
        except Failure as error:
            assert cause in str(error), error
        else:
            raise Failure(f"{value} was accepted")
    passed("invalid values, and changes that would not work, are refused")


def delete_all() -> None:
    kubectl("delete statefulsets,pvc --all --timeout 5m")
    until("the volumes to be deleted", lambda: not volumes() and not items("pv"), 1800)
