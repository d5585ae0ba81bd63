//! The volumes that a command has created or changed. Their resource files have the configuration. The record has what no
//! file does: an ID, the policy, and where to find the volume from any node.

use std::borrow::Cow;
use std::collections::BTreeSet;

use palisade_conf::hostnames_equal;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::deletion::{self, Deletion};
use crate::{Draft, Kind, Record, Refusal};

/// A volume. Two of them can have the same name if they share no node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Volume {
    /// Never reused, and kept by a rename.
    pub id: String,
    /// The line `# Identity:` of its resource file, if it has one.
    #[serde(default)]
    pub identity: Option<String>,
    /// Also the name of its resource.
    pub name: String,
    /// Of `/dev/drbdN`.
    pub minor: u32,
    /// The TCP port on which it replicates.
    pub port: u16,
    /// All its nodes, with and without a disk.
    pub nodes: BTreeSet<String>,
    /// The diskless nodes that were attached only to use it.
    pub clients: BTreeSet<String>,
    /// Null if the administrator chooses its nodes.
    pub policy: Option<Policy>,
    /// Two epochs had different policies, and nobody has set one since.
    #[serde(default)]
    pub policy_conflict: bool,
    /// An automatic rebuild has begun, and has not succeeded yet.
    pub rebuilding: bool,
    /// The disks of the replicas that a rebuild has dropped. They stay until it has succeeded.
    pub old_disks: BTreeSet<OldDisk>,
    /// What a program has noted about it, such as that it owns the volume.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// Two epochs had different tags, and nobody has set them since.
    #[serde(default)]
    pub tags_conflict: bool,
    /// The nodes on which a container engine has registered it and has not removed it, including former nodes.
    #[serde(default)]
    pub held_by: BTreeSet<String>,
    /// No container engine may delete it, because the file of a former node forbade that, or may have.
    #[serde(default)]
    pub protected: bool,
}

/// The disk of a former replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct OldDisk {
    /// Where it is.
    pub node: String,
    /// Its device or file.
    pub path: String,
    /// The data generations that the other replicas knew then. They forget some with the node.
    pub generations: BTreeSet<u64>,
}

/// How the nodes of a volume are chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Policy {
    /// How many copies it needs.
    pub replicas: usize,
    /// The pool of new replicas.
    pub pool: Option<String>,
    /// The replication network of new nodes.
    pub network: Option<String>,
    /// After how many seconds a lost node is replaced. Null means never.
    pub rebuild_after: Option<u64>,
}

impl Volume {
    /// Whether a resource file with this identity belongs to another volume of its name, as after a restore of the record.
    #[must_use]
    pub fn contradicts(&self, identity: Option<&str>) -> bool {
        self.identity.as_deref().zip(identity).is_some_and(|(own, other)| own != other)
    }

    /// Decides the fields that two epochs have both changed. Those that follow the resource file are corrected from it.
    pub(crate) fn resolve(mut self, other: &Self, contested: &BTreeSet<&str>) -> Self {
        self.policy_conflict |= contested.contains("policy");
        self.tags_conflict |= contested.contains("tags");
        if contested.contains("old-disks") {
            self.old_disks.extend(other.old_disks.iter().cloned());
        }
        if contested.contains("held-by") {
            self.held_by.extend(other.held_by.iter().cloned());
        }
        Self { clients: &self.clients & &self.nodes, ..self }
    }
}

impl Kind for Volume {
    const PREFIX: &'static str = "volume/";
    const HAS_FIELD_VERSIONS: bool = true;

    fn id(&self) -> Cow<'_, str> {
        format!("{}/{}", self.name, self.id).into()
    }
}

/// A change to the volume of a name on any of some nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The name.
    pub name: String,
    /// The nodes.
    pub among: BTreeSet<String>,
    /// The change.
    pub edit: Edit,
}

/// What changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Edit {
    /// None of the nodes has a volume of this name, so any entry for them is stale. The ID is assigned here.
    Create(Volume),
    /// The nodes have this volume. Its entry is created, or follows their files.
    Adopt(Volume),
    /// It gets these nodes.
    Nodes(BTreeSet<String>),
    /// Whether a node is only a client.
    Client(String, bool),
    /// It gets this policy.
    Policy(Option<Policy>),
    /// It has these old disks.
    OldDisks(BTreeSet<OldDisk>),
    /// No container engine may delete it any more.
    Protect,
    /// It gets this name.
    Rename(String),
    /// It no longer exists.
    Delete,
    /// It no longer exists, and must not return.
    Destroy {
        /// Those of its copies.
        identities: BTreeSet<String>,
        /// The ID of the change that deletes them.
        change: Option<String>,
    },
}

