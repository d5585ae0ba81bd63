//! The record of an unfinished `palisade backup recover`.

use crate::guard::restore;
use crate::node::restore::record;
use crate::store::Store;

/// The ID of the backup of each recovery that this node has begun.
pub const BEGUN: Store = Store("/var/lib/palisade/backups/recoveries");

/// The volumes that have their data back, but not yet their settings.
pub fn unfinished() -> Vec<String> {
    BEGUN.names().into_iter().filter(|name| record::has_ended(name) && !restore::is_set(name)).collect()
}
