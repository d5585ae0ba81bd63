//! What a change tells a node to do. These types are a stored format.

use std::collections::{BTreeMap, BTreeSet};

use palisade_record::volume as entry;
use serde::{Deserialize, Serialize};

use crate::manage::backup;
use crate::manage::remote::nodes::Nodes;
use crate::manage::volume::degraded::Join;
use crate::manage::volume::edit::Edit;
use crate::manage::volume::rename::Rename;
use crate::manage::volume::stale_disk::StaleDisk;
use crate::manage::volume::{leftover, restore, snapshot};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Action {
    Update(Update),
    /// Removes the volume with its data, if it still has these words.
    Delete {
        volume: String,
        before: Vec<String>,
        /// Those that the reachable replicas knew. A copy with another one is kept. Release 0.2.0 stores none.
        generations: Option<BTreeSet<u64>>,
    },
    Rename(Rename),
    DeleteDisk(StaleDisk),
    /// Adds a node to a volume. It is not delivered like the others: see [`crate::manage::volume::degraded`].
    Join(Join),
    /// Changes what a node stores about the snapshots of a volume.
    Snapshots {
        volume: String,
        change: snapshot::local::Change,
    },
    /// Sets or lifts the guard of a half-restored volume.
    Restore {
        volume: String,
        change: restore::record::Change,
    },
    /// Stores or removes the backup settings of a volume.
    Backups {
        volume: String,
        settings: Option<backup::settings::Settings>,
    },
    /// How the record has new backup settings. Only replicas get their secrets, from one that has this revision.
    CopyBackups {
        volume: String,
        revision: String,
    },
    /// One of a later release. It holds up the later changes of its volume.
    Unknown {
        volume: Option<String>,
    },
    /// Stops the cluster on a node that was removed from it, if that node still has this key and these members.
    LeaveCluster {
        key: Option<Vec<u8>>,
        members: BTreeSet<String>,
    },
}

/// A change of a volume's configuration. A node that it removes takes the volume down and forgets it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Update {
    pub volume: String,
    pub edits: Vec<Edit>,
    /// For the nodes that get other edits, with the same result apart from comments.
    pub own_edits: BTreeMap<String, Vec<Edit>>,
    /// The [words](crate::manage::volume::edit::words) of the resource before and after the edits.
    pub before: Vec<String>,
    pub after: Vec<String>,
    /// Further words that a node may have before the edits, after a conflict.
    #[serde(default)]
    pub also_before: Vec<Vec<String>>,
    /// The nodes of the volume afterwards.
    pub members: BTreeSet<String>,
    /// A node that is removed keeps its disk.
    pub keeps_disk: bool,
    /// The volume uses TLS afterwards.
    pub needs_certificates: bool,
}

/// A part of a volume's settings. Two changes of the same part do not commute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Configuration,
    Backups,
    Schedule,
}

impl Action {
    pub fn topic(&self) -> Option<Topic> {
        match self {
            Self::Update(_) | Self::Delete { .. } | Self::Rename(_) => Some(Topic::Configuration),
            Self::Backups { .. } | Self::CopyBackups { .. } => Some(Topic::Backups),
            Self::Snapshots { change: snapshot::local::Change::Schedule(_), .. } => Some(Topic::Schedule),
            _ => None,
        }
    }

    /// What it means for the entry of its volume in the record, as the change `id` of a command with these `nodes`.
    pub fn entry_update(&self, id: &str, nodes: &Nodes, targets: &BTreeSet<String>) -> Option<entry::Update> {
        let edit = match self {
            Self::Update(update) => entry::Edit::Nodes(update.members.clone()),
            Self::Rename(rename) => entry::Edit::Rename(rename.new.clone()),
            Self::Delete { volume, .. } => leftover::destruction(nodes, volume, Some(id)),
            _ => return None,
        };
        Some(entry::Update { name: self.volume()?.to_owned(), among: targets.clone(), edit })
    }

    /// Whether both set the same part of the same volume.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.topic().is_some() && (self.topic(), self.volume()) == (other.topic(), other.volume())
    }

    /// Whether it sets its part as a whole. It then needs no earlier change, and no later one needs it.
    pub fn is_absolute(&self) -> bool {
        matches!(self.topic(), Some(Topic::Backups | Topic::Schedule))
    }

    /// The form for the record, which tiebreakers store too.
    pub fn without_backup_secrets(&self) -> Self {
        match self {
            Self::Backups { volume, settings: Some(settings) } => {
                Self::CopyBackups { volume: volume.clone(), revision: settings.revision.clone() }
            }
            _ => self.clone(),
        }
    }

    /// Whether a node applies it by itself, as soon as it is offered.
    pub fn is_deliverable(&self) -> bool {
        !matches!(self, Self::Join(_))
    }

    pub fn volume(&self) -> Option<&str> {
        match self {
            Self::Update(Update { volume, .. })
            | Self::Delete { volume, .. }
            | Self::Rename(Rename { volume, .. })
            | Self::DeleteDisk(StaleDisk { volume, .. })
            | Self::Join(Join { volume, .. })
            | Self::Restore { volume, .. }
            | Self::Backups { volume, .. }
            | Self::CopyBackups { volume, .. }
            | Self::Snapshots { volume, .. } => Some(volume),
            Self::Unknown { volume } => volume.as_deref(),
            Self::LeaveCluster { .. } => None,
        }
    }
}

/// The size that these edits give a volume.
pub fn new_size(edits: &[Edit]) -> Option<u64> {
    edits.iter().find_map(|edit| if let Edit::Size(bytes) = edit { Some(*bytes) } else { None })
}
