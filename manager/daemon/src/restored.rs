//! Notices a store that was restored from a backup. Its unfinished jobs may have ended since, and its tokens may have been
//! deleted.
//!
//! A write sets a file's modification time and its change time together. A backup program restores the first, and cannot
//! restore the second.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use palisade_api::{Code, Error};
use palisade_os::file;
use palisade_record::token;
use tracing::warn;

use crate::agree;
use crate::group::survey;
use crate::manager::Manager;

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

/// Decides about the tokens that came with a restored store. Returns false while it has to catch up with another member.
///
/// A member that was not restored knows which of them were deleted. If none answers, they are suspended.
pub async fn settle_tokens(manager: &Manager) -> Result<bool, Error> {
    let Some(mut digests) = manager.state().restored_tokens.clone() else { return Ok(true) };
    let mut intact = Vec::new();
    for peer in survey::all(manager).await.peers {
        match peer.restored_tokens {
            // They will take this node for intact afterwards, and their backups may be newer.
            Some(theirs) => digests.extend(theirs),
            None => intact.extend(peer.seat.map(|_| peer.seen)),
        }
    }
    if intact.is_empty() {
        agree::commit_quickly(manager, |draft| token::suspend(draft, &digests)).await?;
    } else {
        agree::refresh(manager).await;
        if !intact.iter().all(|seen| manager.record.borrow().position.seen.covers(seen)) {
            return Ok(false);
        }
    }
    manager.state().restored_tokens = None;
    manager.forget_restore();
    Ok(true)
}

/// Fails while the record may have deleted tokens that are not suspended.
pub async fn check_tokens(manager: &Manager) -> Result<(), Error> {
    let behind =
        || Code::Unavailable.with("this node was restored from a backup, and has not caught up yet; retry");
    settle_tokens(manager).await?.then_some(()).ok_or_else(behind)
}

/// Call it once the record knows which jobs and tokens are from the backup.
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
