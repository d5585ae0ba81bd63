//! What has come from one writer (`spec/wire-protocol.md` §9.5, §9.8, §9.9): how far its stream is here, the epochs, and
//! the writes that may still be missing on other nodes.
//!
//! This part knows no disks, links and states. [`crate::core::Core`] tells it what arrives and what is written.

use super::received_epochs::{Order, ReceivedEpochs};
use crate::types::{SECTOR, VolumeNr};
use std::collections::VecDeque;

/// A received write that waits for the writer's peer-ack.
#[derive(Clone, Debug)]
pub(crate) struct Unacked {
    pub dagtag: u64,
    pub vnr: VolumeNr,
    pub sector: u64,
    pub len: u32,
    /// Written (or failed) here.
    pub done: bool,
    /// Holds activity-log references.
    pub al: bool,
    /// The writer's own disk did not get it.
    pub writer_lacks: bool,
    pub id: u64,
}

/// A P_OUT_OF_SYNC: the writer has changed these sectors, and does not send them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OutOfSyncRange {
    pub vnr: VolumeNr,
    pub sector: u64,
    pub len: u32,
    /// The last write that came before it.
    pub after: u64,
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct Received {
    /// Position in the writer's stream.
    pub dagtag: u64,
    pub epochs: ReceivedEpochs,
    unacked: VecDeque<Unacked>,
    notes: VecDeque<OutOfSyncRange>,
}

impl Received {
    /// The longest of its queues.
    pub fn queued(&self) -> usize {
        self.epochs.count().max(self.notes.len())
    }

    /// A write arrived. `id`: it is taken, and not refused. Tells whether it may begin.
    pub fn write(
        &mut self,
        vnr: VolumeNr,
        sector: u64,
        len: u32,
        block_id: u64,
        id: Option<u64>,
        order: Order,
    ) -> bool {
        self.dagtag += u64::from(len) / SECTOR;
        if let Some(id) = id {
            let dagtag = self.dagtag;
            self.unacked.push_back(Unacked {
                dagtag,
                vnr,
                sector,
                len,
                done: false,
                al: false,
                writer_lacks: false,
                id,
            });
        }
        self.epochs.write(block_id, id.map(|id| (id, vnr)), order)
    }

    /// Writes that other nodes may lack, in order.
    pub fn unacked(&self) -> impl Iterator<Item = &Unacked> {
        self.unacked.iter()
    }

    pub fn has_unacked(&self, id: u64) -> bool {
        self.unacked.binary_search_by_key(&id, |u| u.id).is_ok()
    }

    fn update(&mut self, id: u64, note: impl FnOnce(&mut Unacked)) {
        let place = self.unacked.binary_search_by_key(&id, |u| u.id).ok();
        place.and_then(|i| self.unacked.get_mut(i)).map(note);
    }

    pub fn holds_extents(&mut self, id: u64, al: bool) {
        self.update(id, |u| u.al = al);
    }

    pub fn writer_lacks(&mut self, id: u64) {
        self.update(id, |u| u.writer_lacks = true);
    }

    /// The disk is released, and its log with it.
    pub fn disk_released(&mut self, v: VolumeNr) {
        self.unacked.iter_mut().filter(|u| u.vnr == v).for_each(|u| u.al = false);
    }

    /// The disk has answered.
    pub fn written(&mut self, id: u64) {
        self.update(id, |u| u.done = true);
        self.epochs.write_ended(id);
    }

    /// No peer-ack will come for this write.
    pub fn forget(&mut self, id: u64) -> Option<Unacked> {
        self.unacked.remove(self.unacked.binary_search_by_key(&id, |u| u.id).ok()?)
    }

    /// How far everything is written.
    pub fn written_up_to(&self) -> Option<u64> {
        self.unacked.iter().take_while(|u| u.done).last().map(|u| u.dagtag)
    }

    /// The writer has told who has everything up to this position. `None`: there is no such write.
    pub fn acked(&mut self, dagtag: u64) -> Option<Vec<Unacked>> {
        let last = self.unacked.binary_search_by_key(&dagtag, |u| u.dagtag).ok()?;
        Some(self.unacked.drain(..=last).collect())
    }

    /// It counts when the writes before it are done.
    pub fn note(&mut self, note: OutOfSyncRange) {
        self.notes.push_back(note);
    }

    /// The next note, if it counts already.
    pub fn next_note(&mut self, are_written: impl FnOnce(&OutOfSyncRange) -> bool) -> Option<OutOfSyncRange> {
        self.notes.pop_front_if(|n| are_written(n))
    }

    /// The writer is gone. Its position stays.
    pub fn end(&mut self) -> (VecDeque<Unacked>, VecDeque<OutOfSyncRange>) {
        let ended = std::mem::take(self);
        self.dagtag = ended.dagtag;
        (ended.unacked, ended.notes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const V: VolumeNr = VolumeNr(0);

    /// Three writes of 4 KiB; the second one was refused.
    fn received() -> Received {
        let mut received = Received::default();
        assert!(received.write(V, 0, 4096, 70, Some(1), Order::ByReplica));
        received.write(V, 8, 4096, 71, None, Order::ByReplica);
        received.write(VolumeNr(1), 16, 4096, 72, Some(3), Order::ByReplica);
        received
    }

    fn ids<'a>(unacked: impl IntoIterator<Item = &'a Unacked>) -> Vec<u64> {
        unacked.into_iter().map(|u| u.id).collect()
    }

    #[test]
    fn writes_are_kept_until_the_writer_tells_who_has_them() {
        let mut received = received();
        assert_eq!(received.dagtag, 24);
        assert!(received.acked(16).is_none(), "that one was refused");
        assert_eq!(ids(&received.acked(8).unwrap()), [1]);
        assert!(received.has_unacked(3) && !received.has_unacked(1));
        assert_eq!(ids(&received.acked(24).unwrap()), [3]);
    }

    #[test]
    fn written_is_what_has_no_gap_before_it() {
        let mut received = received();
        received.written(3);
        assert_eq!(received.written_up_to(), None);
        received.written(1);
        assert_eq!(received.written_up_to(), Some(24));
    }

    #[test]
    fn a_released_disk_takes_its_extents_along() {
        let mut received = received();
        received.holds_extents(1, true);
        received.holds_extents(3, true);
        received.disk_released(V);
        assert_eq!(received.unacked().map(|u| u.al).collect::<Vec<_>>(), [false, true]);
    }

    #[test]
    fn notes_count_in_order() {
        let mut received = received();
        let notes = [3, 1].map(|after| OutOfSyncRange { vnr: V, sector: after * 8, len: 4096, after });
        notes.into_iter().for_each(|n| received.note(n));
        assert_eq!(received.queued(), 2);
        assert_eq!(received.next_note(|n| n.after < 3), None, "the first one waits");
        assert_eq!(received.next_note(|_| true), Some(notes[0]));
        let (unacked, left) = received.end();
        assert_eq!((ids(&unacked), left.into()), (vec![1, 3], vec![notes[1]]));
        assert_eq!((received.dagtag, received.unacked().count(), received.queued()), (24, 0, 0));
    }
}
