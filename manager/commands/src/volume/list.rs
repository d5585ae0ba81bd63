//! `palisade volume list`.

use anyhow::{Result, anyhow};
use palisade_conf::{Config, FileSource};
use palisade_control::{ResourceStatus, tiebreaker};
use palisade_inspect::status::Health;
use palisade_inspect::status::local::Resource;
use palisade_inspect::status::volume::{State, Volume};
use palisade_ui::Errors;
use palisade_volume::config::layout::Layout;
use palisade_volume::config::{is_local, this_host};
use palisade_volume::guard;
use serde::Serialize;

/// One row.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Row {
    pub name: String,
    pub device: String,
    /// Bytes; none while it is down.
    pub size: Option<u64>,
    /// Nodes with a disk.
    pub replicas: Vec<String>,
    /// Those of them for which no write waits.
    pub async_replicas: Vec<String>,
    /// Nodes without a disk.
    pub diskless: Vec<String>,
    /// Which node uses it.
    pub primary: Option<String>,
    /// Of the disk here, or `Down`.
    pub state: String,
    /// A restore or a merge is unfinished, so it cannot be used.
    pub half_written: bool,
    /// The rest is as in `palisade status`, but as this node sees it.
    pub health: Health,
    pub volume_state: State,
    pub copies: usize,
    pub current_copies: usize,
    #[serde(skip)]
    pub redundancy: String,
}

/// Returns the rows, and an error for each engine that does not answer; `None` on a node without a configuration.
pub fn run() -> Result<Option<(Vec<Row>, Errors)>> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else {
        return Ok(None);
    };
    let config = Config::load(&file, &FileSource)?;
    let (mut states, silent) = palisade_inspect::engines::survey(std::time::Duration::from_secs(10))?;
    states.extend(tiebreaker::resources());
    let (mut rows, host) = (Vec::new(), this_host());
    for resource in config.resources().iter().filter(|resource| !silent.contains_key(resource.name.as_str()))
    {
        // Others have their place in 'drbdadm status'.
        let Ok(layout) = Layout::of(resource) else { continue };
        let state = states.iter().find(|state| state.name == resource.name);
        let own = resource.view_as(&host).ok().map(|view| Resource::of(&view, state.cloned()));
        let judged = own.and_then(|own| Volume::of(&[&own], &[own.hosts.first()?.name.as_str()].into()));
        rows.push(row(layout, state, judged.as_ref()));
    }
    let errors =
        silent.iter().map(|(name, problem)| anyhow!("{name}: {}", problem.text.trim_end_matches('.')));
    Ok(Some((rows, errors.collect())))
}

/// The names of all volumes of this node.
pub fn names() -> Result<Vec<String>> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else { return Ok(Vec::new()) };
    let config = Config::load(&file, &FileSource)?;
    Ok(config.resources().iter().filter_map(|resource| Some(Layout::of(resource).ok()?.name)).collect())
}

fn row(layout: Layout, state: Option<&ResourceStatus>, judged: Option<&Volume>) -> Row {
    let device = state.and_then(|state| state.devices.first());
    let is_primary = |role: palisade_control::Role| role == palisade_control::Role::Primary;
    let own = layout.members.iter().find(|member| is_local(&member.host)).map(|member| member.host.clone());
    let peer = |state: &ResourceStatus| {
        let peer = state.connections.iter().find(|connection| is_primary(connection.peer_role))?;
        Some(peer.name.clone())
    };
    let primary = state.and_then(|state| if is_primary(state.role) { own } else { peer(state) });
    let hosts = |with_disk: bool| {
        let members = layout.members.iter().filter(move |member| member.disk.is_some() == with_disk);
        members.map(|member| member.host.clone()).collect()
    };
    Row {
        device: format!("/dev/drbd{}", layout.minor),
        size: device.and_then(|device| Some(device.statistics?.size * 1024)).filter(|size| *size > 0),
        replicas: hosts(true),
        async_replicas: layout
            .replicas()
            .filter(|member| member.is_async)
            .map(|member| member.host.clone())
            .collect(),
        diskless: hosts(false),
        primary,
        state: device.map_or_else(|| "Down".to_owned(), |device| device.disk_state.to_string()),
        half_written: guard::is_set(&layout.name),
        health: judged.map_or(Health::Critical, |volume| volume.health),
        volume_state: judged.map_or(State::Down, |volume| volume.state),
        copies: judged.map_or(layout.replicas().count(), |volume| volume.copies),
        current_copies: judged.map_or(0, |volume| volume.current_copies),
        redundancy: judged.map_or_else(|| "-".to_owned(), Volume::redundancy),
        name: layout.name,
    }
}
