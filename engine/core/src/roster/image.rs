//! A learner's last whole image. The caller keeps it while a resync overwrites the disk, and a forced promotion returns to it.

use super::agreement::Rollback;
use crate::connection::OwnBitmap;
use crate::core::Core;
use crate::core::tags::AfterHandler;
use crate::io::{HandlerId, ImageTask, Output};
use crate::types::{NodeId, VolumeNr};
use palisade_wire::enums::DiskState;

impl Core {
    /// Identifies the disk and the roster that an image belongs to. `None` if the caller is to delete the image, because the
    /// disk is whole on stable storage, or has no roster.
    #[must_use]
    pub fn image_id(&self, v: VolumeNr) -> Option<u64> {
        let l = self.attached(v)?;
        let is_needed = self.st.disk(v) <= DiskState::Inconsistent
            || self.st.is_sync_target(v)
            || !l.superblock_is_stored();
        is_needed.then_some(l.sb.vote?.voter.roster()?.lineage ^ l.sb.device_uuid)
    }

    fn run_image_task(&mut self, vnr: VolumeNr, task: ImageTask, then: AfterHandler) {
        let id = self.id();
        self.handlers.insert(id, then);
        self.calls.push(Output::Image { id: HandlerId(id), vnr, task });
    }

    /// Has the image kept before a resync from `n`, unless there is none or it was invalidated. Returns whether `then` follows.
    pub(crate) fn keep_image(&mut self, n: NodeId, v: VolumeNr, then: AfterHandler) -> bool {
        let is_due = self.is_learner(self.me, v)
            && self.st.disk(v) > DiskState::Inconsistent
            && self.pds.get_mut(&(n, v)).is_some_and(|p| {
                p.link.bitmap.own != OwnBitmap::Whole
                    && !std::mem::replace(&mut p.link.bitmap.image_kept, true)
            });
        if is_due {
            self.run_image_task(v, ImageTask::Keep, then);
        }
        is_due
    }

    pub(crate) fn is_rolling_back(&self) -> bool {
        self.devs.values().any(|d| d.agreement.rollback != Rollback::Idle)
    }

    /// Takes the next step back to the image. `None` until it has ended, and then whether it has succeeded.
    pub(super) fn roll_back(&mut self, v: VolumeNr) -> Option<bool> {
        let (d, is_idle) = (self.devs.get(&v)?, self.peer_writes.of(v).next().is_none());
        let next = match d.agreement.rollback {
            Rollback::Ended { ok } => return Some(ok),
            Rollback::Running => return None,
            _ if self.st.disk(v) != DiskState::Inconsistent => {
                return Some(self.st.disk(v) > DiskState::Inconsistent);
            }
            Rollback::Idle => {
                self.update_disk(v, |l| l.unverified = true);
                self.set_all_bits(v, None);
                Rollback::Marking
            }
            Rollback::Marking if is_idle && d.disk_ios == 0 && d.ldev.as_ref()?.superblock_is_stored() => {
                self.run_image_task(v, ImageTask::Restore, AfterHandler::ImageRestored(v));
                Rollback::Running
            }
            Rollback::Marking => return None,
        };
        self.update_agreement(v, |a| a.rollback = next);
        None
    }

    pub(crate) fn image_restored(&mut self, v: VolumeNr, ok: bool) {
        self.update_agreement(v, |a| a.rollback = Rollback::Ended { ok });
    }
}
