//! The pace of a resync or verify whose rate nobody has configured: it fills an idle link, and yields to the application.
//!
//! The side that asks times one request after another. While the volume is idle, it keeps as much in flight as it can without
//! making a request take much longer than the fastest one did. While the application uses the volume, it asks for one
//! small batch at a time, and only for a share of the time.

use super::{Load, TURN};
use crate::tables::rate::application_is_active;
use crate::types::{BIO_SIZE_MAX, SECTOR, Time};
use std::time::Duration;

/// Sectors of a batch, and of the smallest window.
const BATCH: u64 = (128 << 10) / SECTOR;
/// Requests in flight at most. Both sides look through all of them for each answer.
pub(super) const REQUESTS_MAX: usize = 512;
/// How long a request may wait behind others. The application's first write after a pause waits as long.
const QUEUE_DELAY: Duration = Duration::from_millis(20);
/// The resync's time in each turn while the application is active.
const SHARE: Duration = Duration::from_millis(TURN.as_millis() as u64 / 4);
/// A batch costs no more than this, so that an overloaded disk does not stop the resync.
const COST_MAX: Duration = TURN;

/// See the head of this file.
#[derive(Clone, Debug)]
pub(crate) struct Window {
    sectors: u64,
    /// The request that is being timed, and when it was made.
    timed: Option<(u64, Time)>,
    fastest: Duration,
    /// The application was active in the last turn.
    yields: bool,
    /// [`Load::moved`] at the last turn.
    moved: Option<u64>,
    /// Time that batches have taken, less a [`SHARE`] for each turn.
    spent: Duration,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            sectors: BATCH,
            timed: None,
            fastest: Duration::MAX,
            yields: false,
            moved: None,
            spent: Duration::ZERO,
        }
    }
}

impl Window {
    pub fn turn(&mut self, load: Load) {
        self.yields = self.was_used(load);
        self.moved = Some(load.moved);
        self.spent = self.spent.saturating_sub(SHARE);
    }

    fn was_used(&self, load: Load) -> bool {
        application_is_active(load.writing, load.moved, self.moved.unwrap_or(load.moved))
    }

    /// The sectors to ask for now.
    pub fn quota(&mut self, in_flight: u64, load: Load) -> u64 {
        self.yields |= self.was_used(load);
        let most = u64::from(load.max_buffers) * 8;
        self.sectors = self.sectors.min(most);
        match self.yields {
            false => self.sectors.saturating_sub(in_flight),
            true if in_flight == 0 && self.spent < SHARE => BATCH.min(most),
            true => 0,
        }
    }

    /// Sectors of the largest request. Several fit into the window, so that reading, sending and writing overlap.
    pub fn request_max(&self) -> u64 {
        let quarter = if self.yields { BATCH } else { (self.sectors / 4).max(BATCH) };
        (1 << quarter.ilog2()).min(u64::from(BIO_SIZE_MAX) / SECTOR)
    }

    /// Requests were made, of which this is the last: it waits behind all others.
    pub fn asked(&mut self, id: u64, now: Time) {
        self.timed.get_or_insert((id, now));
    }

    /// A request has ended, whatever its result.
    pub fn settled(&mut self, id: u64, now: Time) {
        let Some((_, since)) = self.timed.take_if(|(timed, _)| *timed == id) else { return };
        let took = now.since(since);
        self.fastest = self.fastest.min(took);
        if self.yields {
            self.spent += took.min(COST_MAX);
        } else {
            // Half as much again as the fastest one keeps a long link full while the window varies.
            let wanted = self.fastest * 3 / 2 + QUEUE_DELAY;
            let scaled = u128::from(self.sectors) * wanted.as_nanos() / took.as_nanos().max(1);
            let scaled = u64::try_from(scaled).unwrap_or(u64::MAX);
            self.sectors = scaled.clamp(self.sectors / 2, self.sectors.saturating_mul(2)).max(BATCH);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const RUN: Duration = Duration::from_secs(30);
    /// MiB/s and round trip: from a WAN link to a fast LAN.
    const LINKS: [(u64, Duration); 5] = [
        (1, Duration::from_millis(120)),
        (12, Duration::from_millis(100)),
        (110, Duration::from_millis(20)),
        (110, Duration::from_micros(300)),
        (1000, Duration::from_micros(100)),
    ];

    /// A resync over a link that carries one request after another. Returns the percentage of the link that it used, and the
    /// longest time that a request waited for the link in the second half.
    fn resync((mib_per_s, round_trip): (u64, Duration), is_busy: bool) -> (u64, Duration) {
        let load = Load { journal_in_use: false, writing: is_busy, moved: 0, left: 0, max_buffers: 2048 };
        let (mut window, mut requests) = (Window::default(), VecDeque::<(u64, u64, Time)>::new());
        let (mut now, mut next_turn, mut link_free) = (Time(0), Time(0), Time(0));
        let (mut id, mut done, mut longest) = (0, 0, Duration::ZERO);
        while now < Time(0) + RUN {
            if let Some((id, sectors, end)) = requests.pop_front_if(|(_, _, end)| *end < next_turn) {
                (now, done) = (end, done + sectors);
                window.settled(id, now);
            } else {
                (now, next_turn) = (next_turn, next_turn + TURN);
                window.turn(load);
            }
            let mut quota = window.quota(requests.iter().map(|(_, sectors, _)| sectors).sum(), load);
            while quota > 0 {
                let sectors = window.request_max();
                if now > Time(0) + RUN / 2 {
                    longest = longest.max(link_free.since(now));
                }
                link_free =
                    link_free.max(now) + Duration::from_nanos(sectors * 1_000_000_000 / (mib_per_s << 11));
                (id, quota) = (id + 1, quota.saturating_sub(sectors));
                requests.push_back((id, sectors, link_free + round_trip));
                if quota == 0 {
                    window.asked(id, now);
                }
            }
        }
        (done * 100 / (mib_per_s << 11) / RUN.as_secs(), longest)
    }

    #[test]
    fn an_idle_link_is_filled_and_its_queue_stays_short() {
        for link in LINKS {
            let (percent, waited) = resync(link, false);
            assert!(percent >= 90, "{link:?}: {percent} %");
            assert!(waited <= 2 * (link.1 + QUEUE_DELAY), "{link:?}: waited {waited:?}");
        }
    }

    #[test]
    fn an_active_application_keeps_most_of_the_link_and_the_resync_continues() {
        for link in LINKS {
            let (percent, waited) = resync(link, true);
            assert!((1..=33).contains(&percent), "{link:?}: {percent} %");
            assert_eq!(waited, Duration::ZERO, "{link:?}");
        }
    }
}
