//! Describes the volumes and services of this node. No secret is part of the answer.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use palisade_api::holders;
use palisade_conf::options::Canonical;
use palisade_pacemaker::cib::Cib;
use palisade_plan::definition::{Options, Place, Role, Volume};
use palisade_plan::observed::{Found, Resource, Work};
use palisade_plan::units::Size;
use palisade_volume::config::layout::{Layout, Member, is_for_containers};
use palisade_volume::config::{self, edit, is_local};
use palisade_volume::guard;
use palisade_volume::storage::{self, Disk};
use palisade_volume::store::Store;
use serde::{Deserialize, Serialize};

use crate::cluster::corosync::Conf;
use crate::example::params::Address;
use crate::message::Change;
use crate::pacemaker::{Call, Tool};
use crate::service::owner::Owner;
use crate::service::{self, in_cluster};
use crate::snapshot::schedule;
use crate::state::{is_in_use, volume_bytes};
use crate::{backup, cib, intent, inventory, leftover, options, tool};

#[derive(Debug, Serialize, Deserialize)]
pub struct Description {
    /// `uname -n`.
    pub host: String,
    pub cluster_nodes: BTreeSet<String>,
    pub parts: BTreeMap<String, Part>,
}

/// A resource as one node knows it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Part {
    /// `None` while the node is joining it.
    pub resource: Option<Resource>,
    /// As the file has it, without its secret.
    pub layout: Option<Layout>,
    /// That of this node.
    pub place: Place,
    pub owner: Option<Owner>,
}

/// Describes one resource, or all.
pub fn describe(only: Option<&str>) -> Result<Description> {
    let is_asked = |name: &str| only.is_none_or(|only| only == name);
    let (config, cib, mut parts) = (config::configuration()?, cib()?, BTreeMap::new());
    let deletions = leftover::deletions(only);
    let bare = |resource| Part { resource, layout: None, place: Place::default(), owner: None };
    for resource in config.iter().flat_map(palisade_conf::Config::resources).filter(|one| is_asked(&one.name))
    {
        let (name, path) = (resource.name.to_string(), resource.at.file());
        let text = palisade_conf::text::read(path).with_context(|| format!("cannot read {path}"))?;
        let part = match configured(&name, &text, cib.as_ref()) {
            _ if leftover::is_here(&name, &deletions) => {
                let host = palisade_os::hostname();
                bare(Some(Resource::Unsettled(format!("{host}: {}", leftover::describe(&name, &host)))))
            }
            Ok((layout, found)) => {
                // Administrators often copy one drbd.conf to all hosts.
                let Some(own) = layout.members.iter().find(|member| is_local(&member.host)) else { continue };
                let owner = found.service.as_ref().filter(|_| own.disk.is_some()).and_then(Owner::of);
                let resource = with_state(&name, own, found)
                    .unwrap_or_else(|why| Resource::Unsettled(format!("{why:#}")));
                Part { resource: Some(resource), place: place(own), layout: Some(layout), owner }
            }
            Err(why) => bare(Some(Resource::Foreign(why.to_string()))),
        };
        parts.insert(name, part);
    }
    for record in intent::all().into_iter().filter(|record| is_asked(&record.layout.name)) {
        let part = parts.entry(record.layout.name.clone()).or_insert_with(|| bare(None));
        if !matches!(part.resource, Some(Resource::Foreign(_))) {
            part.resource = match record.change {
                Change::Create => Some(Resource::HalfCreated),
                Change::Delete => Some(Resource::HalfDeleted(Vec::from_iter(record.layout.hosts()))),
                Change::Join => None,
            };
            part.layout = Some(Layout { secret: String::new(), ..record.layout });
        }
    }
    Ok(Description { host: palisade_os::hostname(), cluster_nodes: Conf::member_names(), parts })
}

fn cib() -> Result<Option<Cib>> {
    let current = |stored| Call::new(Tool::Cibadmin, &["--query"]).run().unwrap_or(stored);
    cib::stored_cib().map(|stored| Cib::parse(&current(stored))).transpose().context("cannot parse the CIB")
}

