//! `palisade volume list`.

use anyhow::{Result, anyhow};
use palisade_conf::{Config, FileSource};
use palisade_control::{ResourceStatus, tiebreaker};
use palisade_os::human;
use serde::Serialize;

use crate::config::is_local;
use crate::config::layout::Layout;
use crate::drbd_tools::adm::this_host;
use crate::errors::Errors;
use crate::guard;
use crate::inspect::status::Health;
use crate::inspect::status::local::Resource;
use crate::inspect::status::volume::{State, Volume};

/// List the volumes on this node, as it sees them
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// One row.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
struct Row {
    name: String,
    device: String,
    /// Bytes; none while it is down.
    size: Option<u64>,
    /// Nodes with a disk.
    replicas: Vec<String>,
    /// Those of them for which no write waits.
    async_replicas: Vec<String>,
    /// Nodes without a disk.
    diskless: Vec<String>,
    /// Which node uses it.
    primary: Option<String>,
    /// Of the disk here, or `Down`.
    state: String,
    /// A restore or a merge is unfinished, so it cannot be used.
    half_written: bool,
    /// The rest is as in `palisade status`, but as this node sees it.
    health: Health,
    volume_state: State,
    copies: usize,
    current_copies: usize,
    #[serde(skip)]
    redundancy: String,
}

pub fn run(args: &Args) -> Result<()> {
    let Some(file) = palisade_conf::default_file("/etc", &FileSource) else {
        if args.json {
            println!("[]");
        }
        return Ok(());
    };
    let config = Config::load(&file, &FileSource)?;
    let (mut states, silent) = crate::inspect::engines::survey(std::time::Duration::from_secs(10))?;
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
    if !args.json {
        print!("{}", table(&rows));
    }
    // A program would take a missing row for a deleted volume.
    silent
        .iter()
        .map(|(name, problem)| anyhow!("{name}: {}", problem.text.trim_end_matches('.')))
        .collect::<Errors>()
        .check()?;
    if args.json {
        println!("{}", serde_json::to_string_pretty(&rows)?);
    }
    Ok(())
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

fn table(rows: &[Row]) -> String {
    let head = ["NAME", "SIZE", "DEVICE", "REPLICAS", "IN USE ON", "STATE", "VOLUME", "COPIES"];
    let cells = rows.iter().map(|row| {
        let size = row.size.map_or_else(|| "-".to_owned(), human::size);
        let primary = row.primary.clone().unwrap_or_else(|| "-".to_owned());
        let (replicas, state) = (row.replicas.join(","), row.volume_state.to_string());
        [
            row.name.clone(),
            size,
            row.device.clone(),
            replicas,
            primary,
            row.state.clone(),
            state,
            row.redundancy.clone(),
        ]
    });
    crate::output::table(head, cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_cells() {
        let row = Row {
            name: "web".to_owned(),
            device: "/dev/drbd100".to_owned(),
            size: Some(10 << 30),
            replicas: vec!["alice".to_owned(), "bob".to_owned()],
            async_replicas: Vec::new(),
            diskless: Vec::new(),
            primary: None,
            state: "UpToDate".to_owned(),
            half_written: false,
            health: Health::Ok,
            volume_state: State::Ok,
            copies: 2,
            current_copies: 2,
            redundancy: "2 of 2".to_owned(),
        };
        let shown = "NAME  SIZE    DEVICE        REPLICAS   IN USE ON  STATE     VOLUME  COPIES\n\
                     web   10 GiB  /dev/drbd100  alice,bob  -          UpToDate  ok      2 of 2\n";
        assert_eq!(table(&[row]), shown);
    }
}
