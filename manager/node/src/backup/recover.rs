//! The record of an unfinished `palisade backup recover`.

use palisade_volume::guard::restore;
use palisade_volume::store::Store;

use crate::restore::record;

/// The ID of the backup of each recovery that this node has begun.
pub const BEGUN: Store = Store("/var/lib/palisade/backups/recoveries");

/// The volumes that have their data back, but not yet their settings.
pub fn unfinished() -> Vec<String> {
    BEGUN.names().into_iter().filter(|name| record::has_ended(name) && !restore::is_set(name)).collect()
}
