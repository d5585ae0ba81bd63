"""What the nodes report through `drbdsetup status`, and whether that is a healthy cluster."""

import json
from dataclasses import dataclass

from cluster import RESOURCE, Cluster


@dataclass(frozen=True)
class Peer:
    connection: str
    replication: str
    disk: str
    out_of_sync: int


@dataclass(frozen=True)
class Status:
    disk: str
    size: int
    quorum: bool
    suspended: bool
    peers: dict[str, Peer]


def query(cluster: Cluster, node: str) -> Status | None:
    """Return None if the resource is not up, or not completely."""
    _, output = cluster.run(node, "palisade", "drbdsetup", "status", "--json", RESOURCE, timeout=30)
    try:
        resource = json.loads(output)[0]
        device = resource["devices"][0]
        peers = {}
        for connection in resource["connections"]:
            volume = connection["peer_devices"][0]
            peers[connection["name"]] = Peer(connection["connection-state"], volume["replication-state"],
                                             volume["peer-disk-state"], volume["out-of-sync"])
    except (ValueError, IndexError):
        return None
    return Status(device["disk-state"], device["size"] * 1024, device["quorum"], resource["suspended"], peers)


def problems(cluster: Cluster) -> list[str]:
    """Return what keeps the cluster from being connected, UpToDate and quorate."""
    replicas = cluster.layout.replicas
    found = []
    for node in cluster.layout.engines:
        if not (status := query(cluster, node)):
            found.append(f"{node}:down")
            continue
        if node in replicas and status.disk != "UpToDate":
            found.append(f"{node}:{status.disk}")
        if not status.quorum:
            found.append(f"{node}:no-quorum")
        if status.suspended:
            found.append(f"{node}:suspended")
        for name in cluster.layout.peers(node):
            if problem := _peer_problem(status.peers.get(name), node in replicas, name in replicas):
                found.append(f"{node}>{name}:{problem}")
    return found


def describe(cluster: Cluster) -> str:
    """The status and the advice of each node, for the report of a failure."""
    parts = []
    for node in cluster.layout.nodes:
        script = (f"palisade drbdadm status {RESOURCE}; palisade explain {RESOURCE}" if node in cluster.layout.engines
                  else "palisade-tiebreaker status")
        parts.append(f"--- {node}\n{cluster.run(node, 'sh', '-c', script, timeout=30)[1]}")
    return "\n".join(parts)


def _peer_problem(peer: Peer | None, is_replica: bool, peer_is_replica: bool) -> str | None:
    if peer is None:
        return "unconfigured"
    if peer.connection != "Connected":
        return peer.connection
    # A verify yields to the clients' I/O and can take minutes, with the cluster fully usable.
    if peer.replication not in ("Established", "VerifyS", "VerifyT"):
        return f"{peer.replication}({peer.out_of_sync}K)"
    if peer_is_replica and peer.disk != "UpToDate":
        return f"peer-{peer.disk}"
    if peer_is_replica and is_replica and peer.out_of_sync:
        return f"out-of-sync({peer.out_of_sync}K)"
    return None
