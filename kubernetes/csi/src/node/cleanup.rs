//! Does what no call of the kubelet asks for: detaches nodes that no longer use a volume, and gives up failed file systems.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use palisade_control::Role;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::warn;

use super::{Service, filesystem, mounts, stage};
use crate::calls::blocking;
use crate::catalog::{Kind, Owned};
use crate::request::Access;
use crate::{Result, engine};

const INTERVAL: Duration = Duration::from_secs(10);
/// So that a job that keeps failing does not push all others out of the history.
const RETRY_INTERVAL: Duration = Duration::from_secs(120);

/// Each volume has a task of its own, because one can hang.
pub async fn maintain(service: Arc<Service>) {
    let mut tasks: BTreeMap<String, JoinHandle<()>> = BTreeMap::new();
    loop {
        sleep(INTERVAL).await;
        tasks.retain(|_, task| !task.is_finished());
        let (catalog, node) = (service.catalog.clone(), palisade_os::hostname());
        let volumes = blocking(move || catalog.list(Kind::Volume)).await.unwrap_or_default();
        for volume in volumes.into_iter().filter(|volume| volume.entry.nodes.contains(&node)) {
            let (service, id) = (Arc::clone(&service), volume.id().to_owned());
            tasks.entry(id.clone()).or_insert_with(|| {
                tokio::spawn(async move {
                    if service.calls.exclusive(&id, move |_| check(&volume)).await.is_err() {
                        sleep(RETRY_INTERVAL).await;
                    }
                })
            });
        }
    }
}

fn check(volume: &Owned) -> Result<()> {
    let (id, clients, node) = (volume.id(), &volume.entry.clients, palisade_os::hostname());
    let Some(state) = engine::status(id)?.filter(|state| !state.suspended() && !state.force_io_failures)
    else {
        return Ok(());
    };
    let staged = mounts::of(volume)?.into_iter().next().filter(|_| volume.access.has_filesystem());
    if staged.as_ref().is_some_and(|mount| filesystem::has_failed(&mount.mount_point)) {
        // Eviction then replaces its pods.
        warn!("the file system of '{id}' has failed; demoting it");
        return engine::demote(id, true);
    }
    let mut lost = state.connections.iter().filter(|peer| !engine::is_connected(peer)).map(|peer| &peer.name);
    let unused = if state.role == Role::Primary {
        // A lost client still counts as a voter. That of a shared volume may be a second Primary.
        lost.find(|peer| clients.contains(*peer) && volume.access != Access::SharedBlock)
    } else {
        clients.get(&node).filter(|_| staged.is_none() && lost.next().is_none())
    };
    unused.map_or(Ok(()), |node| stage::detach(id, node))
}
