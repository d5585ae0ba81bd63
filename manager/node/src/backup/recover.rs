//! The record of an unfinished `palisade backup recover`.

use std::path::PathBuf;
use std::time::Duration;

use palisade_os::lock::Lock;
use palisade_volume::guard::restore;
use palisade_volume::store::Store;

use super::runtime_dir;
use crate::restore::record;

/// The ID of the backup of each recovery that this node has begun.
pub const BEGUN: Store = Store("/var/lib/palisade/backups/recoveries");

/// The volumes that have their data back but not their settings, and that no command is recovering.
pub fn unfinished() -> Vec<String> {
    let has_data = |name: &String| record::has_ended(name) && !restore::is_set(name);
    BEGUN.names().into_iter().filter(|name| has_data(name) && !Lock::is_held(&marker(name))).collect()
}

/// Marks a recovery as running, because it holds no volume lock between its steps. It excludes no other command.
pub fn mark_running(name: &str) -> Option<Lock> {
    // Long enough for `Lock::is_held`.
    Lock::take(&marker(name), Duration::from_secs(1)).ok()
}

fn marker(name: &str) -> PathBuf {
    runtime_dir().join(name).join("recovering")
}