/// What the file and the CIB say. Fails if no definition can describe that.
fn configured(name: &str, text: &str, cib: Option<&Cib>) -> Result<(Layout, Found)> {
    ensure!(edit::is_generated(text) && edit::is_first(name, text), "it was written by hand");
    ensure!(!is_for_containers(text) && !holders::is_held(name), "it belongs to a container engine");
    let layout = edit::read(name, text)?;
    let hosts = |has_disk: bool, is_async: bool| {
        let members = layout
            .members
            .iter()
            .filter(move |one| (one.disk.is_some(), one.is_async) == (has_disk, is_async));
        members.map(|member| member.host.clone())
    };
    ensure!(hosts(false, true).next().is_none(), "it has a diskless node at another site");
    let (size, all_options) = options_of(name, text)?;
    let (_, mut options) = options_of(name, &edit::without_service_options(name, text)?)?;
    let new = Layout { secret: "none".to_owned(), ..layout.main_site() };
    for (key, value) in options_of(name, &new.text())?.1 {
        if all_options.get(&key) == Some(&value) {
            options.remove(&key);
        } else if !all_options.contains_key(&key) {
            options.insert(key, String::new());
        }
    }
    let volume = Volume {
        size,
        nodes: hosts(true, false).collect(),
        tiebreakers: hosts(false, false).collect(),
        async_replicas: hosts(true, true).map(|host| (host, Place::default())).collect(),
        options,
        ..Volume::default()
    };
    let mut found = Found { volume, all_options, identity: leftover::identity(name), ..Found::default() };
    // A second site may have a cluster of its own.
    let is_remote = hosts(true, true).any(|host| is_local(&host));
    if let Some(cib) = cib.filter(|cib| !is_remote && !cib.promotables_of_drbd(name).is_empty()) {
        let service = in_cluster::Service::find(cib, name)
            .ok()
            .context("its Pacemaker resources were written by hand")?;
        let is_shared = service::constraints::check_unshared(cib, &service).is_err();
        found.attachment =
            is_shared.then(|| "other resources or constraints are attached to the service".to_owned());
        found.service = Some(service.definition(cib));
    }
    Ok((layout, found))
}

/// The size, which is 0 if it is not set, and the other options.
fn options_of(name: &str, text: &str) -> Result<(Size, Options)> {
    let (mut size, mut options) = (Size(0), Options::new());
    for option in edit::plain_options(name, text)?.iter().filter(|option| !option.spec.is_secret()) {
        match (option.name(), option.canonical()) {
            ("size", Ok(Canonical::Number(sectors))) => size = Size(sectors.saturating_mul(512)),
            _ => {
                let key = options::checked_key(&options::key_of(option.spec), option.value())?;
                options.insert(key, option.value().to_owned());
            }
        }
    }
    Ok((size, options))
}

fn with_state(name: &str, own: &Member, mut found: Found) -> Result<Resource> {
    ensure!(!guard::is_set(name), "a restore or a merge is unfinished; see 'palisade explain {name}'");
    if let Some(state) = tool::after_probes(|| tool::state(name))? {
        found.users.extend(is_in_use(&state).then(|| own.host.clone()));
        if found.volume.size == Size(0) {
            found.volume.size = Size(volume_bytes(&state));
        }
    }
    found.unfinished.extend(crate::service::is_unfinished(name).then_some(Work::Service));
    found.volume.snapshots = schedule::read(name)?.map(|schedule| schedule.rules.definition());
    found.volume.backup = backup::settings::read(name)?.map(|settings| settings.definition());
    Ok(Resource::Volume(Box::new(found)))
}

fn place(own: &Member) -> Place {
    let network = inventory::networks().into_iter().find(|network| network.address == own.address);
    Place {
        pool: own.disk.as_ref().and_then(|path| storage::name_of(&Disk::at(path).ok()?.pool)),
        network: network
            .map(|network| Address { ip: network.address, prefix: network.bits.try_into().ok() }.network()),
    }
}

