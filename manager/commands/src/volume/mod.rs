//! `palisade volume`: creates, changes and deletes a replicated volume on all its nodes with one command.
//!
//! **All or nothing.** Every node records a change before it begins. A failure is rolled back as long as the volume holds
//! no data. After a signal or a power cut the same command resumes from those records.
//!
//! Each subcommand has a file of its name. [`palisade_remote::view`] reads a volume from the nodes that are up, and [`members`] changes which
//! nodes it has. Snapshots and backups share [`moment`], [`compare`] and [`restore`].

pub mod add_replica;
pub mod attach;
pub(crate) mod candidates;
pub mod clone;
pub(crate) mod compare;
pub mod create;
pub mod degraded;
pub mod delete;
pub mod grow;
pub mod list;
pub(crate) mod members;
pub(crate) mod moment;
pub mod move_replica;
pub(crate) mod placement;
pub mod plugin;
pub mod policy;
pub mod pools;
pub mod promote;
pub mod rebuild;
pub mod remove_replica;
pub mod rename;
pub(crate) mod restore;
pub mod set;
pub mod snapshot;
pub(crate) mod stale_disk;

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};
use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, ResourceStatus};
use palisade_node::message::Task;
use palisade_node::state::is_in_use;
use palisade_node::tool::POLL_INTERVAL;
use palisade_os::Deadline;
use palisade_remote::nodes::{Node, Nodes, state};
use palisade_ui::Errors;
use palisade_volume::config::edit;
use palisade_volume::config::layout::{Layout, Member};

/// A node stays Primary for about a second after the last program has closed the device.
pub const DEMOTE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long the nodes of a volume may take to find each other.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a snapshot keeps the volume frozen for an asynchronous replica.
const ASYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// Fails for a volume that Pacemaker runs a service on.
fn check_no_service(nodes: &Nodes, name: &str) -> Result<()> {
    if nodes.files(name).values().any(|text| edit::has_service_options(name, text)) {
        bail!(
            "cannot delete '{name}' while it belongs to a service; first run 'palisade service delete {name}', which keeps the data"
        );
    }
    Ok(())
}

/// Fails if one of these nodes is not connected to another.
fn all_connected(name: &str, states: &[(String, ResourceStatus)]) -> Result<()> {
    let apart = states.iter().find_map(|(node, state)| {
        let mut lost =
            state.connections.iter().filter(|peer| peer.connection_state != ConnectionState::Connected);
        Some((node, lost.find(|peer| states.iter().any(|(other, _)| hostnames_equal(other, &peer.name)))?))
    });
    apart.map_or(Ok(()), |(node, peer)| {
        Err(anyhow!("{node}: '{name}' is not connected to {}; see 'palisade explain {name}'", peer.name))
    })
}

/// Waits until the state of a volume on a node is as wanted.
pub(crate) fn wait(
    node: &Node,
    name: &str,
    what: &str,
    limit: Option<Duration>,
    mut wanted: impl FnMut(&ResourceStatus) -> bool,
) -> Result<()> {
    let began = Instant::now();
    loop {
        if state(node, name)?.as_ref().is_some_and(&mut wanted) {
            return Ok(());
        }
        if limit.is_some_and(|limit| began.elapsed() >= limit) {
            bail!("{}: timed out after {} s waiting for {what}", node.name, began.elapsed().as_secs());
        }
        // Most waits end within a few round trips.
        std::thread::sleep((began.elapsed() / 4).clamp(POLL_INTERVAL / 10, POLL_INTERVAL));
    }
}

/// Fails if a volume is still in use on one of the nodes after [`DEMOTE_TIMEOUT`].
pub fn wait_unused(
    nodes: &Nodes,
    name: &str,
    is_used: fn(&ResourceStatus) -> bool,
    hint: &str,
) -> Result<()> {
    let deadline = Deadline::after(DEMOTE_TIMEOUT);
    loop {
        let states =
            nodes.each::<Option<ResourceStatus>>(|_| Some(Task::Status { name: name.to_owned() }))?;
        let used = states.iter().filter(|(_, state)| state.as_ref().is_some_and(is_used));
        let users: Errors = used.map(|(node, _)| anyhow!("{node}: '{name}' is in use; {hint}")).collect();
        if users.is_empty() || deadline.is_over() {
            return users.check();
        }
        deadline.sleep(POLL_INTERVAL);
    }
}

/// Fails if a volume is open or Primary on one of the nodes.
fn check_unused(nodes: &Nodes, name: &str) -> Result<()> {
    let hint = format!(
        "unmount it or stop its users there; if it stays Primary, run 'palisade drbdadm secondary {name}'"
    );
    wait_unused(nodes, name, is_in_use, &hint)
}

/// Waits until a node is connected to the chosen peers.
fn wait_connected(node: &Node, layout: &Layout, is_chosen: impl Fn(&str) -> bool) -> Result<()> {
    let peers = layout.members.iter().filter(|member| member.host != node.name && is_chosen(&member.host));
    let peers: Vec<&Member> = peers.collect();
    let (mut missing, mut is_split) = (peers.clone(), false);
    let waited = wait(node, &layout.name, "its peers to connect", Some(CONNECT_TIMEOUT), |state| {
        let connected =
            state.connections.iter().filter(|peer| peer.connection_state == ConnectionState::Connected);
        missing.clone_from(&peers);
        missing.retain(|member| !connected.clone().any(|peer| hostnames_equal(&peer.name, &member.host)));
        let is_missing = |name: &str| missing.iter().any(|member| hostnames_equal(name, &member.host));
        is_split = state.connections.iter().any(|peer| peer.split_brain && is_missing(&peer.name));
        missing.is_empty() || is_split
    });
    if is_split {
        return Err(split_brain_error(&layout.name));
    }
    waited.map_err(|why| {
        let hint = |member: &Member| {
            let Member { host, address, port, .. } = member;
            anyhow!(
                "{}: not connected to {host} at {address}; is a firewall blocking TCP port {port}? If not, the log there has the cause",
                node.name
            )
        };
        std::iter::once(why).chain(missing.into_iter().map(hint)).collect::<Errors>().into()
    })
}

fn split_brain_error(name: &str) -> anyhow::Error {
    anyhow!("'{name}' has a split brain; see 'palisade volume split-brain show {name}'")
}

/// Waits until the peers have all writes of a Primary. With protocols A and B, a write completes before they do.
fn wait_replicated(primary: &Node, name: &str) -> Result<()> {
    let async_deadline = Deadline::after(ASYNC_TIMEOUT);
    let has_arrived = |state: &ResourceStatus| {
        let is_left_out = |id| async_deadline.is_over() && state.lags().any(|lag| lag.node == id);
        state
            .connections
            .iter()
            .all(|peer| peer.ap_in_flight.unwrap_or(0) == 0 || is_left_out(peer.peer_node_id))
    };
    wait(primary, name, "in-flight writes to reach all replicas", Some(CONNECT_TIMEOUT), has_arrived)
}
