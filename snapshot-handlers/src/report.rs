//! Shows the snapshots: in words, as JSON and for Prometheus.

use std::fmt::Write as _;
use std::time::Duration;

use palisade_os::human;
use palisade_os::metrics::{Kind, Metrics};
use serde::Serialize;

use crate::group::Snapshot;
use crate::store::Location;

/// A thick snapshot or a thin pool that is this full is about to overflow.
const FILL_WARN_PERCENT: f64 = 80.0;

/// One snapshot, for people and machines.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct SnapshotRow {
    /// Resource name.
    pub resource: String,
    /// Volume number.
    pub volume: u16,
    /// Where it is.
    pub snapshot: String,
    /// `lvm-thick`, `lvm-thin` or `zfs`.
    pub kind: &'static str,
    /// Seconds since it was made.
    pub age_seconds: u64,
    /// Its size in KiB.
    pub size_kib: u64,
    /// Used part of its room, or of the thin pool's.
    pub fill_percent: Option<f64>,
    /// What the data was worth when it was made.
    pub data: &'static str,
    /// What it waits for, or why it is of no use.
    pub state: &'static str,
}

impl SnapshotRow {
    /// The row of a snapshot at that time.
    pub fn of(snapshot: &Snapshot, now: u64) -> Self {
        let tags = &snapshot.tags;
        Self {
            resource: tags.resource.clone(),
            volume: tags.volume,
            snapshot: snapshot.location.to_string(),
            kind: match snapshot.location {
                Location::Lvm { thin: true, .. } => "lvm-thin",
                Location::Lvm { thin: false, .. } => "lvm-thick",
                Location::Zfs { .. } => "zfs",
            },
            age_seconds: now.saturating_sub(tags.created),
            size_kib: snapshot.size_kib,
            fill_percent: snapshot.fill_percent,
            data: tags.data.as_str(),
            state: state(snapshot),
        }
    }
}

fn state(snapshot: &Snapshot) -> &'static str {
    let marks = snapshot.tags.marks;
    match () {
        () if snapshot.merging => "merging",
        () if snapshot.invalid => "overflowed",
        () if marks.due => "left-over",
        () if snapshot.fill_percent.is_some_and(|fill| fill >= FILL_WARN_PERCENT) => "nearly-full",
        () if marks.finished => "volume-finished",
        () if marks.started => "resync-not-finished",
        () => "resync-not-started",
    }
}

/// ` 3.1 % full`, or ` pool 50.0 % full` of a snapshot that has no room of its own.
fn fill(percent: Option<f64>, thin: bool) -> String {
    let whose = if thin { "pool " } else { "" };
    percent.map_or_else(String::new, |percent| format!(" {whose}{percent:.1} % full"))
}

/// One snapshot in a few words: `snapshot vg/a-before-resync of r0/0 (age 12 s, data Outdated, 3.1 % full)`.
pub fn describe(snapshot: &Snapshot, now: u64) -> String {
    let tags = &snapshot.tags;
    let mut text = format!(
        "snapshot {} of {}/{} (age {}, data {}",
        snapshot.location,
        tags.resource,
        tags.volume,
        age(now.saturating_sub(tags.created)),
        tags.data
    );
    let fill = fill(snapshot.fill_percent, matches!(snapshot.location, Location::Lvm { thin: true, .. }));
    if !fill.is_empty() {
        let _ = write!(text, ",{fill}");
    }
    if snapshot.invalid {
        text.push_str(", overflowed");
    }
    text.push(')');
    text
}

/// A table for people.
pub fn table(lines: &[SnapshotRow]) -> String {
    let mut out = String::new();
    for line in lines {
        let fill = fill(line.fill_percent, line.kind == "lvm-thin");
        let _ = writeln!(
            out,
            "{}/{} {} {} {} KiB{fill} age {} data:{} {}",
            line.resource,
            line.volume,
            line.snapshot,
            line.kind,
            line.size_kib,
            age(line.age_seconds),
            line.data,
            line.state
        );
    }
    out
}

/// Metrics in the text format of Prometheus.
pub fn metrics(lines: &[SnapshotRow]) -> String {
    let mut metrics = Metrics::new("palisade_snapshot_");
    let mut family = |name: &str, help: &str, value: &dyn Fn(&SnapshotRow) -> Option<f64>| {
        let labels = |l: &SnapshotRow| {
            vec![
                ("resource", l.resource.clone()),
                ("volume", l.volume.to_string()),
                ("snapshot", l.snapshot.clone()),
            ]
        };
        metrics.add(Kind::Gauge, name, help, lines.iter().filter_map(|l| Some((labels(l), value(l)?))));
    };
    #[allow(clippy::cast_precision_loss)]
    family("age_seconds", "Age of the pre-resync snapshot in seconds.", &|l| Some(l.age_seconds as f64));
    family(
        "fill_ratio",
        "Used fraction of the snapshot's copy-on-write space, or of the pool for a thin snapshot.",
        &|l| l.fill_percent.map(|f| f / 100.0),
    );
    family("overflowed", "1 if the snapshot overflowed and its contents are lost.", &|l| {
        Some(f64::from(u8::from(l.state == "overflowed")))
    });
    metrics.into_text()
}

fn age(seconds: u64) -> String {
    human::duration(Duration::from_secs(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::{Marks, Tags};
    use palisade_control::DiskState;

    fn snapshot(fill: f64, marks: Marks) -> Snapshot {
        Snapshot {
            location: Location::Lvm {
                vg: "vg".into(),
                name: "a-before-resync".into(),
                origin: "a".into(),
                thin: false,
            },
            tags: Tags {
                resource: "r0".into(),
                volume: 0,
                group: "g".into(),
                created: 1000,
                boot: String::new(),
                data: DiskState::Outdated,
                marks,
            },
            size_kib: 8192,
            fill_percent: Some(fill),
            invalid: false,
            merging: false,
        }
    }

    #[test]
    fn age_and_fill_are_told() {
        let left = snapshot(12.5, Marks { due: true, ..Marks::default() });
        assert_eq!(
            describe(&left, 1300),
            "snapshot vg/a-before-resync of r0/0 (age 5 min, data Outdated, 12.5 % full)"
        );
        let line = SnapshotRow::of(&left, 1300);
        assert_eq!(
            table(std::slice::from_ref(&line)),
            "r0/0 vg/a-before-resync lvm-thick 8192 KiB 12.5 % full age 5 min data:Outdated left-over\n"
        );
        let text = metrics(&[line]);
        let labels = "{resource=\"r0\",volume=\"0\",snapshot=\"vg/a-before-resync\"}";
        assert!(text.contains(&format!("palisade_snapshot_age_seconds{labels} 300\n")), "{text}");
        assert!(text.contains(&format!("palisade_snapshot_fill_ratio{labels} 0.125\n")), "{text}");
        assert_eq!(SnapshotRow::of(&snapshot(80.0, Marks::default()), 0).state, "nearly-full");
    }
}
