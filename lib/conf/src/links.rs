//! Which hosts of a resource are connected, and by which addresses: endpoints find their host sections, and meshes
//! and the two hosts of a plain resource are connected without a `connection` section.

use std::borrow::Cow;
use std::collections::BTreeSet;

use foldhash::HashMap;
use smol_str::SmolStr;

use crate::check::Origin;
use crate::error::{Loc, Notice, Problem};
use crate::model::{
    Address, CONNECTIONS_MAX, Connection, ConnectionPath, Endpoint, EndpointName, Host, HostKind, Mesh,
    Resource, hostnames_equal,
};
use crate::options::OptionList;

/// The host section an endpoint's host name means: the exact name first.
fn host_by_name(hosts: &[Host], name: &str) -> Option<usize> {
    let named = |test: &dyn Fn(&str) -> bool| {
        hosts.iter().position(|host| {
            !matches!(host.kind, HostKind::Stacked { .. }) && host.names().iter().any(|name| test(name))
        })
    };
    named(&|host| host == name).or_else(|| named(&|host| hostnames_equal(host, name))).or_else(|| {
        hosts.iter().position(|host| match &host.kind {
            HostKind::Floating(address) => format!("{}:{}", address.host, address.port) == name,
            HostKind::Stacked { hosts, .. } => hosts.iter().any(|host| hostnames_equal(host, name)),
            _ => false,
        })
    })
}

/// Finds the host sections of all endpoints and mesh members.
pub(crate) fn resolve(resource: &mut Resource, problems: &mut Vec<Problem>) -> Option<Notice> {
    let body = &mut resource.body;
    for connection in &mut body.connections {
        // The parser lets it pass for descriptions of running resources.
        if connection.paths.is_empty() && connection.peer_node_id.is_some() {
            problems.push(Problem::NoPath { at: connection.at.resolved() });
        }
        for path in &mut connection.paths {
            if path.endpoints.len() != 2 {
                let what = if path.implicit { "connection" } else { "path" };
                let (at, resource) = (path.at.resolved(), resource.name.clone());
                problems.push(Problem::TwoEndpoints { at, resource, what });
                continue;
            }
            for endpoint in &mut path.endpoints {
                match host_of(&body.hosts, &resource.name, endpoint) {
                    Ok(host) => endpoint.host = Some(host),
                    Err(problem) => problems.push(*problem),
                }
            }
        }
    }
    let mut count = body.connections.len();
    for mesh in &mut body.meshes {
        mesh.members = members(mesh, &body.hosts, &resource.name, &resource.at, problems);
        count += mesh.members.len() * mesh.members.len().saturating_sub(1) / 2;
        if count > CONNECTIONS_MAX {
            mesh.members.clear();
            let at = mesh.at.resolved();
            problems.push(Problem::TooMany { at, what: "connections", limit: CONNECTIONS_MAX });
            break;
        }
    }
    (count == 0 && body.hosts.len() > 2).then(|| Notice::NeedsConnections { resource: resource.name.clone() })
}

/// The host section of an endpoint, if its address is known as well.
fn host_of(hosts: &[Host], resource: &SmolStr, endpoint: &Endpoint) -> Result<usize, Box<Problem>> {
    let at = || endpoint.at.resolved();
    let resource = || resource.clone();
    let EndpointName::Host(name) = &endpoint.name else {
        let host = hosts.iter().position(|host| host.address == endpoint.address);
        return host.filter(|_| endpoint.address.is_some()).ok_or_else(|| {
            let address = endpoint.address.as_ref().map_or_default(ToString::to_string);
            Box::new(Problem::EndpointAddress { at: at(), resource: resource(), address })
        });
    };
    let Some(index) = host_by_name(hosts, name) else {
        return Err(Box::new(Problem::EndpointHost {
            at: at(),
            resource: resource(),
            host: name.to_string(),
        }));
    };
    if endpoint.address.is_none() && hosts.get(index).is_none_or(|host| host.address.is_none()) {
        let what = if endpoint.port.is_some() { "address" } else { "address and port" };
        return Err(Box::new(Problem::NoAddress {
            at: at(),
            resource: resource(),
            host: name.to_string(),
            what,
        }));
    }
    Ok(index)
}

