//! The nodes that are still to join a volume that was created without them.

use anyhow::Result;
use palisade_volume::config::network::Network;
use serde::{Deserialize, Serialize};

use crate::action::{Action, Pending};
use crate::pending as stored;

/// A node that a volume gets when it returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Join {
    pub volume: String,
    pub newcomer: Newcomer,
    /// As [`Pending::identity`], which is read from files that do not exist yet.
    #[serde(default)]
    pub identity: Option<String>,
}

impl Join {
    pub fn summary(&self) -> String {
        format!("add {} to {}", self.newcomer.host, self.volume)
    }
}

pub fn joins(changes: Vec<Pending>) -> impl Iterator<Item = (Pending, Join)> {
    changes.into_iter().filter_map(|change| match change.action.clone() {
        Action::Join(join) if !change.nodes.is_empty() => Some((change, join)),
        _ => None,
    })
}

/// Drops the joins of a volume that this node has in files. A later volume of that name may be meant for other nodes.
pub fn forget(volume: &str) -> Result<()> {
    joins(stored::in_files())
        .filter(|(_, join)| join.volume == volume)
        .try_for_each(|(change, _)| stored::remove(&change))
}

/// Has the joins in this node's files follow a renamed volume.
pub fn rename(volume: &str, new: &str) -> Result<()> {
    joins(stored::in_files()).filter(|(_, join)| join.volume == volume).try_for_each(|(change, join)| {
        let join = Join { volume: new.to_owned(), ..join };
        stored::store(&Pending { summary: join.summary(), action: Action::Join(join), ..change })
    })
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Newcomer {
    pub host: String,
    pub has_disk: bool,
    pub pool: Option<String>,
    pub network: Option<Network>,
    /// The successor of an asynchronous replica is one even without this.
    #[serde(default)]
    pub is_async: bool,
}
