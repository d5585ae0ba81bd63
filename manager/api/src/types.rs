//! The bodies of requests and responses.

use std::collections::BTreeSet;
use std::net::IpAddr;

use palisade_record::change::{Change, Progress};
use palisade_record::operation::Outcome;
use palisade_record::token::Role;
use serde::{Deserialize, Deserializer, Serialize, de};
use utoipa::ToSchema;

use crate::text::Tag;

/// The nodes that share a record, as one of them sees them.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub struct Group {
    /// The fingerprint of the node that answers.
    pub fingerprint: String,
    /// It rises when the group continues without a majority. Null while this node has no usable store.
    pub epoch: Option<u64>,
    /// Whether the record can be changed through this node.
    pub writable: bool,
    /// Whether this node knows that it was removed.
    pub removed: bool,
    /// The members, by name.
    pub members: Vec<Member>,
    /// The fingerprints of the nodes that were removed.
    #[serde(default)]
    pub former_members: BTreeSet<String>,
    /// What is wrong with this node's manager.
    pub problems: Vec<String>,
    /// The names of the API tokens that are refused since the managers were restored from backups.
    #[serde(default)]
    pub suspended_tokens: Vec<String>,
}

/// A node of the group.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// As `uname -n` prints it.
    pub name: String,
    /// The SHA-256 of its CA certificate, in hex.
    pub fingerprint: String,
    /// The address and port of its manager.
    pub address: Option<String>,
    /// Its part in Raft.
    pub role: MemberRole,
    /// The rack, room or host with which it fails.
    pub domain: Option<String>,
    /// Whether automatic placement may choose it.
    pub placement: bool,
    /// Why it does not take part.
    pub error: Option<String>,
}

/// A node's part in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MemberRole {
    /// It votes, and orders the changes.
    Leader,
    /// It votes.
    Voter,
    /// It only receives the record.
    Learner,
}

/// A storage pool of one node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Pool {
    /// The node that has it.
    pub node: String,
    /// As `--pool` accepts it.
    pub name: String,
    /// Its volume group, dataset or directory.
    pub place: String,
    /// Bytes that are not allocated.
    pub free: u64,
    /// All its bytes.
    pub size: u64,
    /// Whether its new disks read as zeroes.
    pub zeroed: bool,
    /// Whether the node uses it if no pool is named.
    pub default: bool,
}

/// Replaces the tags of a volume, unless another client has changed them first.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TagChange {
    /// The ID of the volume.
    pub id: String,
    /// The tags that it must have now.
    pub old: Vec<String>,
    /// The tags that it gets.
    #[schema(max_items = 64)]
    pub new: Vec<Tag>,
}

/// A request for an API token.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct NewToken {
    /// Who or what it is for.
    #[schema(pattern = "^[A-Za-z0-9][A-Za-z0-9_.-]*$", max_length = 64)]
    pub name: String,
    /// Allows changes. Otherwise the token is read-only.
    #[serde(default)]
    pub admin: bool,
    /// For how many seconds it is valid. Without this, it does not expire.
    #[schema(minimum = 1, maximum = 2_147_483_647)]
    #[serde(default, deserialize_with = "whole_number")]
    pub lifetime: Option<i32>,
}

/// In JSON Schema, `60.0` is an integer too.
fn whole_number<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i32>, D::Error> {
    let whole = |number: f64| {
        Some(number as i32)
            .filter(|whole| f64::from(*whole) == number)
            .ok_or_else(|| de::Error::custom("expected a 32-bit integer"))
    };
    Option::deserialize(from)?.map(whole).transpose()
}

/// A token, without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TokenInfo {
    /// Who or what it is for.
    pub name: String,
    /// What it allows.
    pub role: Role,
    /// Seconds since 1970.
    pub expires: Option<u64>,
    /// It is from a backup of the record, and is refused until `palisade manager token resume`.
    #[serde(default)]
    pub suspended: bool,
}

/// A token's secret. It is returned once, and is not stored.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct Secret {
    /// The text to present.
    pub token: String,
}

/// A request for a join token.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Invite {
    /// The node that may join.
    pub node: String,
    /// The addresses of this node, best first.
    pub addresses: Vec<IpAddr>,
    /// For how many seconds it is valid.
    pub lifetime: u32,
}

/// A change, and the earlier ones that it makes obsolete.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Publication {
    /// The ID of the operation that has claimed the volume.
    pub operation: String,
    /// The new change.
    pub change: Change,
    /// What remains of the earlier ones.
    pub replaces: Vec<Progress>,
    /// What it means for the entry of its volume.
    pub volume: Option<palisade_record::volume::Update>,
}

/// A change of a node's settings. `None` keeps a value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeChange {
    /// The member.
    pub node: String,
    /// Its failure domain; empty for none.
    pub domain: Option<String>,
    /// Whether automatic placement may choose it.
    pub placement: Option<bool>,
}

/// The end of an operation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct End {
    /// Its ID.
    pub operation: String,
    /// How it ended.
    pub outcome: Outcome,
}