/// The host sections of a mesh, each once.
fn members(
    mesh: &Mesh,
    hosts: &[Host],
    resource: &SmolStr,
    resource_at: &Loc,
    problems: &mut Vec<Problem>,
) -> Vec<usize> {
    let mut members = Vec::with_capacity(mesh.hosts.len());
    for wanted in &mesh.hosts {
        let found = host_by_name(hosts, wanted).and_then(|index| Some((index, hosts.get(index)?)));
        let Some((index, host)) = found else {
            // The reference gives the place of the resource here.
            let (at, resource) = (resource_at.resolved(), resource.clone());
            problems.push(Problem::MeshHost { at, resource, host: wanted.to_string() });
            continue;
        };
        if host.proxy.is_some() {
            problems.push(Problem::MeshWithProxy { at: mesh.at.resolved(), resource: resource.clone() });
        }
        if host.address.is_none() {
            problems.push(Problem::MeshNoAddress {
                at: mesh.at.resolved(),
                resource: resource.clone(),
                host: wanted.to_string(),
            });
        } else if !members.contains(&index) {
            members.push(index);
        }
    }
    members
}

/// Two hosts that are connected without a `connection` section.
struct Implied<'a> {
    at: &'a Loc,
    mesh: Option<&'a Mesh>,
    ends: [(usize, &'a Host); 2],
}

impl Implied<'_> {
    fn connection(&self) -> Connection {
        let endpoint = |(index, host): (usize, &Host)| Endpoint {
            at: host.at.clone(),
            name: match &host.kind {
                HostKind::Stacked { .. } => EndpointName::Address,
                _ => EndpointName::Host(host.names().first().cloned().unwrap_or_default()),
            },
            address: host.address.clone(),
            port: None,
            proxy: host.proxy.clone(),
            outside: None,
            host: Some(index),
        };
        let endpoints = self.ends.map(endpoint).into();
        Connection {
            at: self.at.clone(),
            implicit: true,
            paths: vec![ConnectionPath { at: self.at.clone(), implicit: true, endpoints }],
            // Options of the mesh count as inherited.
            net: self.mesh.map_or_default(|mesh| mesh.net.as_inherited()),
            disk: OptionList::default(),
            volumes: Vec::new(),
            peer_node_id: None,
            cstate: None,
        }
    }
}

impl Resource {
    /// One for each pair of a mesh, in list order; without meshes and connections, the only two hosts.
    fn implied(&self) -> impl Iterator<Item = Implied<'_>> {
        let body = &self.body;
        let member = |index: &usize| Some((*index, body.hosts.get(*index)?));
        let meshed = body.meshes.iter().flat_map(move |mesh| {
            let firsts = mesh.members.iter().enumerate();
            firsts.flat_map(move |(position, first)| {
                let seconds = mesh.members.iter().skip(position + 1);
                seconds.filter_map(move |second| {
                    Some(Implied { at: &mesh.at, mesh: Some(mesh), ends: [member(first)?, member(second)?] })
                })
            })
        });
        let connected = !body.connections.is_empty() || body.meshes.iter().any(|mesh| mesh.members.len() > 1);
        let pair = match body.hosts.as_slice() {
            [a, b] if !connected && a.address.is_some() && b.address.is_some() => {
                Some(Implied { at: &self.at, mesh: None, ends: [(0, a), (1, b)] })
            }
            _ => None,
        };
        meshed.chain(pair)
    }

    /// All connections, those without a section included, with the addresses of all endpoints.
    pub(crate) fn connections(&self) -> Vec<Connection> {
        let mut connections = self.body.connections.clone();
        for endpoint in connections.iter_mut().flat_map(|c| &mut c.paths).flat_map(|path| &mut path.endpoints)
        {
            endpoint.address = self.address_of(endpoint).map(Cow::into_owned);
        }
        connections.extend(self.implied().map(|implied| implied.connection()));
        connections
    }

    /// The addresses of the host with this index: that of its section, then those in `connection` sections.
    pub fn addresses_of(&self, host: usize) -> impl Iterator<Item = Cow<'_, Address>> {
        let own = self.body.hosts.get(host).and_then(|host| host.address.as_ref()).map(Cow::Borrowed);
        let paths = self.body.connections.iter().flat_map(|connection| &connection.paths);
        let ends = paths.flat_map(|path| &path.endpoints).filter(move |end| end.host == Some(host));
        own.into_iter().chain(ends.filter_map(|end| self.address_of(end)))
    }

    /// The address of an endpoint: its own, else that of its host section.
    fn address_of<'a>(&'a self, endpoint: &'a Endpoint) -> Option<Cow<'a, Address>> {
        if let Some(own) = &endpoint.address {
            return Some(Cow::Borrowed(own));
        }
        let address = self.body.hosts.get(endpoint.host?)?.address.as_ref()?;
        Some(match endpoint.port {
            Some(port) => Cow::Owned(Address { port, ..address.clone() }),
            None => Cow::Borrowed(address),
        })
    }
}

