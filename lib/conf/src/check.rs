//! What must hold between statements (spec/drbd-conf.md §4 to §7, §9), and the facts that follow from them:
//! volumes of the resource level in every host section, computed node ids, hosts behind endpoints.
//! Findings of all resources are collected.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use smol_str::SmolStr;

use crate::error::{Error, Loc, Problem};
use crate::links;
use crate::model::{Address, Config, ForeignVolume, Host, HostKind, MetaDisk, Resource, Volume};
use crate::parse::Output;

/// Turns what was parsed into a configuration.
pub(crate) fn finish(out: Output) -> Result<Config, Error> {
    Error::check_fatal(out.problems).map_err(|error| error.after(&out.notices))?;
    let mut config = Config {
        file: out.file,
        global: out.global,
        common: out.common.map(Arc::new),
        resources: out.resources,
        notices: out.notices,
    };
    let mut problems = Vec::new();
    name_stacked_hosts(&mut config.resources, &mut problems);
    for resource in &mut config.resources {
        merge_volumes(resource, &mut problems);
    }
    for resource in &mut config.resources {
        config.notices.extend(links::resolve(resource, &mut problems));
    }
    for resource in &mut config.resources {
        node_ids(resource, &mut problems);
        complete(resource, &mut problems);
    }
    if let Err(problem) = unique(&config.resources) {
        problems.push(problem);
        return Err(Error::fatal(problems).after(&config.notices));
    }
    links::addresses(&config.resources, &mut problems);
    Error::check(problems).map_err(|error| error.after(&config.notices))?;

    for resource in &mut config.resources {
        resource.common.clone_from(&config.common);
    }
    let named: Vec<BTreeSet<SmolStr>> = config.resources.iter().map(named_resources).collect();
    let all_named: BTreeSet<&SmolStr> = named.iter().flatten().collect();
    let foreign: BTreeMap<SmolStr, Vec<ForeignVolume>> = config
        .resources
        .iter()
        .filter(|resource| all_named.contains(&resource.name))
        .map(|resource| (resource.name.clone(), volumes_of(resource)))
        .collect();
    for (resource, named) in config.resources.iter_mut().zip(&named) {
        resource.numbered_links =
            config.global.as_ref().is_some_and(|global| global.is_set("udev-always-use-vnr"));
        resource.foreign = named
            .iter()
            .filter_map(|name| foreign.get(name).map(|volumes| (name.clone(), volumes.clone())))
            .collect();
    }
    Ok(config)
}

/// Which resource a `resync-after` value is about, and which of its volumes.
pub(crate) fn resync_after(value: &str) -> (&str, Option<u32>) {
    match value.rsplit_once('/') {
        Some((name, vnr)) if vnr.parse::<u32>().is_ok() => (name, vnr.parse().ok()),
        _ => (value, None),
    }
}

/// Resources this one refers to: all that any level names.
fn named_resources(resource: &Resource) -> BTreeSet<SmolStr> {
    let mut names = BTreeSet::new();
    let wide = resource.template.as_deref().or(resource.common.as_deref());
    let bodies = wide.map(|wide| &wide.body).into_iter().chain([&resource.body]);
    for body in bodies {
        let volumes = body.hosts.iter().flat_map(|host| host.volumes.iter()).chain(&body.volumes);
        let lists = volumes.map(|volume| &volume.options.attach).chain([&body.disk.attach]);
        let named = lists.filter_map(|list| list.value("resync-after"));
        names.extend(named.map(|value| SmolStr::new(resync_after(value).0)));
        names.extend(body.hosts.iter().filter_map(|host| match &host.kind {
            HostKind::Stacked { lower, .. } => Some(lower.clone()),
            _ => None,
        }));
    }
    names
}

fn volumes_of(resource: &Resource) -> Vec<ForeignVolume> {
    let mut volumes = Vec::new();
    for host in &resource.body.hosts {
        for volume in host.volumes.iter() {
            if let (Some(minor), Some(device)) = (volume.minor, volume.device_path()) {
                volumes.push(ForeignVolume { host: host.kind.clone(), vnr: volume.vnr, minor, device });
            }
        }
    }
    volumes
}

