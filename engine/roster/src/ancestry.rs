//! What a roster descends from.
//!
//! The agreement assumes that no voter forgets. Voters that were restored from a snapshot have, and can elect a roster that has
//! a higher version than the true one, and older data. So a version alone must never depose or overwrite a holder.
//!
//! An owner numbers a *step* for each proposal, and one for every few seconds of writes. Voters store the steps with the roster,
//! and an election continues from those of the roster that it finds. A step is *confirmed* once no election can miss it. **A
//! roster that lacks a step which an older one has confirmed is on another branch.**

use crate::nodes::{NodeId, NodeMask};
use crate::roster::{Roster, Term, Version};

/// How many terms an ancestry lists. With these, a ledger and the name of its resource still fit into one sector.
pub(crate) const SPANS: usize = 14;

/// A point in the history of a volume. The default precedes all others.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Step {
    /// Identifies the term that took the step.
    pub(crate) term: u32,
    pub(crate) number: u32,
}

/// In place of the last written step of a branch that has given up its data.
const DISCARDED: Step = Step { term: u32::MAX, number: 0 };

/// The steps of one term. An unused span is all zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Span {
    pub term: u32,
    pub first: u32,
    pub last: u32,
    /// The nodes that were holders at any of these steps.
    pub holders: NodeMask,
}

/// The steps that have led to a roster.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Ancestry {
    /// Never 0. Steps of different origins cannot be compared: an engine that keeps none has led in between, or a disk that was
    /// no holder was forced.
    pub(crate) origin: u32,
    /// New with each forced promotion. The low byte counts these promotions, and the others are random.
    pub(crate) epoch: u32,
    /// Newest first. Old terms are dropped, except for the last one in which each node was a holder.
    pub(crate) spans: [Span; SPANS],
    pub(crate) confirmed: Step,
    /// The holders at the confirmed step.
    pub(crate) confirmed_holders: NodeMask,
    /// The last step that a Primary took.
    pub(crate) written: Step,
}

/// A recorded roster, and what it descends from.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Branch {
    /// The node that has it.
    pub node: NodeId,
    /// The version of the roster.
    pub version: Version,
    /// What was stored with it.
    pub ancestry: Ancestry,
}

/// Which of two branches continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fork {
    /// The other branch has every write of this one.
    Yields,
    /// This branch has every write of the other.
    Prevails,
    /// Each may have writes of its own.
    Diverged,
}

impl Ancestry {
    /// An ancestry without steps. `origin` is random.
    #[must_use]
    pub fn new(origin: u64) -> Self {
        Self {
            origin: (origin as u32).max(1),
            epoch: 0,
            spans: [Span::default(); SPANS],
            confirmed: Step::default(),
            confirmed_holders: NodeMask::EMPTY,
            written: Step::default(),
        }
    }

    /// The ancestry of a [forced](Roster::forced) roster. `has_all`: its holders have the writes of these steps. A node records
    /// steps whose writes it may lack, so they say nothing about any other disk.
    #[must_use]
    pub fn of_next_epoch(&self, random: u64, roster: &Roster, has_all: bool) -> Self {
        let epoch = ((random >> 40) as u32).max(1) << 8 | u32::from((self.epoch as u8).wrapping_add(1));
        let mut ancestry = Self { epoch, ..if has_all { *self } else { Self::new(random) } };
        ancestry.advance(roster.version.term, roster.holders);
        if !has_all {
            ancestry.mark_written();
        }
        ancestry.confirm(roster.holders);
        ancestry
    }

    /// Whether a forced promotion has led to this ancestry.
    #[must_use]
    pub fn was_forced(&self) -> bool {
        self.epoch != 0
    }

    /// Whether more forced promotions have led to this ancestry than to `other`.
    #[must_use]
    pub fn has_later_epoch(&self, other: &Self) -> bool {
        (1..128).contains(&(self.epoch as u8).wrapping_sub(other.epoch as u8))
    }

    /// An ancestry of the same epoch without steps.
    #[must_use]
    pub fn restarted(&self, origin: u64) -> Self {
        Self { epoch: self.epoch, ..Self::new(origin) }
    }

