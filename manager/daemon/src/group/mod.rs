//! Keeps this node in one working Raft group with the other members. [`palisade_record::epoch`] has the rules.

pub mod invitation;
pub mod moves;
pub mod survey;
pub mod votes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use palisade_api::Error;
use palisade_record::record::Seen;

use crate::link::CONNECT_TIMEOUT;
use crate::manager::Manager;

const INTERVAL: Duration = Duration::from_secs(3);
const INTERVAL_WITHOUT_LEADER: Duration = Duration::from_secs(1);
/// Several elections fit into this time.
const STRANDED_AFTER: Duration = Duration::from_secs(10);

/// Opens the store. A node that knows no other one becomes a group of its own.
pub async fn start(manager: &Manager) {
    let _moving = manager.moving.lock().await;
    manager.reopen().await;
    if manager.store().is_err() && !manager.is_store_closed() && manager.other_members().is_empty() {
        manager.report("store", moves::start_alone(manager).await);
    }
}

pub async fn maintain(manager: Arc<Manager>) {
    let (mut settled, mut last_led) = (Seen::default(), Instant::now());
    loop {
        let result = step(&manager, &settled, last_led.elapsed()).await;
        let own = manager.standing();
        let is_calm = own.leader.is_some() || result.is_err();
        manager.report("group", result.map_err(|why| format!("cannot rejoin the group: {why}")));
        settled = own.seen;
        if own.leader.is_some() {
            last_led = Instant::now();
        }
        tokio::time::sleep(if is_calm { INTERVAL } else { INTERVAL_WITHOUT_LEADER }).await;
    }
}

async fn step(manager: &Manager, settled: &Seen, leaderless_for: Duration) -> Result<(), Error> {
    let (found, removal) = survey::routine(manager).await;
    let moving = manager.moving.lock().await;
    manager.reopen().await;
    if manager.is_store_closed() || manager.standing().seat != found.own.seat {
        return Ok(());
    }
    if let Some(removal) = removal {
        manager.state().is_removed = true;
        return if removal.is_awaited { Ok(()) } else { moves::start_alone(manager).await };
    }
    let is_stranded = leaderless_for > STRANDED_AFTER && found.own.leader.is_none();
    let destination =
        found.destination(settled, is_stranded).and_then(|leader| manager.nodes().get(&leader.fingerprint));
    if let Some(leader) = destination {
        let stream = manager.links.connect(&leader, &[], CONNECT_TIMEOUT).await?;
        moves::join(manager, stream, None).await?;
    } else if found.own.leader.is_none() && leaderless_for > INTERVAL && found.must_found() {
        moves::found(manager, &found).await?;
    } else if found.own.is_leader() {
        drop(moving);
        votes::rebalance(manager).await;
    }
    Ok(())
}
