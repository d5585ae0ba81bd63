//! The state of an engine at rest. Whoever asks many engines reads it and wakes none of them.
//!
//! While its state does not change, an engine keeps it in a file beside its control socket. It removes the file before
//! anybody can see that the state has changed, so whoever opens it reads the state of that moment. The engine holds a lock
//! on the file: what a killed engine left does not count. The file of an engine that hangs counts for [`SHOWN_MAX`] at
//! most; after that, the engine itself has to answer.

use std::fs::{File, TryLockError, remove_file};
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::clock::unix_seconds;
use palisade_os::file;
use serde::{Deserialize, Serialize};

use crate::{PROTOCOL_VERSION, ResourceStatus};

/// Longest time for which a file counts.
pub const SHOWN_MAX: Duration = Duration::from_secs(30);

/// Largest file that is read. An engine with a larger one is asked.
const BYTES_MAX: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
struct Shown<S> {
    /// [`PROTOCOL_VERSION`] of the engine.
    protocol: u32,
    /// Seconds since 1970.
    at: u64,
    status: S,
}

fn path_beside(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("state")
}

/// What stands in front of the time.
const BEFORE_TIME: &str = "\"at\":";

/// The file of this engine. Dropping it removes the file.
#[derive(Debug)]
pub struct StateAtRest {
    path: PathBuf,
    /// Keeps the lock, which ends with the process.
    file: File,
    /// Where the time stands in the file.
    time: Range<usize>,
}

impl StateAtRest {
    /// Shows a state beside the control socket of its engine.
    ///
    /// # Errors
    /// The file cannot be made; then there is none.
    pub fn show(control_socket: &Path, status: &ResourceStatus) -> io::Result<Self> {
        Self::show_at(unix_seconds(), control_socket, status)
    }

    fn show_at(at: u64, control_socket: &Path, status: &ResourceStatus) -> io::Result<Self> {
        let text = serde_json::to_string(&Shown { protocol: PROTOCOL_VERSION, at, status })?;
        let time = text.find(BEFORE_TIME).ok_or(ErrorKind::InvalidData)? + BEFORE_TIME.len();
        let path = path_beside(control_socket);
        // Readers take an unlocked file for that of a dead engine.
        let file = file::replace_with(&path, text.as_bytes(), file::PRIVATE, |file| Ok(file.try_lock()?))?;
        Ok(Self { path, file, time: time..time + at.to_string().len() })
    }

    /// Makes the file count for another [`SHOWN_MAX`]: the state is still the same.
    ///
    /// # Errors
    /// The file is gone, or cannot be written: it has to be made anew.
    pub fn renew(&self) -> io::Result<()> {
        self.renew_at(unix_seconds())
    }

    fn renew_at(&self, at: u64) -> io::Result<()> {
        let time = at.to_string();
        if self.file.metadata()?.nlink() == 0 || time.len() != self.time.len() {
            return Err(ErrorKind::NotFound.into());
        }
        // Who reads in between sees a time that is wrong, and at worst asks the engine.
        self.file.write_all_at(time.as_bytes(), self.time.start as u64)
    }

    /// Removes the file that a killed engine of the same resource left.
    ///
    /// # Errors
    /// It is there and cannot be removed.
    pub fn clear(control_socket: &Path) -> io::Result<()> {
        match remove_file(path_beside(control_socket)) {
            Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
            _ => Ok(()),
        }
    }
}

impl Drop for StateAtRest {
    fn drop(&mut self) {
        // A file that cannot be removed does not count either, because its lock ends here.
        let _ = remove_file(&self.path);
    }
}

/// What the engines of some resources show, and the names of those that have to be asked.
#[must_use]
pub fn states_at_rest<'a>(folder: &Path, resources: &'a [String]) -> (Vec<ResourceStatus>, Vec<&'a str>) {
    let mut buffer = vec![0; BYTES_MAX];
    let mut all = (Vec::with_capacity(resources.len()), Vec::new());
    for resource in resources {
        match shown_by(folder, resource, &mut buffer) {
            Some(status) => all.0.push(status),
            None => all.1.push(resource.as_str()),
        }
    }
    all
}

