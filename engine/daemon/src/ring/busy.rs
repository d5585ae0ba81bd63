//! Looking for the next completion for a moment before this process sleeps.
//!
//! To wake a processor that sleeps takes long beside a write to a fast disk. Who looks gives way to every other process that
//! wants the processor.

use std::time::{Duration, Instant};

/// `PALISADE_BUSY_POLL` says how many microseconds, up to this many. Nobody looks by default: where processors are scarce,
/// it costs throughput.
const MOST: u64 = 1000;
/// Nobody looks if the last completion took so many times as long to come: disk or network are slow, or there is no work.
const WORTH: u32 = 4;

/// How long to look.
#[derive(Debug)]
pub struct Busy {
    limit: Duration,
    /// How long the last completion took to come.
    last: Duration,
}

impl Busy {
    /// What the environment says. On one processor nobody looks.
    pub fn new() -> Self {
        let given = palisade_os::environment::number("PALISADE_BUSY_POLL", 0, MOST);
        let one = std::thread::available_parallelism().is_ok_and(|n| n.get() == 1);
        let limit = if one { 0 } else { given };
        Self::with(Duration::from_micros(limit))
    }

    fn with(limit: Duration) -> Self {
        Self { limit, last: Duration::MAX }
    }

    pub fn is_enabled(&self) -> bool {
        !self.limit.is_zero()
    }

    /// Until when to look, if at all, when a wait of at most `wait` begins.
    pub fn until(&self, begun: Instant, wait: Option<Duration>) -> Option<Instant> {
        let limit = wait.map_or(self.limit, |wait| wait.min(self.limit));
        (limit > Duration::ZERO && self.last < self.limit * WORTH).then(|| begun + limit)
    }

    /// A wait that began then is over.
    pub fn waited(&mut self, begun: Instant) {
        self.last = begun.elapsed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_looks_for_what_takes_long() {
        let us = Duration::from_micros;
        let now = Instant::now();
        let mut busy = Busy::with(us(50));
        assert_eq!(busy.until(now, None), None, "nothing has come yet");
        busy.last = us(199);
        assert_eq!(busy.until(now, None), Some(now + us(50)));
        assert_eq!(busy.until(now, Some(us(20))), Some(now + us(20)), "a timer is due before");
        assert_eq!(busy.until(now, Some(Duration::ZERO)), None);
        busy.last = us(200);
        assert_eq!(busy.until(now, None), None);
        assert_eq!(Busy { limit: us(0), last: us(0) }.until(now, None), None, "switched off");
    }
}
