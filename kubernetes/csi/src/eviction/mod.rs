//! Replaces the pods that have lost their volume, long before Kubernetes would.
//!
//! Every node does so for the volumes that it could serve, so there is no leader to lose. It deletes a pod of
//! another node only after the roster has fenced that node, and one of its own only after its mount has failed.

mod label;
mod pods;
mod taint;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures_util::future::join_all;
use kube::{Client, ResourceExt};
use palisade_control::ResourceStatus;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::calls::blocking;
use crate::catalog::{Catalog, Kind, Owned};
use crate::request::Access;
use crate::{engine, node};

const INTERVAL: Duration = Duration::from_millis(500);
/// Most lost nodes have no pods to evict, so the pause between two checks grows up to this.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(30);
const NODES_INTERVAL: Duration = Duration::from_secs(10);
/// A node without a current replica waits this much longer, because two promotions at once delay each other.
const STANDBY_DELAY: Duration = Duration::from_secs(3);
/// The connection may lead to an API server on the lost node.
const PASS_TIMEOUT: Duration = Duration::from_secs(15);

/// A node that cannot use a volume.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Loss {
    node: String,
    volume: String,
    /// This node acts only in case no replica has a running driver.
    is_standby: bool,
}

/// When each loss is checked next, and the pause after that.
#[derive(Default)]
struct Schedule(BTreeMap<Loss, (Instant, Duration)>);

pub struct Evictor {
    pub client: Client,
    pub catalog: Catalog,
    pub local: Arc<node::Service>,
}

impl Evictor {
    pub async fn maintain(self, delay: Duration) {
        tokio::spawn(maintain_nodes(self.client.clone(), self.catalog.clone()));
        let mut schedule = Schedule::default();
        loop {
            let mut losses: BTreeSet<Loss> = engines(&self.catalog).await.iter().flat_map(losses).collect();
            losses.extend(self.local.broken().iter().map(|id| Loss {
                node: palisade_os::hostname(),
                volume: id.clone(),
                is_standby: false,
            }));
            for (node, volumes) in schedule.due(&losses, Instant::now(), delay) {
                attempt(&format!("evict the pods of {node}"), self.evict(&node, &volumes)).await;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn evict(&self, host: &str, lost: &BTreeSet<String>) -> Result<()> {
        let Some(node) = taint::find_node(&self.client, host).await? else { return Ok(()) };
        let (users, catalog) = (pods::on(&self.client, &node.name_any()).await?, self.catalog.clone());
        let mut volumes = blocking(move || catalog.list(Kind::Volume)).await?;
        // A second Primary does not fence the first.
        volumes.retain(|volume| volume.access != Access::SharedBlock);
        let exclusive = volumes.iter().map(|volume| volume.id().to_owned()).collect();
        volumes.retain(|volume| lost.contains(volume.id()));
        let evictions = volumes
            .iter()
            .map(|volume| self.evict_users(host, volume, pods::evictable(&users, volume.id(), &exclusive)));
        join_all(evictions).await.into_iter().collect()
    }

    async fn evict_users(&self, host: &str, volume: &Owned, users: Vec<&pods::User>) -> Result<()> {
        if users.is_empty() {
            return Ok(());
        }
        let (node, id, is_remote) =
            (host.to_owned(), volume.id().to_owned(), host != palisade_os::hostname());
        // The node may have recovered while its pods were listed.
        let is_lost = if is_remote {
            blocking(move || fence(&node, &id)).await?
        } else {
            self.local.probe(volume.clone()).await?
        };
        if !is_lost {
            return Ok(());
        }
        if is_remote {
            taint::set(&self.client, host, true).await?;
        }
        for user in users {
            user.delete(&self.client, is_remote, &format!("{host} has lost volume {}", volume.id())).await?;
        }
        Ok(())
    }
}

fn fence(node: &str, volume: &str) -> crate::Result<bool> {
    let persists = engine::status(volume)?.iter().flat_map(losses).any(|loss| loss.node == node);
    Ok(persists && engine::fence(volume)?)
}

async fn maintain_nodes(client: Client, catalog: Catalog) {
    loop {
        // One volume that is broken for another reason must not keep all pods away.
        let states = engines(&catalog).await;
        if states.is_empty() || states.iter().any(|state| state.devices.iter().all(|device| device.quorum)) {
            attempt("remove this node's taint", taint::set(&client, &palisade_os::hostname(), false)).await;
        }
        attempt("update the nodes' labels", label::update(&client)).await;
        sleep(NODES_INTERVAL).await;
    }
}

async fn attempt(what: &str, work: impl Future<Output = Result<()>>) {
    if let Err(why) = timeout(PASS_TIMEOUT, work).await.context("timed out").flatten() {
        warn!("cannot {what}: {}", palisade_os::error::report(&*why));
    }
}

async fn engines(catalog: &Catalog) -> Vec<ResourceStatus> {
    let catalog = catalog.clone();
    blocking(move || Ok(engine::all(&catalog))).await.unwrap_or_default()
}

/// The unreachable nodes of a volume that has no Primary, if this node could become that.
fn losses(state: &ResourceStatus) -> Vec<Loss> {
    let can_take_over = state.is_guaranteed() && state.may_promote();
    let is_standby = state.lost_peers().is_none();
    let lost = state.connections.iter().filter(|peer| can_take_over && !engine::is_connected(peer));
    lost.map(|peer| Loss { node: peer.name.clone(), volume: state.name.clone(), is_standby }).collect()
}

impl Schedule {
    /// The volumes to check now, by node.
    fn due(
        &mut self,
        losses: &BTreeSet<Loss>,
        now: Instant,
        delay: Duration,
    ) -> BTreeMap<String, BTreeSet<String>> {
        self.0.retain(|loss, _| losses.contains(loss));
        let mut due: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for loss in losses {
            let delay = if loss.is_standby { delay + STANDBY_DELAY } else { delay };
            let (next, pause) = self.0.entry(loss.clone()).or_insert((now + delay, INTERVAL));
            if *next <= now {
                (*next, *pause) = (now + *pause, RETRY_INTERVAL_MAX.min(*pause * 2));
                due.entry(loss.node.clone()).or_default().insert(loss.volume.clone());
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_returns_gets_the_whole_delay_again() {
        let (mut schedule, start) = (Schedule::default(), Instant::now());
        let loss = Loss { node: "bob".to_owned(), volume: "k8s.a".to_owned(), is_standby: false };
        for (second, is_lost, is_due) in [
            (0, true, false),
            (1, false, false),
            (2, true, false),
            (3, true, false),
            (4, true, true),
            (4, true, false),
            (5, true, true),
        ] {
            let losses = BTreeSet::from_iter(is_lost.then(|| loss.clone()));
            let due = schedule.due(&losses, start + Duration::from_secs(second), Duration::from_secs(2));
            assert_eq!(due.contains_key("bob"), is_due, "{second}");
        }
    }
}
