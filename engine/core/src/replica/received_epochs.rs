//! Writes of one writer at the replica, by epoch (`spec/wire-protocol.md` §9.5).
//!
//! An epoch is written when those before it are on stable storage, unless the writer keeps the [`Order`] itself. What is not
//! known to be on stable storage is never acknowledged.

use crate::types::VolumeNr;
use palisade_wire::{BarrierAck, ConfirmStable};
use std::collections::{BTreeSet, VecDeque};

/// Who keeps a write, and a flush of it, ahead of the writes that the application issues when they have completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// They may complete before this disk has done them, so later epochs wait here.
    ByReplica,
    /// They complete only after this node's acknowledgement, so nothing that arrives earlier depends on them.
    ByWriter,
}

#[derive(Clone, Debug, Default)]
struct Epoch {
    /// It has a write with [`Order::ByReplica`].
    holds_back: bool,
    /// Set when the P_BARRIER came.
    barrier: Option<u32>,
    /// In order, also of writes that were refused.
    block_ids: Vec<u64>,
    /// So many of them were reported by P_CONFIRM_STABLE.
    confirmed: usize,
    /// The requests that have not ended. A queued one ends early if its disk is detached.
    unfinished: BTreeSet<u64>,
    /// Arrived, to be started when this epoch is the oldest.
    queued: Vec<u64>,
    volumes: BTreeSet<VolumeNr>,
    flush: Flush,
    flush_failed: bool,
}

/// The flush of the oldest epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Flush {
    #[default]
    No,
    /// Of a part, for a P_CONFIRM_STABLE of so many writes.
    Part(usize),
    Runs {
        /// Tells it from those of an earlier link.
        serial: u64,
        disks: usize,
        /// Of that part; 0 for all of the epoch.
        part: usize,
        /// So many later epochs were complete when it began, and need no flush of their own.
        shared: usize,
    },
    Done,
    /// The writer is to be told that it cannot be done.
    Refused,
}

/// What comes next for the oldest epoch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// The disks of these volumes have to be flushed ([`ReceivedEpochs::flushes`]).
    Flush(BTreeSet<VolumeNr>),
    /// It is on stable storage. The writes of the next one may begin.
    Acknowledge(BarrierAck, Vec<u64>),
    /// The same, except that it is not on stable storage.
    Refuse(BarrierAck, Vec<u64>),
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReceivedEpochs(VecDeque<Epoch>);

impl ReceivedEpochs {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// A write arrived. One that is not refused names its request and volume. Tells whether it may begin.
    pub fn write(&mut self, block_id: u64, accepted: Option<(u64, VolumeNr)>, order: Order) -> bool {
        let is_open = |e: &Epoch| e.barrier.is_none();
        let may_begin = self.0.iter().all(|e| is_open(e) || !e.holds_back && order == Order::ByWriter);
        if self.0.is_empty() {
            self.0.push_back(Epoch::default());
        }
        let Some(e) = self.0.back_mut() else { return false };
        e.block_ids.push(block_id);
        e.holds_back |= order == Order::ByReplica;
        if let Some((id, v)) = accepted {
            e.unfinished.insert(id);
            e.volumes.insert(v);
            if !may_begin {
                e.queued.push(id);
            }
        }
        may_begin
    }

    pub fn barrier(&mut self, barrier: u32) {
        if self.0.is_empty() {
            self.0.push_back(Epoch::default());
        }
        if let Some(e) = self.0.back_mut() {
            e.barrier = Some(barrier);
        }
        self.0.push_back(Epoch::default());
    }

    pub fn write_ended(&mut self, id: u64) {
        if let Some(e) = self.0.iter_mut().find(|e| e.unfinished.contains(&id)) {
            e.unfinished.remove(&id);
        }
    }

    /// Nothing, while the epoch is open or something of it is on its way.
    pub fn next(&mut self) -> Option<Next> {
        let e = self.0.front()?;
        let barrier = e.barrier.filter(|_| e.unfinished.is_empty())?;
        match e.flush {
            Flush::Part(_) | Flush::Runs { .. } => None,
            Flush::No => Some(Next::Flush(e.volumes.clone())),
            Flush::Done | Flush::Refused => {
                let set_size = u32::try_from(e.block_ids.len() - e.confirmed).unwrap_or(u32::MAX);
                let next = if e.flush == Flush::Refused { Next::Refuse } else { Next::Acknowledge };
                self.0.pop_front();
                let begin = self.0.front_mut().map_or_default(|e| std::mem::take(&mut e.queued));
                Some(next(BarrierAck { barrier, set_size }, begin))
            }
        }
    }

