//! What a change tells a node to do. These types are a stored format.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use palisade_os::clock::unix_millis;
use palisade_record::change::{Change, Progress};
use palisade_volume::config::edit::Edit;
use palisade_volume::config::is_local;
use serde::{Deserialize, Serialize};

use crate::degraded::Join;
use crate::rename::Rename;
use crate::stale_disk::StaleDisk;
use crate::wipe::Remainder;
use crate::{backup, restore};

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
    /// Adds a node to a volume. It is not delivered like the others: see `palisade_commands::volume::degraded`.
    Join(Join),
    /// Changes what a node stores about the snapshots of a volume.
    Snapshots {
        volume: String,
        change: crate::snapshot::Change,
    },
    /// Sets or lifts the guard of a half-restored volume.
    Restore {
        volume: String,
        change: restore::record::Change,
    },
    /// Forgets a recovery that has finished.
    EndRecovery {
        volume: String,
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
    /// The [words](palisade_volume::config::edit::words) of the resource before and after the edits.
    pub before: Vec<String>,
    pub after: Vec<String>,
    /// Further words that a node may have before the edits, after a conflict.
    #[serde(default)]
    pub also_before: Vec<Vec<String>>,
    /// The nodes of the volume afterwards.
    pub members: BTreeSet<String>,
    /// A node that is removed keeps its disk.
    pub keeps_disk: bool,
    /// Otherwise it deletes the disk if that has one of these. Release 0.3.0 stores none.
    #[serde(default)]
    pub generations: Option<BTreeSet<u64>>,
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
            Self::Snapshots { change: crate::snapshot::Change::Schedule(_), .. } => Some(Topic::Schedule),
            _ => None,
        }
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
            | Self::EndRecovery { volume }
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

/// A change that some node does not have yet. It is stored as JSON, and contains secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pending {
    pub id: String,
    /// Milliseconds since 1970, or more if an earlier change has a later time. It orders the changes.
    pub stamp: u64,
    /// For people, as in `grow web to 20 GiB`.
    pub summary: String,
    pub action: Action,
    /// The nodes that do not have it.
    pub nodes: BTreeSet<String>,
    /// The nodes that store it in a file. Only a change of release 0.2.0 has any.
    pub holders: BTreeSet<String>,
    /// Why the last attempt failed, for the nodes that were up.
    pub errors: BTreeMap<String, String>,
    /// The ID of the change that this one undoes, and that no node may apply any more.
    pub reverts: Option<String>,
    /// The IDs of the overlapping changes that its command knew of.
    #[serde(default)]
    pub follows: BTreeSet<String>,
    /// The line `# Identity:` of its volume. A node that has another volume of that name skips the change.
    #[serde(default)]
    pub identity: Option<String>,
    /// Only while it is sent to a node that is to delete a replica's disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remainder: Option<Remainder>,
    /// See [`Change::forgotten`].
    #[serde(skip)]
    pub forgotten: BTreeSet<String>,
    /// The nodes that deliver it.
    #[serde(skip)]
    pub participants: BTreeSet<String>,
    /// The nodes in whose copy of the record it was found.
    #[serde(skip)]
    pub recorded_on: BTreeSet<String>,
    /// It is stored as waiting for a node that no longer needs it.
    #[serde(skip)]
    pub is_out_of_step: bool,
    /// Describes a change that conflicts with it. Neither is delivered.
    #[serde(skip)]
    pub rival: Option<String>,
}

impl Pending {
    pub fn new(id: String, summary: &str, action: Action, nodes: BTreeSet<String>) -> Self {
        Self {
            id,
            stamp: unix_millis(),
            summary: summary.to_owned(),
            action,
            nodes,
            holders: BTreeSet::new(),
            errors: BTreeMap::new(),
            reverts: None,
            follows: BTreeSet::new(),
            identity: None,
            remainder: None,
            forgotten: BTreeSet::new(),
            participants: BTreeSet::new(),
            recorded_on: BTreeSet::new(),
            is_out_of_step: false,
            rival: None,
        }
    }

    pub fn of(Change { id, volume, nodes, participants, forgotten, errors, body }: Change) -> Self {
        let unknown = |_| Self {
            stamp: body["stamp"].as_u64().unwrap_or(0),
            ..Self::new(
                id,
                body["summary"].as_str().unwrap_or_default(),
                Action::Unknown { volume },
                BTreeSet::new(),
            )
        };
        Self { nodes, participants, forgotten, errors, ..Self::deserialize(&body).unwrap_or_else(unknown) }
    }

    pub fn progress(&self) -> Progress {
        Progress {
            id: self.id.clone(),
            nodes: self.nodes.clone(),
            errors: self.errors.clone(),
            forgotten: self.forgotten.clone(),
        }
    }

    /// Whether this node has stopped trying to reach another one with it.
    pub fn has_forgotten(&self, node: &str) -> bool {
        self.forgotten.contains(node) && !is_local(node)
    }

    /// The nodes that lack it, and are expected to return.
    pub fn awaited(&self) -> BTreeSet<String> {
        self.nodes.iter().filter(|node| !self.has_forgotten(node)).cloned().collect()
    }

    pub fn describe(&self) -> String {
        format!("'{}' on {}", self.summary, Vec::from_iter(&self.participants - &self.nodes).join(" and "))
    }

    pub fn check_no_conflict(&self) -> Result<()> {
        let (Some(rival), Some(volume)) = (&self.rival, self.action.volume()) else { return Ok(()) };
        bail!(
            "{} conflicts with {rival}; see 'palisade config history {volume}', and choose a side with 'palisade manager resolve {volume} --keep NODE'",
            self.describe()
        )
    }
}
