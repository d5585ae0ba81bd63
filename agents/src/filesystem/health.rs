//! Tells a broken file system from one that is full, slow or frozen.
//!
//! The check removes an extended attribute that does not exist. That passes the kernel's tests for a read-only mount, a shutdown
//! and an aborted journal, but changes nothing and needs no space. It can block beyond the reach of signals, so a helper does it.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use palisade_os::mounts::PROBE_ATTRIBUTE;
use rustix::io::Errno;

use crate::process::Process;
use crate::state::State;

pub const HELPER: &str = "filesystem-check";

/// Returns the error of a broken file system. No answer within `timeout` means that it is slow.
pub fn error(state: &State, directory: &Path, is_writable: bool, timeout: Duration) -> Option<io::Error> {
    // Helpers must not pile up behind one that is blocked.
    if state.helper(HELPER).is_some() {
        return None;
    }
    let mode = if is_writable { "rw" } else { "ro" };
    let spawned = state.spawn(HELPER, &[directory, mode.as_ref()], Stdio::null());
    let mut child = spawned
        .inspect_err(|error| tracing::warn!("cannot check {}: {error:#}", directory.display()))
        .ok()?;
    Process::of(&child).ok()?.wait(timeout);
    let code = child.try_wait().ok()??.code()?;
    let fatal = [Errno::IO, Errno::ROFS, Errno::UCLEAN, Errno::BADMSG, Errno::NOTCONN, Errno::SHUTDOWN];
    fatal.into_iter().find(|errno| errno.raw_os_error() == code).map(Into::into)
}

/// Entry point of the helper. Its exit code is the error number.
pub fn main(args: &[OsString]) -> ExitCode {
    let result = match args {
        [directory, mode] if mode == "rw" => rustix::fs::removexattr(directory, PROBE_ATTRIBUTE),
        [directory, _] => rustix::fs::getxattr(directory, PROBE_ATTRIBUTE, &mut [0_u8; 1]).map(drop),
        _ => Err(Errno::INVAL),
    };
    result.map_or_else(|errno| ExitCode::from(errno.raw_os_error() as u8), |()| ExitCode::SUCCESS)
}
