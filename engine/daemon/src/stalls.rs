//! Reports a backing device that has stopped answering, in the log and as `blocked:lower` in the status. Without
//! `disk-timeout` the engine waits for it, and the administrator has to learn why I/O stands still.

use crate::core_api::{Time, VolumeNr};
use crate::disk::Job;
use crate::engine::{Engine, Token};
use palisade_wire::enums::DiskState;
use std::time::Duration;

/// Age at which a pending request counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

impl Engine {
    /// When the oldest pending request of a volume becomes a stall.
    fn stalls_at(&self, vnr: VolumeNr) -> Option<Time> {
        Some(self.core.as_ref()?.oldest_disk_request(vnr)? + STALL_THRESHOLD)
    }

    /// When the next stall would begin.
    pub(crate) fn stall_deadline(&self) -> Option<Time> {
        let healthy = self.backings.keys().filter(|vnr| !self.stalled.contains(vnr));
        healthy.filter_map(|vnr| self.stalls_at(*vnr)).min()
    }

    /// Whether a disk is stalled, or has requests although it has failed or was detached.
    pub(crate) fn has_hung_io(&self) -> bool {
        let is_usable = |vnr: &VolumeNr| {
            self.core.as_ref().is_some_and(|core| core.state().disk(*vnr) != DiskState::Failed)
        };
        let is_abandoned =
            |job: &Job| !self.backings.iter().any(|(vnr, backing)| job.is_on(backing) && is_usable(vnr));
        !self.stalled.is_empty()
            || self
                .ring
                .tokens()
                .any(|token| matches!(token, Token::Disk(job) | Token::Bypass(job) if is_abandoned(job)))
    }

    /// Reports the stalls that have begun or ended.
    pub(crate) fn check_stalls(&mut self, now: Time) {
        let is_stalled = |vnr: &VolumeNr| self.stalls_at(*vnr).is_some_and(|at| at <= now);
        let stalled = self.backings.keys().copied().filter(is_stalled).collect();
        if stalled == self.stalled {
            return;
        }
        let before = std::mem::replace(&mut self.stalled, stalled);
        let name = &self.name;
        for vnr in self.stalled.difference(&before) {
            tracing::warn!(
                "{name}/{vnr}: the backing device has not completed a request for {} s; to continue without it: \
                 drbdadm detach --force {name}/{vnr}",
                STALL_THRESHOLD.as_secs()
            );
        }
        for vnr in before.difference(&self.stalled) {
            tracing::info!("{name}/{vnr}: no longer waiting for the backing device");
        }
        self.status_changed = true;
    }
}
