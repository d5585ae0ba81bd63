//! The part of `fence_palisade` that runs on each node. It takes no lock of `palisade volume`: a failover cannot wait for one.

pub mod sentinel;
pub mod verdict;

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use palisade_conf::view::{PeerView, VolumeView};
use palisade_conf::{Config, HostView, MetaDisk, hostnames_equal};
use palisade_control::fenced::{self, Records};
use palisade_control::{
    Client, Command, ConnectionState, DiskState, Guarantee, Reply, ResourceStatus, bundled_status,
    running_resources,
};
use palisade_metadata::vote_file::{self, VoteFile};
use palisade_metadata::{Kind, image};
use palisade_os::lock::Lock;
use palisade_os::parallel::parallel_map;
use palisade_roster::Roster;
use palisade_ui::errln;
use palisade_volume::config::{self, this_host};
use serde::{Deserialize, Serialize};

use crate::intent;
use crate::message::Change;
use crate::state::is_up_to_date;
use verdict::Evidence;

/// For one request to an engine, and for the lock.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Answer: [`Report`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Task {
    /// Records to store and enforce, unless this node has later ones.
    pub store: Option<Records>,
    /// The node whose volumes to report on.
    pub about: Option<String>,
    /// The nodes of the cluster. Others do not take part in a fence.
    pub members: BTreeSet<String>,
    /// Resources of which this node has a current copy do not enforce the records yet.
    #[serde(default)]
    pub spares_copies: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub records: Records,
    pub volumes: Vec<Evidence>,
    /// Resources whose configuration rules a fence out.
    pub unsuitable: Vec<String>,
    /// Why it could not record a fence.
    #[serde(default)]
    pub cannot_store: Option<String>,
}

pub fn execute(task: &Task) -> Result<Report> {
    let views = views()?;
    if let Some(records) = &task.store {
        let _lock = lock()?;
        for (node, record) in records.iter().filter(|(node, _)| fenced::is_valid_name(node)) {
            if fenced::read(node) < Some(*record) {
                fenced::write(node, Some(*record))?;
            }
        }
        enforce(&views, task.spares_copies)?;
        // A failure shows in `cannot_store`.
        task.members.iter().for_each(|node| drop(fenced::reserve(node)));
        // Not during a fence, for which a failover waits.
        if task.about.is_none() {
            sentinel::start();
        }
    }
    let about = task.about.iter().flat_map(|node| views.iter().map(move |view| (node, view)));
    Ok(Report {
        records: fenced::all()?,
        cannot_store: task
            .members
            .iter()
            .find_map(|node| fenced::check_writable(node).err())
            .map(|why| why.to_string()),
        volumes: parallel_map(about.collect(), |(node, view)| evidence(node, view)).concat(),
        unsuitable: views
            .iter()
            .filter(|view| !can_be_fenced(view, &task.members))
            .map(|view| view.resource.clone())
            .collect(),
    })
}

/// Removes all records, on a node that leaves its cluster.
pub fn forget() -> Result<()> {
    let _lock = lock()?;
    fenced::all()?.keys().try_for_each(|node| fenced::write(node, None))?;
    enforce(&views().unwrap_or_default(), false)
}

fn lock() -> Result<Lock> {
    Ok(Lock::take(&palisade_control::runtime_dir().join("fence/lock"), TIMEOUT)?)
}

/// The resources of this node, except those that a command has left without data.
fn views() -> Result<Vec<HostView>> {
    let (config, host) = (config::configuration()?, this_host());
    let has_no_data = |name: &str| {
        let record = intent::read(name).ok().flatten();
        record.is_some_and(|record| record.change == Change::Create && !record.is_committed)
    };
    let resources = config.iter().flat_map(Config::resources).filter(|one| !has_no_data(&one.name));
    Ok(resources.filter_map(|resource| resource.view_as(&host).ok()).collect())
}

/// Whether the cluster has a majority of the resource's nodes without any one of them. A second site does not vote.
fn can_be_fenced(view: &HostView, members: &BTreeSet<String>) -> bool {
    let is_member = |peer: &&PeerView| members.iter().any(|node| hostnames_equal(node, peer.host_name()));
    let remote = view.peers.iter().filter(|peer| peer.is_asynchronous() && !is_member(peer)).count();
    majority_of(view).is_some_and(|size| view.peers.iter().filter(is_member).count() * 2 > size - remote)
}

fn majority_of(view: &HostView) -> Option<usize> {
    (view.options.value("quorum") == Some("majority") && view.peers.len() > 1).then_some(view.peers.len() + 1)
}

/// Disconnects every running resource from the fenced nodes, and reconnects it to those that no longer are. An engine
/// that fails is left as it is: [`Evidence::enforces`] then says so, and other volumes are not held up.
fn enforce(views: &[HostView], spares_copies: bool) -> Result<()> {
    parallel_map(running_resources()?, |name| {
        if let Err(why) = enforce_in(&name, views.iter().find(|view| view.resource == name), spares_copies) {
            errln!("{name}: {why:#}");
        }
    });
    Ok(())
}

