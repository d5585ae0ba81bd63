//! The epoch that the next write belongs to (`spec/wire-protocol.md` §9.3).
//!
//! A barrier costs the replica a flush, for which later writes may have to wait. It is needed for three things:
//! to keep the order of writes the replica may not have yet, to make a flush of the application good everywhere,
//! and to let go of writes (their extents, their peer-acks). So an epoch ends before the next write when a write of
//! it was completed that some replica may not have (protocols A and B); at a flush; when it is full, idle or old;
//! and when it holds much of the activity log. A write that was completed by every replica's own answer
//! (protocol C) is on all their disks before anything that depends on it is sent: no barrier could order them better.

use crate::types::Time;
use std::time::Duration;

/// An epoch without writes for so long is over: the writer has nothing that would wait for the barrier.
const IDLE: Duration = Duration::from_millis(20);

/// See the head of this file.
#[derive(Clone, Debug, Default)]
pub(crate) struct OpenEpoch {
    number: u32,
    writes: u32,
    /// Writes not yet completed.
    open_writes: u32,
    /// A write was completed before every replica had it: nothing that follows may overtake it.
    must_end: bool,
    /// When the first write was sent, and when one was last sent or completed.
    since: Time,
    touched: Time,
}

impl OpenEpoch {
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Counts a write in; the number of its epoch.
    pub fn write(&mut self, now: Time) -> u32 {
        if self.writes == 0 {
            self.since = now;
        }
        self.touched = now;
        self.writes += 1;
        self.open_writes += 1;
        self.number
    }

    /// A write was completed to the front end. `everywhere`: every replica it was sent to has answered for its disk.
    pub fn completed(&mut self, number: u32, everywhere: bool, now: Time) {
        if number == self.number {
            self.open_writes = self.open_writes.saturating_sub(1);
            self.must_end |= !everywhere;
            self.touched = now;
        }
    }

    /// The next write must not belong to it. `most`: so many writes fill it.
    pub fn is_over(&self, most: u32) -> bool {
        self.must_end || self.writes >= most
    }

    /// The next write belongs to another one. False if there is nothing to end.
    pub fn end(&mut self) -> bool {
        let ends = self.writes > 0;
        if ends {
            *self = Self { number: self.number.wrapping_add(1), ..Self::default() };
        }
        self.must_end = false;
        ends
    }

    /// When it ends if no write ends it before. It lasts no longer than `most`.
    pub fn deadline(&self, most: Duration) -> Option<Time> {
        let old = self.since + most;
        let deadline = match self.open_writes {
            1.. => old,
            0 if self.must_end => self.touched,
            0 => old.min(self.touched + IDLE),
        };
        (self.writes > 0).then_some(deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: Duration = Duration::from_secs(1);

    #[test]
    fn what_a_replica_may_lack_is_not_overtaken() {
        let mut epoch = OpenEpoch::default();
        assert_eq!((epoch.write(Time(0)), epoch.write(Time(0))), (0, 0));
        epoch.completed(0, true, Time(1));
        assert!(!epoch.is_over(10), "every replica has it");
        epoch.completed(0, false, Time(2));
        assert!(epoch.is_over(10));
        assert_eq!(epoch.deadline(MOST), Some(Time(2)));
        assert!(epoch.end() && !epoch.is_over(10));
        assert_eq!(epoch.write(Time(3)), 1);
        epoch.completed(0, false, Time(4));
        assert!(!epoch.is_over(10), "that was a write of the epoch before");
    }

    #[test]
    fn an_epoch_ends_when_it_is_full_idle_or_old() {
        let mut epoch = OpenEpoch::default();
        assert_eq!(epoch.deadline(MOST), None);
        epoch.write(Time(0));
        assert_eq!((epoch.is_over(2), epoch.deadline(MOST)), (false, Some(Time(0) + MOST)));
        epoch.completed(0, true, Time(0));
        assert_eq!(epoch.deadline(MOST), Some(Time(0) + IDLE));
        epoch.write(Time(1));
        assert!(epoch.is_over(2));
        assert!(epoch.end() && !epoch.end(), "an empty one does not end");
    }
}
