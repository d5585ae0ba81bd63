//! Predicts the application's next flush.
//!
//! A database writes, waits, and flushes, which takes two round trips. If the barrier follows the last write at once, the
//! replica flushes while its acknowledgement travels, and the commit takes one. An epoch may end at any time, so a wrong
//! prediction costs only a flush of the replica's disk.

/// So many flushes in a row must have followed the same number of writes.
const STREAK: u8 = 3;

#[derive(Clone, Debug, Default)]
pub(crate) struct Rhythm {
    /// Since the last flush, and before it.
    writes: u32,
    period: u32,
    streak: u8,
}

impl Rhythm {
    /// Counts a write, and returns whether a flush is likely to follow it.
    pub fn write(&mut self) -> bool {
        self.writes = self.writes.saturating_add(1);
        self.streak >= STREAK && self.writes == self.period
    }

    pub fn flush(&mut self) {
        match std::mem::take(&mut self.writes) {
            0 => {}
            writes if writes == self.period => self.streak = self.streak.saturating_add(1),
            writes => (self.period, self.streak) = (writes, 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_rhythm_costs_one_barrier() {
        let mut rhythm = Rhythm::default();
        let predicted = [2, 2, 0, 2, 2, 9, 2].map(|writes| {
            rhythm.flush();
            (1..=writes).filter(|_| rhythm.write()).sum::<u32>()
        });
        assert_eq!(predicted, [0, 0, 0, 0, 2, 2, 0]);
    }
}
