//! Intent records: a change that a power cut interrupts is resumed or rolled back from them.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use palisade_volume::config::layout::Layout;
use palisade_volume::store::{Damaged, Store};

use crate::lock;
use crate::message::{Change, IntentRecord};

const VOLUMES: Store = Store("/var/lib/palisade/volumes");

/// The intent record of a volume, if any.
pub fn read(name: &str) -> Result<Option<IntentRecord>> {
    VOLUMES.read(name)
}

pub fn all() -> Vec<IntentRecord> {
    VOLUMES.all()
}

/// The intent record of a volume; an error if there is none.
pub fn require(name: &str) -> Result<IntentRecord> {
    read(name)?.with_context(|| format!("no operation on '{name}' is in progress on this node"))
}

pub fn write(record: &IntentRecord) -> Result<()> {
    VOLUMES.write(&record.layout.name, record)
}

pub fn remove(name: &str) -> Result<()> {
    VOLUMES.remove(name)
}

pub fn damaged_records() -> Vec<Damaged> {
    VOLUMES.damaged::<IntentRecord>("move it away, then repeat the command for 'NAME' that was interrupted")
}

/// The layout recorded by a command that was interrupted on this node.
pub fn interrupted_layout(name: &str) -> Option<Layout> {
    read(name).ok().flatten().map(|record| record.layout)
}

/// The intent records on this node that belong to no running command.
pub fn abandoned_records() -> Vec<IntentRecord> {
    abandoned(all, |record| &record.layout.name)
}

/// The volumes that a running command is creating, and that cannot hold data yet.
pub fn being_created() -> BTreeSet<String> {
    let begun = all().into_iter().filter(|one| one.change == Change::Create && !one.is_committed);
    let mut names: BTreeSet<String> = begun.map(|record| record.layout.name).collect();
    if !names.is_empty() {
        let is_busy = lock::busy_volumes();
        names.retain(|name| is_busy(name));
    }
    names
}

/// The records that `read` returns, unless a running command may be about their `volume`.
pub fn abandoned<T>(read: fn() -> Vec<T>, volume: fn(&T) -> &str) -> Vec<T> {
    // Without notes the lock file is not created.
    if read().is_empty() {
        return Vec::new();
    }
    let is_busy = lock::busy_volumes();
    read().into_iter().filter(|record| !is_busy(volume(record))).collect()
}
