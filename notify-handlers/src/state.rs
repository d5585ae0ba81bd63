//! What became of the events: counters for each sink, and the open windows of the rate limit. They are in one file
//! beside the spool. Every change reads the file, and replaces it under a lock.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use crate::limit::Limiter;
use crate::spool::{Spool, SpoolError, Usage, write_atomically};

/// Most sinks that are remembered, those of earlier configurations included.
const SINKS_MAX: usize = 128;

/// Everything that is remembered.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// Events accepted, by kind.
    pub events: BTreeMap<String, u64>,
    /// Events that no sink takes.
    pub unrouted: u64,
    /// By sink.
    pub sinks: BTreeMap<String, SinkState>,
    /// The rate limit's windows.
    pub limiter: Limiter,
}

/// What became of the events for one sink.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SinkState {
    /// Delivered.
    pub sent: u64,
    /// Attempts that failed.
    pub failed: u64,
    /// Events given up after all attempts.
    pub given_up: u64,
    /// Events held back by the rate limit.
    pub suppressed: u64,
    /// Seconds since 1970; 0 is never.
    pub last_success: u64,
    /// Seconds since 1970; 0 is never.
    pub last_failure: u64,
    /// What the last failure said.
    pub last_error: String,
    /// How long the last success took, in milliseconds.
    pub last_took_ms: u64,
}

const FILE: &str = "state.json";

