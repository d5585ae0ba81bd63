//! A timeout that several steps share.

use std::time::{Duration, Instant};

/// Longest time that is accepted. Administrators write larger ones when they mean "for ever".
pub const DURATION_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// The point in time at which waiting ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(Instant);

impl Deadline {
    /// That long from now.
    #[must_use]
    pub fn after(budget: Duration) -> Self {
        Self(Instant::now() + budget.min(DURATION_MAX))
    }

    /// What is left, zero when it is over.
    #[must_use]
    pub fn left(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Whether the time is over.
    #[must_use]
    pub fn is_over(self) -> bool {
        self.left().is_zero()
    }

    /// What is left, at most `most`: the limit for one step of a phase.
    #[must_use]
    pub fn step(self, most: Duration) -> Duration {
        self.left().min(most)
    }

    /// Sleeps for `pause`, or until the time is over if that is earlier.
    pub fn sleep(self, pause: Duration) {
        std::thread::sleep(self.step(pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_never_passes_the_end() {
        let deadline = Deadline::after(Duration::from_millis(30));
        assert!(deadline.step(Duration::from_secs(9)) <= Duration::from_millis(30));
        deadline.sleep(Duration::from_secs(9));
        assert!(deadline.is_over());
        assert_eq!(deadline.step(Duration::from_secs(1)), Duration::ZERO);
    }

    #[test]
    fn absurd_budgets_are_cut() {
        assert!(Deadline::after(Duration::MAX).left() <= DURATION_MAX);
    }
}
