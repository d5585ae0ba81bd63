//! What `create` and `add` share: the checks of a node, and the steps that bring it into a cluster.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use palisade_node::cib::{self, OLDEST};
use palisade_node::cluster::corosync::Conf;
use palisade_node::cluster::{self as local, Facts};
use palisade_node::message::{COMPATIBLE_VERSION, Task};
use palisade_os::clock::unix_millis;
use palisade_pacemaker::cib::Cib;
use palisade_remote::nodes::Nodes;
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice};
use palisade_volume::config::network::Network;

use super::on;
use crate::volume::placement;

/// Pacemaker's default `dc-deadtime` is part of it.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// Corosync's limit.
pub const LINKS_MAX: usize = 8;

/// A node that has answered.
pub struct Server {
    pub name: String,
    pub facts: Facts,
    /// Its cluster, unless it has none or a placeholder.
    pub conf: Option<Conf>,
    pub cib: Option<Cib>,
}

/// Asks the nodes, and adds to `reasons` what keeps each from being in any cluster.
pub fn inspect(nodes: &Nodes, reasons: &mut Errors) -> Vec<Server> {
    let asked = unix_millis();
    let answers = nodes.survey::<Facts>(&Task::Cluster(local::Task::Inspect), reasons);
    let asked = asked..unix_millis();
    let server = |(name, facts): (String, Facts)| {
        reasons.ok(placement::node_errors(&name, &facts.node, COMPATIBLE_VERSION, asked.clone()).check());
        if !facts.missing_packages.is_empty() {
            reasons.push(anyhow!("{name}: missing packages: {}", facts.missing_packages.join(" ")));
        }
        if !facts.has_systemd {
            reasons.push(anyhow!("{name}: systemd is not running"));
        }
        if let Some((major, minor)) = facts.pacemaker.filter(|version| *version < OLDEST) {
            reasons.push(anyhow!(
                "{name}: Pacemaker {major}.{minor} is too old; install {}.{} or later",
                OLDEST.0,
                OLDEST.1
            ));
        }
        let conf =
            facts.conf.as_deref().map(|text| Conf::parse(text).map_err(|why| why.context(name.clone())));
        let conf = reasons.ok(conf.transpose())?.filter(|conf| !conf.is_placeholder());
        let cib = facts.cib.as_deref().and_then(|text| Cib::parse(text).ok());
        let resources: Vec<&str> = cib.iter().flat_map(cib::primitives).filter_map(|one| one.id()).collect();
        if conf.is_none() && !resources.is_empty() {
            reasons.push(anyhow!(
                "{name}: its own Pacemaker has resources ({}); delete them first",
                listed(resources)
            ));
        }
        Some(Server { name, facts, conf, cib })
    };
    answers.into_iter().filter_map(server).collect()
}

/// The newest configuration that the members have stored.
pub fn newest_cib(servers: &[Server]) -> Option<&Cib> {
    let members = servers.iter().filter(|server| server.conf.is_some());
    members.filter_map(|server| server.cib.as_ref()).max_by_key(|cib| cib.version())
}

/// The addresses of each server, by link: one in each network, or the one that ssh uses.
pub fn addresses(servers: &[Server], networks: &[Network]) -> Result<Vec<(String, Vec<IpAddr>)>> {
    let facts: Vec<_> =
        servers.iter().map(|server| (server.name.clone(), server.facts.node.clone())).collect();
    let networks = networks.iter().copied().map(Some).chain(networks.is_empty().then_some(None));
    let links = Errors::try_collect(networks.map(|network| placement::addresses(&facts, network)))?;
    let of = |index: usize| links.iter().filter_map(|link| link.get(index).copied()).collect();
    Ok(servers.iter().enumerate().map(|(index, server)| (server.name.clone(), of(index))).collect())
}

/// Fails for each UDP port of a server without a cluster that another one cannot reach. A member's Corosync has its ports.
pub fn check_ports(nodes: &Nodes, servers: &[Server], conf: &Conf) -> Result<()> {
    let ports = |node: &str| -> Vec<SocketAddr> {
        let is_new = servers.iter().any(|server| server.name == node && server.conf.is_none());
        let addresses = conf.addresses(node).into_iter().enumerate().filter(|_| is_new);
        addresses
            .filter_map(|(link, address)| Some(SocketAddr::new(address.parse().ok()?, conf.port(link))))
            .collect()
    };
    let others = |node: &str| -> BTreeSet<String> {
        nodes.sessions.iter().map(|other| other.name.clone()).filter(|other| other != node).collect()
    };
    let step = |task: local::Task| Some(Task::Cluster(task));
    nodes.each::<()>(|node| step(local::Task::Listen(ports(&node.name))))?;
    nodes.each::<()>(|node| {
        step(local::Task::Send(others(&node.name).iter().flat_map(|other| ports(other)).collect()))
    })?;
    // A datagram has the host name of its sender, which may not be the name that it was called by.
    let senders = |node: &str| {
        servers.iter().filter(|other| other.name != node).map(|other| other.facts.node.host.clone()).collect()
    };
    let missing: Vec<(String, Vec<(SocketAddr, String)>)> =
        nodes.each(|node| step(local::Task::Receive(senders(&node.name))))?;
    let blocked =
        missing.iter().flat_map(|(node, missing)| missing.iter().map(move |(at, from)| (node, at, from)));
    let error = |(node, at, from): (&String, &SocketAddr, &String)| {
        anyhow!("{from}: cannot reach {node} at {}; is a firewall blocking UDP port {}?", at.ip(), at.port())
    };
    blocked.map(error).collect::<Errors>().check()
}

/// Gives the configuration to the servers that have none.
pub fn configure(nodes: &Nodes, servers: &[Server], conf: &Conf, key: Option<Vec<u8>>) -> Result<()> {
    let new: Vec<&str> =
        servers.iter().filter(|server| server.conf.is_none()).map(|server| &*server.name).collect();
    if !new.is_empty() {
        notice(&format!("{}: writing corosync.conf and its key", listed(&new)));
    }
    on(nodes, |node| new.contains(&node), local::Task::Configure { conf: conf.text(), key })
}

/// Starts the cluster where it does not run, and waits until all these nodes have joined it.
pub fn start(nodes: &Nodes, pacemaker: Pacemaker<'_>, conf: &Conf) -> Result<()> {
    notice("starting Corosync and Pacemaker");
    // All at once, and Corosync first: Pacemaker fences a node that is not there.
    on(nodes, |_| true, local::Task::StartCorosync)?;
    on(nodes, |_| true, local::Task::StartPacemaker)?;
    let mut missing = Vec::new();
    let joined = pacemaker.wait("the nodes to join", JOIN_TIMEOUT, |status| {
        missing = nodes
            .sessions
            .iter()
            .filter(|node| !status.node(&node.name).is_some_and(|node| node.is_online))
            .collect();
        Ok((status.has_quorum && missing.is_empty()).then_some(()))
    });
    let Err(why) = joined else { return Ok(()) };
    let hints = missing.iter().map(|node| {
        let (name, port) = (&node.name, conf.port(0));
        anyhow!("{name} has not joined; run 'corosync-cfgtool -s' there, check UDP port {port}, and repeat the command")
    });
    bail!(std::iter::once(why).chain(hints).collect::<Errors>())
}