    /// Whether [`Branch::fork`] can tell how the two are related.
    #[must_use]
    pub fn is_comparable(&self, other: &Self) -> bool {
        self.origin == other.origin || self.epoch != other.epoch
    }

    /// The last step.
    #[must_use]
    pub fn latest(&self) -> Step {
        Step { term: self.spans[0].term, number: self.spans[0].last }
    }

    /// How many steps were taken.
    #[must_use]
    pub fn steps(&self) -> u32 {
        self.latest().number
    }

    /// Takes a step in `term`.
    pub fn advance(&mut self, term: Term, holders: NodeMask) {
        let id =
            ((term.promotion ^ term.round.rotate_left(20)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        let number = self.steps().saturating_add(1);
        if self.steps() == 0 || self.spans[0].term != id {
            self.make_room(holders);
            self.spans[0] = Span { term: id, first: number, ..Span::default() };
        }
        self.spans[0].last = number;
        self.spans[0].holders = self.spans[0].holders.or(holders);
    }

    /// Frees the first span for a term with these holders.
    fn make_room(&mut self, holders: NodeMask) {
        let is_needless = |i: &usize| {
            let later = self.spans[..*i].iter().fold(holders, |all, span| all.or(span.holders));
            later.contains(self.spans[*i].holders)
        };
        let dropped = (0..SPANS).rfind(is_needless).unwrap_or_else(|| {
            self.spans[SPANS - 2].holders = self.spans[SPANS - 2].holders.or(self.spans[SPANS - 1].holders);
            SPANS - 1
        });
        self.spans[..=dropped].rotate_right(1);
    }

    /// Notes that a Primary has taken the last step.
    pub fn mark_written(&mut self) {
        self.written = self.latest();
    }

    /// Gives up the writes of this branch, so that it yields to any other.
    pub fn discard_writes(&mut self) {
        self.written = DISCARDED;
    }

    /// False if no Primary has taken a step, or if the writes were given up.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        self.written.number != 0
    }

    /// Identifies the data: it changes with each step of a Primary, and with no other.
    #[must_use]
    pub fn last_write(&self) -> u64 {
        let step = u64::from(self.written.term) << 32 | u64::from(self.written.number);
        step ^ (u64::from(self.origin) << 32 | u64::from(self.epoch)).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Confirms the last step. Either its proposal is decided, or all `holders` have stored it.
    pub fn confirm(&mut self, holders: NodeMask) {
        (self.confirmed, self.confirmed_holders) = (self.latest(), holders);
    }

    /// Whether the last step is confirmed.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.confirmed == self.latest()
    }

    /// Whether a step of `other` is among these; `None` if its term is no longer listed.
    fn has(&self, step: Step, other: &Self) -> Option<bool> {
        if step.number == 0 {
            return Some(true);
        }
        let covers = |span: &Span| (span.first..=span.last).contains(&step.number);
        if let Some(span) = self.spans.iter().find(|span| covers(span) || span.term == step.term) {
            return Some(covers(span) && span.term == step.term);
        }
        if step.number > self.steps() {
            return Some(false);
        }
        let is_shared =
            |span: &Span| other.spans.iter().any(|s| (s.term, s.first) == (span.term, span.first));
        (step == self.written || self.after(step).any(is_shared)).then_some(true)
    }

    fn after(&self, step: Step) -> impl Iterator<Item = &Span> {
        self.spans.iter().filter(move |span| span.first > step.number)
    }

    /// Whether this branch is known to have every write of `other`. Another origin may lack even what preceded the first step.
    #[must_use]
    pub fn has_writes_of(&self, other: &Self) -> bool {
        other.written == DISCARDED
            || self.origin == other.origin && self.has(other.written, other) == Some(true)
    }
}

impl Branch {
    /// If the term in question is no longer listed, its holders tell. A term is dropped only after each of them has been a holder
    /// in a later one. A node that was the only holder has missed such a term only if it was restored, and may have written since.
    fn descends_from(&self, other: &Self) -> bool {
        let Ancestry { confirmed, confirmed_holders, .. } = other.ancestry;
        self.ancestry.has(confirmed, &other.ancestry).unwrap_or_else(|| {
            let later =
                self.ancestry.after(confirmed).fold(NodeMask::EMPTY, |all, span| all.or(span.holders));
            later.contains(confirmed_holders) && confirmed_holders != other.node.mask()
        })
    }