impl State {
    /// What is remembered; nothing if the file is missing or damaged.
    pub fn load(spool: &Spool) -> Self {
        let bytes = std::fs::read(spool.directory().join(FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Changes what is remembered.
    pub fn update<T>(spool: &Spool, change: impl FnOnce(&mut Self) -> T) -> Result<T, SpoolError> {
        let _turn = spool.turn("state.lock")?;
        let mut state = Self::load(spool);
        let result = change(&mut state);
        let path = spool.directory().join(FILE);
        let bytes = serde_json::to_vec(&state).unwrap_or_default();
        write_atomically(&path, &bytes, 0o600, false).map_err(|source| SpoolError::System {
            path,
            doing: "write",
            source,
        })?;
        Ok(result)
    }

    /// The counters of a sink.
    pub fn sink(&mut self, name: &str) -> &mut SinkState {
        if self.sinks.len() >= SINKS_MAX && !self.sinks.contains_key(name) {
            // The sink without news for the longest time makes room.
            let quiet = self.sinks.iter().min_by_key(|(_, sink)| sink.last_success.max(sink.last_failure));
            if let Some(quiet) = quiet.map(|(name, _)| name.clone()) {
                self.sinks.remove(&quiet);
            }
        }
        self.sinks.entry(name.to_owned()).or_default()
    }

    /// Notes how an attempt ended.
    pub fn attempted(&mut self, sink: &str, result: &Result<Option<String>, String>, took_ms: u64, now: u64) {
        let sink = self.sink(sink);
        match result {
            Ok(note) => {
                sink.sent += 1;
                sink.last_success = now;
                sink.last_took_ms = took_ms;
                if let Some(note) = note {
                    sink.last_error.clone_from(note);
                }
            }
            Err(error) => {
                sink.failed += 1;
                sink.last_failure = now;
                sink.last_error.clone_from(error);
            }
        }
    }

    /// The text format of Prometheus, for the textfile collector of the node exporter.
    pub fn metrics(&self, usage: &Usage) -> String {
        let mut text = String::new();
        let mut metric = |name: &str, kind: &str, help: &str, lines: Vec<(String, u64)>| {
            // Writing to a string cannot fail.
            let _ =
                writeln!(text, "# HELP palisade_notify_{name} {help}\n# TYPE palisade_notify_{name} {kind}");
            for (labels, value) in lines {
                let _ = writeln!(text, "palisade_notify_{name}{labels} {value}");
            }
        };
        let events = self.events.iter().map(|(kind, count)| (format!("{{event=\"{kind}\"}}"), *count));
        metric("events_total", "counter", "Events accepted from handlers.", events.collect());
        let deliveries = self.sinks.iter().flat_map(|(name, sink)| {
            [
                ("sent", sink.sent),
                ("failed", sink.failed),
                ("given_up", sink.given_up),
                ("suppressed", sink.suppressed),
            ]
            .map(|(result, count)| (format!("{{sink=\"{name}\",result=\"{result}\"}}"), count))
        });
        metric("deliveries_total", "counter", "Deliveries by sink and result.", deliveries.collect());
        let of_sinks = |value: fn(&SinkState) -> u64| -> Vec<(String, u64)> {
            self.sinks.iter().map(|(name, sink)| (format!("{{sink=\"{name}\"}}"), value(sink))).collect()
        };
        metric(
            "last_success_timestamp_seconds",
            "gauge",
            "Unix time of the last successful delivery to the sink; 0 if never.",
            of_sinks(|sink| sink.last_success),
        );
        metric(
            "last_failure_timestamp_seconds",
            "gauge",
            "Unix time of the last failed delivery to the sink; 0 if never.",
            of_sinks(|sink| sink.last_failure),
        );
        let plain = |value: u64| vec![(String::new(), value)];
        metric(
            "spool_events",
            "gauge",
            "Events pending in the spool.",
            plain(u64::try_from(usage.events).unwrap_or(u64::MAX)),
        );
        metric("spool_bytes", "gauge", "Total size of the events pending in the spool.", plain(usage.bytes));
        metric(
            "spool_damaged",
            "gauge",
            "Spool entries that could not be read.",
            plain(u64::try_from(usage.damaged).unwrap_or(u64::MAX)),
        );
        metric(
            "refused_total",
            "counter",
            "Events refused because the spool was full.",
            plain(usage.refused),
        );
        metric("unrouted_total", "counter", "Events that matched no sink.", plain(self.unrouted));
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_kept_and_a_damaged_file_starts_anew() {
        let dir = tempfile::tempdir().unwrap();
        let spool = Spool::open(dir.path().join("s")).unwrap();
        for n in 1..=3 {
            let result = if n == 2 { Err("refused".to_owned()) } else { Ok(None) };
            State::update(&spool, |state| state.attempted("a", &result, 7, n)).unwrap();
        }
        let sink = State::load(&spool).sinks["a"].clone();
        assert_eq!((sink.sent, sink.failed, sink.last_success, sink.last_failure), (2, 1, 3, 2));
        assert_eq!((sink.last_error.as_str(), sink.last_took_ms), ("refused", 7));
        std::fs::write(spool.directory().join(FILE), "{").unwrap();
        assert_eq!(State::load(&spool), State::default());
    }

    #[test]
    fn weakness_4_5_metrics_are_in_the_exporters_format() {
        let mut state = State::default();
        state.events.insert("split-brain".into(), 2);
        state.attempted("ops", &Ok(None), 1, 77);
        let text = state.metrics(&Usage { events: 3, bytes: 9, damaged: 0, refused: 1 });
        for line in [
            "# TYPE palisade_notify_events_total counter",
            "palisade_notify_events_total{event=\"split-brain\"} 2",
            "palisade_notify_deliveries_total{sink=\"ops\",result=\"sent\"} 1",
            "palisade_notify_last_success_timestamp_seconds{sink=\"ops\"} 77",
            "palisade_notify_spool_events 3",
            "palisade_notify_refused_total 1",
        ] {
            assert!(text.lines().any(|have| have == line), "{line}\n{text}");
        }
    }

    #[test]
    fn the_number_of_sinks_is_bounded() {
        let mut state = State::default();
        (0..1000_u64).for_each(|n| state.attempted(&format!("s{n}"), &Ok(None), 0, n));
        assert_eq!(state.sinks.len(), SINKS_MAX);
        assert!(state.sinks.contains_key("s999"));
    }
}
