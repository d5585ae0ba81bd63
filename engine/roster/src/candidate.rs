//! The election: a promotion needs promises from so many voters that no decided roster can be overlooked, and that no
//! earlier Primary can complete another request.

use crate::condition::Condition;
use crate::nodes::{NodeId, NodeMask};
use crate::owner::Owner;
use crate::roster::{Roster, Term};
use crate::voter::{Request, Voter};

/// A node that collects promises for a term.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Candidate {
    pub(crate) term: Term,
    /// The voters that have promised.
    pub(crate) promised: NodeMask,
    /// The newest roster among theirs.
    pub(crate) newest: Option<Roster>,
    /// It is a Primary that has users, or a steward.
    pub(crate) renews: bool,
}

/// Why a candidate cannot become the owner of its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotElected {
    /// Neither a majority has promised, nor every holder of a decided roster.
    NoQuorum,
    /// None of these nodes has promised, and only they are known to have every write.
    NoHolder(NodeMask),
    /// Another Primary may have written. This one must fail its I/O until it is demoted.
    Deposed,
}

impl Candidate {
    /// Starts the election for a promotion. If a reply has a higher term, start another with a round above it.
    #[must_use]
    pub fn new(term: Term) -> Self {
        Self { term, promised: NodeMask::EMPTY, newest: None, renews: false }
    }

    /// Starts an election that continues a tenure. It succeeds only if no other Primary has proposed a roster since.
    #[must_use]
    pub fn renewing(term: Term) -> Self {
        Self { renews: true, ..Self::new(term) }
    }

    /// The newest roster among the replies.
    #[must_use]
    pub fn newest(&self) -> Option<Roster> {
        self.newest
    }

    /// What to send to a voter, unless its promise counts already.
    #[must_use]
    pub fn request(&self, to: NodeId) -> Option<Request> {
        (!self.promised.has(to)).then_some(self.question())
    }

    fn question(&self) -> Request {
        Request::Promise { term: self.term, seen: self.newest.map(|roster| roster.version) }
    }

    /// Takes a voter's reply to `request`.
    ///
    /// A newer roster may have readmitted a voter that lost its record, and its promise with it. So a promise counts only if
    /// the voter has that roster, or was asked after the candidate saw it. Any other voter is asked again.
    pub fn handle(&mut self, from: NodeId, request: Request, reply: &Voter) {
        let Some(record) = reply.0.filter(|record| record.promised == self.term) else { return };
        let before = self.question();
        let newest = self.newest.map_or(record.roster, |newest| newest.newer(record.roster));
        self.newest = Some(newest);
        if self.question() != before && Condition::AskAgainAfterNewerRoster.applies() {
            self.promised = NodeMask::EMPTY;
        }
        if record.roster.version == newest.version || request == self.question() {
            self.promised = self.promised.with(from);
        }
    }

    /// Ends the election. Holders that have not promised yet are left out of the term's first roster, so wait for those that
    /// are connected. `fenced` is a node that is fenced now.
    ///
    /// # Errors
    /// What is missing. More replies may change that, except for [`NotElected::Deposed`].
    pub fn elect(&self, fenced: Option<NodeId>) -> Result<Owner, NotElected> {
        let newest = self.newest.ok_or(NotElected::NoQuorum)?;
        let unanimous = newest.is_unanimous(self.promised);
        if !Condition::ElectByQuorum.met(unanimous || newest.is_majority(self.promised, fenced)) {
            return Err(NotElected::NoQuorum);
        }
        let own = newest.version.term.same_tenure(self.term);
        if self.renews && !Condition::RenewOnlyOwnRoster.met(own) {
            return Err(NotElected::Deposed);
        }
        let eligible = if Condition::ElectOnlyHolders.applies() { newest.holders } else { newest.voters };
        match eligible.and(self.promised) {
            NodeMask::EMPTY => Err(NotElected::NoHolder(newest.holders)),
            holders => Ok(Owner::new(self.term, newest, holders)),
        }
    }
}
