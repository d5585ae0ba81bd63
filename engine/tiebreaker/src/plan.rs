//! What the configuration asks of this host for one resource: a vote, and the peers that get it.
//!
//! A plan is compared with the next one when the configuration is read again, so it holds the texts of the options.

use anyhow::{Result, anyhow, bail};
use palisade_conf::model::Host;
use palisade_conf::options::OptionList;
use palisade_conf::options::engine::balances;
use palisade_conf::view::{PathView, PeerView};
use palisade_conf::{HostIdentity, HostKind, Resource};
use palisade_control::{Endpoint, Options, Refusal};
use palisade_core::config::{Fencing, NetConfig, ResourceConfig};
use palisade_core::types::NodeId;
use palisade_host::dial::Path;
use palisade_host::options::{self, Transport};
use palisade_host::paths;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A resource, and which cluster's it is: names may repeat among clusters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Name {
    /// As the configuration has it.
    pub resource: String,
    /// Set where each cluster has a file of its own.
    pub cluster: Option<Arc<str>>,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.resource)?;
        self.cluster.as_ref().map_or(Ok(()), |cluster| write!(f, "@{cluster}"))
    }
}

/// A peer of the resource.
#[derive(Clone, PartialEq, Debug)]
pub struct PeerPlan {
    /// Its node id.
    pub id: NodeId,
    /// Name of the connection, normally the peer's host name.
    pub name: String,
    /// Options of the connection.
    pub net: Options,
    /// Ways to reach it.
    pub paths: Vec<Path>,
    /// It has a disk in some volume.
    pub diskful: bool,
    /// Without a disk: it votes as well.
    pub tiebreaker: bool,
}

impl PeerPlan {
    /// Whether the peer uses all paths at once.
    #[must_use]
    pub fn is_balanced(&self) -> bool {
        balances(|name| self.net.get(name))
    }

    /// The options of the connection for the core and for the sockets.
    ///
    /// # Errors
    /// What the engine cannot do, by name.
    pub fn net(&self) -> Result<(NetConfig, Transport), Refusal> {
        let (mut net, transport) = options::net(&self.net, self.tiebreaker)?;
        // Fencing protects the data of a Primary. This node never is one, and runs no handlers.
        net.fencing = Fencing::DontCare;
        Ok((net, transport))
    }
}

/// A resource as this host takes part in it.
#[derive(Clone, PartialEq, Debug)]
pub struct Plan {
    /// Which one.
    pub name: Name,
    /// Own node id.
    pub node_id: NodeId,
    /// Options of the resource.
    pub options: Options,
    /// Minors by volume number.
    pub volumes: BTreeMap<u16, u32>,
    /// The peers, by node id.
    pub peers: Vec<PeerPlan>,
}

impl Plan {
    /// The options of the resource for the core.
    ///
    /// # Errors
    /// What the engine cannot do, by name.
    pub fn resource(&self) -> Result<ResourceConfig, Refusal> {
        options::resource(&self.options)
    }

    /// A peer by its node id.
    #[must_use]
    pub fn peer(&self, id: NodeId) -> Option<&PeerPlan> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// Whether another plan for the resource cannot be followed on the connections of this one.
    #[must_use]
    pub fn needs_new_connections(&self, next: &Self) -> bool {
        let minor = |(vnr, minor): (&u16, &u32)| next.volumes.get(vnr).is_some_and(|then| then != minor);
        let transport = |peer: &PeerPlan| (peer.net.flag("tls") == Some(true), peer.is_balanced());
        let differs = |peer: &PeerPlan| {
            next.peer(peer.id)
                .is_some_and(|then| then.paths != peer.paths || transport(then) != transport(peer))
        };
        self.node_id != next.node_id || self.peers.iter().any(differs) || self.volumes.iter().any(minor)
    }
}

/// A host that is meant to decide: no disk, and a vote.
fn is_tiebreaker(host: &Host) -> bool {
    !matches!(host.kind, HostKind::Stacked { .. })
        && !host.volumes.is_empty()
        && host.volumes.iter().all(|volume| volume.is_diskless() && volume.tiebreaker != Some(false))
}

fn first_name(names: &[String]) -> String {
    names.first().cloned().unwrap_or_default()
}

/// What the engine does without is about data, which this node never has, so it is not worth a word here.
fn canonical(list: &OptionList) -> Options {
    list.iter().filter_map(|option| Some((option.name(), option.canonical().ok()?.to_string()))).collect()
}

/// The text of a refusal.
fn why(refusal: &Refusal) -> String {
    if refusal.info.is_empty() { refusal.text.clone() } else { refusal.info.join(" ") }
}

