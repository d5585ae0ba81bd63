//! Removes the locks that Palisade has left in a repository, and never those of other users.
//!
//! `restic unlock` cannot select a lock. It removes all that are older than 30 minutes, and those of its own host name whose
//! process is gone, which it tests by sending SIGHUP. So each restic that locks runs under a host name of its own, and
//! `unlock` runs under that name in an empty PID namespace.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use palisade_os::clock::unix_seconds;
use palisade_os::file;
use palisade_os::lock::Lock;
use serde::Deserialize;

use super::repository::Repository;
use super::restic;

/// One file for each host name that may have a lock. It is locked while its restic may run.
const CLAIMS: &str = "/var/lib/palisade/backups/locks";

/// Between the name of the node and a random number.
pub const INFIX: &str = ".palisade-";

/// restic renews a lock every 5 minutes, and `unlock` removes it at this age.
pub const STALE_SECONDS: u64 = 30 * 60;
/// For the time between reading a lock and the `unlock`.
const MARGIN_SECONDS: u64 = 10 * 60;

/// A host name for one operation. Unless it is [released](Self::release), it may have left a lock.
pub struct Claim {
    pub host: String,
    _lock: Option<Lock>,
}

#[derive(Deserialize)]
struct ResticLock {
    time: String,
    hostname: String,
}

impl Claim {
    pub fn new() -> Result<Self> {
        remove_old_claims();
        let host = format!("{:.32}{INFIX}{:.16}", palisade_os::hostname(), palisade_os::random_hex()?);
        // Without the file, as on a full disk, a lock that is left has to become stale.
        let _ = file::create_dirs(Path::new(CLAIMS));
        let lock = Lock::take(&path(&host), Duration::ZERO).ok();
        let _ = file::sync_parent(&path(&host));
        Ok(Self { host, _lock: lock })
    }

    pub fn release(self) {
        let _ = fs::remove_file(path(&self.host));
    }
}

impl ResticLock {
    fn is_own(&self) -> bool {
        self.hostname.contains(INFIX) && !self.hostname.contains('/')
    }

    fn age_seconds(&self) -> u64 {
        let time = self.time.parse().map_or(0, jiff::Timestamp::as_second);
        unix_seconds().saturating_sub(time.try_into().unwrap_or(0))
    }
}

/// Fails if another user's lock seems stale: waiting does not help then, and only that user can know.
pub fn remove_abandoned(repository: &Repository) -> Result<()> {
    let mut locks: Vec<ResticLock> = Vec::new();
    for id in restic::list(repository, "locks")? {
        // It was renewed or removed meanwhile. The caller retries.
        let Ok(json) = restic::cat_lock(repository, &id) else { return Ok(()) };
        locks.push(serde_json::from_str(&json).context("cannot parse restic's output")?);
    }
    let (own, foreign): (Vec<_>, Vec<_>) = locks.into_iter().partition(ResticLock::is_own);
    if let Some(lock) = foreign.iter().find(|lock| lock.age_seconds() > STALE_SECONDS - MARGIN_SECONDS) {
        bail!(
            "{}: {} by a restic on {}, which has not renewed its lock for {} min; if it no longer runs, run 'restic unlock'",
            repository.location,
            restic::LOCKED,
            lock.hostname.escape_debug(),
            lock.age_seconds() / 60
        );
    }
    let mut abandoned =
        own.iter().filter(|lock| lock.age_seconds() > STALE_SECONDS || is_abandoned(&path(&lock.hostname)));
    abandoned.try_for_each(|lock| restic::unlock(repository, &lock.hostname))
}

fn is_abandoned(claim: &Path) -> bool {
    file::exists(claim) && Lock::take(claim, Duration::ZERO).is_ok()
}

fn remove_old_claims() {
    const AGE_MAX: Duration = Duration::from_secs(7 * 86_400);
    for claim in fs::read_dir(CLAIMS).into_iter().flatten().flatten() {
        let age =
            claim.metadata().and_then(|found| found.modified()).ok().and_then(|time| time.elapsed().ok());
        if age > Some(AGE_MAX) && is_abandoned(&claim.path()) {
            let _ = fs::remove_file(claim.path());
        }
    }
}

fn path(host: &str) -> PathBuf {
    Path::new(CLAIMS).join(host)
}
