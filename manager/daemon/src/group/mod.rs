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
use crate::manager::{Manager, NO_LEADER};
use crate::restored;

const INTERVAL: Duration = Duration::from_secs(3);
const INTERVAL_WITHOUT_LEADER: Duration = Duration::from_secs(1);
/// A follower may be the only node that another epoch still accepts, so it asks all members once in so many rounds.
const FULL_SURVEY_EVERY: usize = 10;
/// Each member costs a TLS handshake at both ends, so the number of rounds is multiplied for every so many.
const FULL_SURVEY_MEMBERS: usize = 4;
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

/// What one round remembers for the next.
struct Memory {
    round: usize,
    /// What the record included.
    settled: Seen,
    /// When this node last had a leader.
    led: Instant,
    /// When it last had a leader, or a known reason to have none.
    explained: Instant,
    /// When it was last not left out by a leader.
    included: Instant,
}

pub async fn maintain(manager: Arc<Manager>) {
    let now = Instant::now();
    let mut last = Memory { round: 0, settled: Seen::default(), led: now, explained: now, included: now };
    loop {
        let result = step(&manager, &mut last).await;
        let own = manager.standing();
        if own.leader.is_some() {
            // The next round retries.
            let _ = restored::settle_tokens(&manager).await;
        }
        let is_calm = own.leader.is_some() || result.is_err();
        manager.report("group", result.map_err(|why| format!("cannot rejoin the group: {why}")));
        last.settled = own.seen;
        if own.leader.is_some() {
            last.led = Instant::now();
        }
        if own.leader.is_some() || own.seat.is_none() || manager.state().lacks_majority {
            last.explained = Instant::now();
        }
        let unreached = format!(
            "this node reaches a majority, but no leader reaches it; is a firewall blocking TCP port {} here?",
            manager.port
        );
        manager.report(
            NO_LEADER,
            if last.explained.elapsed() > STRANDED_AFTER { Err(unreached) } else { Ok(()) },
        );
        tokio::time::sleep(if is_calm { INTERVAL } else { INTERVAL_WITHOUT_LEADER }).await;
    }
}

async fn step(manager: &Manager, last: &mut Memory) -> Result<(), Error> {
    let (found, removal) = survey::ask(manager, last.round != 0).await;
    let rounds = FULL_SURVEY_EVERY * manager.other_members().len().div_ceil(FULL_SURVEY_MEMBERS).max(1);
    last.round = (last.round + 1) % rounds;
    if !found.is_left_out(&last.settled) {
        last.included = Instant::now();
    }
    let moving = manager.moving.lock().await;
    manager.reopen().await;
    if manager.is_store_closed() || manager.standing().seat != found.own.seat {
        return Ok(());
    }
    if let Some(removal) = removal {
        manager.state().is_removed = true;
        return if removal.is_awaited { Ok(()) } else { moves::start_alone(manager).await };
    }
    let is_stranded = last.included.elapsed() > STRANDED_AFTER;
    let destination = found
        .destination(&last.settled, is_stranded)
        .and_then(|leader| manager.nodes().get(&leader.fingerprint));
    if let Some(leader) = destination {
        let stream = manager.links.connect(&leader, &[], CONNECT_TIMEOUT).await?;
        moves::join(manager, stream, None).await?;
        last.included = Instant::now();
    } else if found.own.leader.is_none() && last.led.elapsed() > INTERVAL && found.must_found() {
        moves::found(manager, &found).await?;
    } else if found.own.is_leader() {
        drop(moving);
        votes::rebalance(manager).await;
    }
    Ok(())
}
