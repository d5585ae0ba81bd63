//! `bwlimit`: bytes per second that a connection sends to the link. A stream that sends little never waits for one that
//! sends much: DRBD ends a connection whose control stream is late.

use crate::connection::locked;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Most bytes that are sent at once: others can go in between.
pub const PIECE: usize = 16 << 10;
/// The part of the limit that each stream has for itself.
const OWN_SHARE: f64 = 0.125;
/// What may be sent at once after a pause, as a time at the full rate.
const PAUSE_MAX: f64 = 0.05;

/// Bytes that may be sent: they come with time, and may be overdrawn.
#[derive(Debug)]
struct Account {
    balance: f64,
    at: Instant,
}

impl Default for Account {
    fn default() -> Self {
        Self { balance: 0.0, at: Instant::now() }
    }
}

impl Account {
    fn grow(&mut self, rate: f64) {
        let now = Instant::now();
        let grown = self.balance + rate * now.duration_since(self.at).as_secs_f64();
        self.balance = grown.min(rate * PAUSE_MAX);
        self.at = now;
    }
}

/// The limit of a connection; without one at first.
#[derive(Debug, Default)]
pub struct Limiter {
    rate: Mutex<f64>,
    all: Mutex<Account>,
}

/// The part of one stream.
#[derive(Debug, Default)]
pub struct Share(Account);

impl Limiter {
    /// Changes the limit; 0 is none.
    #[allow(clippy::cast_precision_loss)]
    pub fn limit_to(&self, bytes_per_second: u64) {
        *locked(&self.rate) = bytes_per_second as f64;
    }

    /// Waits until a stream may send these bytes.
    #[allow(clippy::cast_precision_loss)]
    pub async fn pass(&self, share: &mut Share, bytes: usize) {
        while let Some(pause) = self.try_pass(share, bytes as f64) {
            tokio::time::sleep(pause).await;
        }
    }

    /// How long to wait before the next attempt.
    fn try_pass(&self, share: &mut Share, bytes: f64) -> Option<Duration> {
        let rate = *locked(&self.rate);
        if rate <= 0.0 {
            return None;
        }
        let mut all = locked(&self.all);
        all.grow(rate);
        share.0.grow(rate * OWN_SHARE);
        if share.0.balance >= 0.0 {
            share.0.balance -= bytes;
        } else if all.balance < 0.0 {
            let pause = (-all.balance / rate).min(-share.0.balance / (rate * OWN_SHARE));
            return Some(Duration::from_secs_f64(pause.clamp(0.001, 1.0)));
        }
        all.balance -= bytes;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_rate_is_kept_and_a_light_stream_does_not_wait() {
        let limiter = Limiter::default();
        limiter.limit_to(1 << 20);
        let (mut data, mut control) = (Share::default(), Share::default());
        let begun = Instant::now();
        let mut slowest = Duration::ZERO;
        for _ in 0..10 * (1 << 20) / PIECE {
            limiter.pass(&mut data, PIECE).await;
            let before = Instant::now();
            limiter.pass(&mut control, 64).await;
            slowest = slowest.max(before.elapsed());
        }
        let took = begun.elapsed().as_secs_f64();
        assert!((9.5..10.5).contains(&took), "{took}");
        assert!(slowest < Duration::from_millis(5), "{slowest:?}");
        limiter.limit_to(0);
        let before = Instant::now();
        limiter.pass(&mut data, 1 << 30).await;
        assert_eq!(before.elapsed(), Duration::ZERO);
    }
}
