//! Keeps commands on this node out of each other's way. Both kinds of lock end with their session.
//!
//! The node's lock protects what volumes share: files, minor numbers, ports and pools. For long work, a command exchanges it
//! for a reservation of its own volumes.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use palisade_os::Deadline;
use palisade_os::lock::{Lock, LockError};
use serde::{Deserialize, Serialize};

/// How long to wait for another command. A session whose node is down times out sooner.
pub const TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize, Deserialize)]
struct Reservation {
    holder: String,
    volumes: BTreeSet<String>,
}

/// The locks of one session.
#[derive(Default)]
pub struct Held {
    holder: String,
    node: Option<Lock>,
    reservation: Option<Lock>,
}

impl Held {
    /// Takes the node's lock once none of `volumes` is reserved. `None` stands for all volumes.
    pub fn take(
        &mut self,
        holder: String,
        volumes: Option<&BTreeSet<String>>,
        timeout: Duration,
    ) -> Result<()> {
        let (owner, deadline) = (directory().join("owner"), Deadline::after(timeout));
        let is_needed = |volume: &String| volumes.is_none_or(|volumes| volumes.contains(volume));
        while self.node.is_none() {
            let lock =
                Lock::take(&directory().join("lock"), deadline.left()).map_err(|error| match error {
                    LockError::Held { .. } => {
                        let owner =
                            fs::read_to_string(&owner).unwrap_or_else(|_| "another command".to_owned());
                        anyhow!("locked by {owner}; retry when it finishes")
                    }
                    error => error.into(),
                })?;
            self.reservation = None;
            match reservations()
                .find_map(|other| Some((other.volumes.into_iter().find(is_needed)?, other.holder)))
            {
                None => self.node = Some(lock),
                Some((volume, other)) if deadline.is_over() => {
                    bail!("'{volume}' is locked by {other}; retry when it finishes")
                }
                Some(_) => {
                    drop(lock);
                    deadline.sleep(RETRY_INTERVAL);
                }
            }
        }
        // Only for the others' message.
        let _ = fs::write(owner, &holder);
        self.holder = holder;
        Ok(())
    }

    /// Exchanges the node's lock for a reservation.
    pub fn reserve(&mut self, volumes: BTreeSet<String>) -> Result<()> {
        let path = directory().join("reserved").join(palisade_os::random_hex()?);
        self.reservation = Some(Lock::take(&path, Duration::ZERO)?);
        fs::write(path, serde_json::to_vec(&Reservation { holder: self.holder.clone(), volumes })?)?;
        self.node = None;
        Ok(())
    }
}

/// Returns a test for whether a running command may be about a volume.
pub fn busy_volumes() -> impl Fn(&str) -> bool {
    let reserved: Option<BTreeSet<String>> = match Lock::take(&directory().join("lock"), Duration::ZERO) {
        Ok(_lock) => Some(reservations().flat_map(|one| one.volumes).collect()),
        Err(LockError::Held { .. }) => None,
        Err(_) => Some(BTreeSet::new()),
    };
    move |name| reserved.as_ref().is_none_or(|volumes| volumes.contains(name))
}

/// Also removes those whose session has ended. The caller holds the node's lock.
fn reservations() -> impl Iterator<Item = Reservation> {
    let read = |path: &Path| {
        if Lock::take(path, Duration::ZERO).is_ok() {
            let _ = fs::remove_file(path);
            return None;
        }
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    };
    fs::read_dir(directory().join("reserved"))
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(move |file| read(&file.path()))
}

fn directory() -> PathBuf {
    palisade_control::runtime_dir().join("volume")
}
