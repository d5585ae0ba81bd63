//! The rate limit. Of one kind of event of one resource a sink gets a few in each window. Further ones are counted, and
//! when the window is over the last of them is sent with the count.
//!
//! These are pure functions: the time is an argument.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::event::Event;

/// Most windows. When all are in use, further kinds are not limited.
const WINDOWS_MAX: usize = 4096;

/// How much is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    /// Events sent per window.
    pub burst: u64,
    /// Length of a window, which opens with the first event.
    pub window_s: u64,
}

impl Default for Policy {
    fn default() -> Self {
        Self { burst: 5, window_s: 600 }
    }
}

/// The windows that are open.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Limiter {
    windows: BTreeMap<String, Window>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Window {
    sink: String,
    opened: u64,
    ends: u64,
    sent: u64,
    suppressed: u64,
    /// The last event that was kept back. It is sent when the window is over.
    last: Option<Event>,
}

impl Limiter {
    /// Whether the sink gets this event now.
    pub fn admit(&mut self, sink: &str, event: &Event, policy: Policy, now: u64) -> bool {
        let key = format!("{sink}\t{}\t{}", event.resource, event.event.name());
        // A clock that is set back must not keep a window open for years.
        self.windows.retain(|_, window| window.suppressed > 0 || (window.opened..window.ends).contains(&now));
        if !self.windows.contains_key(&key) && self.windows.len() >= WINDOWS_MAX {
            return true;
        }
        let window = self.windows.entry(key).or_insert_with(|| Window {
            sink: sink.to_owned(),
            opened: now,
            ends: now.saturating_add(policy.window_s),
            sent: 0,
            suppressed: 0,
            last: None,
        });
        if window.sent < policy.burst {
            window.sent += 1;
            return true;
        }
        window.suppressed += 1;
        window.last = Some(event.clone());
        false
    }

    /// Closes the windows that are over. Returns the last event that was kept back in each, with the count of those
    /// before it.
    pub fn closed(&mut self, now: u64) -> Vec<(String, Event)> {
        let mut told = Vec::new();
        self.windows.retain(|_, window| {
            if (window.opened..window.ends).contains(&now) {
                return true;
            }
            if let Some(mut event) = window.last.take() {
                event.suppressed = window.suppressed.saturating_sub(1);
                told.push((window.sink.clone(), event));
            }
            false
        });
        told
    }

    /// When the next window ends that has kept back an event.
    pub fn next_end(&self) -> Option<u64> {
        self.windows.values().filter(|window| window.suppressed > 0).map(|window| window.ends).min()
    }

    /// How many events for a sink are kept back at the moment.
    pub fn held(&self, sink: &str) -> u64 {
        self.windows.values().filter(|window| window.sink == sink).map(|window| window.suppressed).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Kind;
    use palisade_pacemaker::Environment;

    const POLICY: Policy = Policy { burst: 2, window_s: 10 };

    fn event(kind: Kind, resource: &str) -> Event {
        let env = Environment::from_vars([("DRBD_RESOURCE", resource)]);
        Event::new(kind, "x", &env, "alpha")
    }

    #[test]
    fn weakness_4_4_a_flood_is_counted_and_told_once() {
        let mut limiter = Limiter::default();
        let event = event(Kind::OutOfSync, "r0");
        let admitted = (0..100).filter(|_| limiter.admit("a", &event, POLICY, 1000)).count();
        assert_eq!((admitted, limiter.held("a"), limiter.next_end()), (2, 98, Some(1010)));
        assert!(limiter.closed(1009).is_empty());
        let told = limiter.closed(1010);
        assert_eq!(told.len(), 1);
        assert_eq!((told[0].0.as_str(), told[0].1.suppressed), ("a", 97));
        assert!(limiter.closed(1011).is_empty() && limiter.next_end().is_none());
        assert!(limiter.admit("a", &event, POLICY, 1011), "a new window opens");
    }

    #[test]
    fn resources_events_and_sinks_are_limited_apart() {
        let mut limiter = Limiter::default();
        for _ in 0..2 {
            assert!(limiter.admit("a", &event(Kind::OutOfSync, "r0"), POLICY, 0));
        }
        assert!(!limiter.admit("a", &event(Kind::OutOfSync, "r0"), POLICY, 0));
        assert!(limiter.admit("b", &event(Kind::OutOfSync, "r0"), POLICY, 0));
        assert!(limiter.admit("a", &event(Kind::OutOfSync, "r1"), POLICY, 0));
        assert!(limiter.admit("a", &event(Kind::SplitBrain, "r0"), POLICY, 0));
    }

    #[test]
    fn a_clock_set_back_ends_the_windows() {
        let mut limiter = Limiter::default();
        let event = event(Kind::OutOfSync, "r0");
        (0..3).for_each(|_| _ = limiter.admit("a", &event, POLICY, 1_000_000));
        assert_eq!(limiter.closed(5).len(), 1);
        assert!(limiter.admit("a", &event, POLICY, 5));
    }

    #[test]
    fn the_number_of_windows_is_bounded() {
        let mut limiter = Limiter::default();
        for number in 0..WINDOWS_MAX + 100 {
            assert!(limiter.admit("a", &event(Kind::IoError, &format!("r{number}")), POLICY, 0));
        }
        assert_eq!(limiter.windows.len(), WINDOWS_MAX);
    }
}
