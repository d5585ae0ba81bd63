//! Faults of the network that a connection survives for a while, or whose cause its state does not tell.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use palisade_conf::HostView;
use palisade_conf::view::PathView;
use palisade_control::{ConnectionState, ResourceStatus};
use palisade_node::tool;
use palisade_os::clock::unix_seconds;
use palisade_os::parallel::parallel_map;

use crate::problem::{Level, Problem, problem};

/// So many failures within [`palisade_control::PeerHistory::RECENT_SECONDS`] are no coincidence.
const FLAPS: usize = 3;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A firewall rule covers a range of ports, so this many show it.
const PROBES_MAX: usize = 64;

/// The programs that may listen on a replication port.
const OWNERS: [&str; 2] = ["palisaded", "palisade-tiebre"];

/// A path to a peer that is a plain IP address, and not a proxy.
struct Path<'v> {
    resource: &'v str,
    peer: &'v str,
    own: SocketAddr,
    remote: SocketAddr,
    is_connected: bool,
}

fn paths<'v>(views: &'v [HostView], running: &[&ResourceStatus]) -> Vec<Path<'v>> {
    let mut found = Vec::new();
    for view in views {
        let state = running.iter().find(|state| state.name == view.resource);
        for peer in &view.peers {
            let connection = state.and_then(|state| state.connection(peer.node_id.try_into().ok()?));
            let is_connected =
                connection.is_some_and(|one| one.connection_state == ConnectionState::Connected);
            let of = |path: &PathView| {
                let [own, remote] = [&path.own, &path.peer]
                    .map(|end| Some(SocketAddr::new(end.host.parse().ok()?, end.port)));
                let path_of = |(own, remote)| Path {
                    resource: &view.resource,
                    peer: peer.host_name(),
                    own,
                    remote,
                    is_connected,
                };
                own.zip(remote).filter(|_| path.own_proxy.is_none()).map(path_of)
            };
            found.extend(peer.paths.iter().filter_map(of));
        }
    }
    found
}

pub fn flapping(running: &[&ResourceStatus]) -> Vec<Problem> {
    let peers = running.iter().flat_map(|state| state.connections.iter().map(move |peer| (state, peer)));
    let of = |(state, peer): (&&ResourceStatus, &palisade_control::ConnectionStatus)| {
        let count = state.history.as_ref()?.peers.get(&peer.peer_node_id)?.recent_failures(unix_seconds());
        let (name, who) = (&state.name, &peer.name);
        let text = format!(
            "The connection to {who} keeps breaking: {count} times in the last 10 minutes. The usual causes are packet loss, \
             an MTU mismatch, restarts of its engine, or a node that is too busy to answer within 'ping-timeout'."
        );
        let remedy = vec![
            "ip -s link   # shows errors and dropped packets".to_owned(),
            format!(
                "palisade volume set {name} ping-timeout=50   # only if the network or the node is merely slow"
            ),
        ];
        (count >= FLAPS).then(|| {
            problem(
                Level::Weak,
                &format!("{name}:{who}"),
                &format!("link to {who} is flapping; see 'palisade doctor'"),
                text,
                remedy,
            )
        })
    };
    peers.filter_map(of).collect()
}

/// Replication ports of this node on which another program listens. Only root sees the programs of other users.
pub fn ports_in_use(views: &[HostView], running: &[&ResourceStatus]) -> Vec<Problem> {
    let listeners = tool::run("ss", &["--no-header", "--listening", "--tcp", "--numeric", "--processes"])
        .unwrap_or_default();
    let ports: BTreeMap<SocketAddr, &str> =
        paths(views, running).into_iter().map(|path| (path.own, path.resource)).collect();
    let of = |line: &str| {
        let (host, port) = line.split_whitespace().nth(3)?.rsplit_once(':')?;
        let (ip, port) = (host.trim_matches(['[', ']']).parse::<IpAddr>().ok(), port.parse::<u16>().ok()?);
        let (at, name) = ports
            .iter()
            .find(|(at, _)| at.port() == port && ip.is_none_or(|ip| ip.is_unspecified() || ip == at.ip()))?;
        let (program, rest) = line
            .split_once("((\"")?
            .1
            .split_once("\",pid=")
            .filter(|(program, _)| !OWNERS.contains(program))?;
        let pid = rest.split(',').next()?;
        let text = format!(
            "{program} (PID {pid}) listens on the replication port {at}, so the peers cannot connect to this node."
        );
        let remedy = vec![format!(
            "systemctl status {pid}   # shows what it belongs to; stop it, or give it another port"
        )];
        Some(problem(Level::Bad, name, "port in use", text, remedy))
    };
    listeners.lines().filter_map(of).collect()
}