/// A stacked section is for the hosts of its lower resource.
fn name_stacked_hosts(resources: &mut [Resource], problems: &mut Vec<Problem>) {
    if !resources.iter().any(Resource::is_stacked) {
        return;
    }
    let kinds: HashMap<SmolStr, Vec<HostKind>> = resources
        .iter()
        .map(|resource| {
            (resource.name.clone(), resource.body.hosts.iter().map(|host| host.kind.clone()).collect())
        })
        .collect();
    for resource in resources {
        for host in &mut resource.body.hosts {
            let HostKind::Stacked { lower, hosts, floating } = &mut host.kind else { continue };
            let Some(found) = kinds.get(lower.as_str()) else {
                problems.push(Problem::LowerUndefined {
                    at: resource.at.resolved(),
                    resource: resource.name.clone(),
                    lower: lower.clone(),
                });
                continue;
            };
            for kind in found {
                match kind {
                    HostKind::On(names) => hosts.extend(names.iter().cloned()),
                    HostKind::Floating(address) => {
                        hosts.push(address.host_name());
                        floating.push(address.clone());
                    }
                    // A stack of more than two levels names its hosts at the lowest one only.
                    HostKind::Stacked { .. } | HostKind::This => {}
                }
            }
        }
    }
}

/// Copies missing statements of the resource level's volumes into the host sections.
fn merge_volumes(resource: &mut Resource, problems: &mut Vec<Problem>) {
    let body = &mut resource.body;
    let lists = || std::iter::once(&*body.volumes).chain(body.hosts.iter().map(|host| &*host.volumes));
    let implicit = lists().flatten().any(|volume| volume.implicit);
    if implicit && lists().flatten().any(|volume| !volume.implicit && volume.vnr != 0) {
        problems
            .push(Problem::MixedInResource { at: resource.at.resolved(), resource: resource.name.clone() });
        return;
    }
    if body.volumes.is_empty() {
        return;
    }
    let (mut plain, mut stacked) = (None, None);
    for host in &mut body.hosts {
        let is_stacked = matches!(host.kind, HostKind::Stacked { .. });
        let shared = if is_stacked { &mut stacked } else { &mut plain };
        let merge = |own| merged(own, &body.volumes, is_stacked);
        host.volumes = match &*host.volumes {
            [] => Arc::clone(shared.get_or_insert_with(|| merge(&[]))),
            own => merge(own),
        };
    }
}

/// The volumes of a host section with those of the resource level.
fn merged(own: &[Volume], wide: &[Volume], stacked: bool) -> Arc<[Volume]> {
    let mut volumes = own.to_vec();
    for wide in wide {
        let known = volumes.get_mut(..own.len()).unwrap_or_default();
        let known =
            known.binary_search_by_key(&wide.vnr, |volume| volume.vnr).ok().and_then(|at| known.get_mut(at));
        match known {
            Some(volume) => fill(volume, wide, stacked),
            None => {
                let mut volume = Volume::new(wide.at.clone(), wide.vnr, wide.implicit);
                fill(&mut volume, wide, stacked);
                volume.from_resource.volume = true;
                volumes.push(volume);
            }
        }
    }
    volumes.sort_by_key(|volume| volume.vnr);
    volumes.into()
}

/// Takes missing statements from the resource level's volume. A stacked volume lies on the lower device.
fn fill(volume: &mut Volume, wide: &Volume, stacked: bool) {
    if volume.minor.is_none() && volume.device.is_none() {
        volume.minor = wide.minor;
        volume.device.clone_from(&wide.device);
        volume.from_resource.device = true;
    }
    if volume.disk.is_none() && !stacked {
        volume.disk.clone_from(&wide.disk);
        volume.from_resource.disk = wide.disk.is_some();
    }
    if volume.meta_disk.is_none() && !stacked {
        volume.meta_disk.clone_from(&wide.meta_disk);
        volume.from_resource.meta_disk = true;
    }
    volume.tiebreaker = volume.tiebreaker.or(wide.tiebreaker);
}

/// CRC-32C with the reference's initial value and no final inversion.
fn crc32c(text: &str) -> i32 {
    let mut crc: u32 = 0x1a65_6f21;
    for byte in text.bytes() {
        crc ^= u32::from(byte);
        for _ in 0..8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0x82f6_3b78 } else { crc >> 1 };
        }
    }
    crc.cast_signed()
}

