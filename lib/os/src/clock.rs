//! The clocks. The time since 1970 can jump, so timeouts use [`Deadline`](crate::Deadline) instead.

use nix::time::ClockId;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The time since 1970; zero if the clock is set to an earlier date.
#[must_use]
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Seconds since 1970.
#[must_use]
pub fn unix_seconds() -> u64 {
    unix_time().as_secs()
}

/// Milliseconds since 1970.
#[must_use]
pub fn unix_millis() -> u64 {
    u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX)
}

/// Microseconds since 1970.
#[must_use]
pub fn unix_micros() -> u64 {
    u64::try_from(unix_time().as_micros()).unwrap_or(u64::MAX)
}

/// The time since the boot. Unlike [`Instant`](std::time::Instant), it continues while the machine is suspended, as a lease requires.
#[must_use]
pub fn uptime() -> Duration {
    // Through the C library: rustix would first have to find the vDSO, with system calls of its own.
    ClockId::CLOCK_BOOTTIME.now().map_or_default(Duration::from)
}
