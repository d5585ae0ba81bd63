//! Describes the volumes and services of this node. No secret is part of the answer.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use palisade_conf::options::Canonical;
use palisade_pacemaker::cib::Cib;
use palisade_plan::definition::{Options, Place, Volume};
use palisade_plan::observed::{Found, Resource, Work};
use palisade_plan::units::Size;
use serde::{Deserialize, Serialize};

use crate::manage::cluster::corosync::Conf;
use crate::manage::example::params::Address;
use crate::manage::pacemaker::{self, Call, Tool};
use crate::manage::remote::message::Change;
use crate::manage::remote::node::{holders, intent, inventory, tool};
use crate::manage::remote::nodes::is_local;
use crate::manage::service::owner::Owner;
use crate::manage::service::{self, Service};
use crate::manage::storage::{self, Disk};
use crate::manage::volume::layout::{CONTAINER_MARK, Layout, Member};
use crate::manage::volume::snapshot::schedule;
use crate::manage::volume::{edit, is_in_use, leftover, set, volume_bytes};
use crate::manage::{backup, guard};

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
    let (config, cib, mut parts) = (inventory::configuration()?, cib()?, BTreeMap::new());
    let deletions = leftover::deletions(only);
    let bare = |resource| Part { resource, layout: None, place: Place::default(), owner: None };
    for resource in config.iter().flat_map(palisade_conf::Config::resources).filter(|one| is_asked(&one.name))
    {
        let (name, path) = (resource.name.to_string(), resource.at.file());
        let text = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
        let part = match configured(&name, &String::from_utf8_lossy(&text), cib.as_ref()) {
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
    pacemaker::stored_cib()
        .map(|stored| Cib::parse(&current(stored)))
        .transpose()
        .context("cannot parse the CIB")
}

/// What the file and the CIB say. Fails if no definition can describe that.
fn configured(name: &str, text: &str, cib: Option<&Cib>) -> Result<(Layout, Found)> {
    ensure!(edit::is_generated(text) && edit::is_first(name, text), "it was written by hand");
    ensure!(!text.contains(CONTAINER_MARK) && !holders::is_held(name), "it belongs to a container engine");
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
    let mut found = Found { volume, all_options, ..Found::default() };
    // A second site may have a cluster of its own.
    let is_remote = hosts(true, true).any(|host| is_local(&host));
    if let Some(cib) = cib.filter(|cib| !is_remote && !cib.promotables_of_drbd(name).is_empty()) {
        let service =
            Service::find(cib, name).ok().context("its Pacemaker resources were written by hand")?;
        let is_shared = service::delete::check_unshared(cib, &service).is_err();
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
                let key = set::checked_key(&set::key_of(option.spec), option.value())?;
                options.insert(key, option.value().to_owned());
            }
        }
    }
    Ok((size, options))
}

fn with_state(name: &str, own: &Member, mut found: Found) -> Result<Resource> {
    ensure!(!guard::is_set(name), "a restore or a merge is unfinished; see 'palisade explain {name}'");
    if let Some(state) = tool::state(name)? {
        found.users.extend(is_in_use(&state).then(|| own.host.clone()));
        if found.volume.size == Size(0) {
            found.volume.size = Size(volume_bytes(&state));
        }
    }
    found.unfinished.extend(service::local::is_unfinished(name).then_some(Work::Service));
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
