//! Tells the resource agent that an engine is upgraded, or restarted after a crash. The resource would seem to stop, and then to
//! lose its current copy.
//!
//! The command or the new engine locks a file beside the control socket until the old role is back. The agent removes it.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use palisade_os::Deadline;

use crate::{EngineRecord, open_lock_file, socket_path};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn path(resource: &str) -> PathBuf {
    socket_path(resource).with_extension("restart")
}

/// Announces an upgrade, which lasts until the file is closed.
///
/// # Errors
/// The file cannot be created, or another upgrade of the resource is running.
pub fn begin(resource: &str) -> io::Result<File> {
    let file = open_lock_file(&path(resource))?;
    lock(&file, Duration::from_secs(1))
        .then_some(file)
        .ok_or_else(|| io::Error::other("the engine is being restarted"))
}

/// The same for a new engine. Returns `None` if a command has announced it.
#[must_use]
pub fn try_begin(resource: &str) -> Option<File> {
    open_lock_file(&path(resource)).ok().filter(|file| lock(file, Duration::ZERO))
}

/// Whether an engine that does not answer has crashed, so that another one can resume its resource.
#[must_use]
pub fn is_possible(resource: &str) -> bool {
    EngineRecord::path(&socket_path(resource)).exists()
}

/// Waits for the end of a restart. Returns false if there was none since [`forget`].
#[must_use]
pub fn wait(resource: &str, timeout: Duration) -> bool {
    File::open(path(resource)).is_ok_and(|file| lock(&file, timeout))
}

/// Removes the file, unless the next restart has begun.
pub fn forget(resource: &str) {
    if let Some(_locked) = File::open(path(resource)).ok().filter(|file| lock(file, Duration::ZERO)) {
        let _ = std::fs::remove_file(path(resource));
    }
}

fn lock(file: &File, timeout: Duration) -> bool {
    let deadline = Deadline::after(timeout);
    while file.try_lock().is_err() {
        if deadline.is_over() {
            return false;
        }
        deadline.sleep(POLL_INTERVAL);
    }
    true
}
