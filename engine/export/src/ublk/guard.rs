//! The [guard](crate::guard) of a ublk device only ends its wait: the driver has no time limit of its own.
//!
//! Its standard input is a pipe from the engine, which ends with the engine or when it gives the device up.

use super::control::ControlHandle;
use super::{remove, server};
use crate::takeover_timeout;
use std::io::{self, Read};
use std::time::{Duration, Instant};

/// Time between two looks at a device whose engine is dead.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// For so long the driver may still show the engine that is gone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn watch(device: u32) {
    // Nothing is ever written: this ends with the pipe.
    let _ = io::stdin().read(&mut [0]);
    let (died, timeout) = (Instant::now(), takeover_timeout());
    loop {
        std::thread::sleep(POLL_INTERVAL);
        match ControlHandle::open().and_then(|mut line| line.info(device)) {
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => return,
            Ok(info) if died.elapsed() > SETTLE_TIMEOUT && server(&info).is_some() => return,
            _ if died.elapsed() > timeout => break,
            _ => {}
        }
    }
    tracing::error!(
        device,
        "No new engine took over the ublk device after its engine died; its I/O will now fail."
    );
    remove(device);
}