/// Computes the node ids of two hosts that have none; otherwise all must be given (spec/drbd-conf.md §5).
fn node_ids(resource: &mut Resource, problems: &mut Vec<Problem>) {
    let implied = resource.body.connections.is_empty() && resource.body.meshes.is_empty();
    let hosts = &mut resource.body.hosts;
    if let ([a, b], true) = (hosts.as_mut_slice(), implied)
        && [&*a, &*b].iter().all(|host| host.node_id.is_none() && host.address.is_some())
    {
        let by = |address: Option<&Address>| address.map_or_default(|address| crc32c(&address.host));
        let outside = |host: &Host| by(host.proxy.as_deref().map(|proxy| &proxy.outside));
        let mut hashes = (by(a.address.as_ref()), by(b.address.as_ref()));
        if hashes.0 == hashes.1 {
            hashes = (outside(a), outside(b));
        }
        if hashes.0 == hashes.1 {
            let at = resource.at.resolved();
            problems.push(Problem::EqualHashes { at, resource: resource.name.clone() });
            return;
        }
        a.node_id = Some(u32::from(hashes.0 < hashes.1));
        b.node_id = Some(u32::from(hashes.1 < hashes.0));
        return;
    }
    for host in hosts.iter().filter(|host| host.node_id.is_none()) {
        problems.push(Problem::Missing {
            at: host.at.resolved(),
            resource: resource.name.clone(),
            host: host.joined(" "),
            key: "node-id",
        });
    }
}

/// Statements every volume needs, and equal sets of volumes on all hosts.
fn complete(resource: &Resource, problems: &mut Vec<Problem>) {
    for host in &resource.body.hosts {
        let missing = |key| Problem::Missing {
            at: host.at.resolved(),
            resource: resource.name.clone(),
            host: host.joined(" "),
            key,
        };
        let stacked = matches!(host.kind, HostKind::Stacked { .. });
        for volume in host.volumes.iter() {
            if volume.minor.is_none() {
                problems.push(missing("device"));
            }
            if volume.disk.is_none() && volume.meta_disk.is_some() && !stacked {
                problems.push(missing("disk"));
            }
        }
    }
    let Some((first, others)) = resource.body.hosts.split_first() else { return };
    let at = first.at.resolved();
    for other in others.iter().filter(|other| !Arc::ptr_eq(&first.volumes, &other.volumes)) {
        let names = || (resource.name.clone(), first.joined(" "), other.joined(" "));
        for volume in first.volumes.iter() {
            let twin = other.volume(volume.vnr);
            if twin.is_some_and(|twin| twin.implicit == volume.implicit) {
                continue;
            }
            let (vnr, at) = (volume.vnr, at.clone());
            let (resource, host, other) = names();
            match twin {
                None => problems.push(Problem::VolumeNotDefined { at, resource, host, vnr, other }),
                Some(_) => problems.push(Problem::ImplicitOnOneSide { at, resource, host, other, vnr }),
            }
        }
        for volume in other.volumes.iter() {
            if first.volume(volume.vnr).is_none() {
                let (resource, host, other) = names();
                let (vnr, at) = (volume.vnr, at.clone());
                problems.push(Problem::VolumeMissing { at, resource, host, vnr, other });
            }
        }
    }
}

/// Minors, devices, inherited disks and metadata slots are used once per host.
fn unique(resources: &[Resource]) -> Result<(), Problem> {
    if all_differ(resources) {
        return Ok(());
    }
    let mut hosts: HashMap<SmolStr, usize> = HashMap::default();
    let mut seen = Seen::default();
    let mut volumes = HashMap::default();
    for resource in resources {
        volumes.clear();
        for host in &resource.body.hosts {
            let stacked = matches!(host.kind, HostKind::Stacked { .. });
            for (position, name) in host.names().iter().enumerate() {
                let next = hosts.len();
                let host_number = *hosts.entry(name.clone()).or_insert(next);
                for volume in host.volumes.iter() {
                    if !stacked || position == 0 {
                        first_use(&mut volumes, "volume", (host_number, volume.vnr), volume.at(), || {
                            format!("{}:{name}:{}", resource.name, volume.vnr)
                        })?;
                    }
                    seen.volume(host_number, name, volume)?;
                }
            }
        }
    }
    Ok(())
}

