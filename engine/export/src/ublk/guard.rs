//! A small process that outlives the engine and ends the wait of its device: the driver has no time limit of its own.
//!
//! Its standard input is a pipe from the engine, which ends with the engine or when it gives the device up.

use super::control::ControlHandle;
use super::{remove, server};
use crate::orphan_patience;
use crate::sys;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The argument that makes the engine's program a guard; the number of the device follows.
pub const GUARD_DEVICE: &str = "--guard-device";

/// Time between two looks at a device whose engine is dead.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// For so long the driver may still show the engine that is gone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts a guard that lives as long as the other end of `engine`, and then as long as the device waits.
pub(super) fn start(device: u32, engine: OwnedFd) -> io::Result<()> {
    let status = Command::new("/proc/self/exe")
        .args([GUARD_DEVICE, &device.to_string()])
        .current_dir("/")
        .stdin(Stdio::from(engine))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("the guard process failed ({status})")))
    }
}

/// Does the work of a guard for a device. Only for a process with one thread: it goes on as a child of init.
///
/// # Errors
/// The process cannot go on like that.
pub fn guard_device(device: u32) -> io::Result<()> {
    // The engine waits for the end of the process that it has started.
    if sys::into_background()? {
        watch(device);
    }
    Ok(())
}

fn watch(device: u32) {
    // Nothing is ever written: this ends with the pipe.
    let _ = io::stdin().read(&mut [0]);
    let (died, patience) = (Instant::now(), orphan_patience());
    loop {
        std::thread::sleep(POLL_INTERVAL);
        match ControlHandle::open().and_then(|mut line| line.info(device)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return,
            Ok(info) if died.elapsed() > SETTLE_TIMEOUT && server(&info).is_some() => return,
            _ if died.elapsed() > patience => break,
            _ => {}
        }
    }
    tracing::error!(
        device,
        "No new engine took over the ublk device after its engine died; its I/O will now fail."
    );
    remove(device);
}
