//! The pace of a resync or verify between engines: it fills an idle link, and yields to the application.
//!
//! The side that asks times one request after another. While the volume is idle, it keeps as much in flight as it can without
//! making a request take much longer than the fastest one did. While the application uses the volume, it asks for one
//! small batch at a time, and only for a share of the time.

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
pub(super) struct Window {
    sectors: u64,
    /// The request that is being timed, and when it was made.
    timed: Option<(u64, Time)>,
    fastest: Duration,
    /// How long the last timed request took.
    latest: Duration,
    /// Time since the last turn in which the application was active.
    unused: Duration,
    /// The application is active.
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
            latest: Duration::ZERO,
            unused: Duration::ZERO,
            yields: false,
            moved: None,
            spent: Duration::ZERO,
        }
    }
}

impl Window {
    pub fn turn(&mut self, load: Load) {
        self.unused = if self.was_used(load) { Duration::ZERO } else { self.unused.saturating_add(TURN) };
        // The application's next write may be behind the batch, or take as long to arrive as a request does.
        self.yields =
            self.was_used(load) || self.yields && (self.timed.is_some() || self.unused < self.latest);
        self.moved = Some(load.moved);
        self.spent = self.spent.saturating_sub(SHARE);
    }

    pub fn yields(&self) -> bool {
        self.yields
    }

    /// Any I/O counts: an application that waits behind the resync gets very little of it done.
    fn was_used(&self, load: Load) -> bool {
        load.writing || self.moved.is_some_and(|moved| load.moved > moved)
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
        self.latest = took;
        // The smallest window causes no queue, so a slow request means that the path itself has become slower.
        let measures_path = !self.yields && self.sectors <= BATCH && took > self.tolerated();
        self.fastest = if measures_path { took } else { self.fastest.min(took) };
        if self.yields {
            self.spent += took.min(COST_MAX);
        } else {
            let scaled = u128::from(self.sectors) * self.tolerated().as_nanos() / took.as_nanos().max(1);
            let scaled = u64::try_from(scaled).unwrap_or(u64::MAX);
            self.sectors = scaled.clamp(self.sectors / 2, self.sectors.saturating_mul(2)).max(BATCH);
        }
    }

    /// How long a request may take. Half as much again as the fastest one keeps a long link full while the window varies.
    fn tolerated(&self) -> Duration {
        self.fastest.saturating_add(self.fastest / 2).saturating_add(QUEUE_DELAY)
    }
}

/// Time between two turns of the rate controller.
pub(crate) const TURN: Duration = Duration::from_millis(100);

