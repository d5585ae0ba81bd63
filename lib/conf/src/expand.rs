//! Inheritance (spec/drbd-conf.md §8): from `common` or a template to the resource, to the volumes of each
//! host, to each connection and each volume of a peer.
//!
//! An option present at the narrower level stays. A copy goes to the front of the list and is marked; if a
//! second source offers another value for a copied option, nobody can say which is meant: an error.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use smol_str::SmolStr;

use crate::error::{Error, Loc, Problem};
use crate::model::{
    Body, Connection, DiskOptions, Host, HostKind, MetaDisk, PeerVolume, ProxyOptions, Resource, Volume,
};
use crate::options::OptionList;

struct Inherit<'a> {
    at: Loc,
    resource: &'a SmolStr,
    problems: Vec<Problem>,
}

/// Volumes of a host section as written and with what they inherit.
type Expanded = [Arc<[Volume]>; 2];
/// Volumes that hosts share, and what a connection between them makes of those.
type SharedPeers = (Arc<[Volume]>, Vec<PeerVolume>);

impl Inherit<'_> {
    fn list(&mut self, narrow: &mut OptionList, wide: &OptionList) {
        if narrow.is_empty() {
            *narrow = wide.as_inherited();
            return;
        }
        for option in wide.last_settings() {
            match narrow.get(option.name()) {
                Some(present) if present.inherited && present.value() != option.value() => {
                    self.problems.push(Problem::Ambiguous {
                        at: self.at.clone(),
                        resource: self.resource.clone(),
                        option: option.name().to_owned(),
                        first: present.shown(),
                        second: option.shown(),
                    });
                }
                Some(_) => {}
                None => {
                    let mut copy = option.clone();
                    copy.inherited = true;
                    narrow.push_front(copy);
                }
            }
        }
    }

    fn disk(&mut self, narrow: &mut DiskOptions, wide: &DiskOptions) {
        self.list(&mut narrow.attach, &wide.attach);
        self.list(&mut narrow.device, &wide.device);
        self.list(&mut narrow.peer_device, &wide.peer_device);
    }

    fn proxy(&mut self, narrow: &mut ProxyOptions, wide: &ProxyOptions) {
        self.list(&mut narrow.options, &wide.options);
        for line in &wide.plugins {
            if !narrow.plugins.contains(line) {
                narrow.plugins.insert(0, line.clone());
            }
        }
    }

    /// Hands the options of the resource and of its volumes down to the volumes of the host sections.
    fn volumes(&mut self, body: &mut Body) {
        let wide = std::mem::take(&mut body.volumes);
        // Sorted by the resource's volumes later: that is the order in which the reference finds them.
        let mut found: Vec<(usize, Problem)> = Vec::new();
        let mut last: Option<(Expanded, Range<usize>)> = None;
        for host in &mut body.hosts {
            if let Some(([written, expanded], problems)) = &last
                && Arc::ptr_eq(written, &host.volumes)
            {
                host.volumes = Arc::clone(expanded);
                let again = found.get(problems.clone()).unwrap_or_default().to_vec();
                found.extend(again);
                continue;
            }
            let (written, problems) = (Arc::clone(&host.volumes), found.len());
            for volume in Arc::make_mut(&mut host.volumes) {
                self.disk(&mut volume.options, &body.disk);
                finish_volume(volume, matches!(host.kind, HostKind::Stacked { .. }));
                let place = wide.binary_search_by_key(&volume.vnr, |wide| wide.vnr);
                if let Some((place, wide)) = place.ok().and_then(|place| Some((place, wide.get(place)?))) {
                    let known = self.problems.len();
                    self.disk(&mut volume.options, &wide.options);
                    found.extend(self.problems.drain(known..).map(|problem| (place, problem)));
                }
            }
            last = Some(([written, Arc::clone(&host.volumes)], problems..found.len()));
        }
        found.sort_by_key(|(place, _)| *place);
        self.problems.extend(found.into_iter().map(|(_, problem)| problem));
    }

    /// The volumes of a connection, with the options of the connection and of both hosts. All hosts have the same
    /// volumes. `last` is the result for the connection before. Where the hosts share their volumes, this one has the
    /// same.
    fn peer_volumes(&mut self, connection: &mut Connection, hosts: &[Host], last: &mut Option<SharedPeers>) {
        let first = connection.paths.first().map_or_default(|path| path.endpoints.as_slice());
        let mut ends: Vec<&Host> = first.iter().filter_map(|endpoint| hosts.get(endpoint.host?)).collect();
        for host in &ends {
            for volume in connection.volumes.iter().filter(|volume| host.volume(volume.vnr).is_none()) {
                self.problems.push(Problem::UnknownVolume {
                    at: connection.at.resolved(),
                    resource: self.resource.clone(),
                    vnr: volume.vnr,
                    host: host.joined(" "),
                });
            }
        }
        ends.dedup_by(|second, first| Arc::ptr_eq(&second.volumes, &first.volumes));
        let Some(own) = ends.first() else { return };
        let plain = ends.len() == 1 && connection.volumes.is_empty() && connection.disk.is_empty();
        if let (Some((volumes, peers)), true) = (&*last, plain)
            && Arc::ptr_eq(volumes, &own.volumes)
        {
            connection.volumes.clone_from(peers);
            return;
        }
        let known: BTreeSet<u32> = connection.volumes.iter().map(|volume| volume.vnr).collect();
        let missing = own.volumes.iter().map(|volume| volume.vnr).filter(|vnr| !known.contains(vnr));
        connection.volumes.extend(missing.map(|vnr| PeerVolume { vnr, options: OptionList::default() }));
        for peer in &mut connection.volumes {
            self.list(&mut peer.options, &connection.disk);
            for volume in ends.iter().filter_map(|host| host.volume(peer.vnr)) {
                self.list(&mut peer.options, &volume.options.peer_device);
            }
        }
        if plain {
            *last = Some((Arc::clone(&own.volumes), connection.volumes.clone()));
        }
    }

    fn body(&mut self, narrow: &mut Body, wide: &Body) {
        self.list(&mut narrow.net, &wide.net);
        self.disk(&mut narrow.disk, &wide.disk);
        self.list(&mut narrow.startup, &wide.startup);
        self.proxy(&mut narrow.proxy, &wide.proxy);
        self.list(&mut narrow.handlers, &wide.handlers);
        self.list(&mut narrow.options, &wide.options);
        narrow.stacked_timeouts |= wide.stacked_timeouts;
        if narrow.become_primary_on.is_empty() {
            narrow.become_primary_on.clone_from(&wide.become_primary_on);
        }
    }
}

