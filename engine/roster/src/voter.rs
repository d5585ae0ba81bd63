//! What each node records, and which requests it obeys.

use crate::condition::Condition;
use crate::roster::{Roster, Term, Version};

/// What a voter has on stable storage.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Record {
    /// It obeys no lower term.
    pub promised: Term,
    /// The newest roster that it was given.
    pub roster: Roster,
}

/// What a candidate or an owner asks of a voter. The reply is the [`Voter`] afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Request {
    /// Obey no lower term.
    Promise {
        /// The candidate's term.
        term: Term,
        /// The newest roster that the candidate has seen. It dates the reply; the voter ignores it.
        seen: Option<Version>,
    },
    /// Promise the term of this roster, and record it.
    Record(Roster),
    /// Record this roster even if blank: it was decided after the record was lost.
    Admit(Roster),
}

/// A node's part in the agreement. It is blank (`None`) if the node is new or has lost its record. A blank voter obeys
/// nobody until it is admitted, because it cannot know what it has promised.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Voter(pub Option<Record>);

impl Voter {
    /// A voter that has recorded `roster` and promised its term.
    #[must_use]
    pub fn new(roster: Roster) -> Self {
        Self(Some(Record { promised: roster.version.term, roster }))
    }

    /// The newest roster that it was given.
    #[must_use]
    pub fn roster(&self) -> Option<Roster> {
        self.0.map(|record| record.roster)
    }

    /// The highest term that it has promised.
    #[must_use]
    pub fn promised(&self) -> Option<Term> {
        self.0.map(|record| record.promised)
    }

    /// Obeys a request, or ignores it.
    pub fn handle(&mut self, request: Request) {
        match (&mut self.0, request) {
            (Some(own), Request::Promise { term, .. }) => {
                if Condition::PromiseOnlyHigherTerm.met(term > own.promised) {
                    own.promised = term;
                }
            }
            (Some(own), Request::Record(roster) | Request::Admit(roster)) => own.record(roster),
            (None, Request::Admit(roster)) => *self = Self::new(roster),
            (None, Request::Record(roster)) if !Condition::BlankVoterWaits.applies() => {
                *self = Self::new(roster);
            }
            (None, _) => {}
        }
    }

    /// Whether the node executes a read, write, flush or resync request of this term.
    #[must_use]
    pub fn accepts(&self, term: Term) -> bool {
        self.0.is_some_and(|own| {
            Condition::NoDataOfLowerTerm.met(term >= own.promised)
                && Condition::NoDataBeforePromise.met(term <= own.promised)
        })
    }

    /// Whether the fence against this voter may be lifted. The fence has voted in its place, so it must first know all that
    /// the `other` voter knows.
    #[must_use]
    pub fn may_be_unfenced(&self, other: &Self) -> bool {
        Condition::UnfenceOnlyInformed.met(self.0.is_some() && self == other)
    }
}

impl Record {
    fn record(&mut self, roster: Roster) {
        let term = roster.version.term;
        if Condition::NoRosterOfLowerTerm.met(term >= self.promised) {
            self.promised = self.promised.max(term);
            self.roster =
                if Condition::KeepNewerRoster.applies() { self.roster.newer(roster) } else { roster };
        }
    }
}
