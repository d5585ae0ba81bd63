//! Keeps a pending delete from removing data that the command did not know of.
//!
//! A replica that is written while another one is disconnected starts a new generation, so no clock is needed.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use palisade_metadata::UUID_JUST_CREATED;

use super::{inventory, tasks, tool};

const PRIMARY_BIT: u64 = 1;

/// The generations of this node's copy: the current one first, then those of its peers and its history.
pub fn read(volume: &str) -> Result<Vec<u64>> {
    let text = tool::drbdadm(&["get-gi", &format!("{volume}/0")])?;
    let uuids = text.lines().flat_map(|line| line.split(':').take(4));
    Ok(uuids.filter_map(|uuid| u64::from_str_radix(uuid, 16).ok()).map(|uuid| uuid & !PRIMARY_BIT).collect())
}

/// Fails if this node has a copy whose generation is not among the `known` ones.
pub fn check_known(volume: &str, known: &BTreeSet<u64>) -> Result<()> {
    let Some(disk) = tasks::own_disk_path(volume)? else { return Ok(()) };
    let own = match read(volume) {
        // The removal leaves a foreign file alone.
        Err(_) if disk.is_file() && !inventory::has_metadata(&disk) || !disk.exists() => return Ok(()),
        own => own.with_context(|| format!("cannot check whether '{volume}' was written since"))?,
    };
    ensure!(
        own.first().is_some_and(|current| *current == UUID_JUST_CREATED || known.contains(current)),
        "'{volume}' may have been written here after the command; run 'palisade volume delete {volume}' on {0} to delete it anyway, or 'palisade node forget {0}' to keep it",
        palisade_os::hostname()
    );
    Ok(())
}
