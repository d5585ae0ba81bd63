//! The snapshot schedule of a volume, and when it last ran or failed on this node.

use std::path::PathBuf;

use anyhow::Result;
use palisade_os::clock::unix_millis;
use palisade_os::file;
use palisade_volume::storage::snapshots::Snapshot;
use palisade_volume::store::{Damaged, Store};
use serde::{Deserialize, Serialize};

use crate::schedule;
use crate::schedule::retention::Kept;

pub const SCHEDULES: Store = Store("/var/lib/palisade/schedules");

pub const TIMER: &str = "palisade-snapshots.timer";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub volume: String,
    #[serde(flatten)]
    pub rules: schedule::Rules,
}

impl Schedule {
    pub fn is_due<'s>(&self, mut snapshots: impl Iterator<Item = &'s Snapshot>) -> bool {
        let now = Some(self.rules.period(unix_millis()));
        !snapshots.any(|one| {
            one.is_of_schedule(&self.rules.id) && one.time_ms.map(|ms| self.rules.period(ms)) == now
        })
    }
}

/// The file that names the last period in which this node has run a volume's schedule.
pub fn stamp_path(name: &str) -> PathBuf {
    palisade_control::runtime_dir().join("schedules").join(name)
}

/// The file that says why the last run has failed. No volume has a name that starts with a dot.
pub fn failure_path(name: &str) -> PathBuf {
    stamp_path(&format!(".failed/{name}"))
}

/// The volumes whose schedule has failed in the last run on this node, each with the reason.
pub fn failures() -> Vec<(String, String)> {
    let failure =
        |Schedule { volume, .. }| file::read_text(&failure_path(&volume), 64 << 10).map(|why| (volume, why));
    SCHEDULES.all().into_iter().filter_map(failure).collect()
}

/// The volumes whose schedule does not run on this node, because the timer is stopped.
pub fn stopped() -> Vec<String> {
    schedule::stopped(TIMER, SCHEDULES.names())
}

pub fn read(name: &str) -> Result<Option<Schedule>> {
    SCHEDULES.read(name)
}

/// Stores or removes a schedule on this node. The timer runs while there is any. Returns what the administrator should know.
pub fn store(name: &str, schedule: Option<&Schedule>) -> Result<Option<String>> {
    match schedule {
        Some(schedule) => SCHEDULES.write(name, schedule)?,
        None if SCHEDULES.has(name) => SCHEDULES.remove(name)?,
        None => return Ok(None),
    }
    let is_needed = !SCHEDULES.all::<Schedule>().is_empty() || !damaged_records().is_empty();
    let advice = schedule::switch_timer(TIMER, "snapshots run", is_needed)?;
    Ok(schedule.and(advice))
}

pub fn damaged_records() -> Vec<Damaged> {
    SCHEDULES.damaged::<Schedule>(
        "copy it from another replica, or run 'palisade snapshots schedule NAME' with all its options",
    )
}

impl Kept for Snapshot {
    fn time_in(&self, schedule: &str) -> Option<u64> {
        self.is_of_schedule(schedule).then(|| self.time_ms.unwrap_or(0))
    }

    fn is_valid(&self) -> bool {
        !self.is_invalid
    }
}