fn shown_by(folder: &Path, resource: &str, buffer: &mut [u8]) -> Option<ResourceStatus> {
    let mut file = File::open(path_beside(&folder.join(format!("{resource}.sock")))).ok()?;
    // Only an engine that runs holds the lock.
    let Err(TryLockError::WouldBlock) = file.try_lock_shared() else { return None };
    let count = file.read(buffer).ok()?;
    let text = std::str::from_utf8(buffer.get(..count)?).ok()?;
    let shown: Shown<ResourceStatus> = serde_json::from_str(text).ok()?;
    // After the clock was set back, the file seems to be of the future. Then the engine is asked.
    let age = unix_seconds().checked_sub(shown.at)?;
    let counts = shown.protocol == PROTOCOL_VERSION && age <= SHOWN_MAX.as_secs();
    Some(shown.status).filter(|status| counts && status.name == resource)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(name: &str) -> ResourceStatus {
        let text = format!(r#"{{"name":"{name}","role":"Secondary"}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn only_what_a_living_engine_shows_now_counts() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("my.res.sock");
        let names = ["my.res".to_owned()];
        let seen = || states_at_rest(dir.path(), &names).0.pop();
        assert_eq!(seen(), None);
        let now = unix_seconds();
        for (at, counts) in [(now, true), (now - 60, false), (now + 60, false)] {
            let shown = StateAtRest::show_at(at, &socket, &status("my.res")).unwrap();
            assert_eq!(seen(), counts.then(|| status("my.res")));
            drop(shown);
            assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        }

        // As a kill leaves it.
        let shown = StateAtRest::show(&socket, &status("my.res")).unwrap();
        let path = path_beside(&socket);
        let text = std::fs::read(&path).unwrap();
        drop(shown);
        std::fs::write(&path, text).unwrap();
        assert_eq!(seen(), None);
        StateAtRest::clear(&socket).unwrap();
        StateAtRest::clear(&socket).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn a_state_that_lasts_is_renewed_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("a.sock");
        let names = ["a".to_owned()];
        let seen = || states_at_rest(dir.path(), &names).0.pop();
        let now = unix_seconds();
        let kept = StateAtRest::show_at(now - 60, &socket, &status("a")).unwrap();
        assert_eq!(seen(), None);
        kept.renew().unwrap();
        assert_eq!(seen(), Some(status("a")));
        assert!(kept.renew_at(7).is_err(), "another number of digits");
        std::fs::remove_file(&kept.path).unwrap();
        assert!(kept.renew().is_err(), "nobody would see it");
    }

    #[test]
    fn who_has_too_much_to_show_is_asked() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["a".to_owned()];
        let mut long = status("a");
        long.connections =
            vec![serde_json::from_str(r#"{"connection-state":"StandAlone","peer-role":"Unknown"}"#).unwrap()];
        for (name_bytes, shown_is_read) in [(BYTES_MAX / 2, true), (BYTES_MAX, false)] {
            long.connections[0].name = "b".repeat(name_bytes);
            let _file = StateAtRest::show(&dir.path().join("a.sock"), &long).unwrap();
            assert_eq!(states_at_rest(dir.path(), &names).1.is_empty(), shown_is_read);
        }
    }

    #[test]
    fn another_version_or_resource_is_asked() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["a".to_owned()];
        let shown = StateAtRest::show(&dir.path().join("a.sock"), &status("a")).unwrap();
        assert_eq!(super::states_at_rest(dir.path(), &names), (vec![status("a")], vec![]));
        let text = std::fs::read_to_string(&shown.path).unwrap();
        for (old, new) in [("\"protocol\":1", "\"protocol\":2"), ("\"a\"", "\"b\""), ("}}", "}")] {
            assert!(text.contains(old));
            std::fs::write(&shown.path, text.replace(old, new)).unwrap();
            assert_eq!(super::states_at_rest(dir.path(), &names), (vec![], vec!["a"]));
        }
    }
}