    /// So many disks are being flushed for the oldest epoch.
    pub fn flushes(&mut self, serial: u64, disks: usize) {
        let Some(oldest) = self.0.front() else { return };
        let is_covered = |e: &&Epoch| {
            e.barrier.is_some()
                && e.unfinished.is_empty()
                && disks == oldest.volumes.len()
                && e.volumes.is_subset(&oldest.volumes)
        };
        let shared = self.0.iter().skip(1).take_while(is_covered).count();
        let Some(e) = self.0.front_mut() else { return };
        let part = if let Flush::Part(part) = e.flush { part } else { 0 };
        e.flush = if disks == 0 { Flush::Done } else { Flush::Runs { serial, disks, part, shared } };
    }

    /// Whether the oldest epoch has ended, and was written only to volumes that `selects` accepts.
    pub fn ended_within(&self, selects: impl Fn(VolumeNr) -> bool) -> bool {
        self.0.front().is_some_and(|e| e.barrier.is_some() && e.volumes.iter().copied().all(selects))
    }

    /// The oldest epoch is complete, and cannot be flushed.
    pub fn refuse(&mut self) {
        if let Some(e) = self.0.front_mut() {
            e.flush = Flush::Refused;
        }
    }

    /// The writer needs to know what is stable before it ends the epoch. Only a finished beginning can be reported: gives
    /// the volumes to flush for it.
    pub fn flush_part(&mut self, unfinished: impl FnOnce() -> BTreeSet<u64>) -> Option<BTreeSet<VolumeNr>> {
        let alone = self.0.len() == 1;
        let e = self.0.front_mut().filter(|e| alone && e.flush == Flush::No && e.barrier.is_none())?;
        let unfinished = unfinished();
        let part = e.block_ids.iter().skip(e.confirmed).take_while(|id| !unfinished.contains(id)).count();
        if part == 0 || e.volumes.is_empty() {
            return None;
        }
        e.flush = Flush::Part(part);
        Some(e.volumes.clone())
    }