/// No endpoint is used by two resources or for both ends of a path; loopback addresses are exempt.
pub(crate) fn addresses(resources: &[Resource], problems: &mut Vec<Problem>) {
    let first = HashMap::with_capacity_and_hasher(resources.len() * 4, Default::default());
    let mut used = Used { resources, first, reported: BTreeSet::new(), problems };
    for (index, resource) in resources.iter().enumerate() {
        used.reported.clear();
        for connection in &resource.body.connections {
            for path in &connection.paths {
                let ends: Vec<_> = path.endpoints.iter().filter_map(|end| resource.address_of(end)).collect();
                used.path(index, Origin(&connection.at, false), &ends);
            }
        }
        for mesh in &resource.body.meshes {
            let members =
                mesh.members.iter().filter_map(|index| resource.body.hosts.get(*index)?.address.as_ref());
            used.mesh(index, Origin(&mesh.at, true), &members.map(Cow::Borrowed).collect::<Vec<_>>());
        }
        for implied in resource.implied().filter(|implied| implied.mesh.is_none()) {
            if let [(_, Host { address: Some(a), .. }), (_, Host { address: Some(b), .. })] = implied.ends {
                used.path(index, Origin(implied.at, true), &[Cow::Borrowed(a), Cow::Borrowed(b)]);
            }
        }
    }
}

/// Addresses in use.
struct Used<'a> {
    resources: &'a [Resource],
    /// Index of the resource that has it, and where.
    first: HashMap<Cow<'a, Address>, (usize, Origin<'a>)>,
    /// Addresses that a problem of the current resource names already.
    reported: BTreeSet<Cow<'a, Address>>,
    problems: &'a mut Vec<Problem>,
}

impl<'a> Used<'a> {
    /// Each pair of a mesh. Unless two of them are the same it is enough to look at each address once.
    fn mesh(&mut self, index: usize, at: Origin<'a>, members: &[Cow<'a, Address>]) {
        let rest = |position: usize| members.get(position + 1..).unwrap_or_default();
        if !members.iter().enumerate().any(|(position, address)| rest(position).contains(address)) {
            return self.path(index, at, members);
        }
        for (position, first) in members.iter().enumerate() {
            for second in rest(position) {
                self.path(index, at, &[first.clone(), second.clone()]);
            }
        }
    }

    fn path(&mut self, index: usize, at: Origin<'a>, ends: &[Cow<'a, Address>]) {
        let name = |index: usize| self.resources.get(index).map_or_default(|r| r.name.clone());
        if let [a, b] = ends
            && a == b
            && !a.is_loopback()
        {
            let (at, resource, endpoint) = (at.shown(), name(index), a.to_string());
            self.problems.push(Problem::SameEndpoint { at, resource, endpoint });
            return;
        }
        for address in ends.iter().filter(|address| !address.is_loopback()) {
            let (owner, first) = *self.first.entry(address.clone()).or_insert((index, at));
            if owner != index && self.reported.insert(address.clone()) {
                self.problems.push(Problem::AddressConflict {
                    at: at.shown(),
                    resource: name(index),
                    endpoint: address.to_string(),
                    other_at: first.shown(),
                    other: name(owner).into(),
                });
            }
        }
    }
}
