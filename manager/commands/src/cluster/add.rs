//! Adds a node to Corosync and Pacemaker, for `palisade node add` and `replace`.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, bail};
use palisade_node::cib::{self, is_fence_device, primitives};
use palisade_node::cluster::corosync::Conf;
use palisade_node::cluster::{self as local, watchdog};
use palisade_node::inventory;
use palisade_node::pacemaker::Tool;
use palisade_pacemaker::cib::Cib;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::{Errors, outln};
use palisade_volume::config::network::Network;

use super::fencing::{self, Devices, Method};
use super::join::{self, Server};
use super::{on, remove};

/// The node to add.
#[derive(Debug)]
pub struct Args {
    /// Named as in `uname -n`.
    pub node: String,
    /// The network of each Corosync link, in their order. Empty stands for those of this node.
    pub network: Vec<Network>,
    /// A TOML file with its fence device.
    pub fence_devices: Option<PathBuf>,
}

/// A node that can be added.
pub struct Plan {
    /// The members afterwards.
    nodes: Nodes,
    servers: Vec<Server>,
    before: Conf,
    conf: Conf,
    key: Option<Vec<u8>>,
    method: Option<Method>,
    new: String,
    /// The node that is down, and leaves in the same change.
    ousted: Option<String>,
}

impl Plan {
    /// Runs all checks, and changes nothing. `ousted` is replaced in one change: with one more node that is not online yet,
    /// the others would lose quorum.
    pub fn new(nodes: &Nodes, args: &Args, ousted: Option<&str>) -> Result<Self> {
        let (new, local) = (&args.node, Node::local()?);
        let pacemaker = Pacemaker(&local);
        let (cib, status, before) = (pacemaker.cib()?, pacemaker.quorate_status()?, Conf::installed()?);
        let mut members = before.node_names();
        members.retain(|node| Some(node.as_str()) != ousted);
        members.insert(new.clone());
        let nodes = nodes.only(|node| members.contains(node));
        let mut reasons: Errors = members
            .iter()
            .filter(|node| !nodes.has(node))
            .map(|node| {
                anyhow!("{node}: is unreachable; the cluster can change only with all other nodes up")
            })
            .collect();
        reasons.extend(ousted.and_then(|old| remove::check_fenced(old, &status).err()));
        let servers = join::inspect(&nodes, &mut reasons);
        let find = |name: &str| servers.iter().find(|server| server.name == name);
        let (Some(own), Some(newcomer)) = (find(&local.name), find(new)) else { bail!(reasons) };
        for server in &servers {
            match server.facts.is_in_cluster_of(&own.facts) {
                Some(false) => reasons.push(anyhow!(
                    "{}: is in another cluster; if that one is no longer needed, run 'palisade cluster destroy {}' there first",
                    server.name,
                    server.conf.as_ref().map_or("NAME", Conf::name)
                )),
                None if server.name != *new => reasons.push(anyhow!(
                    "{0}: is not configured; run 'palisade node replace {0}' first",
                    server.name
                )),
                _ => {}
            }
        }
        if let Some(timeout_s) = newcomer.facts.watchdog_timeout_s {
            reasons.ok(watchdog::check_wait(&cib, timeout_s).with_context(|| new.clone()));
        }
        let method = reasons.ok(fencing_for(args, &cib, own, pacemaker)).flatten();
        if let Some(method) = &method {
            // The volumes may still have the ousted node.
            let known = members.iter().cloned().chain(ousted.map(str::to_owned)).collect();
            reasons.ok(method.check(&nodes, &known, &[new.clone()].into()));
        }
        let conf = with_newcomer(args, &before, &servers, newcomer);
        let conf = conf.and_then(|conf| ousted.map_or(Ok(conf.clone()), |old| conf.without_node(old)));
        let Some(conf) = reasons.ok(conf) else { bail!(reasons) };
        reasons.ok(join::check_ports(&nodes, &servers, &conf));
        reasons.check()?;
        let (key, new, ousted) = (own.facts.key.clone(), new.clone(), ousted.map(str::to_owned));
        Ok(Self { nodes, servers, before, conf, key, method, new, ousted })
    }

    /// The plan, for a dry run.
    pub fn describe(&self) -> Vec<String> {
        let verb = if self.before.node_names().contains(&self.new) { "stay in" } else { "join" };
        let ousted = self.ousted.iter().map(|old| format!("{old}: would leave the cluster"));
        ousted.chain([format!("{}: would {verb} the cluster", self.new)]).collect()
    }

