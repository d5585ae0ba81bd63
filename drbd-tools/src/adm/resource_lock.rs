//! One `drbdadm` at a time sets up a resource. What each of two would plan is wrong as soon as the other one begins. The second
//! waits, and finds what the first has done.

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::fs::File;
use std::hash::{Hash, Hasher};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use palisade_control::{make_runtime_dir, open_lock_file, runtime_dir};

use super::exec::Exec;
use super::objects::Scope;

/// A file with a byte for each resource, so that nothing is left of those that are gone.
const FILE: &str = "drbdadm.lock";
/// One that hangs must not hold up resources that it has planned to come to. After this time both are at work.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

/// Locks that keep other `drbdadm` processes from setting up the same resources. Released on drop.
pub struct ResourceLock(#[expect(dead_code, reason = "holds the locks")] Option<File>);

impl ResourceLock {
    /// Waits until nobody else sets up any of these resources.
    pub fn acquire(scopes: &[Scope], exec: &Exec<'_>) -> Self {
        if exec.dry_run() || exec.has_own_drbdsetup() {
            return Self(None);
        }
        let directory = runtime_dir();
        let open = || open_lock_file(&directory.join(FILE));
        // Who may not write there cannot change a resource either, and is told so by its engine.
        let Ok(file) = make_runtime_dir(&directory).and_then(|()| open()) else { return Self(None) };
        let give_up = Instant::now() + LOCK_TIMEOUT;
        // Always in the same order: two that want several never wait for each other.
        let places: BTreeSet<i64> = scopes.iter().map(|scope| place(&scope.view.resource)).collect();
        for at in places {
            while is_taken(&file, at) && Instant::now() < give_up {
                std::thread::sleep(POLL);
            }
        }
        Self(Some(file))
    }
}

/// The byte of a resource. Two names with the same one would only wait for each other.
fn place(resource: &str) -> i64 {
    let mut hasher = DefaultHasher::new();
    resource.hash(&mut hasher);
    i64::try_from(hasher.finish() >> 2).unwrap_or_default()
}

/// Tries to lock a byte.
fn is_taken(file: &File, at: i64) -> bool {
    let byte = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: at,
        l_len: 1,
        l_pid: 0,
    };
    matches!(fcntl(file, FcntlArg::F_OFD_SETLK(&byte)), Err(Errno::EAGAIN | Errno::EACCES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_resource_is_held_until_its_file_is_closed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let open = || open_lock_file(file.path()).unwrap();
        let (first, second) = (open(), open());
        assert!(!is_taken(&first, place("r0")));
        assert!(is_taken(&second, place("r0")) && !is_taken(&second, place("r1")));
        drop(first);
        assert!(!is_taken(&second, place("r0")));
    }
}
