//! What the engines of a host tell each other for `resync-after`: one file in the directory of sockets.
//!
//! Locks on its bytes say which volumes are resynced and which wait for another. They end with the process that holds them,
//! so nobody waits for a killed engine. The contents are, for each minor that waits, the minor it waits for.

use crate::sys;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

const NAME: &str = "resync-order";

/// One more than the largest minor.
pub(super) const MINORS: u64 = 1 << 20;

/// Locked while a volume is resynced, or its resync paused: these bytes, by minor.
const BUSY: u64 = 1 << 32;
/// Locked while a volume has a disk and waits for another.
const WAITS: u64 = BUSY + MINORS;

/// The file, for one engine.
#[derive(Debug)]
pub(crate) struct OrderFile {
    /// Holds the locks of this engine.
    own: File,
    /// Sees all locks. Through `own` those of this engine would not show.
    all: File,
}

impl OrderFile {
    /// Opens the file, and makes it if this is the first engine.
    ///
    /// # Errors
    /// The directory cannot be written to.
    pub(crate) fn open(runtime: &Path) -> io::Result<Self> {
        let open = || {
            let path = runtime.join(NAME);
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
        };
        Ok(Self { own: open()?, all: open()? })
    }

    /// Tells the other engines whether a volume is resynced.
    ///
    /// # Errors
    /// Locks are not possible there.
    pub(crate) fn set_busy(&self, minor: u32, busy: bool) -> io::Result<()> {
        self.set(BUSY + u64::from(minor), busy)
    }

    /// Whether a volume of this host is resynced, or its resync paused.
    ///
    /// # Errors
    /// Locks are not possible there.
    fn is_busy(&self, minor: u32) -> io::Result<bool> {
        sys::is_range_locked(self.all.as_fd(), BUSY + u64::from(minor), 1)
    }

    /// Whether a volume is busy, or one that it waits for, directly or not. An idle engine does not look at the others,
    /// so it cannot pass their state on.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) fn is_chain_busy(&self, minor: u32) -> io::Result<bool> {
        let mut seen = std::collections::BTreeSet::new();
        let mut next = Some(minor);
        while let Some(minor) = next.filter(|minor| seen.insert(*minor)) {
            if self.is_busy(minor)? {
                return Ok(true);
            }
            next = self.before(minor)?;
        }
        Ok(false)
    }

    /// Notes that a volume with a disk waits for another one, or for none. `false`: it would wait for itself, so it
    /// waits for the same as before.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub(crate) fn set_before(&self, minor: u32, before: Option<u32>) -> io::Result<bool> {
        let former = self.before(minor)?;
        self.note_before(minor, before)?;
        // Two engines that close a circle at the same time both see it: each notes first and looks then.
        let closes = self.leads_back(minor)?;
        if closes {
            self.note_before(minor, former)?;
        }
        Ok(!closes)
    }

    fn note_before(&self, minor: u32, before: Option<u32>) -> io::Result<()> {
        if let Some(before) = before {
            self.own.write_all_at(&before.to_le_bytes(), u64::from(minor) * 4)?;
        }
        self.set(WAITS + u64::from(minor), before.is_some())
    }

    /// The volume that a volume waits for.
    fn before(&self, minor: u32) -> io::Result<Option<u32>> {
        if !sys::is_range_locked(self.all.as_fd(), WAITS + u64::from(minor), 1)? {
            return Ok(None);
        }
        let mut before = [0; 4];
        self.all.read_exact_at(&mut before, u64::from(minor) * 4)?;
        Ok(Some(u32::from_le_bytes(before)))
    }

    /// Whether a volume waits for itself. A circle elsewhere does not keep the search going for ever.
    fn leads_back(&self, minor: u32) -> io::Result<bool> {
        let mut at = minor;
        for _ in 0..MINORS {
            match self.before(at)? {
                Some(next) if next == minor => return Ok(true),
                Some(next) => at = next,
                None => return Ok(false),
            }
        }
        Ok(false)
    }

    fn set(&self, byte: u64, locked: bool) -> io::Result<()> {
        if locked {
            // Another engine has it only if two have a volume of the same minor. Then one of them is enough.
            sys::lock_range(self.own.as_fd(), byte, 1).map(drop)
        } else {
            sys::unlock_range(self.own.as_fd(), byte, 1)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_volume_does_not_break_the_chain() {
        let dir = tempfile::tempdir().unwrap();
        let [first, idle, last] = [(); 3].map(|()| OrderFile::open(dir.path()).unwrap());
        assert!(idle.set_before(2, Some(1)).unwrap());
        for busy in [true, false] {
            first.set_busy(1, busy).unwrap();
            assert_eq!(last.is_chain_busy(2).unwrap(), busy);
        }
    }

    #[test]
    fn engines_see_each_others_resyncs_until_they_end_or_die() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = [(); 2].map(|()| OrderFile::open(dir.path()).unwrap());
        one.set_busy(7, true).unwrap();
        assert!(one.is_busy(7).unwrap() && other.is_busy(7).unwrap() && !other.is_busy(8).unwrap());
        one.set_busy(7, false).unwrap();
        assert!(!other.is_busy(7).unwrap());
        one.set_busy(1_048_575, true).unwrap();
        drop(one);
        assert!(!other.is_busy(1_048_575).unwrap());
    }

    #[test]
    fn a_circle_is_seen_and_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other, third] = [(); 3].map(|()| OrderFile::open(dir.path()).unwrap());
        assert!(!one.set_before(1, Some(1)).unwrap(), "itself");
        assert!(one.set_before(1, Some(2)).unwrap());
        assert!(other.set_before(2, Some(3)).unwrap());
        assert!(!third.set_before(3, Some(1)).unwrap());
        assert_eq!(third.before(3).unwrap(), None);
        // A volume may wait for the same one as before, or for another one.
        assert!(one.set_before(1, Some(2)).unwrap() && one.set_before(1, Some(4)).unwrap());
        assert!(third.set_before(3, Some(1)).unwrap());
        assert!(!one.set_before(1, Some(2)).unwrap());
        assert_eq!(one.before(1).unwrap(), Some(4));
        // The chain of an engine that is gone ends there.
        drop(other);
        assert!(one.set_before(1, Some(2)).unwrap());
    }
}