    /// A disk was flushed. After the last one: whether the epoch is whole, and what to report of it before its end.
    pub fn flushed(&mut self, serial: u64, ok: bool) -> Option<(bool, Option<ConfirmStable>)> {
        let e = self.0.front_mut()?;
        let Flush::Runs { serial: runs, disks, part, shared } = e.flush else { return None };
        if runs != serial {
            return None;
        }
        e.flush_failed |= !ok;
        if disks > 1 {
            e.flush = Flush::Runs { serial, disks: disks - 1, part, shared };
            return None;
        }
        let ok = !e.flush_failed;
        if part == 0 {
            self.0.iter_mut().take(if ok { 1 + shared } else { 1 }).for_each(|e| e.flush = Flush::Done);
            return Some((ok, None));
        }
        e.flush = Flush::No;
        let stable = e.block_ids.get(e.confirmed..e.confirmed + part).filter(|_| ok);
        let report = stable.and_then(|ids| {
            Some(ConfirmStable {
                oldest_block_id: *ids.first()?,
                youngest_block_id: *ids.last()?,
                set_size: u32::try_from(ids.len()).ok()?,
            })
        });
        e.confirmed += report.map_or(0, |r| r.set_size as usize);
        // The writer hears of a part that could not be flushed at the end of the epoch.
        Some((true, report))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Order::{ByReplica, ByWriter};

    const V: VolumeNr = VolumeNr(0);

    #[test]
    fn an_epoch_is_flushed_before_it_is_acknowledged_and_the_next_one_begins() {
        let mut epochs = ReceivedEpochs::default();
        assert!(epochs.write(70, Some((1, V)), ByReplica) && epochs.write(71, None, ByReplica));
        epochs.barrier(5);
        assert!(!epochs.write(72, Some((2, V)), ByReplica), "its epoch is not the oldest");
        assert_eq!(epochs.next(), None);
        epochs.write_ended(1);
        assert_eq!(epochs.next(), Some(Next::Flush([V].into())));
        epochs.flushes(9, 1);
        assert_eq!(epochs.next(), None);
        assert_eq!(epochs.flushed(8, true), None, "that was a flush of an earlier link");
        assert_eq!(epochs.flushed(9, true), Some((true, None)));
        let ack = BarrierAck { barrier: 5, set_size: 2 };
        assert_eq!(epochs.next(), Some(Next::Acknowledge(ack, vec![2])));
        assert_eq!(epochs.next(), None);
    }

    #[test]
    fn only_epochs_that_the_writer_orders_are_overtaken() {
        for (first, second) in [(ByWriter, ByWriter), (ByWriter, ByReplica), (ByReplica, ByWriter)] {
            let mut epochs = ReceivedEpochs::default();
            epochs.write(70, Some((1, V)), first);
            epochs.barrier(5);
            assert_eq!(epochs.write(71, Some((2, V)), second), first == second);
            epochs.barrier(6);
            assert_eq!(epochs.write(72, Some((3, V)), ByWriter), first == second);
        }
    }

    #[test]
    fn a_flush_also_covers_the_epochs_that_were_complete_when_it_began() {
        for (ok, second_volume, covered) in [(true, V, 2), (false, V, 1), (true, VolumeNr(1), 1)] {
            let mut epochs = ReceivedEpochs::default();
            for (id, v) in (1..).zip([V, second_volume, V]) {
                epochs.write(id, Some((id, v)), ByWriter);
                epochs.barrier(id as u32);
            }
            (1..=2).for_each(|id| epochs.write_ended(id));
            epochs.flushes(9, 1);
            epochs.write_ended(3);
            epochs.flushed(9, ok);
            let answers =
                std::iter::from_fn(|| epochs.next()).take_while(|next| !matches!(next, Next::Flush(_)));
            assert_eq!(answers.count(), covered);
        }
    }

    #[test]
    fn a_queued_write_that_fails_does_not_finish_the_oldest_epoch() {
        let mut epochs = ReceivedEpochs::default();
        epochs.write(70, Some((1, V)), ByReplica);
        epochs.barrier(5);
        epochs.write(71, Some((2, VolumeNr(1))), ByReplica);
        epochs.write_ended(2);
        assert_eq!(epochs.next(), None);
        epochs.write_ended(1);
        assert_eq!(epochs.next(), Some(Next::Flush([V].into())));
    }

    #[test]
    fn the_finished_beginning_of_an_open_epoch_is_reported_once() {
        let mut epochs = ReceivedEpochs::default();
        for (id, block_id) in (1..).zip([70, 71, 72]) {
            epochs.write(block_id, Some((id, V)), ByReplica);
        }
        assert_eq!(epochs.flush_part(|| [70].into()), None);
        assert_eq!(epochs.flush_part(|| [72].into()), Some([V].into()));
        epochs.flushes(9, 1);
        let report = ConfirmStable { oldest_block_id: 70, youngest_block_id: 71, set_size: 2 };
        assert_eq!(epochs.flushed(9, true), Some((true, Some(report))));
        for id in 1..=3 {
            epochs.write_ended(id);
        }
        epochs.barrier(5);
        epochs.next();
        epochs.flushes(10, 0);
        let Some(Next::Acknowledge(ack, _)) = epochs.next() else { panic!("it is on stable storage") };
        assert_eq!(ack.set_size, 1);
    }

    #[test]
    fn a_failed_flush_confirms_nothing() {
        let mut epochs = ReceivedEpochs::default();
        epochs.write(70, Some((1, V)), ByReplica);
        epochs.write(71, Some((2, VolumeNr(1))), ByReplica);
        epochs.flush_part(BTreeSet::new);
        epochs.flushes(9, 2);
        assert_eq!(epochs.flushed(9, false), None);
        assert_eq!(epochs.flushed(9, true), Some((true, None)));
        epochs.write_ended(1);
        epochs.write_ended(2);
        epochs.barrier(5);
        epochs.next();
        epochs.flushes(10, 2);
        epochs.flushed(10, true);
        assert_eq!(
            epochs.flushed(10, true),
            Some((false, None)),
            "the disk may have lost what it was to keep"
        );
    }
}
