//! Decides which snapshots or backups of a schedule have expired. It never names one that the schedule did not create.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

pub const DAY_MS: u64 = 24 * 3600 * 1000;

/// Numbers the period that contains a time in milliseconds.
type Period = fn(u64) -> u64;

/// A snapshot or a backup.
pub trait Kept {
    /// Its time in milliseconds since 1970, if the schedule with this ID has created it.
    fn time_in(&self, schedule: &str) -> Option<u64>;

    /// One whose data is lost does not count, and expires at once.
    fn is_valid(&self) -> bool {
        true
    }
}

/// How many stay. One stays if any of the rules keeps it. Days, weeks and months are those of UTC, so that all
/// nodes agree, and count only if they have any, so that an outage expires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub last: u16,
    pub daily: u16,
    pub weekly: u16,
    pub monthly: u16,
}

impl Retention {
    /// The expired ones, newest first.
    pub fn expired<'k, K: Kept>(
        self,
        all: impl IntoIterator<Item = &'k K>,
        schedule: &str,
        now_ms: u64,
    ) -> Vec<&'k K> {
        let mut own: Vec<(u64, &K)> =
            all.into_iter().filter_map(|one| Some((one.time_in(schedule)?, one))).collect();
        // One from the future, taken while a clock was wrong, must not displace the newest real one.
        own.retain(|(time, _)| *time <= now_ms);
        own.sort_by_key(|(time, _)| Reverse(*time));
        let rules: [(u16, Period); 4] = [
            (self.last, |ms| ms),
            (self.daily, |ms| ms / DAY_MS),
            (self.weekly, week),
            (self.monthly, month),
        ];
        let mut kept = BTreeSet::new();
        for (count, period) in rules {
            let mut newest: Vec<_> = own.iter().enumerate().filter(|(_, (_, one))| one.is_valid()).collect();
            newest.dedup_by_key(|(_, (time, _))| period(*time));
            kept.extend(newest.into_iter().take(count.into()).map(|(index, _)| index));
        }
        own.iter().enumerate().filter(|(index, _)| !kept.contains(index)).map(|(_, (_, one))| *one).collect()
    }
}

impl std::fmt::Display for Retention {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the last {}", self.last)?;
        let rules = [(self.daily, "daily"), (self.weekly, "weekly"), (self.monthly, "monthly")];
        rules
            .iter()
            .filter(|(count, _)| *count > 0)
            .try_for_each(|(count, rule)| write!(f, ", {count} {rule}"))
    }
}

/// A week begins on Monday, and 1970 began on a Thursday.
fn week(ms: u64) -> u64 {
    (ms / DAY_MS + 3) / 7
}

fn month(ms: u64) -> u64 {
    let time = i64::try_from(ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    time.and_then(|time| time.strftime("%Y%m").to_string().parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_volume::storage::snapshots::Snapshot;
    use palisade_volume::storage::snapshots::Tag;

    fn ms(time: &str) -> u64 {
        format!("2026-{time}:00:00Z").parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64
    }

    /// Its label is its time.
    fn scheduled(time: &str) -> Snapshot {
        let (label, time_ms) = (time.to_owned(), ms(time));
        let tag = Tag {
            volume: "web".into(),
            label: label.clone(),
            time_ms,
            bytes: 1,
            schedule: Some("id".into()),
        };
        Snapshot {
            label,
            name: String::new(),
            tag: Some(tag),
            time_ms: Some(time_ms),
            is_invalid: false,
            is_of_earlier_disk: false,
            device_uuid: None,
            percent_full: None,
            mounts: Vec::new(),
        }
    }

    fn expired(retention: Retention, snapshots: &[Snapshot]) -> Vec<&str> {
        let expired = retention.expired(snapshots, "id", ms("12-01T00"));
        expired.into_iter().map(|one| one.label.as_str()).collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods() {
        // 1 June is a Monday.
        let all = ["04-30T23", "05-30T10", "05-31T10", "05-31T23", "06-01T00", "06-03T09", "06-03T10"]
            .map(scheduled);
        let kept = |last, daily, weekly, monthly| {
            let expired = expired(Retention { last, daily, weekly, monthly }, &all);
            all.iter().map(|one| one.label.as_str()).filter(|one| !expired.contains(one)).collect::<Vec<_>>()
        };
        assert_eq!(kept(2, 0, 0, 0), ["06-03T09", "06-03T10"]);
        assert_eq!(kept(1, 3, 0, 0), ["05-31T23", "06-01T00", "06-03T10"]);
        assert_eq!(kept(1, 0, 2, 0), ["05-31T23", "06-03T10"]);
        assert_eq!(kept(2, 0, 0, 9), ["04-30T23", "05-31T23", "06-03T09", "06-03T10"]);
    }

    #[test]
    fn only_the_schedule_s_own_snapshots_expire_or_count() {
        let of = |schedule: Option<&str>, time| {
            let mut snapshot = scheduled(time);
            snapshot.tag.as_mut().unwrap().schedule = schedule.map(str::to_owned);
            snapshot
        };
        let all = [
            of(None, "01-01T00"),
            of(Some("other"), "01-02T00"),
            Snapshot { tag: None, ..scheduled("01-03T00") },
            Snapshot { label: "renamed".into(), ..scheduled("01-04T00") },
            scheduled("02-01T00"),
            scheduled("02-02T00"),
            Snapshot { is_invalid: true, ..scheduled("02-03T00") },
            of(None, "03-01T00"),
            scheduled("12-31T00"),
        ];
        assert_eq!(expired(Retention { last: 1, ..Retention::default() }, &all), ["02-03T00", "02-01T00"]);
    }
}