    /// `None` if the newer of the two descends from the older, or if they cannot be compared.
    #[must_use]
    pub fn fork(&self, other: &Self) -> Option<Fork> {
        if !self.ancestry.is_comparable(&other.ancestry) || self.version == other.version {
            return None;
        }
        let (newer, older, newer_wins, older_wins) = match self.version > other.version {
            true => (self, other, Fork::Prevails, Fork::Yields),
            false => (other, self, Fork::Yields, Fork::Prevails),
        };
        if newer.ancestry.origin == older.ancestry.origin && newer.descends_from(older) {
            None
        } else if newer.ancestry.has_writes_of(&older.ancestry) {
            Some(newer_wins)
        } else if older.ancestry.has_writes_of(&newer.ancestry) {
            Some(older_wins)
        } else {
            Some(Fork::Diverged)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: u64 = 0b001;
    const B: u64 = 0b010;
    const C: u64 = 0b100;

    fn founded() -> Branch {
        Branch { node: NodeId::default(), version: Version::default(), ancestry: Ancestry::new(7) }
            .primary(A | B | C)
    }

    impl Branch {
        fn steward(mut self, holders: u64) -> Self {
            self.version.term = Term { round: self.version.term.round + 1, promotion: holders };
            self.ancestry.advance(self.version.term, NodeMask(holders));
            self.ancestry.confirm(NodeMask(holders));
            self
        }

        fn primary(self, holders: u64) -> Self {
            self.steward(holders).writes()
        }

        fn primaries(self, holders: u64, terms: usize) -> Self {
            (0..terms).fold(self, |branch, _| branch.primary(holders))
        }

        fn writes(mut self) -> Self {
            let holders = self.ancestry.confirmed_holders;
            self.ancestry.advance(self.version.term, holders);
            self.ancestry.mark_written();
            self.ancestry.confirm(holders);
            self
        }
    }

    #[test]
    fn a_descendant_is_no_fork_however_long_a_node_was_away() {
        // More nodes leave for good than there are spans.
        let mut line = vec![founded()];
        for term in 0..100 {
            line.push(line[term].primary(A | 2 << (term * 7 % 31)));
        }
        for (one, other) in line.iter().flat_map(|one| line.iter().map(move |other| (one, other))) {
            assert_eq!(one.fork(other), None);
        }
    }

    #[test]
    fn only_a_primary_changes_the_last_write() {
        let last_write = |branch: Branch| branch.ancestry.last_write();
        assert_eq!(last_write(founded().steward(A | B)), last_write(founded()));
        assert_ne!(last_write(founded().writes()), last_write(founded()));
        assert_ne!(last_write(founded().primary(A | B)), last_write(founded().primary(A | C)));
        assert_ne!(Ancestry::new(7).last_write(), Ancestry::new(8).last_write());
    }

    #[test]
    fn an_unconfirmed_step_may_be_missing() {
        let mut crashed = founded();
        crashed.ancestry.advance(crashed.version.term, NodeMask(A));
        crashed.ancestry.mark_written();
        assert_eq!(crashed.fork(&founded().primary(B | C)), None);
    }

    #[test]
    fn the_side_without_writes_yields_whatever_its_version() {
        let restored = founded().steward(B | C).steward(B | C);
        for current in [founded().writes(), founded().primaries(A | B, 1), founded().primaries(A | B, 50)] {
            assert_eq!(restored.fork(&current), Some(Fork::Yields));
            assert_eq!(current.fork(&restored), Some(Fork::Prevails));
        }
    }

    #[test]
    fn no_number_of_terms_on_either_side_hides_writes() {
        let snapshot = founded().primary(A);
        for (terms, since) in (1..50).flat_map(|terms| [1, 16, 60].map(|since| (terms, since))) {
            let current = snapshot.primaries(A | B, since).primary(B);
            let mut restored = snapshot.primaries(A, terms);
            assert_eq!(restored.fork(&current), Some(Fork::Diverged), "{terms}");
            restored.ancestry.discard_writes();
            assert_eq!(restored.fork(&current), Some(Fork::Yields), "{terms}");
        }
    }
}