/// Plans the part of `me` in a resource. The warnings say what the vote cannot change.
///
/// # Errors
/// Why it is no tiebreaker of the resource, and what to do.
pub fn plan(
    resource: &Resource,
    cluster: Option<&Arc<str>>,
    me: &HostIdentity,
) -> Result<(Plan, Vec<String>)> {
    let view = resource.view_as(me)?;
    let name = Name { resource: view.resource.clone(), cluster: cluster.cloned() };
    let (at, host) = (format!("{}: resource {name}", view.at), first_name(&view.host_names));
    if let Some((vnr, disk)) =
        view.volumes.iter().find_map(|volume| Some((volume.vnr, volume.disk.as_ref()?)))
    {
        bail!(
            "{at}: this host, {host}, has disk {disk} for volume {vnr}, but a tiebreaker must be diskless. Set \
             'disk none;' in the section for {host}, or serve the resource here with 'drbdadm up'."
        );
    }
    votes(resource, &at, &host, me)?;
    if view.peers.is_empty() {
        bail!(
            "{at}: no connection is configured for this host, {host}. Add it to 'connection-mesh {{ hosts ... }}'."
        );
    }
    let number = |what, number, max| anyhow!("{at}: {what} {number} is out of range; the maximum is {max}.");
    let node = |id: u32| NodeId::from_u32(id).ok_or_else(|| number("node-id", id, 31));
    let mut volumes = BTreeMap::new();
    for volume in &view.volumes {
        let vnr = u16::try_from(volume.vnr).ok().filter(|vnr| *vnr != u16::MAX);
        volumes.insert(vnr.ok_or_else(|| number("volume", volume.vnr, 65_534))?, volume.minor);
    }
    let refused = |refusal: Refusal| anyhow!("{at}: {}", why(&refusal));
    let mut peers = Vec::new();
    for peer in &view.peers {
        let planned = peer_plan(peer, node(peer.node_id)?).map_err(refused)?;
        planned.net().map_err(refused)?;
        peers.push(planned);
    }
    peers.sort_by_key(|peer| peer.id);
    let options = canonical(&view.options);
    let plan = Plan { name, node_id: node(view.node_id)?, options, volumes, peers };
    plan.resource().map_err(refused)?;
    let mut idle = Vec::new();
    if plan.options.get("quorum").is_none_or(|quorum| quorum == "off") {
        idle.push(format!(
            "{at} has quorum disabled, so this vote is not used. Set 'options {{ quorum majority; }}'."
        ));
    }
    let hosts = plan.peers.iter().filter(|peer| peer.diskful).count();
    if !hosts.is_multiple_of(2) {
        idle.push(format!(
            "{at}: {hosts} hosts have a disk. An odd number of diskful hosts does not need a tiebreaker."
        ));
    }
    Ok((plan, idle))
}

/// This host has a vote, and no other one without a disk has.
fn votes(resource: &Resource, at: &str, host: &str, me: &HostIdentity) -> Result<()> {
    let hosts = &resource.body.hosts;
    let own = hosts.iter().find(|host| host.kind.is_for(me));
    let voteless = own.and_then(|host| host.volumes.iter().find(|volume| volume.tiebreaker == Some(false)));
    if let Some(vnr) = voteless.map(|volume| volume.vnr) {
        bail!(
            "{at}: volume {vnr} of this host, {host}, has 'tiebreaker no;', so it cannot vote. Remove that option, \
             or remove the section for {host}."
        );
    }
    if let Some(other) = hosts.iter().find(|other| !other.kind.is_for(me) && is_tiebreaker(other)) {
        let second = other.names().first().map_or_default(ToString::to_string);
        bail!(
            "{at} has two tiebreakers, {host} and {second}: if one is down, the other cannot break a tie. Keep one; \
             give the other a disk, or set 'tiebreaker no;' in its volume section."
        );
    }
    Ok(())
}

fn peer_plan(peer: &PeerView, id: NodeId) -> Result<PeerPlan, Refusal> {
    let votes = |options: &OptionList| options.value("peer-tiebreaker") != Some("no");
    Ok(PeerPlan {
        id,
        name: peer.connection_name.clone(),
        net: canonical(&peer.net),
        paths: peer.paths.iter().map(path).collect::<Result<_, _>>()?,
        diskful: !peer.diskless,
        tiebreaker: peer.volumes.iter().all(|volume| votes(&volume.options)),
    })
}

fn path(path: &PathView) -> Result<Path, Refusal> {
    let endpoint = |address: &palisade_conf::Address| {
        address.to_string().parse::<Endpoint>().map_err(|e| {
            Refusal::new(palisade_control::code::INVALID_REQUEST)
                .with_info(format!("{e}. Host names are not resolved; use an IP address."))
        })
    };
    paths::resolve(&endpoint(&path.own)?, &endpoint(&path.peer)?)
}
