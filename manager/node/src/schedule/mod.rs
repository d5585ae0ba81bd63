//! What the schedules of snapshots and of backups share: their options, their periods, and their timers.

pub(crate) mod retention;

use std::num::NonZeroU16;
use std::time::Duration;

use anyhow::{Context, Result};
use palisade_os::clock::unix_millis;
use palisade_plan::definition::Schedule;
use palisade_plan::units::Interval;
use serde::{Deserialize, Serialize};

use crate::tool;
use retention::{Kept, Retention};

#[derive(Debug, Default, clap::Args)]
#[group(id = "schedule")]
pub struct Options {
    /// Interval, such as 15m, 1h or 1d
    #[arg(long, value_name = "INTERVAL", value_parser = parse_interval)]
    every: Option<Duration>,
    /// Keep the newest N
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Also keep the newest of each of the last N days
    #[arg(long, value_name = "N")]
    keep_daily: Option<u16>,
    /// Also keep the newest of each of the last N weeks
    #[arg(long, value_name = "N")]
    keep_weekly: Option<u16>,
    /// Also keep the newest of each of the last N months
    #[arg(long, value_name = "N")]
    keep_monthly: Option<u16>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules {
    /// It is in the tags of what the schedule creates, and stays the same when the schedule is changed.
    pub id: String,
    pub every_seconds: u64,
    pub retention: Retention,
}

impl Options {
    pub fn is_given(&self) -> bool {
        let counts = [self.keep, self.keep_daily, self.keep_weekly, self.keep_monthly];
        self.every.is_some() || counts.iter().any(Option::is_some)
    }

    /// The rules that replace `old`, if the options give any. What they do not name stays, so nothing expires by omission.
    pub fn rules(&self, old: Option<&Rules>) -> Result<Option<Rules>> {
        if !self.is_given() {
            return Ok(None);
        }
        const INCOMPLETE: &str = "a new schedule needs --every and --keep";
        let kept = old.map_or_default(|old| old.retention);
        let every_seconds = self.every.map(|every| every.as_secs()).or(old.map(|old| old.every_seconds));
        Ok(Some(Rules {
            id: old.map_or_else(palisade_os::random_hex, |old| Ok(old.id.clone()))?,
            every_seconds: every_seconds.context(INCOMPLETE)?,
            retention: Retention {
                last: self.keep.or(old.map(|_| kept.last)).context(INCOMPLETE)?,
                daily: self.keep_daily.unwrap_or(kept.daily),
                weekly: self.keep_weekly.unwrap_or(kept.weekly),
                monthly: self.keep_monthly.unwrap_or(kept.monthly),
            },
        }))
    }
}

impl From<Schedule> for Options {
    fn from(Schedule { every, keep, keep_daily, keep_weekly, keep_monthly }: Schedule) -> Self {
        Self {
            every: Some(Duration::from_secs(every.0)),
            keep: Some(keep.get()),
            keep_daily,
            keep_weekly,
            keep_monthly,
        }
    }
}

impl Rules {
    pub fn definition(&self) -> Schedule {
        let Retention { last, daily, weekly, monthly } = self.retention;
        let [keep_daily, keep_weekly, keep_monthly] =
            [daily, weekly, monthly].map(|count| (count > 0).then_some(count));
        let keep = NonZeroU16::new(last).unwrap_or(NonZeroU16::MIN);
        Schedule { every: Interval(self.every_seconds), keep, keep_daily, keep_weekly, keep_monthly }
    }

    /// How many it keeps at most. Every rule keeps the newest.
    pub fn kept_max(&self) -> u64 {
        let Retention { last, daily, weekly, monthly } = self.retention;
        1 + [last, daily, weekly, monthly].iter().map(|count| u64::from(count.saturating_sub(1))).sum::<u64>()
    }

    /// The number of the period that contains a time.
    pub fn period(&self, time_ms: u64) -> u64 {
        time_ms / 1000 / self.every_seconds.max(1)
    }

    /// Those that this schedule has created, and no longer keeps.
    pub fn expired<'k, K: Kept>(&self, all: impl IntoIterator<Item = &'k K>) -> Vec<&'k K> {
        self.retention.expired(all, &self.id, unix_millis())
    }
}

impl std::fmt::Display for Rules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "every {}; keeps {}", Interval(self.every_seconds), self.retention)
    }
}

pub fn parse_interval(text: &str) -> Result<Duration> {
    Ok(Duration::from_secs(text.parse::<Interval>()?.0))
}

/// Enables or disables the timer that runs `palisade COMMAND`. Without systemd or the timer, returns what to do instead.
pub fn switch_timer(timer: &str, command: &str, is_needed: bool) -> Result<Option<String>> {
    if !tool::has_units() {
        return Ok(Some(format!(
            "systemd does not run {timer}; have cron run 'palisade {command}' every minute"
        )));
    }
    let (link, job) = if is_needed { ("enable", "start") } else { ("disable", "stop") };
    tool::change_units(link, &[timer])?;
    tool::run("systemctl", &[job, "--no-block", timer]).map(|_| None)
}

/// Returns these volumes if the timer of their schedules is stopped, and otherwise none.
pub fn stopped(timer: &str, volumes: Vec<String>) -> Vec<String> {
    let is_stopped = !volumes.is_empty() && tool::has_units() && !tool::unit_is("is-active", timer);
    if is_stopped { volumes } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_keeps_the_rules_that_it_does_not_name() {
        let none =
            Options { every: None, keep: None, keep_daily: None, keep_weekly: None, keep_monthly: None };
        let every = parse_interval("1h").ok();
        Options { every, ..none }.rules(None).unwrap_err();
        let first = Options { every, keep: Some(2), keep_daily: Some(7), keep_monthly: Some(6), ..none }
            .rules(None)
            .unwrap();
        let second = Options { keep: Some(48), keep_daily: Some(0), ..none }.rules(first.as_ref()).unwrap();
        assert_eq!(second.unwrap().to_string(), "every 1h; keeps the last 48, 6 monthly");
    }

    #[test]
    fn an_interval_is_shown_as_it_is_typed() {
        for text in ["1m", "90m", "1h", "36h", "7d"] {
            let every_seconds = parse_interval(text).unwrap().as_secs();
            let retention = Retention { last: 4, weekly: 2, ..Retention::default() };
            let rules = Rules { id: "id".into(), every_seconds, retention };
            assert_eq!(rules.to_string(), format!("every {text}; keeps the last 4, 2 weekly"));
        }
        for text in ["", "h", "0m", "30s", "-1h", "1.5h", "367d", "18446744073709551615d"] {
            parse_interval(text).unwrap_err();
        }
    }
}
