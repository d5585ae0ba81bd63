//! What became of the events: counters for each sink, and the open windows of the rate limit. They are in one file
//! beside the spool. Every change reads the file, and replaces it under a lock.

use std::collections::BTreeMap;

use palisade_os::error::sentence;
use palisade_os::file;
use palisade_os::metrics::Kind::{Counter, Gauge};
use palisade_os::metrics::Metrics;
use serde::{Deserialize, Serialize};

use crate::limit::Limiter;
use crate::sinks::Delivered;
use crate::spool::{Spool, SpoolError, Usage};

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
        file::replace_unsynced(&path, bytes, file::PRIVATE)?;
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
    pub fn attempted(&mut self, sink: &str, result: &Delivered, took_ms: u64, now: u64) {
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
                sink.last_error = sentence(&**error);
            }
        }
    }

    /// The text format of Prometheus, for the textfile collector of the node exporter.
    pub fn metrics(&self, usage: &Usage) -> String {
        let mut metrics = Metrics::new("palisade_notify_");
        let events = self.events.iter().map(|(kind, count)| (vec![("event", kind.clone())], *count as f64));
        metrics.add(Counter, "events_total", "Events accepted from handlers.", events);
        let deliveries = self.sinks.iter().flat_map(|(name, sink)| {
            [
                ("sent", sink.sent),
                ("failed", sink.failed),
                ("given_up", sink.given_up),
                ("suppressed", sink.suppressed),
            ]
            .map(|(result, count)| {
                (vec![("sink", name.clone()), ("result", result.to_owned())], count as f64)
            })
        });
        metrics.add(Counter, "deliveries_total", "Deliveries by sink and result.", deliveries);
        let by_sink = |value: fn(&SinkState) -> u64| {
            self.sinks.iter().map(move |(name, sink)| (vec![("sink", name.clone())], value(sink) as f64))
        };
        let help = "Unix time of the last successful delivery to the sink; 0 if never.";
        metrics.add(Gauge, "last_success_timestamp_seconds", help, by_sink(|sink| sink.last_success));
        let help = "Unix time of the last failed delivery to the sink; 0 if never.";
        metrics.add(Gauge, "last_failure_timestamp_seconds", help, by_sink(|sink| sink.last_failure));
        for (kind, name, help, value) in [
            (Gauge, "spool_events", "Events pending in the spool.", usage.events as f64),
            (Gauge, "spool_bytes", "Total size of the events pending in the spool.", usage.bytes as f64),
            (Gauge, "spool_damaged", "Spool entries that could not be read.", usage.damaged as f64),
            (Counter, "refused_total", "Events refused because the spool was full.", usage.refused as f64),
            (Counter, "unrouted_total", "Events that matched no sink.", self.unrouted as f64),
        ] {
            metrics.add_one(kind, name, help, value);
        }
        metrics.into_text()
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
            let result = if n == 2 { Err(anyhow::anyhow!("refused")) } else { Ok(None) };
            State::update(&spool, |state| state.attempted("a", &result, 7, n)).unwrap();
        }
        let sink = State::load(&spool).sinks["a"].clone();
        assert_eq!((sink.sent, sink.failed, sink.last_success, sink.last_failure), (2, 1, 3, 2));
        assert_eq!((sink.last_error.as_str(), sink.last_took_ms), ("refused.", 7));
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
