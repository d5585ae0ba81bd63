//! Writes the right content over blocks of the local disk, and reads them back. Nothing is replicated, and the records stay.
//!
//! The range is held from the decision until the end, so a write that arrives meanwhile is applied afterwards.

use super::messages::Event;
use super::state::{Cause, Rewrite, ScrubIo};
use crate::core::Core;
use crate::core::tags::{IoTag, Todo};
use crate::intervals::Holder;
use crate::io::{IoError, Output};
use crate::ldev::activity_log::Grant;
use crate::types::{VolumeNr, sectors};
use bytes::Bytes;
use palisade_wire::enums::DiskState;
use palisade_wire::{Scrub, ScrubStep};

impl Core {
    /// Returns whether it has begun. It does not wait for other I/O, or for a full activity log.
    pub(super) fn rewrite(&mut self, v: VolumeNr, sector: u64, data: Bytes, cause: Cause) -> bool {
        let (id, len) = (self.id(), data.len() as u32);
        let range = sectors(sector, len);
        if !self.may_rewrite(v) || !self.inside(v, sector, len) || self.being_written(v, &range) {
            return false;
        }
        let Some(d) = self.devs.get_mut(&v) else { return false };
        if d.locks.overlapping(range.start, range.end).next().is_some() {
            return false;
        }
        let grant = d.take_extents(sector, len);
        let awaited = match grant {
            Some(Grant::Full) => return false,
            Some(Grant::After(transaction)) => Some(transaction),
            _ => None,
        };
        d.locks.insert(id, range.start, range.end, Holder::Repair);
        d.scrub.rewrites.insert(id, Rewrite { sector, data, cause, holds_extents: grant.is_some(), awaited });
        if awaited.is_some() {
            self.meta_next(v);
        } else {
            self.submit_rewrite(v, id);
        }
        true
    }

    fn may_rewrite(&self, v: VolumeNr) -> bool {
        self.st.disk(v) == DiskState::UpToDate && self.gate_open(v)
    }

    /// The journal is committed up to this transaction.
    pub(crate) fn rewrites_are_logged(&mut self, v: VolumeNr, committed: u64) {
        let Some(s) = self.scrubber(v) else { return };
        let is_logged = |r: &mut Rewrite| r.awaited.take_if(|awaited| *awaited <= committed).is_some();
        let ready: Vec<u64> =
            s.rewrites.iter_mut().filter_map(|(id, r)| is_logged(r).then_some(*id)).collect();
        for id in ready {
            self.submit_rewrite(v, id);
        }
    }

    fn submit_rewrite(&mut self, v: VolumeNr, id: u64) {
        let Some(r) = self.devs.get(&v).and_then(|d| d.scrub.rewrites.get(&id)) else { return };
        let (sector, data) = (r.sector, r.data.clone());
        if self.may_rewrite(v) && self.inside(v, sector, r.len()) {
            let id = self.io(v, IoTag::Scrub { id, io: ScrubIo::Write });
            self.emit(Output::DiskWrite { id, vnr: v, sector, data, fua: true });
        } else if let Some(r) = self.release_rewrite(v, id) {
            self.answer_rewrite(v, r.cause, false);
        }
    }

    pub(super) fn read_back(&mut self, v: VolumeNr, id: u64) {
        if let Some((sector, len)) =
            self.scrubber(v).and_then(|s| s.rewrites.get(&id)).map(|r| (r.sector, r.len()))
        {
            self.read_disk(v, IoTag::Scrub { id, io: ScrubIo::ReadBack }, sector, len);
        }
    }

    /// A disk that does not return what it was just given has failed.
    pub(super) fn rewrite_ended(&mut self, v: VolumeNr, id: u64, read: Result<Bytes, IoError>) {
        let Some(r) = self.release_rewrite(v, id) else { return };
        let (len, sector, is_stored) = (r.len(), r.sector, read.is_ok_and(|data| data == r.data));
        if is_stored {
            self.warn(
                v,
                format!("Repaired {len} bytes at sector {sector} from a peer; check the backing device"),
            );
        } else {
            self.error(v, format!("Cannot repair {len} bytes at sector {sector} of the backing device"));
            self.unreadable(v, sectors(sector, len));
        }
        self.answer_rewrite(v, r.cause, is_stored);
    }

    fn release_rewrite(&mut self, v: VolumeNr, id: u64) -> Option<Rewrite> {
        let d = self.devs.get_mut(&v)?;
        let r = d.scrub.rewrites.remove(&id)?;
        d.locks.remove(id, r.sector);
        if r.holds_extents {
            d.put_extents(r.sector, r.len());
        }
        self.todo(Todo::Kick(v));
        self.todo(Todo::KickPeers(v));
        Some(r)
    }

    fn answer_rewrite(&mut self, v: VolumeNr, cause: Cause, is_stored: bool) {
        match cause {
            Cause::Scrub(n, packet) => {
                let step = if is_stored { ScrubStep::Repaired } else { ScrubStep::NotReady };
                self.scrub_send(n, v, Scrub { step, ..packet }, Bytes::new());
            }
            Cause::ReadError if is_stored => self.emit(Output::Scrub { vnr: v, event: Event::Rewritten }),
            Cause::ReadError => {}
        }
    }

    /// The disk is released, and its log and locks with it. The next disk starts without errors.
    pub(crate) fn scrub_loses_disk(&mut self, v: VolumeNr) {
        let Some(s) = self.scrubber(v) else { return };
        s.read_errors.clear();
        for r in std::mem::take(&mut s.rewrites).into_values() {
            self.answer_rewrite(v, r.cause, false);
        }
    }

    /// The rewrites that the activity log does not name.
    pub(crate) fn unlogged_rewrites(&self, v: VolumeNr) -> impl Iterator<Item = u64> {
        let rewrites = self.devs.get(&v).into_iter().flat_map(|d| &d.scrub.rewrites);
        rewrites.filter(|(_, r)| !r.holds_extents).map(|(id, _)| *id)
    }

    pub(crate) fn is_rewriting(&self, id: u64) -> bool {
        self.devs.values().any(|d| d.scrub.rewrites.contains_key(&id))
    }
}