fn enforce_in(resource: &str, view: Option<&HostView>, spares_copies: bool) -> Result<()> {
    let Some(status) = bundled_status(resource, TIMEOUT)? else { return Ok(()) };
    if spares_copies && is_up_to_date(&status) {
        return Ok(());
    }
    let call = |command| match Client::connect(resource, TIMEOUT)?.call(command, TIMEOUT)? {
        Reply::Ok { .. } => Ok(()),
        reply => Err(anyhow!("{reply:?}")),
    };
    for peer in &status.connections {
        let peer_node_id = u8::try_from(peer.peer_node_id)?;
        let configured =
            view.iter().flat_map(|view| &view.peers).filter(|one| one.node_id == u32::from(peer_node_id));
        let mut names = configured.map(PeerView::host_name).chain([peer.name.as_str()]);
        let is_fenced = names.any(fenced::is_fenced);
        if is_fenced == status.obstacles.fenced.contains(&peer.peer_node_id) {
            continue;
        }
        let disconnect = Command::Disconnect { peer_node_id, force: true };
        if is_fenced && peer.connection_state != ConnectionState::StandAlone {
            call(disconnect.clone())?;
        }
        // The engine reads the record now. For a fenced peer it declines, and reports that from then on.
        call(Command::Connect { peer_node_id, discard_my_data: false, tentative: false })?;
        if is_fenced
            && !bundled_status(resource, TIMEOUT)?.is_some_and(|now| declines(&now, peer.peer_node_id))
        {
            call(disconnect)?;
            bail!("the running engine does not enforce the fence");
        }
    }
    Ok(())
}

fn declines(status: &ResourceStatus, peer: i32) -> bool {
    status.obstacles.fenced.contains(&peer)
}

fn evidence(node: &str, view: &HostView) -> Vec<Evidence> {
    let is_target = |peer: &&PeerView| peer.host_names.iter().any(|name| hostnames_equal(name, node));
    let Some(peer) = view.peers.iter().find(is_target) else { return Vec::new() };
    let status = bundled_status(&view.resource, TIMEOUT);
    let is_enforced = match &status {
        Ok(Some(status)) => i32::try_from(peer.node_id).is_ok_and(|id| declines(status, id)),
        Ok(None) => fenced::is_fenced(peer.host_name()),
        Err(_) => false,
    };
    let of = |volume: &VolumeView| {
        let number = u16::try_from(volume.vnr).ok()?;
        let running = status.as_ref().ok().and_then(Option::as_ref);
        let device = running.and_then(|status| status.device(number));
        let roster = running.and_then(|status| status.obstacles.rosters.get(&number));
        let is_stopped = matches!(status, Ok(None));
        Some(Evidence {
            resource: view.resource.clone(),
            volume: number,
            node_id: view.node_id,
            majority_of: majority_of(view),
            remote: view
                .peers
                .iter()
                .filter(|one| one.is_asynchronous() && !is_target(one))
                .map(|one| one.node_id)
                .collect(),
            enforces: is_enforced,
            record: match is_stopped {
                true => stored_roster(&view.resource, volume, number).map(Into::into),
                false => roster.and_then(|roster| roster.record),
            },
            is_promotable_without_roster: device.is_some_and(|device| {
                let has_no_roster = device.guarantee.is_some_and(|state| state != Guarantee::InForce);
                has_no_roster && device.quorum && device.disk_state == DiskState::UpToDate
            }),
            is_connected_without_copy: running.filter(|status| !is_up_to_date(status)).is_some_and(
                |status| {
                    let mut connected = status
                        .connections
                        .iter()
                        .filter(|one| one.connection_state == ConnectionState::Connected);
                    connected.any(|one| u32::try_from(one.peer_node_id) == Ok(peer.node_id))
                },
            ),
        })
    };
    view.volumes.iter().filter_map(of).collect()
}

/// The record of a volume that is not up. At a cold start, Pacemaker fences a missing node before it starts any resource.
fn stored_roster(resource: &str, volume: &VolumeView, number: u16) -> Option<Roster> {
    let on_disk = || {
        let (path, kind) = match volume.meta_disk.as_ref()? {
            MetaDisk::Internal => (volume.disk.as_deref()?, Kind::Internal),
            MetaDisk::Flexible(device) => (device.as_str(), Kind::FlexExternal),
            MetaDisk::Indexed { device, index } => (device.as_str(), Kind::Indexed(*index)),
        };
        let disk = File::open(path).ok()?;
        // The engine's writes bypass the page cache.
        posix_fadvise(&disk, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).ok()?;
        image::read_superblock(&disk, kind, None).ok()?.0.vote
    };
    // The file has a record only while that is newer than the disk's.
    let (file, error) = VoteFile::<()>::open(vote_file::path_of(resource));
    file.get(resource, number).or_else(on_disk).filter(|_| error.is_none())?.voter().roster()
}
