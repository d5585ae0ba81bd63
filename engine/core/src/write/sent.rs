//! Writes on their way to one peer, by epoch (`spec/wire-protocol.md` §9.3 to §9.5).
//!
//! The peer confirms them in the order in which they were sent. Anything else breaks the protocol.

use crate::types::Time;
use palisade_wire::ConfirmStable;
use std::collections::VecDeque;

#[derive(Clone, Debug)]
struct Epoch {
    number: u32,
    /// Request and sectors.
    writes: Vec<(u64, u64)>,
    /// So many of them are on stable storage, as the peer said before the end of the epoch.
    confirmed: usize,
    barrier_sent: bool,
    /// When it began, and then when the barrier was sent.
    since: Time,
}

impl Epoch {
    fn open(&self) -> &[(u64, u64)] {
        self.writes.get(self.confirmed..).unwrap_or_default()
    }
}

fn requests(writes: &[(u64, u64)]) -> Vec<u64> {
    writes.iter().map(|(id, _)| *id).collect()
}

fn total(writes: &[(u64, u64)]) -> u64 {
    writes.iter().map(|(_, sectors)| sectors).sum()
}

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct SentEpochs {
    epochs: VecDeque<Epoch>,
    /// The sum over all unconfirmed writes.
    sectors: u64,
}

impl SentEpochs {
    pub fn sent(&mut self, epoch: u32, id: u64, sectors: u64, now: Time) {
        self.sectors += sectors;
        match self.epochs.back_mut().filter(|e| e.number == epoch && !e.barrier_sent) {
            Some(e) => e.writes.push((id, sectors)),
            None => self.epochs.push_back(Epoch {
                number: epoch,
                writes: vec![(id, sectors)],
                confirmed: 0,
                barrier_sent: false,
                since: now,
            }),
        }
    }

    /// Every epoch but this one ends. Gives those that a barrier has to tell of.
    pub fn end_all_but(&mut self, epoch: u32, now: Time) -> Vec<u32> {
        let ending = self.epochs.iter_mut().filter(|e| !e.barrier_sent && e.number != epoch);
        ending
            .map(|e| {
                (e.barrier_sent, e.since) = (true, now);
                e.number
            })
            .collect()
    }

    /// The peer has all of the oldest epoch on stable storage. `None`: it cannot say that.
    pub fn acked(&mut self, number: u32, count: u32) -> Option<Vec<u64>> {
        let is_it = |e: &mut Epoch| e.barrier_sent && e.number == number && e.open().len() == count as usize;
        let e = self.epochs.pop_front_if(is_it)?;
        self.sectors -= total(e.open());
        Some(requests(e.open()))
    }

    /// The same for the next writes of the oldest epoch.
    pub fn confirmed(&mut self, c: &ConfirmStable) -> Option<Vec<u64>> {
        let e = self.epochs.front_mut()?;
        let stable = e.open().get(..c.set_size as usize)?;
        let writes = requests(stable);
        let ends = (writes.first(), writes.last());
        if ends != (Some(&c.oldest_block_id), Some(&c.youngest_block_id)) {
            return None;
        }
        self.sectors -= total(stable);
        e.confirmed += writes.len();
        Some(writes)
    }

    /// Number of the youngest epoch that is not confirmed.
    pub fn youngest(&self) -> Option<u32> {
        self.epochs.back().map(|e| e.number)
    }

    /// Since when the peer owes an answer for the oldest one.
    pub fn since(&self) -> Option<Time> {
        self.epochs.front().map(|e| e.since)
    }

    /// Whether a barrier is on its way, which will confirm something.
    pub fn is_ending(&self) -> bool {
        self.epochs.iter().any(|e| e.barrier_sent)
    }

    pub fn sectors(&self) -> u64 {
        self.sectors
    }

    pub fn writes(&self) -> impl Iterator<Item = u64> {
        self.epochs.iter().flat_map(Epoch::open).map(|(id, _)| *id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent() -> SentEpochs {
        let mut epochs = SentEpochs::default();
        for (epoch, id) in [(1, 10), (1, 11), (1, 12), (2, 13)] {
            epochs.sent(epoch, id, 8, Time(epoch.into()));
        }
        epochs
    }

    fn stable(oldest_block_id: u64, youngest_block_id: u64, set_size: u32) -> ConfirmStable {
        ConfirmStable { oldest_block_id, youngest_block_id, set_size }
    }

    #[test]
    fn an_epoch_is_confirmed_in_parts_and_then_as_a_whole() {
        let mut epochs = sent();
        assert_eq!(epochs.confirmed(&stable(10, 11, 2)), Some(vec![10, 11]));
        assert_eq!((epochs.sectors(), epochs.writes().collect::<Vec<_>>()), (16, vec![12, 13]));
        assert_eq!(epochs.acked(1, 1), None, "it has not been told of the end");
        assert_eq!(epochs.end_all_but(2, Time(9)), [1]);
        assert_eq!((epochs.since(), epochs.is_ending()), (Some(Time(9)), true));
        assert_eq!(epochs.acked(1, 1), Some(vec![12]));
        assert_eq!((epochs.since(), epochs.youngest()), (Some(Time(2)), Some(2)));
    }

    #[test]
    fn what_was_not_sent_is_not_confirmed() {
        for wrong in [stable(10, 11, 3), stable(11, 12, 2), stable(10, 10, 0), stable(10, 13, 4)] {
            assert_eq!(sent().confirmed(&wrong), None, "{wrong:?}");
        }
        let mut epochs = sent();
        epochs.end_all_but(3, Time(9));
        for (number, count) in [(1, 2), (2, 1), (1, 4)] {
            assert_eq!(epochs.acked(number, count), None, "{number} {count}");
        }
        assert_eq!(SentEpochs::default().confirmed(&stable(1, 1, 1)), None);
    }
}
