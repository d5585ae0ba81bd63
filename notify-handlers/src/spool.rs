//! The events that wait, as files in one directory. An event that is accepted survives a crash.
//!
//! A handler writes an entry, makes it durable and renames it into place. Afterwards only the deliverer, which holds a
//! lock, changes or removes it. The directory has a limit: further events are refused, counted and logged. Only root
//! can read the files.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use palisade_os::file::{self, FileError, failed};
use palisade_os::lock::{Lock, LockError};
use serde::{Deserialize, Serialize};

use crate::event::Event;

/// Largest entry read or written, in bytes.
pub const ENTRY_BYTES_MAX: u64 = 256 * 1024;

/// Most bytes of all entries together.
const SPOOL_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// Refused events are counted by the size of a file, one byte each. This is its largest size.
const REFUSED_MAX: u64 = 1 << 20;

/// Longest wait for the lock to change the spool. A change takes milliseconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// An unfinished file of a crashed handler is removed at this age.
const STALE: Duration = Duration::from_secs(3600);

const ENTRY_SUFFIX: &str = ".event";
const DAMAGED_SUFFIX: &str = ".damaged";
const REFUSED_FILE: &str = "refused";
const DELIVERER_FILE: &str = "deliver.lock";

/// An event and how far its delivery got.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// What is delivered.
    pub event: Event,
    /// Whether the sinks that take it are chosen.
    pub routed: bool,
    /// Until when (seconds since 1970) an emergency handler delivers it itself.
    #[serde(default)]
    pub claimed_until: u64,
    /// The sinks that take it.
    pub deliveries: BTreeMap<String, Delivery>,
}

/// How far the delivery to one sink got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// Failed attempts.
    pub attempts: u32,
    /// Whether nothing is left to do: it was delivered, held back or given up.
    pub done: bool,
}

impl Entry {
    /// An event whose sinks are not chosen yet.
    pub const fn new(event: Event) -> Self {
        Self { event, routed: false, claimed_until: 0, deliveries: BTreeMap::new() }
    }

    /// Whether that sink has yet to get it.
    pub fn waits_for(&self, sink: &str) -> bool {
        self.deliveries.get(sink).is_some_and(|delivery| !delivery.done)
    }

    /// Whether nothing is left to do.
    pub fn finished(&self) -> bool {
        self.routed && self.deliveries.values().all(|delivery| delivery.done)
    }
}

/// Why an event was not accepted, or an entry not read.
#[derive(Debug, thiserror::Error)]
pub enum SpoolError {
    /// No room.
    #[error(
        "The spool {} is full ({events} events, {bytes} bytes): the event will not be delivered. Run \
         'palisade-notify status' to find the failing sink.", directory.display()
    )]
    Full {
        /// The spool.
        directory: PathBuf,
        /// What is in it.
        events: usize,
        /// Their size.
        bytes: u64,
    },
    /// The file system fails.
    #[error(transparent)]
    File(#[from] FileError),
    /// The lock is held all the time, or cannot be taken.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// An entry is not what was written.
    #[error("Spool file {} is corrupt: {source}.", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What the reader says.
        source: serde_json::Error,
    },
}

/// What lies in the spool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Entries.
    pub events: usize,
    /// Their size.
    pub bytes: u64,
    /// Entries that could not be read and were set aside.
    pub damaged: usize,
    /// Events refused for lack of room, ever.
    pub refused: u64,
}

/// The directory.
#[derive(Debug, Clone)]
pub struct Spool {
    directory: PathBuf,
}

