//! The volume that an example is for, out of `drbd.conf`.

use std::net::IpAddr;

use anyhow::{Context, Result, bail};
use palisade_conf::model::Host;
use palisade_conf::options::{Canonical, find};
use palisade_conf::{Config, HostIdentity, HostKind, HostView, MemorySource, Resource};

/// A resource, and one volume of it.
#[derive(Debug)]
pub struct Volume {
    pub resource: String,
    pub device: String,
    /// On one node with a disk.
    pub minor: u32,
    pub nodes: Vec<Node>,
    pub shape: Shape,
    /// The resource as one node with a disk sees it.
    view: HostView,
}

/// A node of the resource.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub name: String,
    pub is_diskless: bool,
    /// What it replicates over.
    pub address: String,
}

/// How the hosts of a resource are written.
#[derive(Debug)]
pub enum Shape {
    /// `on NAME`: each host is one node of the cluster.
    Plain,
    /// `stacked-on-top-of`: the lower resource runs in the cluster, and this one on top of it.
    Stacked {
        lower: Box<Volume>,
        /// Moves with the Primary of the lower resource.
        address: String,
    },
    /// `floating`: each cluster has one of these addresses.
    Floating,
}

impl Volume {
    /// The first volume of a resource in a file that includes no other.
    pub fn of_text(name: &str, text: &str) -> Result<Self> {
        Self::of(&Config::load("/volume", &MemorySource::new().with("/volume", text))?, name, None)
    }

    /// Volume `vnr` of a resource, the first one without a number.
    pub fn of(config: &Config, name: &str, vnr: Option<u32>) -> Result<Self> {
        let resource = config.resource(name).with_context(|| format!("resource '{name}' not found"))?;
        // An asynchronous replica is outside of the cluster.
        let remote = resource.asynchronous_hosts();
        let local =
            || (0..).zip(&resource.body.hosts).filter(|(i, _)| !remote.contains(i)).map(|(_, host)| host);
        let mut views = local().map(|host| view(resource, host)).collect::<Result<Vec<_>, _>>()?;
        let ids: Vec<u32> = views.iter().map(|view| view.node_id).collect();
        views
            .iter_mut()
            .for_each(|view| view.peers.retain(|peer| remote.is_empty() || ids.contains(&peer.node_id)));
        let hosts = || local().zip(&views);
        let is_diskless = |view: &HostView| view.volumes.iter().all(|volume| volume.disk.is_none());
        let Some(view) = views.iter().find(|view| !is_diskless(view)) else {
            bail!("no host of '{name}' has a disk");
        };
        let nodes = hosts().flat_map(|(host, view)| {
            let is_diskless = is_diskless(view);
            let address = host.address.as_ref().map_or_default(|address| address.host.to_string());
            let names = host.names().into_owned().into_iter();
            names.map(move |name| Node { name: name.to_string(), is_diskless, address: address.clone() })
        });
        Ok(Self {
            resource: name.to_owned(),
            device: device(&views, name, vnr)?,
            minor: view
                .volumes
                .iter()
                .find(|one| vnr.is_none_or(|vnr| one.vnr == vnr))
                .map_or(0, |one| one.minor),
            nodes: nodes.collect(),
            shape: shape(config, resource)?,
            view: view.clone(),
        })
    }

    /// Whether every connection (`net`), or the resource, has this value of an option, set or by default.
    pub fn has(&self, section: &str, name: &str, wanted: &str) -> bool {
        let Some(values) = self.values(section, name) else { return false };
        values.iter().all(|value| value.to_string() == wanted)
    }

    /// The value of an option that is a number, of all connections (`net`) the greatest one.
    pub fn number(&self, section: &str, name: &str) -> u64 {
        let values = self.values(section, name).unwrap_or_default();
        let number = |value: &Canonical| if let Canonical::Number(number) = value { *number } else { 0 };
        values.iter().map(number).max().unwrap_or(0)
    }

    /// The values of an option, set or by default: one for each connection (`net`), or the resource's. None when one of
    /// them is wrong.
    fn values(&self, section: &str, name: &str) -> Option<Vec<Canonical>> {
        let spec = find(section, name)?;
        let value =
            |set: Option<&str>| set.map_or_else(|| Some(spec.default()), |set| spec.validate(set).ok());
        if section == "net" {
            return self.view.peers.iter().map(|peer| value(peer.net.value(name))).collect();
        }
        Some(vec![value(self.view.options.value(name))?])
    }

    /// Whether the resource or the `common` section sets an option, whatever its value.
    pub fn sets(&self, section: &str, name: &str) -> bool {
        match section {
            "net" => self.view.peers.iter().any(|peer| peer.net.value(name).is_some()),
            "handlers" => self.has_handler(name),
            _ => self.view.options.value(name).is_some(),
        }
    }

    /// Whether a handler is set.
    pub fn has_handler(&self, name: &str) -> bool {
        self.view.handlers.value(name).is_some()
    }

    /// See [`id`].
    pub fn id(&self, what: &str) -> String {
        id(what, &self.resource)
    }

    /// The node that replicates over this address.
    pub fn owner_of(&self, address: IpAddr) -> Option<&str> {
        let owner = self.nodes.iter().find(|node| node.address.parse() == Ok(address))?;
        Some(&owner.name)
    }
}

/// The ID of something in the cluster that belongs to a resource. Characters that XML does not allow in an ID are replaced.
pub fn id(what: &str, resource: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() || "-._".contains(c) { c } else { '_' };
    format!("{what}_{}", resource.chars().map(plain).collect::<String>())
}

/// A host section as its own host sees it.
fn view(resource: &Resource, host: &Host) -> Result<HostView> {
    // A floating section is for whoever is called by its address.
    let name = match &host.kind {
        HostKind::Floating(address) => address.host.to_string(),
        kind => kind.names().first().map_or_default(ToString::to_string),
    };
    Ok(resource.view_as(&HostIdentity { name, addresses: Vec::new() })?)
}

/// The path that every host has for the volume: the link by name where the minors differ.
fn device(views: &[HostView], resource: &str, vnr: Option<u32>) -> Result<String> {
    let numbers: Vec<String> = views
        .first()
        .map_or_default(|view| view.volumes.iter().map(|volume| volume.vnr.to_string()).collect());
    let mut devices = views.iter().filter_map(|view| {
        let mut volumes = view.volumes.iter();
        volumes.find(|volume| vnr.is_none_or(|vnr| volume.vnr == vnr))
    });
    let Some(first) = devices.next() else {
        let wanted = vnr.map_or_default(|vnr| format!(" {vnr}"));
        bail!("'{resource}' has no volume{wanted}; its volumes are {}", numbers.join(", "));
    };
    if devices.all(|other| other.device == first.device) {
        return Ok(first.device.clone());
    }
    let volume = if first.has_numbered_link { format!("/{}", first.vnr) } else { String::new() };
    Ok(format!("/dev/drbd/by-res/{resource}{volume}"))
}

fn shape(config: &Config, resource: &Resource) -> Result<Shape> {
    for host in &resource.body.hosts {
        match (&host.kind, &host.address) {
            (HostKind::Stacked { lower, .. }, Some(address)) => {
                let lower = Box::new(Volume::of(config, lower, None)?);
                return Ok(Shape::Stacked { lower, address: address.host.to_string() });
            }
            (HostKind::Floating(_), _) => return Ok(Shape::Floating),
            _ => {}
        }
    }
    Ok(Shape::Plain)
}
