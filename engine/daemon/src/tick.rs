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
/// So many requests without a pause make an engine busy.
const STREAK: u64 = 32;

#[derive(Debug, Default)]
pub(crate) struct Tick {
    timer: Option<(TimerFd, Fd)>,
    is_running: bool,
    /// Requests since the last call of [`Self::start`].
    requests: u64,
    streak: u64,
    /// When the streak last grew.
    active: Time,
}

impl Tick {
    pub(crate) fn count_request(&mut self) {
        self.requests += 1;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.is_running
    }

    /// Starts a period that ends by `due`, if the engine is busy. Call [`Self::end`] when the returned operation completes.
    pub(crate) fn start(&mut self, now: Time, due: Option<Time>) -> Option<Op> {
        let length = due.map_or(PERIOD, |due| due.since(now).min(PERIOD));
        if self.requests == 0 || length.is_zero() {
            return None;
        }
        let earlier = if now.since(self.active) > 2 * PERIOD { 0 } else { self.streak };
        (self.streak, self.active) = (earlier + std::mem::take(&mut self.requests), now);
        if self.streak < STREAK {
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

    /// How many of 100 requests, `gap` apart, start a period.
    fn periods(tick: &mut Tick, gap: Duration, due: Option<Time>) -> usize {
        let starts = |n: &u32| {
            tick.end();
            tick.count_request();
            tick.start(Time(0) + gap * *n, due).is_some()
        };
        (0..100).filter(starts).count()
    }

    #[test]
    fn only_a_busy_engine_ticks() {
        assert_eq!(periods(&mut Tick::default(), 3 * PERIOD, None), 0);
        let mut tick = Tick::default();
        assert_eq!(periods(&mut tick, PERIOD, None), 69);
        tick.end();
        assert!(tick.start(Time(0) + 100 * PERIOD, None).is_none());
    }

    #[test]
    fn an_expired_timer_does_not_wait_for_a_period() {
        assert_eq!(periods(&mut Tick::default(), PERIOD, Some(Time(0))), 0);
    }
}