impl Spool {
    /// Makes the directory if it is not there.
    pub fn open(directory: PathBuf) -> Result<Self, SpoolError> {
        if let Some(parent) = directory.parent() {
            fs::create_dir_all(parent).map_err(failed("create", parent))?;
        }
        match fs::DirBuilder::new().mode(0o700).create(&directory) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => {
                Err(failed("create", &directory)(error).into())
            }
            _ => Ok(Self { directory }),
        }
    }

    /// The spool as it is, also if it is not there.
    pub const fn existing(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Where it is.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Accepts an entry durably, and returns its name.
    pub fn put(&self, entry: &Entry, events_max: usize) -> Result<String, SpoolError> {
        // Several handlers at once must not take the last place together.
        let _turn = self.turn("put.lock")?;
        let usage = self.usage();
        if usage.events + usage.damaged >= events_max || usage.bytes >= SPOOL_BYTES_MAX {
            self.count_refused();
            return Err(SpoolError::Full {
                directory: self.directory.clone(),
                events: usage.events,
                bytes: usage.bytes,
            });
        }
        let mut name = format!("{}{ENTRY_SUFFIX}", entry.event.id);
        for number in 1.. {
            if !self.directory.join(&name).exists() {
                break;
            }
            name = format!("{}.{number}{ENTRY_SUFFIX}", entry.event.id);
        }
        let bytes = serde_json::to_vec(entry).unwrap_or_default();
        file::replace(&self.directory.join(&name), bytes, file::PRIVATE)?;
        Ok(name)
    }

    /// Notes how far an entry got. This is not durable: after a crash a sink may get an event twice, but it gets it.
    pub fn update(&self, name: &str, entry: &Entry) -> Result<(), SpoolError> {
        // An emergency handler whose claim has expired may still update the same entry.
        let _turn = self.turn("update.lock")?;
        let bytes = serde_json::to_vec(entry).unwrap_or_default();
        Ok(file::replace_unsynced(&self.directory.join(name), bytes, file::PRIVATE)?)
    }

    /// Names of the entries, oldest first.
    pub fn list(&self) -> Vec<String> {
        let mut names: Vec<String> = self.names().filter(|name| name.ends_with(ENTRY_SUFFIX)).collect();
        names.sort_unstable();
        names
    }

    fn names(&self) -> impl Iterator<Item = String> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }

    /// Reads an entry.
    pub fn load(&self, name: &str) -> Result<Entry, SpoolError> {
        let path = self.directory.join(name);
        let file = File::open(&path).map_err(failed("open", &path))?;
        let mut bytes = Vec::new();
        file.take(ENTRY_BYTES_MAX).read_to_end(&mut bytes).map_err(failed("read", &path))?;
        serde_json::from_slice(&bytes).map_err(|source| SpoolError::Damaged { path, source })
    }

    /// Renames an entry that cannot be read, so that it is not read again.
    #[expect(clippy::disallowed_methods, reason = "a rename, not a replacement")]
    pub fn set_aside(&self, name: &str) {
        let from = self.directory.join(name);
        // If it cannot be renamed, `status` shows it among the waiting ones.
        let _ = fs::rename(&from, from.with_extension(DAMAGED_SUFFIX.trim_start_matches('.')));
    }

    /// Removes a finished entry.
    pub fn remove(&self, name: &str) -> Result<(), SpoolError> {
        let path = self.directory.join(name);
        Ok(fs::remove_file(&path).map_err(failed("remove", &path))?)
    }

    /// What lies in the spool.
    pub fn usage(&self) -> Usage {
        let mut usage = Usage::default();
        for name in self.names() {
            let size = fs::metadata(self.directory.join(&name)).map_or(0, |meta| meta.len());
            if name.ends_with(ENTRY_SUFFIX) {
                usage.events += 1;
                usage.bytes += size;
            } else if name.ends_with(DAMAGED_SUFFIX) {
                usage.damaged += 1;
            } else if name == REFUSED_FILE {
                usage.refused = size;
            }
        }
        usage
    }

    fn count_refused(&self) {
        let path = self.directory.join(REFUSED_FILE);
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path);
        // A full file system loses the count; the log has the event.
        if let Ok(mut file) = file
            && file.metadata().is_ok_and(|meta| meta.len() < REFUSED_MAX)
        {
            let _ = file.write_all(b".");
        }
    }

    /// Removes what crashed handlers left unfinished.
    pub fn sweep(&self) {
        for name in self.names().filter(|name| name.ends_with(file::TEMPORARY_SUFFIX)) {
            let path = self.directory.join(name);
            let modified = fs::metadata(&path).and_then(|meta| meta.modified());
            let age = modified.ok().and_then(|at| SystemTime::now().duration_since(at).ok());
            if age.is_some_and(|age| age > STALE) {
                let _ = fs::remove_file(path);
            }
        }
    }

    /// The lock of the deliverer, if it is free.
    pub fn deliverer(&self) -> Option<Lock> {
        Lock::take(&self.directory.join(DELIVERER_FILE), Duration::ZERO).ok()
    }

    /// The process that delivers at the moment. The kernel is asked, because trying the lock could keep a deliverer
    /// from it.
    pub fn deliverer_pid(&self) -> Option<u32> {
        let inode = fs::metadata(self.directory.join(DELIVERER_FILE)).ok()?.ino();
        holder(&fs::read_to_string("/proc/locks").ok()?, inode)
    }

    /// Takes the lock that a file of the directory stands for. It is released when dropped.
    pub fn turn(&self, name: &str) -> Result<Lock, SpoolError> {
        Ok(Lock::take(&self.directory.join(name), LOCK_TIMEOUT)?)
    }
}

