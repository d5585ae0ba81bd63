//! An exclusive lock on an empty file: one process at a time.
//!
//! The descriptor is closed on exec, so no child keeps the lock after its owner has exited.

use std::fs::{DirBuilder, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use crate::deadline::Deadline;

/// Pauses between two attempts; they double. The kernel cannot wait for a file lock with a timeout.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// Why the lock was not taken.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// The file cannot be created or opened.
    #[error("cannot open lock file {}: {source}", path.display())]
    Open {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// Another process has it.
    #[error("timed out after {} s waiting for lock {}", waited.as_secs(), path.display())]
    Held {
        /// The file.
        path: PathBuf,
        /// The timeout.
        waited: Duration,
    },
}

/// The lock, released when dropped.
#[derive(Debug)]
pub struct Lock {
    _file: Flock<std::fs::File>,
}

impl Lock {
    /// Takes the lock on `path` within `timeout`; creates the directory (0700) and the file (0600) where missing.
    /// With a `timeout` of zero it is tried once.
    pub fn take(path: &Path, timeout: Duration) -> Result<Self, LockError> {
        let open_error = |source| LockError::Open { path: path.to_owned(), source };
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(open_error)?;
        }
        let deadline = Deadline::after(timeout);
        let mut pause = PAUSE_MIN;
        let mut file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .custom_flags(nix::libc::O_NOFOLLOW)
            .open(path)
            .map_err(open_error)?;
        loop {
            file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
                Ok(lock) => return Ok(Self { _file: lock }),
                Err((file, Errno::EWOULDBLOCK | Errno::EINTR)) => file,
                Err((_, errno)) => return Err(open_error(errno.into())),
            };
            if deadline.is_over() {
                return Err(LockError::Held { path: path.to_owned(), waited: timeout });
            }
            deadline.sleep(pause);
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// Whether a process has the lock on `path`. It creates no file, but takes a free lock for a moment.
    #[must_use]
    pub fn is_held(path: &Path) -> bool {
        path.exists() && matches!(Self::take(path, Duration::ZERO), Err(LockError::Held { .. }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn one_at_a_time_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("lock/fence.r0");
        assert!(!Lock::is_held(&path) && !path.exists());
        let first = Lock::take(&path, Duration::ZERO).unwrap();
        assert!(Lock::is_held(&path));
        let mode = dir.path().join("lock").metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        assert!(matches!(Lock::take(&path, Duration::from_millis(60)), Err(LockError::Held { .. })));
        drop(first);
        assert!(!Lock::is_held(&path));
        assert!(Lock::take(&path, Duration::ZERO).is_ok());
    }

    #[test]
    fn children_do_not_inherit_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("l");
        let lock = Lock::take(&path, Duration::ZERO).unwrap();
        let mut child = std::process::Command::new("sleep").arg("5").spawn().unwrap();
        drop(lock);
        let again = Lock::take(&path, Duration::ZERO);
        child.kill().unwrap();
        child.wait().unwrap();
        again.unwrap();
    }

    #[test]
    fn a_link_is_not_followed_and_a_bad_path_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(dir.path().join("target"), &link).unwrap();
        assert!(matches!(Lock::take(&link, Duration::ZERO), Err(LockError::Open { .. })));
        assert!(matches!(Lock::take(Path::new("/proc/x/y"), Duration::ZERO), Err(LockError::Open { .. })));
    }
}
