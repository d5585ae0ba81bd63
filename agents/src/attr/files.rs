//! The runtime files through which the actions and the follower of one instance communicate.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::Pid;
use palisade_os::file;
use palisade_os::lock::{Lock, LockError};
use palisade_pacemaker::Environment;

/// An action that probes the lock holds it for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// Held by the follower.
const LOCK: &str = "lock";
/// Its process id. Stays when it dies, which tells a failure from a clean stop.
const PID: &str = "pid";
/// Exists once the initial scores are published.
const READY: &str = "ready";
/// Names of the attributes that may be set, one per line.
const ATTRIBUTES: &str = "attributes";
/// Why the follower exited.
const ERROR: &str = "error";

/// The directory of one instance.
#[derive(Debug)]
pub struct Files(PathBuf);

impl Files {
    /// For the instance that Pacemaker names.
    pub fn of(env: &Environment) -> Self {
        Self(crate::state::directory(env, "drbd-attr"))
    }

    /// Takes the follower's lock.
    pub fn lock(&self) -> Result<Lock, LockError> {
        Lock::take(&self.0.join(LOCK), LOCK_TIMEOUT)
    }

    /// Whether a follower runs.
    pub fn is_locked(&self) -> Result<bool, LockError> {
        let path = self.0.join(LOCK);
        if !path.exists() {
            return Ok(false);
        }
        match Lock::take(&path, Duration::ZERO) {
            Ok(_) => Ok(false),
            Err(LockError::Held { .. }) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// The process id of the last follower, which is also that of its process group.
    pub fn pid(&self) -> Option<Pid> {
        self.read(PID)?.trim().parse().ok().filter(|pid| *pid > 1).map(Pid::from_raw)
    }

    /// Records this process as the follower.
    pub fn write_pid(&self) -> io::Result<()> {
        self.write(PID, &format!("{}\n", std::process::id()))
    }

    /// Whether the initial scores are published.
    pub fn is_ready(&self) -> bool {
        self.0.join(READY).exists()
    }

    /// Lets `start` return.
    pub fn set_ready(&self) -> io::Result<()> {
        self.write(READY, "")
    }

    /// The attributes that the follower may have set.
    pub fn attributes(&self) -> Vec<String> {
        self.read(ATTRIBUTES).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Records attributes for `stop` to remove. Call it before they are set.
    pub fn write_attributes<'a>(&self, names: impl IntoIterator<Item = &'a String>) -> io::Result<()> {
        self.write(ATTRIBUTES, &names.into_iter().flat_map(|name| [name, "\n"]).collect::<String>())
    }

    /// Why no follower runs, although one was started.
    pub fn exit_reason(&self) -> String {
        self.read(ERROR).unwrap_or_else(|| "the event follower has died".to_owned())
    }

    /// Records why the follower exits.
    pub fn write_error(&self, reason: &str) -> io::Result<()> {
        self.write(ERROR, reason)
    }

    /// Removes all but the lock file, which another process may have open.
    pub fn clear(&self) -> io::Result<()> {
        for name in [READY, ATTRIBUTES, ERROR, PID] {
            match std::fs::remove_file(self.0.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(self.context(name, &error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn read(&self, name: &str) -> Option<String> {
        std::fs::read_to_string(self.0.join(name)).ok()
    }

    /// Replaces the file atomically: the follower may be killed at any moment.
    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        Ok(file::replace_unsynced(&self.0.join(name), text, file::PUBLIC)?)
    }

    fn context(&self, name: &str, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("{}: {error}", self.0.join(name).display()))
    }
}
