//! Copies the [holds](palisade_api::holders) of this node's container engines into the record.

use std::sync::Arc;
use std::time::Duration;

use palisade_api::{Error, holders};
use palisade_record::{Draft, volume};

use crate::agree;
use crate::manager::Manager;

/// Limits the cost while the record changes often.
const INTERVAL: Duration = Duration::from_secs(3);

/// A volume can get its entry after its hold, so every change of the record is a reason to check.
pub async fn maintain(manager: Arc<Manager>) {
    let mut changes = manager.record.subscribe();
    loop {
        changes.mark_unchanged();
        let is_recorded = record(&manager).await.is_ok();
        tokio::time::sleep(INTERVAL).await;
        if is_recorded {
            tokio::select! {
                _ = changes.changed() => {}
                () = manager.unrecorded_hold.notified() => {}
            }
        }
    }
}

pub async fn record(manager: &Manager) -> Result<(), Error> {
    // The files are read within the transaction, so that it cannot undo a release.
    let hold_all = |draft: &mut Draft<'_>| {
        holders::all().iter().for_each(|name| volume::hold(draft, name, &manager.name));
    };
    agree::commit_if_changed(manager, hold_all).await
}