impl Resource {
    /// Everything inherited and every connection made explicit; an error if that cannot be done, which
    /// stops all commands but a plain dump.
    pub(crate) fn expanded(&self) -> Result<Body, Error> {
        let mut body = self.body.clone();
        let mut inherit = Inherit { at: self.at.resolved(), resource: &self.name, problems: Vec::new() };
        if let Some(wide) = self.template.as_deref().or(self.common.as_deref()) {
            inherit.body(&mut body, &wide.body);
        }
        inherit.volumes(&mut body);
        body.meshes.clear();
        body.connections.clear();
        let net = body.net.as_inherited();
        let mut peers = None;
        for mut connection in self.connections() {
            if connection.net.is_empty() {
                connection.net = net.clone();
            } else {
                inherit.list(&mut connection.net, &body.net);
            }
            for path in &mut connection.paths {
                path.implicit = false;
                for proxy in path.endpoints.iter_mut().filter_map(|endpoint| endpoint.proxy.as_mut()) {
                    inherit.proxy(&mut proxy.options, &body.proxy);
                }
            }
            inherit.peer_volumes(&mut connection, &body.hosts, &mut peers);
            body.connections.push(connection);
        }
        for host in &mut body.hosts {
            host.proxy = None;
        }
        Error::check(inherit.problems)?;
        Ok(body)
    }
}

/// What missing volume statements mean.
fn finish_volume(volume: &mut Volume, stacked: bool) {
    volume.device = volume.device_path();
    if stacked {
        volume.meta_disk = Some(MetaDisk::Internal);
    } else if volume.is_diskless() {
        volume.meta_disk = None;
    } else if volume.meta_disk.is_none() {
        volume.meta_disk = Some(MetaDisk::Internal);
    }
}
