//! Keeps a half-written volume out of service. While a node has the record of an unfinished restore or merge, `drbdsetup`
//! refuses to promote it and turns `auto-promote` off.

pub mod merge;
pub mod restore;

use anyhow::Result;

/// Also true if the record is damaged.
pub fn is_set(volume: &str) -> bool {
    restore::is_set(volume) || merge::blocks_use(volume)
}

/// Fails if this node must not become Primary. `force` does not override a merge, which would later overwrite or discard
/// the new writes.
pub fn check_promotion(volume: &str, force: bool) -> Result<()> {
    let restore = if force { None } else { restore::read(volume)?.filter(|restore| !restore.is_in_cluster) };
    check(volume, restore.as_ref(), merge::blocks_use(volume))
}

/// Fails if the volume is half-written.
pub fn check_finished(volume: &str) -> Result<()> {
    check(volume, restore::read(volume)?.as_ref(), merge::blocks_use(volume))
}

pub fn check(volume: &str, restore: Option<&restore::Restore>, is_merging: bool) -> Result<()> {
    match restore {
        Some(restore) => Err(restore.refusal()),
        None if is_merging => Err(merge::refusal(volume)),
        None => Ok(()),
    }
}