    pub fn execute(&self) -> Result<()> {
        let (Self { nodes, conf, new, .. }, local) = (self, Node::local()?);
        let pacemaker = Pacemaker(&local);
        self.before.check_unchanged()?;
        nodes.claim(None, &Parties::of_cluster(nodes))?;
        if let Some(old) = self.ousted.as_ref().filter(|old| self.before.node_names().contains(*old)) {
            remove::postpone_leaving(nodes, old, &self.before, self.key.clone())?;
        }
        join::configure(nodes, &self.servers, conf, self.key.clone())?;
        on(nodes, |_| true, local::Task::Update(conf.text()))?;
        match &self.method {
            Some(Method::Watchdog(device)) => {
                on(nodes, |node| node == new, local::Task::EnableWatchdog(device.clone()))?;
            }
            Some(Method::Devices(devices)) => pacemaker.load(&devices.configuration(None))?,
            Some(Method::Palisade) | None => {}
        }
        fencing::ensure_delay(pacemaker, &conf.node_names())?;
        pacemaker.run(Tool::CorosyncCfgtool, &["-R"])?;
        self.ousted.iter().try_for_each(|old| remove::forget(nodes, pacemaker, old))?;
        join::start(nodes, pacemaker, conf)?;
        outln!("{new}: online in cluster '{}'", conf.name());
        Ok(())
    }
}

fn with_newcomer(args: &Args, before: &Conf, servers: &[Server], newcomer: &Server) -> Result<Conf> {
    let new = &newcomer.name;
    let parsed =
        |node: &str| before.addresses(node).into_iter().filter_map(|address| address.parse::<IpAddr>().ok());
    if before.node_names().contains(new) {
        return match parsed(new).find(|address| !newcomer.facts.node.addresses.contains(address)) {
            Some(old) => Err(anyhow!(
                "{new}: the cluster knows it as {old}; give it that address again, or another name"
            )),
            None => Ok(before.clone()),
        };
    }
    let own = palisade_os::hostname();
    let local = inventory::networks();
    let of_links =
        parsed(&own).filter_map(|address| local.iter().copied().find(|network| network.address == address));
    let mut networks = args.network.clone();
    let has_all =
        |network: &Network| newcomer.facts.node.addresses.iter().any(|address| network.has(*address));
    networks.extend(of_links.filter(|network| args.network.is_empty() && has_all(network)));
    let links = before.addresses(&own).len();
    if networks.len().max(1) != links {
        bail!("the cluster has {links} Corosync links; specify the network of each with --cluster-network");
    }
    let addresses = join::addresses(servers, &networks)?;
    let of = |name: &str| addresses.iter().find(|(node, _)| node == name).map(|(_, addresses)| addresses);
    // The same choice must give this node the addresses that it has.
    if let Some((used, found)) =
        parsed(&own).zip(of(&own).into_iter().flatten()).find(|(used, found)| used != *found)
    {
        bail!("Corosync uses {used} on this node, not {found}; specify its network with --cluster-network");
    }
    before.with_node(new, of(new).context("the new node has no address")?)
}

/// What has to be checked or set up so that the new node can be fenced.
fn fencing_for(args: &Args, cib: &Cib, own: &Server, pacemaker: Pacemaker<'_>) -> Result<Option<Method>> {
    if let Some(path) = &args.fence_devices {
        let devices = Devices::read(path)?;
        let is_other = |id: &String| {
            let fences_it = |device| {
                cib.parameter(device, "pcmk_host_list")
                    .is_some_and(|list| list.split(' ').any(|node| node == args.node))
            };
            cib.resource(id).is_some_and(|found| !is_fence_device(found) || !fences_it(found))
        };
        if let Some(id) = devices.ids().find(is_other) {
            bail!("resource '{id}' already exists; list only new devices in {}", path.display());
        }
        return Ok(Some(Method::Devices(devices)));
    }
    if let Some(device) = own.facts.watchdog.clone() {
        if primitives(cib).any(|one| one.get("type").is_some_and(|agent| agent.contains("sbd"))) {
            bail!("the cluster uses sbd with a shared disk; add the node with pcs or crmsh");
        }
        return Ok(Some(Method::Watchdog(device)));
    }
    if cib::has_fence_agent(cib) {
        return Ok(Some(Method::Palisade));
    }
    let listed =
        pacemaker.run(Tool::StonithAdmin, &["--list", &args.node, "--output-as=xml"]).unwrap_or_default();
    if fencing::has_device(cib) && !listed.contains("<item") {
        bail!("no fence device of the cluster can fence {}; name one with --fence-devices", args.node);
    }
    Ok(None)
}
