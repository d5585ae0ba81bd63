//! Spares a busy engine its deadlines.
//!
//! A small write wakes the engine up to three times. Each wait would search all timers for the earliest, and make the kernel start and
//! cancel a timer of its own. While requests keep coming, the engine does that once in a [`PERIOD`]. A timer that is set meanwhile, and
//! for less than that, expires at the end of the period.

use std::io;
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use palisade_core::types::Time;

use crate::ring::{Fd, Op};

const PERIOD: Duration = Duration::from_millis(10);
/// With fewer waits in a period, the wake-up at its end costs more than they save.
const WAITS_MIN: u32 = 12;

#[derive(Debug, Default)]
pub(crate) struct Tick {
    timer: Option<(TimerFd, Fd)>,
    is_running: bool,
    /// When the next two fields were reset.
    since: Time,
    waits: u32,
    has_requests: bool,
}

impl Tick {
    pub(crate) fn note_request(&mut self) {
        self.has_requests = true;
    }

    pub(crate) fn count_wait(&mut self) {
        self.waits = self.waits.saturating_add(1);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Starts a period that ends by `due`, if the engine is busy. Call [`Self::end`] when the returned operation completes.
    pub(crate) fn start(&mut self, now: Time, due: Option<Time>) -> Option<Op> {
        let length = due.map_or(PERIOD, |due| due.since(now).min(PERIOD));
        let elapsed = now.since(self.since);
        let is_busy = self.has_requests && elapsed.max(PERIOD) * WAITS_MIN <= PERIOD * self.waits;
        if is_busy || elapsed > PERIOD {
            (self.since, self.waits, self.has_requests) = (now, 0, false);
        }
        if !is_busy || length.is_zero() {
            return None;
        }
        // Without a timer, each wait keeps its own timeout.
        let fd = self.arm(length).ok()?;
        self.is_running = true;
        Some(Op::Poll { fd })
    }

    pub(crate) fn end(&mut self) {
        self.is_running = false;
    }

    fn arm(&mut self, length: Duration) -> io::Result<Fd> {
        let (timer, fd) = match &mut self.timer {
            Some(timer) => timer,
            missing => {
                let timer = TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?;
                let fd = Rc::new(timer.as_fd().try_clone_to_owned()?);
                missing.insert((timer, fd))
            }
        };
        timer.set(Expiration::OneShot(length.into()), TimerSetTimeFlags::empty())?;
        Ok(Rc::clone(fd))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether 100 waits, `gap` apart, start a period.
    fn ticks(gap: Duration, has_requests: bool, due: Option<Time>) -> bool {
        let mut tick = Tick::default();
        (0..100).any(|n| {
            if has_requests {
                tick.note_request();
            }
            tick.count_wait();
            tick.start(Time(0) + gap * n, due).is_some()
        })
    }

    #[test]
    fn only_an_engine_that_is_busy_with_requests_ticks() {
        assert!(ticks(PERIOD / 20, true, None));
        assert!(!ticks(PERIOD / 10, true, None));
        assert!(!ticks(PERIOD / 20, false, None));
    }

    #[test]
    fn an_expired_timer_does_not_wait_for_a_period() {
        assert!(!ticks(PERIOD / 20, true, Some(Time(0))));
    }
}
