//! Reads that go from a front end straight to the local disk, for as long as the engine grants it.
//!
//! A read takes a [`Ticket`] when it starts, and shows it when it ends. If the grant was revoked in between, or the disk
//! failed or was slow, the request goes to the engine as any other. So a revocation never waits for a reader.

mod reader;

pub(crate) use reader::Reader;

use palisade_os::clock::uptime;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The right to read a disk.
#[derive(Debug, Clone)]
pub struct Grant {
    /// The volume starts at its first byte.
    pub disk: Arc<File>,
    /// Bytes of the volume.
    pub size: u64,
    /// Logical block size of the disk, bytes.
    pub block: u64,
    /// Bytes of the largest read.
    pub len_max: u64,
    /// Reads may start before this [`uptime`].
    pub until: Duration,
}

/// The permission for one read.
#[derive(Debug)]
pub struct Ticket {
    disk: Arc<File>,
    revocations: u64,
    len: u32,
}

/// The grant of one front end, shared with its thread.
#[derive(Debug, Default)]
pub struct Bypass(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    grant: Option<Grant>,
    revocations: u64,
    bytes_read: u64,
}

impl Bypass {
    /// Reads in flight on a front end's thread, at most.
    pub const READS_MAX: u32 = 128;
    /// A read that takes longer is passed to the engine, which reports a disk that hangs and can do without it.
    pub const TIMEOUT: Duration = Duration::from_secs(1);

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets or extends the grant.
    pub fn grant(&self, grant: Grant) {
        self.state().grant = Some(grant);
    }

    /// Ends the grant, also for the reads in flight.
    pub fn revoke(&self) {
        let mut state = self.state();
        state.grant = None;
        state.revocations += 1;
    }

    /// Returns a ticket if the grant covers this read.
    pub fn start(&self, offset: u64, len: u32) -> Option<Ticket> {
        let state = self.state();
        let (grant, bytes) = (state.grant.as_ref()?, u64::from(len));
        let is_covered = (1..=grant.len_max).contains(&bytes)
            && offset.checked_add(bytes).is_some_and(|end| end <= grant.size)
            && offset.is_multiple_of(grant.block)
            && bytes.is_multiple_of(grant.block)
            && uptime() < grant.until;
        is_covered.then(|| Ticket { disk: Arc::clone(&grant.disk), revocations: state.revocations, len })
    }

    /// Call it after the disk has delivered the data. Returns whether the data counts.
    pub fn finish(&self, ticket: &Ticket) -> bool {
        let mut state = self.state();
        let counts = state.revocations == ticket.revocations;
        if counts {
            state.bytes_read += u64::from(ticket.len);
        }
        counts
    }

    /// Returns the bytes read since the last call.
    pub fn take_bytes_read(&self) -> u64 {
        std::mem::take(&mut self.state().bytes_read)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    pub(super) fn grant(disk: File) -> Grant {
        let until = uptime() + Duration::from_secs(3600);
        Grant { disk: Arc::new(disk), size: 1 << 20, block: 4096, len_max: 65536, until }
    }

    #[test]
    fn a_grant_covers_whole_blocks_of_the_volume_until_it_expires() {
        let (bypass, grant) = (Bypass::default(), grant(tempfile::tempfile().unwrap()));
        assert!(bypass.start(0, 4096).is_none());
        bypass.grant(grant.clone());
        assert!(bypass.start(0, 65536).is_some() && bypass.start((1 << 20) - 4096, 4096).is_some());
        for (offset, len) in [(0, 0), (512, 4096), (0, 512), (0, 69632), (1 << 20, 4096), (!4095, 4096)] {
            assert!(bypass.start(offset, len).is_none(), "{offset} {len}");
        }
        let ticket = bypass.start(0, 4096).unwrap();
        bypass.grant(Grant { until: uptime(), ..grant });
        assert!(bypass.start(0, 4096).is_none());
        assert!(bypass.finish(&ticket), "it started in time");
        assert_eq!((bypass.take_bytes_read(), bypass.take_bytes_read()), (4096, 0));
    }

    #[test]
    fn a_new_grant_does_not_revive_a_read_of_a_revoked_one() {
        let (bypass, grant) = (Bypass::default(), grant(tempfile::tempfile().unwrap()));
        bypass.grant(grant.clone());
        let ticket = bypass.start(0, 4096).unwrap();
        bypass.revoke();
        assert!(bypass.start(0, 4096).is_none());
        bypass.grant(grant);
        assert!(!bypass.finish(&ticket));
        assert_eq!(bypass.take_bytes_read(), 0);
    }
}
