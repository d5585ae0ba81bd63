//! Does what no call of the kubelet asks for: detaches nodes that no longer use a volume, and finds failed mounts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use palisade_control::Role;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Service, mounts, stage};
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
        let mut volumes = blocking(move || catalog.list(Kind::Volume)).await.unwrap_or_default();
        volumes.retain(|volume| volume.entry.nodes.contains(&node));
        service.broken().retain(|id| volumes.iter().any(|volume| volume.id() == id));
        for volume in volumes {
            let (service, id) = (Arc::clone(&service), volume.id().to_owned());
            tasks.entry(id.clone()).or_insert_with(|| {
                tokio::spawn(async move {
                    let is_sound = matches!(service.probe(volume.clone()).await, Ok(false));
                    if is_sound
                        && service.calls.exclusive(&id, move |_| detach_unused(&volume)).await.is_err()
                    {
                        sleep(RETRY_INTERVAL).await;
                    }
                })
            });
        }
    }
}

fn detach_unused(volume: &Owned) -> Result<()> {
    let (id, clients, node) = (volume.id(), &volume.entry.clients, palisade_os::hostname());
    let Some(state) = engine::status(id)?.filter(|state| !state.suspended()) else {
        return Ok(());
    };
    let mut lost = state.connections.iter().filter(|peer| !engine::is_connected(peer)).map(|peer| &peer.name);
    let unused = if state.role == Role::Primary {
        // A lost client still counts as a voter. That of a shared volume may be a second Primary.
        lost.find(|peer| clients.contains(*peer) && volume.access != Access::SharedBlock)
    } else {
        // While another node is lost, this one's vote may be needed.
        let is_spare = clients.contains(&node) && lost.next().is_none() && mounts::of(volume)?.is_empty();
        is_spare.then_some(&node)
    };
    unused.map_or(Ok(()), |node| stage::detach(id, node))
}
