//! Notifies the service manager (`sd_notify(3)`): readiness, watchdog pings and shutdown. Without one, nothing is sent.

use sd_notify::NotifyState;

/// Reports that the service is ready. `systemctl status` shows `status`.
pub fn ready(status: Option<&str>) {
    match status {
        Some(status) => send(&[NotifyState::Ready, NotifyState::Status(status)]),
        None => send(&[NotifyState::Ready]),
    }
}

/// Reports that the service is shutting down.
pub fn stopping() {
    send(&[NotifyState::Stopping]);
}

/// Schedules watchdog pings. Times are nanoseconds on a monotonic clock of the caller's choice.
#[derive(Debug)]
pub struct Watchdog {
    interval_ns: Option<u64>,
    next_ns: u64,
}

impl Watchdog {
    /// Pings at half of the unit's `WatchdogSec=`, or never if that is not set. The first ping is due at once.
    #[must_use]
    pub fn from_environment() -> Self {
        let interval = sd_notify::watchdog_enabled().map(|timeout| timeout / 2);
        Self { interval_ns: interval.and_then(|interval| interval.as_nanos().try_into().ok()), next_ns: 0 }
    }

    /// When the next ping is due.
    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        self.interval_ns.map(|_| self.next_ns)
    }

    /// Sends a ping if one is due.
    pub fn tick(&mut self, now_ns: u64) {
        if let Some(interval_ns) = self.interval_ns.filter(|_| self.next_ns <= now_ns) {
            send(&[NotifyState::Watchdog]);
            self.next_ns = now_ns.saturating_add(interval_ns);
        }
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(state) {
        tracing::warn!("cannot notify the service manager: {e}");
    }
}
