//! How the backups of a volume have gone. Every replica keeps a copy, so that `status` needs no repository.

use anyhow::Result;
use palisade_os::clock::unix_seconds;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

use super::catalog::{Backup, State};
use super::damage;
use super::settings::{self, Settings};

const RECORDS: Store = Store("/var/lib/palisade/backups/records");

const PUBLIC: Store = Store("/var/lib/palisade/backups/metrics");

/// A backup is overdue after two intervals and this.
const GRACE_SECONDS: u64 = 600;

/// Retention often finds a shared repository locked, so it is a problem only if it has not freed space for this long.
const RETENTION_GRACE_SECONDS: u64 = 2 * 86_400;

/// Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub repository_id: String,
    /// The last attempt that succeeded.
    pub success: Option<Success>,
    /// The last one that failed, however long ago.
    pub failure: Option<Failure>,
    /// The last `palisade backup verify` that could open the repository.
    pub verification: Option<Outcome>,
    /// The last attempt to delete expired backups.
    pub retention: Option<Outcome>,
    /// From the last backup that has found a damaged disk.
    pub disk_damage: Option<DiskDamage>,
    /// The time of the last backup that the schedule has created.
    pub scheduled: u64,
    pub pruned: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Success {
    pub ended_ms: u64,
    /// How often `time` was corrected because backups were deleted.
    pub revision: u32,
    /// Of the data in the newest backup; `None` if all were deleted.
    pub time: Option<u64>,
    #[serde(default)]
    pub is_proven: bool,
    /// The time of a later backup that has vanished from the repository.
    pub lost: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Failure {
    pub ended_ms: u64,
    /// The node that was reading, if it came to that.
    pub node: Option<String>,
    pub error: String,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Outcome {
    pub ended_ms: u64,
    pub error: Option<String>,
}

/// Wrong data on a replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DiskDamage {
    /// The start of the backup that has found it.
    pub time: u64,
    /// Those whose copy is known to be wrong.
    pub nodes: Vec<String>,
    /// As in `on bob in 1 MiB (at MiB 3)`.
    pub places: String,
    /// Where the first ranges begin for which it knows the node, in bytes.
    pub offsets: Vec<u64>,
}

/// What `palisade status` shows. It has no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Summary {
    pub repository: String,
    /// Seconds between scheduled backups.
    pub interval: Option<u64>,
    /// The time of the data in the last good backup.
    pub last_success: Option<u64>,
    /// All data of that backup is known to have been compared.
    #[serde(default)]
    pub proven: bool,
    /// When the last attempt ended.
    pub last_attempt: Option<u64>,
    /// Why it failed.
    pub error: Option<String>,
    /// When the last verify ended.
    pub last_verify: Option<u64>,
    /// Why it failed, or else `damage`.
    pub verify_error: Option<String>,
    /// What is damaged, and what to do.
    pub damage: Option<String>,
    /// A node that was down may have an older one.
    #[serde(default)]
    pub damage_revision: u64,
    /// Why expired backups have not been deleted for days.
    pub retention_error: Option<String>,
    /// A scrub may have repaired it since.
    pub disk_damage: Option<DiskDamage>,
    /// When the next good backup has to exist, if there is a schedule.
    pub deadline: Option<u64>,
}

/// For `palisade monitor metrics`, which runs without root. Everybody may read it, so it has no messages.
#[derive(Debug, Serialize, Deserialize)]
pub struct Public {
    pub volume: String,
    pub last_success: Option<u64>,
    pub deadline: Option<u64>,
    pub is_failing: bool,
    pub is_damaged: bool,
}

impl Record {
    pub fn new(settings: &Settings) -> Self {
        Self { repository_id: settings.repository_id.clone(), ..Self::default() }
    }

