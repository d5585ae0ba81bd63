//! The clock and signals.

use nix::sys::signal::{SigSet, SigmaskHow, Signal, sigprocmask};
use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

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

/// The time of a core: nanoseconds since the boot.
#[must_use]
pub fn now_ns() -> u64 {
    palisade_os::clock::uptime().as_nanos() as u64
}

/// Whether a hypervisor may pause this machine together with its clocks. Only x86 tells a process that there is none.
#[must_use]
pub fn may_be_virtual() -> bool {
    cfg_select! {
        target_arch = "x86_64" => {
            const HYPERVISOR_PRESENT: u32 = 1 << 31;
            std::arch::x86_64::__cpuid(1).ecx & HYPERVISOR_PRESENT != 0
        }
        _ => true,
    }
}
