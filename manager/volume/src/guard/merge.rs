//! The record of an unfinished merge.

use anyhow::{Result, anyhow};
use rangemap::RangeSet;
use serde::{Deserialize, Serialize};

use crate::store::Store;

pub const MERGES: Store = Store("/var/lib/palisade/merges");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Record {
    pub resource: String,
    /// On the target's side: the node IDs of the other side. An `after-sb` policy must not resync half of a merge.
    pub avoided: Vec<i32>,
    /// Only on the target, and only once it may have been written.
    pub job: Option<Job>,
}

/// What is needed to continue or undo a merge.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    /// The node on which the result is put together, followed by the replicas that are connected to it.
    pub targets: Vec<String>,
    /// The node that is read, followed by the replicas that are connected to it.
    pub sources: Vec<String>,
    /// When each node outside `targets` was last promoted. After another promotion, the plan may be wrong.
    pub promotions: Vec<(String, Option<u64>)>,
    /// Each unit with the node that it comes from.
    pub choices: Vec<(String, String)>,
    /// The sectors of the units that come from the source.
    pub taken: Sectors,
    /// The label of the target's copy.
    pub copy: Option<String>,
    /// The target has the result on stable storage. The sources have yet to discard their data.
    pub is_written: bool,
}

impl Job {
    pub fn target(&self) -> &str {
        self.targets.first().map_or("", String::as_str)
    }

    pub fn source(&self) -> &str {
        self.sources.first().map_or("", String::as_str)
    }

    /// The names of the units that come from the source.
    pub fn taken_names(&self) -> String {
        let taken = self.choices.iter().filter(|(_, node)| node == self.source());
        Vec::from_iter(taken.map(|(unit, _)| unit.as_str())).join(", ")
    }
}

impl Record {
    fn is_written(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.is_written)
    }
}

pub fn read(name: &str) -> Result<Option<Record>> {
    if MERGES.has(name) { MERGES.read(name) } else { Ok(None) }
}

/// Also true if the record is damaged.
pub fn blocks_use(name: &str) -> bool {
    read(name).map_or(true, |record| record.is_some_and(|record| !record.is_written()))
}

pub fn blocks_connection(name: &str, peer: u8) -> bool {
    read(name)
        .ok()
        .flatten()
        .is_some_and(|record| !record.is_written() && record.avoided.contains(&peer.into()))
}

pub fn refusal(name: &str) -> anyhow::Error {
    anyhow!(
        "a merge of '{name}' is unfinished; continue with 'palisade volume split-brain merge {name}', or undo it with --abort"
    )
}

pub type Sectors = RangeSet<u64>;
