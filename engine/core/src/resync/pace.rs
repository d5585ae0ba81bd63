//! How much a resync or a verify asks for, and when. The same for both, on the side that asks.
//!
//! With a configured rate, the controller and the throttle of `tables::rate` decide. Without one, [`Window`] does.

use super::window::{Load, TURN, Window};
use crate::config::RateConfig;
use crate::tables::rate::{RateController, SpeedMarks, Turn, application_is_active};
use crate::types::{BIO_SIZE_MAX, SECTOR, Time};

/// Bytes that a bit stands for.
const BLOCK_BYTES: u64 = 4096;
/// Turns further apart than this had a pause between them.
const PAUSE_MS: u64 = 1000;

/// The pace of one resync or verify.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    in_flight: u64,
    method: Method,
}

#[derive(Clone, Debug)]
enum Method {
    Automatic(Window),
    Configured(Configured),
}

/// DRBD's controller and throttle under one set of options.
#[derive(Clone, Debug)]
struct Configured {
    config: RateConfig,
    rate: RateController,
    marks: Option<SpeedMarks>,
    sectors_in: u64,
    last_turn: Time,
    /// Sectors the disk had moved for the application at the last turn.
    moved: Option<u64>,
}

impl Method {
    fn new(config: Option<RateConfig>, now: Time) -> Self {
        let Some(config) = config else { return Self::Automatic(Window::default()) };
        let (rate, last_turn) = (RateController::new(), now - TURN);
        Self::Configured(Configured { config, rate, marks: None, sectors_in: 0, last_turn, moved: None })
    }
}

impl Configured {
    fn turn(&mut self, now: Time, in_flight: u64, load: Load) -> u64 {
        let (elapsed_ms, now_ms) = (now.since(self.last_turn).as_millis() as u64, now.0 / 1_000_000);
        let marks = self.marks.take().filter(|_| elapsed_ms < PAUSE_MS);
        let mut marks = marks.unwrap_or_else(|| SpeedMarks::new(now_ms, load.left));
        marks.advance(now_ms, load.left);
        let moved = load.moved.saturating_sub(self.moved.replace(load.moved).unwrap_or(load.moved));
        let active = application_is_active(load.writing, moved, 0);
        let throttled = marks.throttle(&self.config, active, now_ms, load.left, BLOCK_BYTES);
        self.marks = Some(marks);
        self.last_turn = now;
        if throttled {
            return 0;
        }
        let turn = Turn {
            elapsed_ms,
            sectors_in: std::mem::take(&mut self.sectors_in),
            in_flight,
            max_buffers: load.max_buffers,
            block_sectors: 8,
        };
        self.rate.turn(&self.config, &turn)
    }
}

impl Pace {
    /// `config` is `None` for the automatic pace.
    pub fn new(config: Option<RateConfig>, now: Time) -> Self {
        Self { in_flight: 0, method: Method::new(config, now) }
    }

    /// The options in force since the last turn.
    pub fn config(&self) -> Option<RateConfig> {
        match &self.method {
            Method::Automatic(_) => None,
            Method::Configured(c) => Some(c.config),
        }
    }

    /// Sectors asked for that are not done with.
    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// The sectors to ask for in this turn.
    pub fn turn(&mut self, config: Option<RateConfig>, now: Time, load: Load) -> u64 {
        // What was copied under other options must not count against a new limit.
        if config != self.config() {
            self.method = Method::new(config, now);
        }
        match &mut self.method {
            Method::Automatic(window) => {
                window.turn(load);
                window.quota(self.in_flight, load)
            }
            Method::Configured(c) => c.turn(now, self.in_flight, load),
        }
    }

    /// The sectors to ask for between the turns.
    pub fn refill(&mut self, load: Load) -> u64 {
        match &mut self.method {
            Method::Automatic(window) => window.quota(self.in_flight, load),
            // The application needs the disk, and `c-min-rate` says that it comes first.
            Method::Configured(c) if load.journal_in_use && c.config.min_rate != 0 => 0,
            Method::Configured(c) => c.rate.refill(&c.config, self.in_flight, load.max_buffers),
        }
    }

    /// The part of a refill that was asked for.
    pub fn refilled(&mut self, sectors: u64) {
        if let Method::Configured(c) = &mut self.method {
            c.rate.refilled(sectors);
        }
    }

    /// Sectors of the largest request. Under `c-max-rate` it is at most a second's worth, so that the pause after it is not
    /// taken for a stall.
    pub fn request_max(&self) -> u64 {
        let full = u64::from(BIO_SIZE_MAX) / SECTOR;
        match &self.method {
            Method::Automatic(window) => window.request_max(),
            Method::Configured(c) if c.config.plan_ahead == 0 || c.config.max_rate == 0 => full,
            Method::Configured(c) => full.min(u64::from(c.config.max_rate) * 1024 / SECTOR),
        }
    }

    /// Requests for so many sectors were made. `last` is the last of them.
    pub fn asked(&mut self, sectors: u64, last: u64, now: Time) {
        self.in_flight += sectors;
        match &mut self.method {
            Method::Automatic(window) => window.asked(last, now),
            Method::Configured(c) => c.rate.asked(sectors),
        }
    }

    /// An answer came in.
    pub fn answered(&mut self, sectors: u64) {
        if let Method::Configured(c) = &mut self.method {
            c.sectors_in += sectors;
        }
    }

    /// A request is done with, whatever its result.
    pub fn settled(&mut self, sectors: u64, id: u64, now: Time) {
        self.in_flight = self.in_flight.saturating_sub(sectors);
        if let Method::Automatic(window) = &mut self.method {
            window.settled(id, now);
        }
    }
}
