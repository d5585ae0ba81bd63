//! The file of `palisade config apply` (`docs/apply.md`). It has no secrets. An optional key that is left out keeps its value.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize};

use crate::units::{Delay, Interval, Size};

/// The version of the format.
pub const VERSION: u32 = 1;

/// Options of `drbd.conf`, named as for `palisade volume set`. An empty value means that the option is not set.
pub type Options = BTreeMap<String, String>;

/// Volumes and services by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// Always [`VERSION`].
    pub version: u32,
    /// The volumes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volumes: BTreeMap<String, Volume>,
    /// Each runs on the volume of its name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, Service>,
}

/// A replicated volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Volume {
    /// It can only grow.
    pub size: Size,
    /// How many synchronous replicas its policy keeps.
    pub replicas: Option<usize>,
    /// When its policy replaces a lost node.
    pub rebuild_after: Option<Delay>,
    /// The synchronous replicas. Without any, they and the tiebreakers are chosen by the policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// The diskless nodes. There are two while one replaces another.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tiebreakers: Vec<String>,
    /// The pool of `nodes`.
    pub pool: Option<String>,
    /// The replication network of `nodes` and `tiebreakers`.
    pub network: Option<String>,
    /// The replicas at other sites.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub async_replicas: BTreeMap<String, Place>,
    /// Those that differ from a new volume's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", deserialize_with = "options")]
    pub options: Options,
    /// When snapshots are taken.
    pub snapshots: Option<Schedule>,
    /// Where backups go.
    pub backup: Option<Backup>,
}

/// Where a node keeps and replicates a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Place {
    /// The pool of its disk.
    pub pool: Option<String>,
    /// In CIDR notation.
    pub network: Option<String>,
}

/// What a node is to a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It has a disk and a vote.
    Replica,
    /// It has only a vote.
    Tiebreaker,
    /// It has only a disk.
    Async,
}

/// When snapshots or backups are created, and how many stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Schedule {
    /// The time between two.
    pub every: Interval,
    /// So many of the newest stay.
    pub keep: NonZeroU16,
    /// The newest of so many days stay too.
    pub keep_daily: Option<u16>,
    /// The same for weeks.
    pub keep_weekly: Option<u16>,
    /// The same for months.
    pub keep_monthly: Option<u16>,
}

/// The settings of `palisade backup set`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Backup {
    /// As restic takes it.
    pub repository: String,
    /// Without it, the stored credentials stay.
    pub password_file: Option<PathBuf>,
    /// Variables for restic.
    pub env_file: Option<PathBuf>,
    /// The replicas that reach the repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// For the blocks that are overwritten during a backup.
    pub scratch_dir: Option<PathBuf>,
    /// When backups are created.
    pub schedule: Option<Schedule>,
}

/// The arguments of `palisade service create`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Service {
    /// As in `palisade service list`.
    pub kind: String,
    /// With or without the length of its prefix.
    pub ip: Option<String>,
    /// Where the volume is mounted.
    pub mount: Option<String>,
    /// The type of its file system.
    pub fstype: Option<String>,
    /// For the kind `systemd`.
    pub unit: Option<String>,
    /// For the kind `kvm`: the file with libvirt's definition.
    pub guest: Option<PathBuf>,
    /// For the kind `podman`.
    pub image: Option<String>,
    /// For the kind `podman`: where the container sees its data.
    pub data: Option<String>,
    /// The networks of its clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// The server's certificate.
    pub tls_cert: Option<PathBuf>,
    /// The private key of that certificate.
    pub tls_key: Option<PathBuf>,
    /// The authority of an NBD export's certificates.
    pub tls_ca: Option<PathBuf>,
    /// For the kind `iscsi-tgt`.
    pub chap_password_file: Option<PathBuf>,
    /// The environment of a container.
    pub env_file: Option<PathBuf>,
}

impl Service {
    /// The paths of its certificates and secrets.
    pub fn files(&mut self) -> [&mut Option<PathBuf>; 5] {
        [
            &mut self.tls_cert,
            &mut self.tls_key,
            &mut self.tls_ca,
            &mut self.chap_password_file,
            &mut self.env_file,
        ]
    }
}

/// Why a text is no definition.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It does not quote the line, which may have a misplaced password.
    #[error("line {0}: {1}")]
    Syntax(usize, String),
    /// The version is missing, as in the empty output of a command that has failed.
    #[error("the file must begin with 'version = {VERSION}'")]
    NoVersion,
    /// Another release has written it.
    #[error("version {0} is not supported; this release reads version {VERSION}")]
    Version(u32),
}

impl Default for Definition {
    fn default() -> Self {
        Self { version: VERSION, volumes: BTreeMap::new(), services: BTreeMap::new() }
    }
}

impl Definition {
    /// Reads TOML.
    pub fn parse(text: &str) -> Result<Self, Error> {
        #[derive(Deserialize)]
        struct Head {
            version: Option<u32>,
        }
        let syntax = |error: toml::de::Error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            Error::Syntax(1 + before.filter(|byte| *byte == b'\n').count(), error.message().to_owned())
        };
        // First, because another version has other keys.
        match toml::from_str::<Head>(text).map_err(syntax)?.version {
            Some(VERSION) => toml::from_str(text).map_err(syntax),
            Some(other) => Err(Error::Version(other)),
            None => Err(Error::NoVersion),
        }
    }

    /// Writes TOML. Fails for a path that is not UTF-8.
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        toml::to_string(self)
    }
}

impl Volume {
    /// All its nodes, the synchronous replicas first.
    pub fn members(&self) -> impl Iterator<Item = (&String, Role)> {
        let replicas = self.nodes.iter().map(|node| (node, Role::Replica));
        let tiebreakers = self.tiebreakers.iter().map(|node| (node, Role::Tiebreaker));
        replicas.chain(tiebreakers).chain(self.async_replicas.keys().map(|node| (node, Role::Async)))
    }

    /// `None` for a node that is no member.
    pub fn role(&self, node: &str) -> Option<Role> {
        self.members().find(|(member, _)| *member == node).map(|(_, role)| role)
    }

    /// The pool and the network of a member.
    pub fn place(&self, node: &str) -> Place {
        self.async_replicas.get(node).cloned().unwrap_or_else(|| Place {
            pool: self.pool.clone().filter(|_| self.role(node) == Some(Role::Replica)),
            network: self.network.clone(),
        })
    }
}

fn options<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Options, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "expected a string, a whole number, true or false; put a key with a dot in quotes"
    )]
    enum Value {
        Text(String),
        Number(i64),
        Switch(bool),
    }
    let text = |value| match value {
        Value::Text(text) => text,
        Value::Number(number) => number.to_string(),
        Value::Switch(is_on) => if is_on { "yes" } else { "no" }.to_owned(),
    };
    let values = BTreeMap::<String, Value>::deserialize(deserializer)?;
    Ok(values.into_iter().map(|(key, value)| (key, text(value))).collect())
}
