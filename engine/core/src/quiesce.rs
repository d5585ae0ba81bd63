//! The last steps of a Primary whose engine is about to be replaced.
//!
//! The next engine starts as after a crash, and its disk is Inconsistent until the extents of its activity log are resynced. So this
//! one starts no more requests, waits until every write is stable on all replicas, and empties the log. Each step is safe by itself:
//! the engine may end after any of them.

use crate::core::Core;
use crate::io::AdminId;
use crate::ldev::Ldev;
use crate::tables::refusal::Refusal;
use crate::types::VolumeNr;

/// How far [`Command::Quiesce`](crate::io::Command::Quiesce) is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quiescing {
    /// Some writes are not settled yet.
    Writes(AdminId),
    /// The empty logs and the bitmaps are being stored.
    Logs(AdminId),
    /// The new serials are being stored and reported.
    Serials(AdminId),
    Done,
}

impl Core {
    pub(crate) fn quiesce(&mut self, id: AdminId) {
        match self.quiescing {
            None => self.quiescing = Some(Quiescing::Writes(id)),
            Some(_) => self.answer(Some(id), Err(Refusal::ConcurrentChange.into())),
        }
    }

    /// See [`palisade_wire::ReportFlags::QUIESCED`].
    pub(crate) fn is_quiesced(&self, v: VolumeNr) -> bool {
        matches!(self.quiescing, Some(Quiescing::Serials(_) | Quiescing::Done))
            && self.is_primary()
            && self.serial_is_stored(v)
    }

    /// Takes the next step if it is due, and returns whether it has.
    pub(crate) fn continue_quiescing(&mut self) -> bool {
        let writes_metadata = |v: &VolumeNr| self.attached(*v).is_some_and(Ldev::is_writing);
        let next = match self.quiescing {
            Some(Quiescing::Writes(_)) if self.epoch_deadline().is_some() => {
                self.close_epoch();
                return true;
            }
            Some(Quiescing::Writes(id)) if self.writes.iter().next().is_none() => {
                self.flush_peer_acks();
                for v in self.vnrs() {
                    self.update_disk(v, |l| l.al.evict_idle());
                    // The next engine compares what the seal of the bitmap does not cover.
                    self.write_bitmap(v);
                    self.meta_next(v);
                }
                Quiescing::Logs(id)
            }
            Some(Quiescing::Logs(id)) if !self.devs.keys().any(writes_metadata) => {
                self.vnrs().into_iter().for_each(|v| self.advance_serial(v));
                Quiescing::Serials(id)
            }
            Some(Quiescing::Serials(id)) if self.devs.keys().all(|v| self.serial_is_witnessed(*v)) => {
                self.answer(Some(id), Ok(()));
                Quiescing::Done
            }
            _ => return false,
        };
        self.quiescing = Some(next);
        true
    }
}
