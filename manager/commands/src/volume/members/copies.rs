//! Keeps a current replica in a volume while the replicas that stay lack their copies.

use anyhow::{Context, Result, ensure};
use palisade_control::{ReplicationState, ResourceStatus};
use palisade_node::tool::POLL_INTERVAL;
use palisade_node::wipe::check_spare;
use palisade_os::Deadline;
use palisade_remote::view::View;
use palisade_remote::wipe::SETTLE_TIMEOUT;
use palisade_ui::text::listed;

use super::{Plan, progress};

/// Waits for the staying replicas that are being resynced, as after a reboot.
pub fn wait_resyncs(plans: &[Plan]) -> Result<()> {
    let is_target = |state: &ResourceStatus| {
        let mut peers = state.connections.iter().flat_map(|peer| &peer.peer_devices);
        !state.is_asynchronous() && peers.any(|one| one.replication_state == ReplicationState::SyncTarget)
    };
    let mut targets = Vec::new();
    for Plan { view, leaver, .. } in plans.iter().filter(|plan| !plan.force) {
        let Some(leaver) = leaver.as_ref().filter(|host| view.layout.is_replica(host)) else { continue };
        let now = view.again()?;
        if now.reports().health().is_current(leaver) {
            for (node, _) in now.states.iter().filter(|(node, state)| node != leaver && is_target(state)) {
                targets.push((view.nodes.get(node)?, view.name()));
            }
        }
    }
    let Some(first) = plans.first().filter(|_| !targets.is_empty()) else { return Ok(()) };
    let volumes = plans.iter().map(|plan| plan.view.name().to_owned()).collect();
    first.view.nodes.reserving(volumes, || progress::wait_synced(targets))
}

/// Whether all replicas that stay are current. Fails if the volume would lose one of its last two current copies.
pub fn is_spare(view: &View, leaver: &str, force: bool) -> Result<bool> {
    let (name, deadline) = (view.name(), Deadline::after(SETTLE_TIMEOUT));
    let mut reports = view.reports();
    while view.state(leaver).is_some() {
        let (current, lagging) = reports.copies(|node| node != leaver);
        if lagging.is_empty() {
            break;
        }
        // A resync ends on its target first.
        if deadline.is_over() || lagging.iter().any(|node| view.state(node).is_none()) {
            ensure!(
                force || current.len() >= 2 || !reports.health().is_current(leaver),
                "only one current copy of '{name}' would remain, because there is none on {}; see 'palisade explain {name}' and repeat the command, or use --force",
                listed(lagging)
            );
            return Ok(false);
        }
        deadline.sleep(POLL_INTERVAL);
        reports = view.again()?.reports();
    }
    Ok(true)
}

/// Fails if undoing a join would delete a current copy while another replica is not current.
pub fn check_undoable(view: &View, newcomer: &str) -> Result<()> {
    let reports = view.reports();
    if !reports.health().is_current(newcomer) {
        return Ok(());
    }
    check_spare(view.name(), Some(&reports), |node| node != newcomer)
        .with_context(|| format!("the new replica on {newcomer} is still needed"))
}