/// Whether everything that may be used only once has a hash of its own, as in nearly every correct configuration. To
/// find which two are equal takes tables that cost more than all other checks.
fn all_differ(resources: &[Resource]) -> bool {
    const USUAL: usize = 16;
    let mut hashes: HashSet<u64> =
        HashSet::with_capacity_and_hasher(resources.len() * USUAL, Default::default());
    let state = hashes.hasher().clone();
    let mut is_new = |hash| hashes.insert(hash);
    resources.iter().enumerate().all(|(index, resource)| {
        // The parser has seen to it that no two `on` sections are for the same name.
        let only_on = resource.body.hosts.iter().all(|host| matches!(host.kind, HostKind::On(_)));
        resource.body.hosts.iter().all(|host| {
            let twins = host.volumes.windows(2).any(|pair| matches!(pair, [a, b] if a.vnr == b.vnr));
            !twins
                && host.names().iter().all(|name| {
                    let name = state.hash_one(name);
                    host.volumes.iter().all(|volume| {
                        let metadata = volume.meta_disk.as_ref().filter(|meta| **meta != MetaDisk::Internal);
                        let disk = volume.disk.as_ref().filter(|_| volume.from_resource.disk);
                        (only_on || is_new(state.hash_one((0, name, index, volume.vnr))))
                            && volume.minor.is_none_or(|minor| is_new(state.hash_one((1, name, minor))))
                            && volume
                                .device
                                .as_ref()
                                .is_none_or(|device| is_new(state.hash_one((2, name, device))))
                            && (volume.is_diskless()
                                || disk.is_none_or(|disk| is_new(state.hash_one((3, name, disk))))
                                    && metadata.is_none_or(|other| is_new(state.hash_one((4, name, other)))))
                    })
                })
        })
    })
}

/// What is in use, by the number of the host's name.
#[derive(Default)]
struct Seen<'a> {
    minors: HashMap<(usize, u32), Origin<'a>>,
    devices: HashMap<(usize, &'a str), Origin<'a>>,
    disks: HashMap<(usize, &'a str), Origin<'a>>,
    /// Without a slot: the whole device.
    metadata: HashMap<(usize, &'a str, Option<u32>), Origin<'a>>,
}

/// Where something is. With `true` it was made up or taken over from the resource level, and is shown without a line.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'a>(pub &'a Loc, pub bool);

impl Origin<'_> {
    pub fn shown(self) -> Loc {
        if self.1 { self.0.implied() } else { self.0.resolved() }
    }
}

impl Volume {
    fn at(&self) -> Origin<'_> {
        Origin(&self.at, false)
    }
}

impl<'a> Seen<'a> {
    /// Notes what a volume uses on one host.
    fn volume(&mut self, host: usize, name: &str, volume: &'a Volume) -> Result<(), Problem> {
        let at = volume.at();
        if let Some(minor) = volume.minor {
            let key = || format!("device-minor:{name}:{minor}");
            first_use(&mut self.minors, "device-minor", (host, minor), at, key)?;
        }
        if let Some(device) = &volume.device {
            first_use(&mut self.devices, "device", (host, device), at, || format!("device:{name}:{device}"))?;
        }
        if volume.is_diskless() {
            return Ok(());
        }
        if let (Some(disk), true) = (&volume.disk, volume.from_resource.disk) {
            let at = Origin(&volume.at, true);
            first_use(&mut self.disks, "disk", (host, disk), at, || format!("disk:{name}:{disk}"))?;
        }
        let (device, index) = match &volume.meta_disk {
            Some(MetaDisk::Indexed { device, index }) => (device, Some(*index)),
            Some(MetaDisk::Flexible(device)) => (device, None),
            _ => return Ok(()),
        };
        first_use(&mut self.metadata, "meta-disk", (host, device, index), at, || match index {
            Some(index) => format!("{name}:{device}[{index}]"),
            None => format!("{name}:{device}[flexible]"),
        })
    }
}

/// Refuses a second use; `key` is what messages call it.
fn first_use<'a, K: Eq + Hash>(
    seen: &mut HashMap<K, Origin<'a>>,
    what: &'static str,
    used: K,
    at: Origin<'a>,
    key: impl FnOnce() -> String,
) -> Result<(), Problem> {
    match seen.entry(used) {
        Entry::Occupied(first) => {
            Err(Problem::Conflict { at: at.shown(), first: first.get().shown(), what, key: key() })
        }
        Entry::Vacant(slot) => {
            slot.insert(at);
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resync_after_forms() {
        assert_eq!(resync_after("r0"), ("r0", None));
        assert_eq!(resync_after("r0/3"), ("r0", Some(3)));
        assert_eq!(resync_after("a/b"), ("a/b", None));
    }
}