/// The process that has the `flock` on a file, from lines such as
/// `5: FLOCK  ADVISORY  WRITE 812 fe:00:1234 0 EOF`.
fn holder(locks: &str, inode: u64) -> Option<u32> {
    locks.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (kind, _, mode) = (words.next()?, words.next()?, words.next()?);
        let (pid, file) = (words.next()?, words.next()?);
        let same = kind == "FLOCK" && mode == "WRITE" && file.rsplit(':').next()?.parse() == Ok(inode);
        if same { pid.parse().ok() } else { None }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Kind;
    use palisade_pacemaker::Environment;
    use std::os::unix::fs::PermissionsExt;

    fn entry() -> Entry {
        Entry::new(Event::new(Kind::IoError, "x", &Environment::default(), "alpha"))
    }

    fn spool(dir: &tempfile::TempDir) -> Spool {
        Spool::open(dir.path().join("a/b")).unwrap()
    }

    #[test]
    fn what_was_put_comes_back_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let spool = spool(&dir);
        let (mut first, mut second) = (entry(), entry());
        (first.event.id, second.event.id) = ("1".into(), "2".into());
        spool.put(&second, 10).unwrap();
        let name = spool.put(&first, 10).unwrap();
        assert_ne!(spool.put(&first, 10).unwrap(), name, "equal identifiers are kept apart");
        assert_eq!(spool.list().len(), 3);
        assert_eq!(spool.load(&spool.list()[2]).unwrap(), second);
        first.routed = true;
        spool.update(&name, &first).unwrap();
        assert_eq!(spool.load(&name).unwrap(), first);
        spool.remove(&name).unwrap();
        assert_eq!(spool.usage().events, 2);
    }

    #[test]
    fn a_full_spool_refuses_and_counts() {
        let dir = tempfile::tempdir().unwrap();
        let spool = spool(&dir);
        spool.put(&entry(), 1).unwrap();
        for _ in 0..3 {
            assert!(matches!(spool.put(&entry(), 1), Err(SpoolError::Full { events: 1, .. })));
        }
        assert_eq!((spool.usage().events, spool.usage().refused), (1, 3));
    }

    #[test]
    fn a_damaged_entry_is_set_aside_and_still_counts() {
        let dir = tempfile::tempdir().unwrap();
        let spool = spool(&dir);
        let name = spool.put(&entry(), 10).unwrap();
        fs::write(spool.directory().join(&name), b"{\"event\":").unwrap();
        assert!(matches!(spool.load(&name), Err(SpoolError::Damaged { .. })));
        spool.set_aside(&name);
        assert_eq!((spool.usage().events, spool.usage().damaged), (0, 1));
        assert!(matches!(spool.put(&entry(), 1), Err(SpoolError::Full { .. })));
    }

    #[test]
    fn the_spool_is_private_and_has_one_deliverer() {
        let dir = tempfile::tempdir().unwrap();
        let spool = spool(&dir);
        let name = spool.put(&entry(), 10).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(spool.directory()), mode(&spool.directory().join(name))), (0o700, 0o600));
        let first = spool.deliverer();
        assert!(first.is_some() && spool.deliverer().is_none());
        assert_eq!(spool.deliverer_pid(), Some(std::process::id()));
        drop(first);
        assert_eq!(spool.deliverer_pid(), None);
        assert!(spool.deliverer().is_some());
    }
}
