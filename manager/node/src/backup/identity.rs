//! Distinguishes the backups of a volume from those of others with its name: a deleted one, or one of another cluster.
//!
//! A volume gets a random ID with its first backup. Replicas that were never up together may each have created one, so the
//! identity is a set.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

const IDENTITIES: Store = Store("/var/lib/palisade/backups/identities");

pub type Ids = BTreeSet<String>;

#[derive(Serialize, Deserialize)]
struct Identity {
    /// A clone of this server has another name, and from then on other data.
    host: String,
    ids: Ids,
}

/// A damaged file counts as none. The other replicas have the IDs too.
pub fn read(name: &str) -> Ids {
    let stored: Option<Identity> = IDENTITIES.read(name).ok().flatten();
    stored.filter(|stored| stored.host == palisade_os::hostname()).map_or_default(|stored| stored.ids)
}

pub fn add(name: &str, ids: &Ids) -> Result<()> {
    let known = read(name);
    if ids.is_subset(&known) {
        return Ok(());
    }
    IDENTITIES.write(name, &Identity { host: palisade_os::hostname(), ids: &known | ids })
}

pub fn remove(name: &str) -> Result<()> {
    IDENTITIES.remove(name)
}

pub fn damaged_records() -> Vec<Damaged> {
    IDENTITIES.damaged::<Identity>("remove it; the next backup writes it again")
}