/// Peers that are connected only because they could connect to this node.
pub fn one_way_firewalls(views: &[HostView], running: &[&ResourceStatus]) -> Vec<Problem> {
    let connected = paths(views, running).into_iter().filter(|path| path.is_connected).take(PROBES_MAX);
    let of = |Path { resource, peer, remote, .. }: Path<'_>| {
        // A connected peer need not listen, and then refuses.
        let error = TcpStream::connect_timeout(&remote, PROBE_TIMEOUT)
            .err()
            .filter(|e| e.kind() != ErrorKind::ConnectionRefused)?;
        let text = format!(
            "{peer} is connected, but this node cannot connect to {remote} ({error}): a firewall blocks one direction. \
             Reconnecting takes longer, and fails if the other direction is blocked too."
        );
        Some(problem(
            Level::Weak,
            &format!("{resource}:{peer}"),
            "one-way firewall",
            text,
            open_port(peer, remote.port()),
        ))
    };
    parallel_map(connected.collect(), of).into_iter().flatten().collect()
}

/// The commands that open a TCP port in the firewall of a peer.
pub fn open_port(peer: &str, port: u16) -> Vec<String> {
    vec![
        format!("{peer}# firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload"),
        format!("{peer}# ufw allow {port}/tcp   # if you use ufw"),
    ]
}

/// Peers that answer a small ping, and not one as large as this node's interface allows.
pub fn mtu_mismatches(views: &[HostView], running: &[&ResourceStatus]) -> Vec<Problem> {
    let routes: BTreeMap<_, _> = paths(views, running)
        .into_iter()
        .map(|path| ((path.own.ip(), path.remote.ip()), path.peer))
        .collect();
    let of = |((own, remote), peer): ((IpAddr, IpAddr), &str)| {
        let (interface, mtu) = interface(remote)?;
        let headers = if remote.is_ipv4() { 28 } else { 48 };
        let ping = |bytes: usize| {
            let (size, own, remote) = (bytes.to_string(), own.to_string(), remote.to_string());
            // With `want`, a router that reports a smaller MTU is obeyed, as TCP would.
            tool::run("ping", &["-nq", "-c1", "-i0.2", "-w1", "-Mwant", "-s", &size, "-I", &own, &remote])
                .is_ok()
        };
        let large = mtu.checked_sub(headers)?;
        if ping(large) || !ping(0) || ping(large) {
            return None;
        }
        let text = format!(
            "Large packets do not reach {peer} at {remote}: {interface} has an MTU of {mtu}, but the peer or a switch on the \
             way allows less. Connections may stall or break as soon as they carry data."
        );
        let remedy = vec![format!(
            "ip link set {interface} mtu 1500   # or set {mtu} on every switch and node; then make it permanent"
        )];
        Some(problem(Level::Bad, peer, "MTU mismatch", text, remedy))
    };
    parallel_map(routes.into_iter().filter(|((_, remote), _)| !remote.is_loopback()).collect(), of)
        .into_iter()
        .flatten()
        .collect()
}

/// The interfaces that lead to the peers, each with its MTU.
pub fn interfaces(views: &[HostView]) -> BTreeMap<String, usize> {
    let peers: BTreeSet<IpAddr> = paths(views, &[]).iter().map(|path| path.remote.ip()).collect();
    peers.into_iter().filter_map(interface).collect()
}

/// The interface that leads to an address, and its MTU.
fn interface(remote: IpAddr) -> Option<(String, usize)> {
    let field = |args: &[&str], name: &str| {
        let printed = tool::run("ip", &[&["-json"], args].concat()).ok()?;
        serde_json::from_str::<serde_json::Value>(&printed).ok()?.get(0)?.get(name).cloned()
    };
    let name = field(&["route", "get", &remote.to_string()], "dev")?
        .as_str()
        .filter(|name| *name != "lo")?
        .to_owned();
    let mtu = field(&["link", "show", "dev", &name], "mtu")?.as_u64()?.try_into().ok()?;
    Some((name, mtu))
}
