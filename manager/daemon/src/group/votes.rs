//! Makes Raft's members and voters follow the record.

use std::collections::BTreeMap;
use std::time::Duration;

use palisade_record::voters::{self, Health};
use tokio::time::timeout;
use tracing::debug;

use crate::link::Request;
use crate::manager::Manager;

/// A voter that has been silent for this long loses its vote, if another node can take it.
const LOST_AFTER: Duration = Duration::from_secs(15);
const TIMEOUT: Duration = Duration::from_secs(10);

/// Has the leader update the members. A failure is not reported, because the leader retries every few seconds.
pub async fn rebalance(manager: &Manager) {
    let result = match manager.standing().leader {
        Some(leader) if leader != manager.fingerprint() => {
            timeout(TIMEOUT, manager.links.request(&leader, &Request::Rebalance)).await
        }
        _ => timeout(TIMEOUT, as_leader(manager)).await,
    };
    debug!("updated the members: {result:?}");
}

async fn as_leader(manager: &Manager) -> Result<(), palisade_api::Error> {
    let _balancing = manager.balancing.lock().await;
    let (store, own) = (manager.store()?, manager.standing());
    let current = own.voters.last().cloned().unwrap_or_default();
    let (mut nodes, mut health) = (BTreeMap::new(), BTreeMap::new());
    for node in own.nodes.into_iter().filter(|node| !node.is_removed) {
        let Some(seat) = node.seat.filter(|seat| seat.epoch == store.seat.epoch) else { continue };
        let silent_for = manager.state().silent.get(&node.fingerprint).map(|(since, _)| since.elapsed());
        health.insert(
            seat.id,
            match silent_for {
                _ if seat == store.seat => Health::Leader,
                Some(time) if time > LOST_AFTER => Health::Lost,
                Some(_) => Health::Silent,
                None => Health::Up,
            },
        );
        nodes.insert(seat.id, node.fingerprint);
    }
    // A node that has died while it joined must not get a vote: the change would wait for it for ever.
    for id in store.add_learners(&nodes).await? {
        health.entry(id).and_modify(|known| *known = Health::Silent.max(*known));
    }
    Ok(store.set_voters(&nodes, voters::choose(&current, &health)).await?)
}
