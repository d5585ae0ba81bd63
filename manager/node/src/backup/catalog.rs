//! The backups in a repository. A backup is a restic snapshot, and its tags describe it.

use anyhow::{Context, Result, anyhow};
use palisade_ui::text::local_time;
use serde::{Deserialize, Serialize};

use super::repository::Repository;
use super::{damage, restic};
use crate::schedule::retention::Kept;

/// The host name of all backups, and their first tag.
pub const HOST: &str = "palisade";

/// As restic shows it.
const ID_LEN: usize = 8;

pub struct Catalog {
    /// By volume name, then in the order in which they were created.
    pub backups: Vec<Backup>,
    /// A message for each snapshot that is corrupt or missing. Any of them may be a backup.
    pub unreadable: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Backup {
    pub id: String,
    pub volume: String,
    /// See [`super::identity`]. Earlier releases stored neither this nor `sequence`.
    pub volume_id: Option<String>,
    /// Higher than that of every backup of this name that existed before.
    pub sequence: Option<u64>,
    /// Of its data, in milliseconds since 1970.
    pub time_ms: u64,
    /// Of the volume, in bytes.
    pub size: u64,
    /// That has read it.
    pub node: String,
    /// The ID of the schedule that has created it.
    pub schedule: Option<String>,
    #[serde(default)]
    pub state: State,
    /// The state in its tag, which damage does not hide.
    #[serde(skip)]
    pub initial_state: State,
    /// It has a [`super::manifest`].
    #[serde(skip)]
    pub has_manifest: bool,
}

/// The first four are known when a backup is created, and the others come from [`damage`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    Good,
    /// Some data was compared with nothing.
    #[default]
    Unproven,
    /// A database on the volume had [data outside it](crate::service::outside::not_copied).
    Partial,
    /// For some data, no copy was known to be right.
    Undecided,
    /// It may share data with a damaged backup.
    Unchecked,
    Damaged,
}

#[derive(Deserialize)]
struct Snapshot {
    id: String,
    #[serde(default)]
    tags: Vec<String>,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Unproven => "unproven",
            Self::Partial => "partial",
            Self::Undecided => "undecided",
            Self::Unchecked => "unchecked",
            Self::Damaged => "damaged",
        }
    }

    /// Whether nothing is known against it.
    pub fn is_sound(self) -> bool {
        self <= Self::Unproven
    }
}

impl Backup {
    /// As `restic --tag` takes them.
    pub fn tags(&self) -> String {
        let Self { volume, time_ms, size, node, state, .. } = self;
        let mut tags = format!(
            "{HOST},volume={volume},time-ms={time_ms},size={size},node={node},state={}",
            state.name()
        );
        tags.extend(self.volume_id.iter().map(|id| format!(",volume-id={id}")));
        tags.extend(self.sequence.map(|number| format!(",sequence={number}")));
        tags.extend(self.schedule.iter().map(|id| format!(",schedule={id}")));
        tags.extend(self.has_manifest.then_some(",definition=1"));
        tags
    }

    /// `None` for a snapshot that Palisade has not created.
    fn of(Snapshot { id, tags }: &Snapshot) -> Option<Self> {
        let tag = |name: &str| tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='));
        let state = [State::Good, State::Partial, State::Undecided]
            .into_iter()
            .find(|state| tag("state") == Some(state.name()));
        Some(Self {
            id: short_id(id),
            volume: tag("volume")?.to_owned(),
            volume_id: tag("volume-id").map(str::to_owned),
            sequence: tag("sequence").and_then(|number| number.parse().ok()),
            time_ms: tag("time-ms")?.parse().ok()?,
            size: tag("size")?.parse().ok().filter(|size| *size > 0)?,
            node: tag("node")?.to_owned(),
            schedule: tag("schedule").map(str::to_owned),
            state: state.unwrap_or_default(),
            initial_state: state.unwrap_or_default(),
            has_manifest: tag("definition").is_some(),
        })
    }

    /// As in `backup 1a2b3c4d of 2026-03-02 09:14:07`.
    pub fn describe(&self) -> String {
        format!("backup {} of {}", self.id, local_time(self.time_ms / 1000))
    }
}

impl Kept for Backup {
    fn time_in(&self, schedule: &str) -> Option<u64> {
        (self.schedule.as_deref() == Some(schedule)).then_some(self.time_ms)
    }
}

impl Catalog {
    /// Lists the repository, and applies what this node knows about its damage.
    pub fn read(repository: &Repository) -> Result<Self> {
        let (json, unreadable) = restic::snapshots(repository, HOST)?;
        let snapshots: Option<Vec<Snapshot>> =
            serde_json::from_str(&json).context("cannot parse restic's output")?;
        let mut backups: Vec<Backup> = snapshots.iter().flatten().filter_map(Backup::of).collect();
        backups.sort_by(|a, b| (&a.volume, a.sequence, a.time_ms).cmp(&(&b.volume, b.sequence, b.time_ms)));
        damage::apply(repository, &mut backups, &unreadable)?;
        Ok(Self { backups, unreadable })
    }

    /// The backups of all volumes with this name.
    pub fn named(&self, name: &str) -> Vec<&Backup> {
        self.backups.iter().filter(|backup| backup.volume == name).collect()
    }

    pub fn find(&self, name: &str, id: &str) -> Result<&Backup> {
        // restic also prints the long form.
        let short = id.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| short_id(id));
        let named = self.named(name);
        named.iter().copied().find(|backup| short.as_ref() == Some(&backup.id)).ok_or_else(|| match named[..]
        {
            [] => anyhow!("the repository has no backup of '{name}'; see 'palisade backup list'"),
            _ => anyhow!("'{name}' has no backup '{}'; see 'palisade backup list {name}'", id.escape_debug()),
        })
    }
}

pub fn short_id(id: &str) -> String {
    id.chars().take(ID_LEN).collect()
}
