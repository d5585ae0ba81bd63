//! Reads that bypass the core: a front end reads the local disk itself while it has a [`ReadGrant`].
//!
//! The data counts only if no [`Output::RevokeReads`] came between the start of the read and its end. Otherwise, and after an
//! error, the front end passes the request to the core. So the core never waits for a reader before it changes something.

use crate::config::ReadBalancing;
use crate::core::Core;
use crate::device::Basis;
use crate::io::Output;
use crate::types::{SECTOR, Time, VolumeNr};
use palisade_wire::enums::DiskState;
use std::time::Duration;

/// Grants are short, so that the core still sees a read now and then: it renews leases, and notices a disk that hangs.
const DURATION_MAX: Duration = Duration::from_millis(80);

/// The right to read a volume from the local disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadGrant {
    /// Bytes of the volume.
    pub size: u64,
    /// Reads may start before this time, and end later.
    pub until: Time,
}

impl Core {
    /// Grants or extends the right to read the local disk, if the core would serve every read from there.
    pub fn grant_reads(&mut self, v: VolumeNr) -> Option<ReadGrant> {
        let basis = self.basis_of_reads(v)?;
        let longest = self.now + DURATION_MAX;
        let until = if basis.holders.is_some() { self.leases_fresh_until(v, longest)? } else { longest };
        self.devs.get_mut(&v)?.read_grant = Some(basis);
        Some(ReadGrant { size: basis.size * SECTOR, until })
    }

    /// Counts reads that have bypassed the core.
    pub fn count_reads(&mut self, v: VolumeNr, sectors: u64) {
        if let Some(d) = self.devs.get_mut(&v) {
            d.read_sectors += sectors;
            d.application_sectors += sectors;
            d.last_read = Some(self.now);
        }
    }

    fn basis_of_reads(&self, v: VolumeNr) -> Option<Basis> {
        let d = self.devs.get(&v)?;
        // `disk-timeout` needs the age of every request.
        let is_local = d.cfg.read_balancing == ReadBalancing::PreferLocal && d.cfg.timeout.is_zero();
        let serves = self.is_primary() && !self.st.suspended() && !self.io_must_fail() && self.st.quorum(v);
        let is_current = self.st.disk(v) == DiskState::UpToDate && self.may_read_from(self.me, v);
        let holders = if self.roster_decides(v) { Some(self.serving_holders(v)?) } else { None };
        (is_local && serves && is_current && (holders.is_some() || self.roster_admits(v)))
            .then_some(Basis { size: d.size, holders })
    }

    /// Revokes all grants, ahead of the outputs that are queued.
    pub(crate) fn revoke_reads(&mut self) {
        for (v, d) in &mut self.devs {
            if d.read_grant.take().is_some() {
                self.out.push_front(Output::RevokeReads(*v));
            }
        }
    }

    /// Called after every input: a roster or a size can change while the states do not.
    pub(crate) fn review_read_grants(&mut self) {
        if self.devs.iter().any(|(v, d)| d.read_grant.is_some() && d.read_grant != self.basis_of_reads(*v)) {
            self.revoke_reads();
        }
    }
}
