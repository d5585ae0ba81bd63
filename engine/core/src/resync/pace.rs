//! How much a resync or a verify asks for, and when. The same for both, on the side that asks.
//!
//! Between engines, [`Window`] decides, within the limits that are set. Otherwise the controller and the throttle of
//! `tables::rate` do.

use super::window::{Load, TURN, Window};
use crate::config::{PeerDeviceConfig, RateConfig};
use crate::tables::rate::{RateController, SpeedMarks, Turn, application_is_active};
use crate::types::{BIO_SIZE_MAX, SECTOR, Time};

/// Bytes that a bit stands for.
const BLOCK_BYTES: u64 = 4096;
/// Turns further apart than this had a pause between them.
const PAUSE_MS: u64 = 1000;

/// What the options mean for one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    rate: RateConfig,
    controls: Controls,
}

/// When DRBD's controller decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Controls {
    /// The rate is fixed, or the peer is a kernel, which delays its answers by rules of its own.
    Always,
    /// `c-min-rate` is set.
    BesideApplication,
    Never,
}

impl Policy {
    /// Between engines, an option that is not set limits nothing: tuning for a kernel must not slow them down.
    pub fn new(config: &PeerDeviceConfig, is_engine: bool) -> Self {
        let (mut rate, default) = (config.rate, RateConfig::default());
        if !is_engine || rate.plan_ahead == 0 {
            return Self { rate, controls: Controls::Always };
        }
        if !config.max_rate_is_set && rate.max_rate == default.max_rate {
            rate.max_rate = 0;
        }
        if config.min_rate_is_set || rate.min_rate != default.min_rate {
            return Self { rate, controls: Controls::BesideApplication };
        }
        Self { rate: RateConfig { min_rate: 0, ..rate }, controls: Controls::Never }
    }

    /// Whether no option says how much to yield to the application.
    pub fn is_automatic(self) -> bool {
        self.controls == Controls::Never
    }
}

/// The pace of one resync or verify.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    in_flight: u64,
    policy: Policy,
    window: Window,
    /// It also keeps the account of `c-max-rate` for the window.
    controller: Controller,
}

/// DRBD's controller and throttle under one set of options.
#[derive(Clone, Debug)]
struct Controller {
    rate: RateController,
    marks: Option<SpeedMarks>,
    sectors_in: u64,
    last_turn: Time,
    /// Sectors the disk had moved for the application at the last turn.
    moved: Option<u64>,
}

impl Controller {
    fn new(now: Time) -> Self {
        Self { rate: RateController::new(), marks: None, sectors_in: 0, last_turn: now - TURN, moved: None }
    }

    fn turn(&mut self, config: &RateConfig, now: Time, in_flight: u64, load: Load) -> u64 {
        let (elapsed_ms, now_ms) = (now.since(self.last_turn).as_millis() as u64, now.0 / 1_000_000);
        let marks = self.marks.take().filter(|_| elapsed_ms < PAUSE_MS);
        let mut marks = marks.unwrap_or_else(|| SpeedMarks::new(now_ms, load.left));
        marks.advance(now_ms, load.left);
        let moved = load.moved.saturating_sub(self.moved.replace(load.moved).unwrap_or(load.moved));
        let active = application_is_active(load.writing, moved, 0);
        let throttled = marks.throttle(config, active, now_ms, load.left, BLOCK_BYTES);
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
        self.rate.turn(config, &turn)
    }
}

impl Pace {
    pub fn new(policy: Policy, now: Time) -> Self {
        Self { in_flight: 0, policy, window: Window::default(), controller: Controller::new(now) }
    }

    /// The options of DRBD's controller, while it decides.
    pub fn config(&self) -> Option<RateConfig> {
        let Policy { rate, controls } = self.policy;
        (controls == Controls::Always || controls == Controls::BesideApplication && self.window.yields())
            .then_some(rate)
    }

    /// Sectors asked for that are not done with.
    pub fn in_flight(&self) -> u64 {
        self.in_flight
    }

    /// The sectors to ask for in this turn.
    pub fn turn(&mut self, policy: Policy, now: Time, load: Load) -> u64 {
        // What was copied under other options must not count against a new limit.
        if std::mem::replace(&mut self.policy, policy) != policy {
            self.controller = Controller::new(now);
        }
        self.window.turn(self.for_window(load));
        let controlled = self.controller.turn(&policy.rate, now, self.in_flight, load);
        if self.config().is_some() { controlled } else { self.refill(load) }
    }

    /// The sectors to ask for between the turns.
    pub fn refill(&mut self, load: Load) -> u64 {
        let (quota, rate) = (self.window.quota(self.in_flight, self.for_window(load)), &self.controller.rate);
        match self.config() {
            None if self.policy.rate.max_rate == 0 => quota,
            None => quota.min(rate.allowed()),
            // The application needs the disk, and `c-min-rate` says that it comes first.
            Some(config) if load.journal_in_use && config.min_rate != 0 => 0,
            Some(config) => rate.refill(&config, self.in_flight, load.max_buffers),
        }
    }

    /// `c-min-rate` applies from the first request on, before the window can have seen the application move anything.
    fn for_window(&self, load: Load) -> Load {
        Load { writing: load.writing || load.journal_in_use && !self.policy.is_automatic(), ..load }
    }

    /// The part of a refill that was asked for.
    pub fn refilled(&mut self, sectors: u64) {
        self.controller.rate.refilled(sectors);
    }

    /// Sectors of the largest request. Under `c-max-rate` it is at most a second's worth, so that the pause after it is not
    /// taken for a stall.
    pub fn request_max(&self) -> u64 {
        let (rate, full) = (self.policy.rate, u64::from(BIO_SIZE_MAX) / SECTOR);
        let is_limited = rate.plan_ahead != 0 && rate.max_rate != 0;
        let most = if is_limited { full.min(u64::from(rate.max_rate) * 1024 / SECTOR) } else { full };
        if self.config().is_some() { most } else { self.window.request_max().min(1 << most.ilog2()) }
    }

    /// Requests for so many sectors were made. `last` is the last of them.
    pub fn asked(&mut self, sectors: u64, last: u64, now: Time) {
        self.in_flight += sectors;
        self.controller.rate.asked(sectors);
        if self.config().is_none() {
            self.window.asked(last, now);
        }
    }

    /// An answer came in.
    pub fn answered(&mut self, sectors: u64) {
        self.controller.sectors_in += sectors;
    }

    /// A request is done with, whatever its result.
    pub fn settled(&mut self, sectors: u64, id: u64, now: Time) {
        self.in_flight = self.in_flight.saturating_sub(sectors);
        self.window.settled(id, now);
    }
}
