//! Changes the record, or says why it cannot be changed.

use std::sync::Arc;
use std::time::Duration;

use palisade_api::{Code, Error};
use palisade_record::epoch::Survey;
use palisade_record::record::Version;
use palisade_record::{Draft, Refusal};
use palisade_store::{Store, TransactError};
use tokio::time::{Instant, sleep, timeout};

use crate::group::{moves, survey};
use crate::manager::{Manager, NO_LEADER, UNKNOWN};

/// How long a reachable majority may take to elect a leader, or to commit.
const TIMEOUT: Duration = Duration::from_secs(20);
/// For what a boot or a failover may be waiting for.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Commits a transaction. One of two nodes continues alone if it has to.
pub async fn commit<T>(
    manager: &Manager,
    change: impl Fn(&mut Draft<'_>) -> Result<T, Refusal>,
) -> Result<T, Error> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match writable(manager).await?.transact(TIMEOUT, &change).await {
            // This node may just have moved to another epoch.
            Err(TransactError::Unavailable) if Instant::now() < deadline => {}
            result => return result.map_err(|error| explain(manager, error)),
        }
    }
}

/// As [`commit`], for bookkeeping that is not worth a long wait or a new epoch.
pub async fn commit_quickly<T>(manager: &Manager, change: impl Fn(&mut Draft<'_>) -> T) -> Result<T, Error> {
    let store = manager.store()?;
    if store.view().leader.is_none() && manager.state().lacks_majority {
        return Err(explain(manager, TransactError::Unavailable));
    }
    store.transact(SHORT_TIMEOUT, |draft| Ok(change(draft))).await.map_err(|error| explain(manager, error))
}

/// As [`commit_quickly`], for periodic work. It asks no other node if it would not change this node's copy.
pub async fn commit_if_changed<T>(
    manager: &Manager,
    change: impl Fn(&mut Draft<'_>) -> T,
) -> Result<T, Error> {
    let unchanged = {
        let record = manager.record.borrow();
        let mut draft = record.draft(Version { writer: 0, counter: 0 });
        let result = change(&mut draft);
        draft.finish().is_none().then_some(result)
    };
    match unchanged {
        Some(result) => Ok(result),
        None => commit_quickly(manager, change).await,
    }
}

/// Brings this node's copy up to date, if there is a leader.
pub async fn refresh(manager: &Manager) {
    if let Some(store) = manager.store().ok().filter(|store| store.view().leader.is_some()) {
        let _ = timeout(SHORT_TIMEOUT, store.sync()).await;
    }
}

/// As [`refresh`], but fails without a majority. It never begins an epoch, because a read-only token may ask for it.
pub async fn confirm(manager: &Manager) -> Result<(), Error> {
    let store = manager.store()?;
    let is_current = matches!(timeout(SHORT_TIMEOUT, store.sync()).await, Ok(Ok(_)));
    if is_current { Ok(()) } else { Err(explain(manager, TransactError::Unavailable)) }
}

/// Returns the store once a leader has answered. Without a majority, it fails as soon as that is certain.
pub async fn writable(manager: &Manager) -> Result<Arc<Store>, Error> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        check_not_removed(manager)?;
        if let Ok(store) = manager.store()
            && store.view().leader.is_some()
            && store.sync().await.is_ok()
        {
            return Ok(store);
        }
        let found = survey::all(manager).await;
        check_not_removed(manager)?;
        if Instant::now() > deadline {
            manager.store()?;
            return Err(explain(manager, TransactError::Unavailable));
        }
        // While this node moves, its own vote is missing only for a moment.
        if let Ok(_moving) = manager.moving.try_lock()
            && manager.standing().seat == found.own.seat
            && !found.has_majority()
        {
            if found.may_continue_alone() {
                moves::found(manager, &found).await?;
            } else if !found.absent.is_empty() {
                return check_known(manager).and_then(|()| Err(no_majority(&found)));
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Begins a new epoch, unless there is a majority. Returns whether it did.
pub async fn recover(manager: &Manager) -> Result<bool, Error> {
    if writable(manager).await.is_ok() {
        return Ok(false);
    }
    check_not_removed(manager)?;
    let found = {
        let _moving = manager.moving.lock().await;
        let found = survey::all(manager).await;
        moves::found(manager, &found).await.map(|()| found)?
    };
    // The other survivors may know of later changes, and the next command has to see those.
    let (epoch, mut record) = (manager.standing().epoch(), manager.record.subscribe());
    let have_followed = |record: &palisade_record::Record| {
        let seat = |fingerprint| record.get::<palisade_record::node::Node>(fingerprint)?.seat;
        found.peers.iter().all(|peer| seat(&peer.fingerprint).map(|seat| seat.epoch) == epoch)
    };
    let _ = timeout(TIMEOUT, record.wait_for(have_followed)).await;
    Ok(true)
}

/// Fails if the other members do not know this node, which therefore learns of no change.
pub fn check_known(manager: &Manager) -> Result<(), Error> {
    manager.state().problems.get(UNKNOWN).map_or(Ok(()), |why| Err(Code::Unavailable.with(why)))
}

fn check_not_removed(manager: &Manager) -> Result<(), Error> {
    if manager.is_removed() {
        return Err(Code::Conflict.with("this node was removed from its group; run the command on a member"));
    }
    Ok(())
}

fn no_majority(found: &Survey) -> Error {
    let mut absent: Vec<&str> = found.absent.iter().map(|(node, _)| node.name.as_str()).collect();
    absent.sort_unstable();
    Code::Unavailable.with(format!(
        "the managers have no majority without {}; see 'palisade manager status'. If those nodes are lost for good, run 'palisade manager recover'",
        absent.join(", ")
    ))
}

fn explain(manager: &Manager, error: TransactError) -> Error {
    let failure = manager.store().map_or_else(|closed| Some(closed.message), |store| store.view().failure);
    let why = failure
        .or_else(|| manager.state().problems.get(NO_LEADER).cloned())
        .unwrap_or_else(|| "no majority of the managers has answered".to_owned());
    match error {
        TransactError::Refused(refusal) => refusal.into(),
        TransactError::Unavailable => Code::Unavailable.with(format!("{why}; see 'palisade manager status'")),
        TransactError::Unconfirmed => {
            Code::Unconfirmed.with(format!("{why}, so the change may or may not take effect; see 'palisade manager status', then repeat the command"))
        }
    }
}