/// Returns the volumes with a name.
#[must_use]
pub fn named(record: &Record, name: &str) -> Vec<Volume> {
    record.list_from(&format!("{name}/")).collect()
}

/// Replaces the tags if they are still the `old` ones. Returns `None` if there is no such volume.
pub fn set_tags(
    draft: &mut Draft<'_>,
    name: &str,
    id: &str,
    old: &BTreeSet<String>,
    new: &BTreeSet<String>,
) -> Result<Option<Volume>, Refusal> {
    let Some(mut volume) = named(draft.record, name).into_iter().find(|volume| volume.id == id) else {
        return Ok(None);
    };
    if volume.tags != *old && volume.tags != *new {
        return Err(Refusal::TagsChanged(volume.name));
    }
    (volume.tags, volume.tags_conflict) = (new.clone(), false);
    draft.put(&volume);
    Ok(Some(volume))
}

/// Notes that a container engine on one of its nodes holds the volume with a name.
pub fn hold(draft: &mut Draft<'_>, name: &str, node: &str) {
    for mut volume in named(draft.record, name) {
        if volume.nodes.iter().any(|own| hostnames_equal(own, node)) && volume.held_by.insert(node.to_owned())
        {
            draft.put(&volume);
        }
    }
}

/// Notes that the container engines of a node no longer hold a volume with this name.
pub fn release(draft: &mut Draft<'_>, name: &str, node: &str) {
    for mut volume in named(draft.record, name) {
        if volume.held_by.remove(node) {
            draft.put(&volume);
        }
    }
}

/// Applies an update. One for a volume without an entry changes nothing.
pub fn update(draft: &mut Draft<'_>, Update { name, among, edit }: &Update) -> Result<(), Refusal> {
    let mut found = named(draft.record, name);
    if let Edit::Create(Volume { policy: Some(_), .. }) = edit
        && let Some(node) = found.iter().find_map(|other| other.nodes.difference(among).next())
    {
        return Err(Refusal::VolumeExists { name: name.clone(), node: node.clone() });
    }
    // Two epochs may each have adopted it.
    found.retain(|volume| !volume.nodes.is_disjoint(among));
    found.iter().for_each(|volume| draft.delete::<Volume>(&volume.id()));
    if let Edit::Adopt(file) = edit {
        found.retain(|volume| !volume.contradicts(file.identity.as_deref()));
    }
    let new = match (edit.clone(), found.into_iter().max_by_key(|volume| volume.policy.is_some())) {
        (Edit::Create(new), _) | (Edit::Adopt(new), None) => Volume { id: draft.new_id(), ..new },
        (Edit::Destroy { identities, change }, old) => {
            let nodes = among | &old.unwrap_or_default().nodes;
            deletion::add(
                draft,
                Deletion { name: name.clone(), nodes, identities, change, ..Deletion::default() },
            );
            return Ok(());
        }
        (Edit::Delete, _) | (_, None) => return Ok(()),
        (Edit::Adopt(Volume { identity, minor, port, nodes, .. }), Some(old)) => {
            let (identity, clients) = (identity.or(old.identity), &old.clients & &nodes);
            Volume { identity, minor, port, clients, nodes, ..old }
        }
        (Edit::Nodes(nodes), Some(old)) => Volume { clients: &old.clients & &nodes, nodes, ..old },
        (Edit::Client(node, true), Some(old)) => Volume { clients: &old.clients | &[node].into(), ..old },
        (Edit::Client(node, false), Some(old)) => Volume { clients: &old.clients - &[node].into(), ..old },
        (Edit::Policy(policy), Some(old)) => {
            Volume { policy, policy_conflict: false, rebuilding: false, ..old }
        }
        (Edit::OldDisks(old_disks), Some(old)) => Volume { old_disks, ..old },
        (Edit::Protect, Some(old)) => Volume { protected: true, ..old },
        (Edit::Rename(name), Some(old)) => Volume { name, ..old },
    };
    draft.put(&new);
    Ok(())
}
