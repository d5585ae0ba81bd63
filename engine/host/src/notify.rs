//! What a process tells its service manager (`sd_notify(3)`): readiness, signs of life, the end.

use palisade_core::types::Time;
use sd_notify::NotifyState;
use std::time::Duration;

/// Tells when the next sign of life is due, and shows it.
pub struct Notifier {
    watchdog: Option<Duration>,
    next: Option<Time>,
}

impl Notifier {
    /// As the environment says.
    #[must_use]
    pub fn from_environment() -> Self {
        let watchdog = sd_notify::watchdog_enabled().map(|limit| limit / 2);
        Self { watchdog, next: watchdog.map(|_| Time(0)) }
    }

    /// The process serves; `status` is what it tells about itself.
    pub fn ready(&self, status: &str) {
        send(&[NotifyState::Ready, NotifyState::Status(status)]);
    }

    /// The process is about to end.
    pub fn stopping(&self) {
        send(&[NotifyState::Stopping]);
    }

    /// When to show the next sign of life.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.next
    }

    /// Shows a sign of life if it is time.
    pub fn tick(&mut self, now: Time) {
        if let (Some(every), Some(next)) = (self.watchdog, self.next)
            && next <= now
        {
            send(&[NotifyState::Watchdog]);
            self.next = Some(now + every);
        }
    }
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(e) = sd_notify::notify(state) {
        tracing::warn!("cannot notify the service manager: {e}");
    }
}
