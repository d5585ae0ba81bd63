//! The record of an unfinished restore. A node that has it does not serve the volume, but still replicates it.

use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};

use crate::store::Store;

pub const RESTORES: Store = Store("/var/lib/palisade/restores");

/// It is stored on every node of the volume, from before the first write until after the last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The volume that is written.
    pub volume: String,
    /// The volume whose snapshot or backup is read.
    pub origin: String,
    #[serde(default)]
    pub kind: Kind,
    /// The label of the snapshot, or the ID of the backup. Empty for a clone of the current data.
    pub label: String,
    /// The command line that continues it.
    pub command: String,
    /// The node that has the files which `command` names, if it names any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Pacemaker promotes the volume, and a constraint keeps its users stopped instead.
    pub is_in_cluster: bool,
    /// A random ID for each interrupted run of the command, and last the one for this run.
    pub runs: Vec<String>,
}

impl Restore {
    pub fn is_from(&self, origin: &str, label: &str) -> bool {
        self.origin == origin && self.label == label
    }

    /// Whether it is the first step of `palisade backup recover`.
    pub fn is_recovery(&self) -> bool {
        self.command.starts_with("palisade backup recover ")
    }

    pub fn is_among(&self, runs: &[String]) -> bool {
        self.runs.last().is_some_and(|own| runs.contains(own))
    }

    pub fn refusal(&self) -> anyhow::Error {
        let Self { volume, kind, label, command, .. } = self;
        if *kind == Kind::Clone {
            return anyhow!(
                "'{volume}' is unavailable until it is fully cloned; continue with '{command}', or delete it"
            );
        }
        let place = self.node.as_ref().map_or_default(|node| format!(" on {node}"));
        let alternative = if self.is_recovery() { ", or delete the volume and start again" } else { "" };
        anyhow!(
            "'{volume}' is unavailable until {kind} '{label}' is fully restored; continue with '{command}'{place}{alternative}"
        )
    }
}

/// Also true if the record is damaged.
pub fn is_set(volume: &str) -> bool {
    RESTORES.has(volume)
}

pub fn read(volume: &str) -> Result<Option<Restore>> {
    if is_set(volume) { RESTORES.read(volume) } else { Ok(None) }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    #[default]
    Snapshot,
    Backup,
    /// `palisade volume clone`, of a snapshot or of the current data.
    Clone,
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
            Self::Clone => "original",
        })
    }
}
