//! Writes and removes the [record of an unfinished restore](palisade_volume::guard::restore) on this node.

use anyhow::Result;
use palisade_volume::guard::restore::{RESTORES, Restore, read};
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

use crate::tool;

/// The runs whose record was removed. A node that was down may deliver such a record long afterwards.
const FINISHED: Store = Store("/var/lib/palisade/finished-restores");
const RUNS_MAX: usize = 256;

/// What a node that is down gets when it returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    Set(Restore),
    /// These runs of a restore are finished.
    Lift {
        runs: Vec<String>,
    },
}

/// Whether a restore has ever ended on this very volume, and not on an earlier one of its name.
pub fn has_ended(volume: &str) -> bool {
    FINISHED.has(volume)
}

pub fn all() -> Vec<Restore> {
    RESTORES.all()
}

pub fn apply(name: &str, change: &Change) -> Result<()> {
    match change {
        Change::Set(restore) => set(restore),
        Change::Lift { runs } => lift(name, runs),
    }
}

/// Stores the record on this node, unless its run is finished or superseded.
pub fn set(restore: &Restore) -> Result<()> {
    let name = &restore.volume;
    let mut known: Vec<String> = FINISHED.read(name)?.unwrap_or_default();
    known.extend(read(name).ok().flatten().into_iter().flat_map(|stored| stored.runs));
    if !restore.is_among(&known) {
        RESTORES.write(name, restore)?;
    }
    tool::update_engine(name)
}

/// Removes the record from this node, unless it is that of a later run.
fn lift(name: &str, runs: &[String]) -> Result<()> {
    let mut finished: Vec<String> = FINISHED.read(name).ok().flatten().unwrap_or_default();
    finished.extend_from_slice(runs);
    FINISHED.write(name, &finished.get(finished.len().saturating_sub(RUNS_MAX)..))?;
    if read(name).ok().flatten().is_none_or(|stored| stored.is_among(runs)) {
        RESTORES.remove(name)?;
    }
    tool::update_engine(name)
}

/// For a volume that has left this node.
pub fn forget(name: &str) -> Result<()> {
    RESTORES.remove(name).and_then(|()| FINISHED.remove(name))
}

pub fn damaged_records() -> Vec<Damaged> {
    let mut found = RESTORES.damaged::<Restore>(
        "'NAME' may be half restored: copy the file from another of its nodes, then repeat the restore",
    );
    found.extend(FINISHED.damaged::<Vec<String>>("copy it from another node of 'NAME', or remove it"));
    found
}
