//! The record of an unfinished `palisade backup recover`.

use std::path::PathBuf;
use std::time::Duration;

use palisade_os::lock::Lock;
use palisade_volume::guard::restore;
use palisade_volume::store::Store;
use serde::{Deserialize, Serialize};

use super::runtime_dir;
use crate::restore::record;

/// Has a [`Recovery`] on each replica, from before the restore until the last step.
pub const BEGUN: Store = Store("/var/lib/palisade/backups/recoveries");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Recovery {
    /// The ID of the backup.
    pub backup: String,
    /// The command line that continues it.
    pub command: String,
    /// Where that has run, and the files are that it names.
    pub node: String,
}

/// The volumes that have their data back but not their settings, and that no command is recovering.
pub fn unfinished() -> Vec<(String, Recovery)> {
    let has_data = |name: &String| record::has_ended(name) && !restore::is_set(name);
    let names = BEGUN.names().into_iter().filter(|name| has_data(name) && !Lock::is_held(&marker(name)));
    names.filter_map(|name| BEGUN.read(&name).ok()?.map(|recovery| (name, recovery))).collect()
}

/// Marks a recovery as running, because it holds no volume lock between its steps. It excludes no other command.
pub fn mark_running(name: &str) -> Option<Lock> {
    // Long enough for `Lock::is_held`.
    Lock::take(&marker(name), Duration::from_secs(1)).ok()
}

fn marker(name: &str) -> PathBuf {
    runtime_dir().join(name).join("recovering")
}
