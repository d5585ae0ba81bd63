//! Notices a store that was restored from a backup. Its unfinished jobs may have ended since.
//!
//! A write sets a file's modification time and its change time together. A backup program restores the first, and cannot
//! restore the second.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use palisade_os::file;
use tracing::warn;

/// Returns whether the store was restored. Call it before the store is opened, which changes both times.
///
/// The answer stays until [`forget`], also across restarts.
pub fn detect(store: &Path) -> bool {
    let is_touched = store
        .metadata()
        .is_ok_and(|found| (found.ctime(), found.ctime_nsec()) > (found.mtime(), found.mtime_nsec()));
    if is_touched {
        warn!("{} may be from a backup; its unfinished jobs will not be resumed", store.display());
        // If this fails, the store cannot be written either, and keeps its times.
        let _ = file::replace(&mark(store), "", file::PRIVATE);
    }
    is_touched || file::exists(&mark(store))
}

/// Call it once the record knows which jobs are from the backup.
pub fn forget(store: &Path) -> io::Result<()> {
    file::remove(&mark(store)).map_err(io::Error::other)
}

fn mark(store: &Path) -> PathBuf {
    store.with_extension("restored")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_is_remembered_until_it_is_forgotten() {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("record.redb");
        std::fs::write(&store, "new").unwrap();
        assert!(!detect(&store));
        std::fs::File::open(&store).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert!(detect(&store));
        std::fs::write(&store, "opened").unwrap();
        assert!(detect(&store));
        forget(&store).unwrap();
        assert!(!detect(&store));
    }
}
