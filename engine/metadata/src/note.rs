//! The note of where internal metadata was last seen, so that it is found again on a device that has
//! grown (`spec/metadata.md` §10.2). It is a help, never a proof: what it leads to is checked.

use std::path::{Path, PathBuf};

use palisade_os::file;

/// A note is two short lines.
const NOTE_BYTES_MAX: u64 = 4096;

/// What a note says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// Size of the device then.
    pub bytes: u64,
    /// Its device UUID, if it had one.
    pub uuid: Option<u64>,
}

impl Seen {
    /// Whether a superblock that lies there belongs to the same device.
    #[must_use]
    pub fn matches(&self, found: &crate::Superblock) -> bool {
        self.uuid.is_none_or(|uuid| uuid == found.device_uuid)
    }
}

/// The file that records where the metadata of one minor was last seen (`drbd-minor-N.lkbd`).
#[derive(Debug)]
pub struct LocationHint(PathBuf);

impl LocationHint {
    /// `minor` is `None` for a device without one, which all such devices share.
    pub fn of(directory: Option<&str>, minor: Option<u32>) -> Self {
        let minor = minor.map_or(-1, i64::from);
        Self(state_directory(directory).join(format!("drbd-minor-{minor}.lkbd")))
    }

    /// Its file.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Replaces the note; it is on stable storage then.
    ///
    /// # Errors
    /// Of the file system.
    pub fn write(&self, device: &str, bytes: u64, uuid: Option<u64>) -> std::io::Result<()> {
        let mut text = format!("{bytes}\t{device}\n");
        if let Some(uuid) = uuid {
            text.push_str(&format!("uuid:\t{uuid:016X}\n"));
        }
        // Every attach notes the location, which rarely changes.
        if file::read_text(&self.0, NOTE_BYTES_MAX).as_ref() == Some(&text) {
            return Ok(());
        }
        Ok(file::replace(&self.0, text, file::PUBLIC)?)
    }

    /// `None` if there is no note, or none that can be read.
    pub fn read(&self) -> Option<Seen> {
        let text = file::read_text(&self.0, NOTE_BYTES_MAX)?;
        let (bytes, _) = text.lines().next()?.split_once('\t')?;
        let uuid = text.lines().nth(1).and_then(|l| l.strip_prefix("uuid:"));
        Some(Seen {
            bytes: bytes.parse().ok()?,
            uuid: uuid.and_then(|u| u64::from_str_radix(u.trim(), 16).ok()),
        })
    }

    fn resized(&self, device: &str, bytes: u64) -> std::io::Result<()> {
        self.write(device, bytes, self.read().and_then(|seen| seen.uuid))
    }

    /// Forgets where the metadata was.
    pub fn remove(&self) {
        let _ = file::remove(&self.0);
    }
}

/// The folder of the notes: `directory`, `PALISADE_STATE_DIR`, or where the tools of DRBD have theirs.
#[must_use]
pub fn state_directory(directory: Option<&str>) -> PathBuf {
    let named = || std::env::var_os("PALISADE_STATE_DIR").filter(|v| !v.is_empty()).map(PathBuf::from);
    directory.map(PathBuf::from).or_else(named).unwrap_or_else(|| PathBuf::from("/var/lib/drbd"))
}

/// The file in which the engine of a resource keeps what it remembers of the past.
#[must_use]
pub fn history_of(resource: &str) -> PathBuf {
    state_directory(None).join(format!("{resource}.history"))
}

/// The file that holds the checkpoints of a minor while its disk is detached.
#[must_use]
pub fn checkpoints_of(minor: u32) -> PathBuf {
    state_directory(None).join(format!("drbd-minor-{minor}.checkpoints"))
}

/// The file with the blocks that a resync has overwritten on an asynchronous replica. It can be large, so its directory may be
/// a mount point.
#[must_use]
pub fn undo_of(minor: u32) -> PathBuf {
    state_directory(None).join(format!("undo/drbd-minor-{minor}"))
}

/// The file with the schedule and the progress of a minor's scrubs.
#[must_use]
pub fn scrub_of(minor: u32) -> PathBuf {
    state_directory(None).join(format!("drbd-minor-{minor}.scrub"))
}

/// The file that holds the digests of a minor's last scrub while its disk is detached.
#[must_use]
pub fn digests_of(minor: u32) -> PathBuf {
    state_directory(None).join(format!("drbd-minor-{minor}.digests"))
}

/// Notes where the metadata of a minor is that an engine attached. Its UUID is kept: that does not change
/// while it is attached.
///
/// # Errors
/// Of the file system.
pub fn remember_location(minor: u32, device: &str, bytes: u64) -> std::io::Result<()> {
    LocationHint::of(None, Some(minor)).resized(device, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_is_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let note = LocationHint::of(dir.path().to_str(), None);
        assert!(note.path().ends_with("drbd-minor--1.lkbd"));
        assert_eq!(note.read(), None);
        note.write("/dev/x", 4096, Some(0x1_0000_00AB)).unwrap();
        assert_eq!(std::fs::read_to_string(note.path()).unwrap(), "4096\t/dev/x\nuuid:\t00000001000000AB\n");
        assert_eq!(note.read(), Some(Seen { bytes: 4096, uuid: Some(0x1_0000_00AB) }));
        let inode = || std::os::unix::fs::MetadataExt::ino(&note.path().metadata().unwrap());
        let before = inode();
        note.resized("/dev/x", 4096).unwrap();
        assert_eq!(inode(), before, "an unchanged note is not replaced");
        note.resized("/dev/x", 8192).unwrap();
        assert_eq!(note.read(), Some(Seen { bytes: 8192, uuid: Some(0x1_0000_00AB) }));
        note.write("/dev/x", 7, None).unwrap();
        assert_eq!(note.read(), Some(Seen { bytes: 7, uuid: None }));
        std::fs::write(note.path(), "much\t/dev/x\n").unwrap();
        assert_eq!(note.read(), None);
        note.remove();
        assert!(!note.path().exists());
    }
}
