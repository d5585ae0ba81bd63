//! The clock and signals.

use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};
use nix::time::ClockId;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::Duration;

/// The signal that asks for an orderly end.
pub const TERMINATE: i32 = libc::SIGTERM;
/// What a terminal sends for Ctrl-C.
pub const INTERRUPT: i32 = libc::SIGINT;
/// The signal that asks to read the configuration again.
pub const HANG_UP: i32 = libc::SIGHUP;

/// A descriptor that becomes readable on these signals, which are blocked for the process.
///
/// # Errors
/// No descriptor is left.
pub fn signal_fd(signals: &[i32]) -> io::Result<OwnedFd> {
    let set: SigSet = signals.iter().map(|&signal| Signal::try_from(signal)).collect::<Result<_, _>>()?;
    sigprocmask(SigmaskHow::SIG_BLOCK, Some(&set), None)?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?.into())
}

/// Takes one signal off a [`signal_fd`].
pub fn take_signal(fd: BorrowedFd<'_>) -> Option<u32> {
    const { assert!(std::mem::offset_of!(siginfo, ssi_signo) == 0) };
    let mut info = [0; size_of::<siginfo>()];
    rustix::io::read(fd, &mut info).ok().filter(|len| *len == info.len())?;
    info.first_chunk().copied().map(u32::from_ne_bytes)
}

/// Nanoseconds of `CLOCK_MONOTONIC`, which stands still while the machine is suspended.
#[must_use]
pub fn now_ns() -> u64 {
    // Through the C library: rustix would first have to find the vDSO, with system calls of its own.
    ClockId::CLOCK_MONOTONIC.now().map_or(0, |time| Duration::from(time).as_nanos() as u64)
}
