//! Stops the writes to a volume, so that snapshots or views on several replicas have the same point in time.

use anyhow::{Result, bail};
use palisade_control::{ResourceStatus, Role};
use palisade_node::message::Task;
use palisade_node::reports::Reports;
use palisade_node::service::outside;
use palisade_node::state::volume_bytes;
use palisade_plan::health::is_deposed;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::View;
use palisade_ui::notice;

use super::{all_connected, wait_replicated};

/// The volume while nothing is written.
pub struct Moment {
    /// The replicas that have all writes; at least one.
    replicas: Vec<(String, ResourceStatus)>,
    /// The size of the volume.
    pub bytes: u64,
}

impl Moment {
    /// Whether a replica has all writes.
    pub fn has(&self, host: &str) -> bool {
        self.replicas.iter().any(|(node, _)| node == host)
    }
}

/// Runs the hook, freezes the file system and suspends I/O while `during` runs. `label` is passed to the hook. Returns the
/// result of `during`, and that of resuming.
pub fn hold<T>(
    view: &View,
    label: &str,
    during: impl FnOnce(&Moment) -> Result<T>,
) -> (Result<T>, Result<()>) {
    // A session that ends lets the writes go on.
    let result = stop_writes(view, label).and_then(|moment| during(&moment));
    let resumed = view.nodes.each::<()>(|_| Some(Task::Resume { name: view.name().to_owned() }));
    (result, resumed.map(drop))
}

fn stop_writes(View { nodes, layout, facts, .. }: &View, label: &str) -> Result<Moment> {
    let name = &layout.name;
    // A freeze on a volume whose I/O is stuck would wait, and could not be undone.
    let active = states(nodes, name)?;
    if let Some((node, _)) = active.iter().find(|(_, state)| is_stuck(state)) {
        bail!("{node}: I/O on '{name}' is suspended; see 'palisade explain {name}'");
    }
    // The blocks are still worth having, above all before a repair.
    for (node, at) in facts.iter().filter_map(|(node, facts)| Some((node, facts.dead_mount.as_ref()?))) {
        notice(&format!(
            "warning: {node}: the file system at {} has shut down after an error, so its latest writes may be missing; see 'palisade explain {name}'",
            at.display()
        ));
    }
    if let Some((node, why)) = outside::among(facts) {
        notice(&format!("warning: {node}: {why}, so this copy lacks that data"));
    }
    let is_active = |host: &str| active.iter().any(|(node, _)| node == host);
    nodes.chosen::<()>(is_active, &Task::Freeze { name: name.clone(), label: label.to_owned() })?;
    nodes.each::<()>(|_| Some(Task::Suspend { name: name.clone() }))?;
    for (node, _) in states(nodes, name)?.iter().filter(|(_, state)| state.role == Role::Primary) {
        wait_replicated(nodes.get(node)?, name)?;
    }
    let states = states(nodes, name)?;
    let reports = Reports::new(layout, facts, &states);
    let health = reports.health();
    let replicas: Vec<_> = states.iter().filter(|(node, _)| health.has_all_writes(node)).cloned().collect();
    let Some(bytes) = replicas.iter().map(|(_, state)| volume_bytes(state)).max() else {
        bail!("no replica of '{name}' is known to have all writes; see 'palisade explain {name}'");
    };
    // Replicas that are apart and both UpToDate may be in a split brain.
    all_connected(name, &replicas)?;
    // Two nodes have no quorum that would tell.
    if layout.members.len() == 2 && states.iter().all(|(_, state)| state.role != Role::Primary) {
        for peer in layout.replicas().filter(|member| !nodes.has(&member.host)) {
            notice(&format!("warning: {} may have newer data of '{name}'", peer.host));
        }
    }
    Ok(Moment { replicas, bytes })
}

/// The state on each node where the volume runs. A Primary that the others have replaced is left out: it cannot write.
fn states(nodes: &Nodes, name: &str) -> Result<Vec<(String, ResourceStatus)>> {
    let all = nodes.each::<Option<ResourceStatus>>(|_| Some(Task::Status { name: name.to_owned() }))?;
    Ok(all
        .into_iter()
        .filter_map(|(node, state)| Some((node, state.filter(|state| !is_deposed(state))?)))
        .collect())
}

fn is_stuck(state: &ResourceStatus) -> bool {
    state.role == Role::Primary && state.suspended()
}