/// What the pace depends on besides its own past.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// Some extent is hot because of a write that not everybody has acknowledged.
    pub journal_in_use: bool,
    /// The application of this node waits for a write.
    pub writing: bool,
    /// Sectors the disk moved for the application so far.
    pub moved: u64,
    /// Bits that are left to do.
    pub left: u64,
    /// `max-buffers` of the connection.
    pub max_buffers: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const RUN: Duration = Duration::from_secs(30);
    /// KiB/s and round trip: from a WAN link to a fast LAN.
    const LINKS: [(u64, Duration); 6] = [
        (1 << 10, Duration::from_millis(120)),
        (5 << 10, Duration::from_micros(300)),
        (12 << 10, Duration::from_millis(100)),
        (110 << 10, Duration::from_millis(20)),
        (110 << 10, Duration::from_micros(300)),
        (1000 << 10, Duration::from_micros(100)),
    ];

    /// A resync over a link that carries one transfer after another.
    #[derive(Default)]
    struct Resync {
        kib_per_s: u64,
        round_trip: Duration,
        window: Window,
        now: Time,
        next_turn: Time,
        link_free: Time,
        /// ID, sectors and end of each request.
        requests: VecDeque<(u64, u64, Time)>,
        last_id: u64,
        /// When the application's write arrives. It has one in flight, or none if it is idle.
        write: Option<Time>,
        moved: u64,
    }

    /// What happened during [`RUN`].
    #[derive(Debug, Default)]
    struct Outcome {
        percent_of_link: u64,
        /// The longest time that a request waited for the link in the second half.
        waited: Duration,
        writes: u64,
    }

    impl Resync {
        fn new((kib_per_s, round_trip): (u64, Duration)) -> Self {
            Self { kib_per_s, round_trip, ..Self::default() }
        }

        /// Returns the end of the transfer.
        fn send(&mut self, sectors: u64) -> Time {
            let takes = Duration::from_nanos(sectors * 500_000_000 / self.kib_per_s);
            self.link_free = self.link_free.max(self.now) + takes;
            self.link_free + self.round_trip
        }

        fn load(&self) -> Load {
            Load { journal_in_use: false, writing: false, moved: self.moved, left: 0, max_buffers: 2048 }
        }

        fn run(&mut self) -> Outcome {
            let (start, mut done, mut outcome) = (self.now, 0, Outcome::default());
            while self.now < start + RUN {
                let ends = [self.requests.front().map(|(_, _, end)| *end), self.write];
                self.now = ends.into_iter().flatten().fold(self.next_turn, Time::min);
                if let Some((id, sectors, _)) = self.requests.pop_front_if(|(_, _, end)| *end == self.now) {
                    done += sectors;
                    self.window.settled(id, self.now);
                } else if self.write == Some(self.now) {
                    (self.moved, outcome.writes) = (self.moved + 8, outcome.writes + 1);
                    self.write = Some(self.send(8));
                    continue;
                } else {
                    self.next_turn = self.now + TURN;
                    self.window.turn(self.load());
                }
                let in_flight = self.requests.iter().map(|(_, sectors, _)| sectors).sum();
                let mut quota = self.window.quota(in_flight, self.load());
                while quota > 0 {
                    if self.now > start + RUN / 2 {
                        outcome.waited = outcome.waited.max(self.link_free.since(self.now));
                    }
                    let sectors = self.window.request_max();
                    let end = self.send(sectors);
                    (self.last_id, quota) = (self.last_id + 1, quota.saturating_sub(sectors));
                    self.requests.push_back((self.last_id, sectors, end));
                    if quota == 0 {
                        self.window.asked(self.last_id, self.now);
                    }
                }
            }
            Outcome { percent_of_link: done * 50 / self.kib_per_s / RUN.as_secs(), ..outcome }
        }
    }

    #[test]
    fn an_idle_link_is_filled_and_its_queue_stays_short() {
        for link in LINKS {
            let outcome = Resync::new(link).run();
            assert!(outcome.percent_of_link >= 90, "{link:?}: {outcome:?}");
            let batch = Duration::from_millis(BATCH * 500 / link.0);
            assert!(outcome.waited <= 2 * (link.1 + QUEUE_DELAY).max(batch), "{link:?}: {outcome:?}");
        }
    }

    #[test]
    fn the_link_stays_full_when_its_latency_changes() {
        for link in LINKS {
            let mut resync = Resync::new(link);
            for more in [0, 15, 50, 0].map(Duration::from_millis) {
                resync.round_trip = link.1 + more;
                let outcome = resync.run();
                // `max-buffers` is the limit on a fast and long link.
                let possible = 100 * 8192 * 1000 / link.0 / resync.round_trip.as_millis().max(1) as u64;
                let expected = possible.min(100) * 8 / 10;
                assert!(outcome.percent_of_link >= expected, "{link:?} + {more:?}: {outcome:?}");
            }
        }
    }

    #[test]
    fn the_link_is_filled_again_when_the_writer_stops() {
        for link in LINKS {
            let mut resync = Resync::new(link);
            resync.write = Some(resync.send(8));
            resync.run();
            resync.write = None;
            let outcome = resync.run();
            assert!(outcome.percent_of_link >= 90, "{link:?}: {outcome:?}");
        }
    }

    /// The writer waits for each write, so the target sees only a few while the resync fills the link.
    #[test]
    fn a_writer_keeps_most_of_its_rate_and_the_resync_continues() {
        for link in LINKS {
            let mut resync = Resync::new(link);
            resync.run();
            resync.write = Some(resync.send(8));
            let outcome = resync.run();
            let alone = RUN.as_secs_f64() / (link.1.as_secs_f64() + 4.0 / link.0 as f64);
            assert!(outcome.writes as f64 >= 0.65 * alone, "{link:?}: {outcome:?} of {alone}");
            assert!(outcome.percent_of_link <= 33, "{link:?}: {outcome:?}");
            assert!(resync.requests.len() <= 1, "{link:?}");
            let before = resync.last_id;
            resync.run();
            assert!(resync.last_id - before >= RUN.as_secs(), "{link:?}: less than a batch per second");
        }
    }
}