    /// Takes what is newer in another copy for the same repository.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        if other.repository_id != self.repository_id {
            return self;
        }
        let later =
            |times: [u64; 2]| newest(times.map(Some), |seconds| seconds.saturating_mul(1000)).unwrap_or(0);
        Self {
            success: newest([self.success, other.success], |one| one.ended_ms),
            failure: newest([self.failure, other.failure], |one| one.ended_ms),
            verification: newest([self.verification, other.verification], |one| one.ended_ms),
            retention: newest([self.retention, other.retention], |one| one.ended_ms),
            disk_damage: newest([self.disk_damage, other.disk_damage], |one| one.time.saturating_mul(1000)),
            scheduled: later([self.scheduled, other.scheduled]),
            pruned: later([self.pruned, other.pruned]),
            repository_id: self.repository_id,
        }
    }

    /// Replaces a last success that is gone with the newest backup that is left.
    pub fn revise(&mut self, newest: Option<&Backup>) {
        if let Some(success) = &mut self.success {
            success.revision = success.revision.saturating_add(1);
            success.time = newest.map(|backup| backup.time_ms / 1000);
            success.is_proven = newest.is_some_and(|backup| backup.initial_state == State::Good);
        }
    }

    /// The last attempt, if it failed.
    pub fn failing(&self) -> Option<&Failure> {
        self.failure
            .as_ref()
            .filter(|failure| self.success.as_ref().is_none_or(|good| good.ended_ms < failure.ended_ms))
    }

    pub fn summary(&self, settings: &Settings) -> Summary {
        let interval = settings.schedule.as_ref().map(|rules| rules.every_seconds);
        let known = damage::read(&settings.repository_id);
        let last_success =
            self.success.as_ref().and_then(|good| known.last_sound(&settings.volume, good.time?));
        let damage = known.advice(&settings.volume);
        let error_of = |last: &Option<Outcome>| last.as_ref().and_then(|last| last.error.clone());
        let unpruned = unix_seconds().saturating_sub(self.pruned.max(settings.since));
        let ended_ms = self
            .failing()
            .map(|failure| failure.ended_ms)
            .or(self.success.as_ref().map(|good| good.ended_ms));
        let start = last_success.unwrap_or(0).max(settings.since);
        Summary {
            repository: settings.repository.location.clone(),
            interval,
            last_success,
            proven: self.success.as_ref().is_some_and(|good| good.is_proven && good.time == last_success),
            last_attempt: ended_ms.map(|ms| ms / 1000),
            error: self.failing().map(|failure| failure.error.clone()),
            last_verify: self.verification.as_ref().map(|last| last.ended_ms / 1000),
            verify_error: error_of(&self.verification).or_else(|| damage.clone()),
            damage,
            damage_revision: known.revision,
            retention_error: error_of(&self.retention)
                .filter(|_| interval.is_some() && unpruned > RETENTION_GRACE_SECONDS),
            disk_damage: self.disk_damage.clone(),
            deadline: interval.map(|interval| {
                start.saturating_add(interval.saturating_mul(2)).saturating_add(GRACE_SECONDS)
            }),
        }
    }
}

impl Summary {
    pub fn is_overdue(&self) -> bool {
        self.deadline.is_some_and(|deadline| deadline < unix_seconds())
    }
}

/// Ignores a time in the future, which would never be replaced.
fn newest<T: Ord>(copies: [Option<T>; 2], time_ms: impl Fn(&T) -> u64) -> Option<T> {
    copies.into_iter().flatten().filter(|one| time_ms(one) / 1000 <= unix_seconds() + GRACE_SECONDS).max()
}

/// This node's copy. One that is damaged is as good as none.
pub fn read(settings: &Settings) -> Record {
    Record::new(settings).merge(RECORDS.read(&settings.volume).ok().flatten().unwrap_or_default())
}

/// Adds to this node's copy, and brings the metrics up to date with it and with the settings.
pub fn update(name: &str, news: Record) -> Result<()> {
    let Some(settings) = settings::read(name)? else { return PUBLIC.remove(name) };
    let record = read(&settings).merge(news);
    RECORDS.write(name, &record)?;
    let Summary { last_success, deadline, error, verify_error, .. } = record.summary(&settings);
    PUBLIC.write_public(
        name,
        &Public {
            volume: name.to_owned(),
            last_success,
            deadline,
            is_failing: error.is_some(),
            is_damaged: verify_error.is_some(),
        },
    )
}

pub fn public() -> Vec<Public> {
    PUBLIC.all()
}

pub fn remove(name: &str) -> Result<()> {
    RECORDS.remove(name)
}

/// Of every volume that has backup settings on this node.
pub fn summaries() -> Vec<(String, Summary)> {
    settings::all()
        .into_iter()
        .map(|settings| (settings.volume.clone(), read(&settings).summary(&settings)))
        .collect()
}

pub fn damaged_records() -> Vec<Damaged> {
    let mut found = RECORDS.damaged::<Record>("remove it; the next backup writes it again");
    found.extend(PUBLIC.damaged::<Public>("remove it; the next backup writes it again"));
    found
}