pub type Descriptions = BTreeMap<String, Description>;

/// A resource as these nodes have it together.
pub fn merge(name: &str, all: &Descriptions) -> Option<Resource> {
    let parts: BTreeMap<&String, &Part> =
        all.iter().filter_map(|(host, one)| Some((host, one.parts.get(name)?))).collect();
    let mut layouts = parts.iter().filter_map(|(host, part)| Some((host, part.layout.as_ref()?)));
    if let Some((first, layout)) = layouts.next()
        && let Some((other, _)) = layouts.find(|(_, other)| !layout.is_same(other))
    {
        return Some(Resource::Foreign(format!("{first} and {other} have different volumes of this name")));
    }
    let resources = || parts.iter().filter_map(|(host, part)| Some((*host, part.resource.as_ref()?)));
    let (first, gravest) = resources().min_by_key(|(_, resource)| match resource {
        Resource::Foreign(_) => 0,
        Resource::HalfDeleted(_) => 1,
        Resource::Unsettled(_) => 2,
        Resource::HalfCreated => 3,
        Resource::Volume(_) => 4,
    })?;
    let Resource::Volume(mut found) = gravest.clone() else { return Some(gravest.clone()) };
    for (host, resource) in resources() {
        if let Resource::Volume(other) = resource
            && !absorb(&mut found, other)
        {
            return Some(Resource::Unsettled(format!(
                "its configuration differs between {first} and {host}; see 'palisade doctor'"
            )));
        }
    }
    if found.volume.size == Size(0) {
        return Some(Resource::Unsettled("its size is unknown while it is down".to_owned()));
    }
    let is_joining = |host: &&String| {
        parts.get(host).map_or(found.volume.role(host).is_some(), |part| part.resource.is_none())
    };
    let joins = Vec::from_iter(all.keys().filter(is_joining).cloned().map(Work::Join));
    found.unfinished.extend(joins.into_iter().chain(begun(name)));
    let common = |roles: &[Role], value: fn(&Place) -> &Option<String>| {
        let members = found.volume.members().filter(|(_, role)| roles.contains(role));
        let mut values: BTreeSet<_> =
            members.filter_map(|(host, _)| Some(value(&parts.get(host)?.place))).collect();
        values.pop_first().filter(|_| values.is_empty())?.clone()
    };
    (found.volume.pool, found.volume.network) = (
        common(&[Role::Replica], |place| &place.pool),
        common(&[Role::Replica, Role::Tiebreaker], |place| &place.network),
    );
    for (host, place) in &mut found.volume.async_replicas {
        *place = parts.get(host).map_or_default(|part| part.place.clone());
    }
    Some(Resource::Volume(found))
}

/// Adds what another node knows. Returns whether their files agree.
fn absorb(found: &mut Found, other: &Found) -> bool {
    let (own, theirs) = (&mut found.volume, &other.volume);
    if own.size != theirs.size && own.size.min(theirs.size) > Size(0) {
        found.unfinished.insert(Work::Grow);
    }
    own.size = own.size.max(theirs.size);
    own.snapshots = own.snapshots.or(theirs.snapshots);
    own.backup = own.backup.take().or_else(|| theirs.backup.clone());
    found.identity = found.identity.take().or_else(|| other.identity.clone());
    found.service = found.service.take().or_else(|| other.service.clone());
    found.attachment = found.attachment.take().or_else(|| other.attachment.clone());
    found.users.extend(other.users.iter().cloned());
    found.unfinished.extend(other.unfinished.iter().cloned());
    own.members().eq(theirs.members()) && own.options == theirs.options
}

/// The work that this node has begun, and that looks done on the nodes before it is.
pub const BEGUN: Store = Store("/var/lib/palisade/apply");

/// All of it is harmless to repeat, so a damaged record stands for all.
pub fn begun(name: &str) -> BTreeSet<Work> {
    BEGUN.read(name).map_or_else(|_| [Work::Grow, Work::Tls].into(), Option::unwrap_or_default)
}
