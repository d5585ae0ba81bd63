//! Giving up on a disk that does not answer: after `disk-timeout`, or once it has failed or was detached by force
//! (`spec/state-machine.md` §13.1).

use crate::core::Core;
use crate::io::{IoError, IoId};
use crate::types::{Time, VolumeNr};
use palisade_wire::enums::DiskState;
use std::time::Duration;

/// Timeout for the requests of a disk that is Failed already. A disk that still answers drains well within it.
const FAILED_DISK_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a resync target with `disk-timeout` writes its bitmap.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(2);

impl Core {
    /// When the oldest pending request to the disk of a volume was submitted.
    #[must_use]
    pub fn oldest_disk_request(&self, v: VolumeNr) -> Option<Time> {
        self.devs.get(&v).filter(|d| d.disk_ios > 0)?;
        self.disk_requests(v).next().map(|(_, io)| io.since)
    }

    /// The `disk-timeout` of a volume; zero if it has none.
    #[must_use]
    pub fn disk_timeout(&self, v: VolumeNr) -> Duration {
        self.devs.get(&v).map_or(Duration::ZERO, |d| d.cfg.timeout)
    }

    /// When the oldest request times out.
    fn disk_times_out(&self, v: VolumeNr) -> Option<Time> {
        let configured = Some(self.devs.get(&v)?.cfg.timeout).filter(|timeout| !timeout.is_zero());
        let timeout = match self.st.disk(v) {
            DiskState::Diskless | DiskState::Attaching => return None,
            DiskState::Failed => configured.map_or(FAILED_DISK_TIMEOUT, |t| t.min(FAILED_DISK_TIMEOUT)),
            _ => configured?,
        };
        self.disk_requests(v).next().map(|(_, io)| io.since + timeout)
    }

    pub(crate) fn disk_deadline(&self) -> Option<Time> {
        self.devs.keys().filter_map(|v| self.disk_times_out(*v)).min()
    }

    /// A resync only reads the blocks that are equal already. Writing its progress shows whether the disk still takes
    /// writes, before the Primary has to wait for one. The resync's own timer makes this run.
    fn checkpoint_resyncs(&mut self) {
        if self.now < self.next_checkpoint {
            return;
        }
        self.next_checkpoint = self.now + CHECKPOINT_INTERVAL;
        let is_timed = |v: &VolumeNr| self.devs.get(v).is_some_and(|d| !d.cfg.timeout.is_zero());
        let targets: Vec<VolumeNr> = self.running_targets().map(|(_, v)| v).filter(is_timed).collect();
        for v in targets {
            self.write_bitmap(v);
        }
    }

    pub(crate) fn disk_timer(&mut self) {
        self.checkpoint_resyncs();
        if self.disk_deadline().is_none() {
            return;
        }
        for v in self.vnrs() {
            if self.disk_times_out(v).is_some_and(|end| end <= self.now) {
                if self.st.disk(v) == DiskState::Failed {
                    self.error(v, "Local backing device is not responding; aborting its pending requests");
                } else {
                    self.error(v, "Local backing device failed to meet the disk-timeout");
                    self.disk_fails(v, "disk-timeout");
                }
                self.give_up_requests(v);
            }
        }
    }

    /// All that the disk owes counts as failed. It may answer later: the host keeps the memory of each request until then,
    /// and attaches the disk to nobody before.
    fn give_up_requests(&mut self, v: VolumeNr) {
        let owed: Vec<u64> = self.disk_requests(v).map(|(id, _)| id).collect();
        for id in owed {
            self.io_done(IoId(id), Err(IoError));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{CoreConfig, ResourceConfig};
    use crate::core::tags::IoTag;
    use crate::io::{AdminId, Command, Input};
    use crate::types::NodeId;

    fn core() -> Core {
        let (node_id, resource) = (NodeId::new(0).unwrap(), ResourceConfig::default());
        Core::new(CoreConfig { name: "r".into(), node_id, resource, seed: [0; 32] })
    }

    #[test]
    fn a_failed_disk_is_released_while_the_state_file_hangs() {
        let (mut core, vnr) = (core(), VolumeNr(0));
        core.handle(Time(1), Input::Admin(AdminId(1), Command::NewVolume { vnr, minor: 0 }));
        core.io(vnr, IoTag::Vote);
        assert_eq!(core.oldest_disk_request(vnr), None);

        core.st.devs.get_mut(&vnr).unwrap().disk = DiskState::Failed;
        core.disk_gone(vnr);
        assert_eq!(core.st.disk(vnr), DiskState::Diskless);
    }
}
