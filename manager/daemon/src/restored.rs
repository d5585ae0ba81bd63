//! Notices a store that was restored from a backup. Its tokens may have been deleted since.
//!
//! A write sets a file's modification time and its change time together. A backup program restores the first, and cannot
//! restore the second.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use palisade_api::{Code, Error};
use palisade_os::file;
use palisade_record::epoch::Survey;
use palisade_record::record::Seen;
use palisade_record::token;
use tracing::warn;

use crate::agree;
use crate::group::survey;
use crate::manager::Manager;

/// Returns whether the store was restored. Call it before the store is opened, which changes both times.
///
/// The answer stays until the tokens are settled, also across restarts.
pub fn detect(store: &Path) -> bool {
    let is_touched = store
        .metadata()
        .is_ok_and(|found| (found.ctime(), found.ctime_nsec()) > (found.mtime(), found.mtime_nsec()));
    if is_touched {
        warn!("{} may be from a backup; checking its tokens", store.display());
        // If this fails, the store cannot be written either, and keeps its times.
        let _ = file::replace(&mark(store), "", file::PRIVATE);
    }
    is_touched || file::exists(&mark(store))
}

/// Decides about the tokens that came with a restored store. Returns false while it has to catch up with another member.
///
/// A member that was not restored knows which of them were deleted, unless it was down then. If none answers, they are suspended.
pub async fn settle_tokens(manager: &Manager) -> Result<bool, Error> {
    if !manager.state().doubts_tokens {
        return Ok(true);
    }
    let Survey { own, peers, .. } = survey::all(manager).await;
    if !own.doubts_tokens {
        return Ok(true);
    }
    // A node that has lost its store knows nothing.
    let intact =
        Vec::from_iter(peers.iter().filter(|peer| !peer.doubts_tokens && peer.seen != Seen::default()));
    if intact.is_empty() {
        // Not all tokens: another node may have come first, and created or resumed one since.
        let is_restored = |version| own.seen.has(version) || peers.iter().any(|peer| peer.seen.has(version));
        agree::commit_quickly(manager, |draft| token::suspend(draft, is_restored)).await?;
    } else {
        agree::refresh(manager).await;
        if !intact.iter().all(|peer| manager.record.borrow().position.seen.covers(&peer.seen)) {
            return Ok(false);
        }
    }
    manager.state().doubts_tokens = false;
    // If this fails, the tokens are checked again after the next start.
    let _ = forget(&manager.store_path());
    Ok(true)
}

/// Fails while the record may have deleted tokens that are not suspended.
pub async fn check_tokens(manager: &Manager) -> Result<(), Error> {
    let behind =
        || Code::Unavailable.with("this node was restored from a backup, and has not caught up yet; retry");
    settle_tokens(manager).await?.then_some(()).ok_or_else(behind)
}

/// Call it once the record knows which tokens are from the backup.
fn forget(store: &Path) -> io::Result<()> {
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
