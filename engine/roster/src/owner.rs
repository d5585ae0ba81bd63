//! The Primary of a term: it changes the roster, and completes a request only when every holder has confirmed it.
//!
//! Holders have every flushed write, but may differ in others: after a fail-over, or when one has lost its cache. Those that
//! are known to be equal and to have every completed write are *current*. Requests wait until each holder is current, so a
//! holder that is not has to be resynced or removed.

use crate::candidate::Candidate;
use crate::condition::Condition;
use crate::nodes::{NodeId, NodeMask};
use crate::roster::{Roster, Term, Version};
use crate::voter::{Request, Voter};

/// The state of an elected Primary. None of it is stored: after a restart the node is a candidate again.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Owner {
    /// The latest proposal.
    pub(crate) roster: Roster,
    /// The last roster that this owner decided; before that, the one it was elected on.
    pub(crate) base: Roster,
    /// The holders of the base and of every proposal since.
    pub(crate) listed: NodeMask,
    /// The voters that have recorded the latest proposal, until it is decided.
    pub(crate) recorded: NodeMask,
    /// The voters that were blank before the latest proposal.
    pub(crate) admitted: NodeMask,
    /// The holders that are equal and have every completed write.
    pub(crate) current: NodeMask,
    /// The nodes that are being resynced.
    pub(crate) targets: NodeMask,
}

/// Why an owner does not do what it was asked to. It has changed nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    /// The latest proposal has to be decided first.
    Undecided,
    /// No holder of the last decided roster would remain.
    LastHolder,
    /// The node is not a holder.
    NotHolder,
    /// The node is a holder, and has to be removed first.
    IsHolder,
    /// The node is not a voter.
    NotVoter,
    /// The source is not current.
    NotCurrent,
    /// Another holder is current: resync from that one.
    OtherIsCurrent,
    /// The resync was aborted, and has to start again.
    Aborted,
}

/// The roster.
impl Owner {
    pub(crate) fn new(term: Term, base: Roster, holders: NodeMask) -> Self {
        let roster = Roster { version: Version { term, number: 0 }, holders, decided: false, ..base };
        let none = NodeMask::EMPTY;
        Self {
            roster,
            base,
            listed: base.holders,
            recorded: none,
            admitted: none,
            current: none,
            targets: none,
        }
    }

    /// The latest proposal.
    #[must_use]
    pub fn roster(&self) -> Roster {
        self.roster
    }

    /// What to send to a voter, if anything yet. `has_disk` says whether a holder's disk is known to work.
    #[must_use]
    pub fn request(&self, to: NodeId, has_disk: impl Fn(NodeId) -> bool) -> Option<Request> {
        let roster = self.roster;
        if self.must_withdraw(has_disk) {
            return None;
        }
        if self.admitted.has(to) && Condition::AdmitOnlyIfDecided.met(roster.decided) {
            return Some(Request::Admit(roster));
        }
        (roster.decided || self.may_record(self.recorded.with(to))).then_some(Request::Record(roster))
    }

    /// Whether these voters include a holder that stays, which must be the first to record a proposal. Otherwise the old
    /// holders could be elected without knowing of it, or be given up for new ones that are dead already.
    fn may_record(&self, voters: NodeMask) -> bool {
        let old = if Condition::OldHolderRecordsFirst.applies() { self.base.holders } else { voters };
        let new = if Condition::NewHolderRecordsFirst.applies() { self.roster.holders } else { voters };
        !voters.and(old).and(new).is_empty()
    }

    /// Whether the holders of the latest proposal have lost their disks before its first record. They may still vote, but that
    /// record would give up the old holders for nothing. A new term can do without the proposal.
    #[must_use]
    pub fn must_withdraw(&self, has_disk: impl Fn(NodeId) -> bool) -> bool {
        !self.roster.decided
            && !self.may_record(self.recorded)
            && !Condition::NewHolderHasDisk.met(self.roster.holders.iter().any(has_disk))
    }

    /// Whether these voters cannot decide the latest proposal, or must not. `whole` are the holders that can be used.
    #[must_use]
    pub fn is_stuck(&self, votes: NodeMask, whole: NodeMask, fenced: Option<NodeId>) -> bool {
        !self.roster.decided && !self.can_decide(votes, fenced) || self.must_withdraw(|n| whole.has(n))
    }

    /// Takes a voter's reply. A blank one calls for [`Self::admit`], one with a higher term for [`Self::renew`].
    pub fn handle(&mut self, from: NodeId, reply: &Voter) {
        let Some(record) = reply.0 else { return };
        self.admitted = self.admitted.without(from);
        if !self.roster.decided
            && Condition::CountOnlyRecords.met(record.roster.version == self.roster.version)
        {
            self.recorded = self.recorded.with(from);
            self.decide(None);
        }
    }

    /// Decides the latest proposal if enough voters have recorded it. `fenced` is a node that is fenced now.
    pub fn decide(&mut self, fenced: Option<NodeId>) {
        if !self.roster.decided && Condition::DecideByQuorum.met(self.is_quorum(self.recorded, fenced)) {
            self.roster.decided = true;
            (self.base, self.listed, self.recorded) = (self.roster, self.roster.holders, NodeMask::EMPTY);
        }
    }

    fn is_quorum(&self, votes: NodeMask, fenced: Option<NodeId>) -> bool {
        // No election succeeds without a holder of one of the rosters that it may find.
        let witnesses =
            if Condition::DecideAloneOnlyByAllListed.applies() { self.listed } else { self.base.holders };
        let unanimous =
            Condition::DecideAloneOnlyIfDecided.met(self.base.decided) && votes.contains(witnesses);
        unanimous || self.base.is_majority(votes, fenced)
    }

    /// Whether the latest proposal is decided once the `reachable` voters have replied. If it is decided already: whether
    /// they could decide the next one.
    #[must_use]
    pub fn can_decide(&self, reachable: NodeMask, fenced: Option<NodeId>) -> bool {
        let votes = self.recorded.or(reachable);
        self.may_record(votes) && self.is_quorum(votes, fenced)
    }

    fn propose(&mut self, voters: NodeMask, holders: NodeMask) {
        let version = Version { number: self.roster.version.number + 1, ..self.roster.version };
        self.roster = Roster { version, voters, holders, decided: false, ..self.roster };
        self.listed = self.listed.or(holders);
        self.current = self.current.and(holders);
        if Condition::CountVotesPerProposal.applies() {
            self.recorded = NodeMask::EMPTY;
        }
    }

    /// Continues without a node that is lost, has failed a request or has detached its disk.
    ///
    /// # Errors
    /// [`Refused::LastHolder`]
    pub fn remove(&mut self, node: NodeId) -> Result<(), Refused> {
        if self.roster.holders.has(node) {
            self.propose(self.roster.voters, self.holders_without(node)?);
        }
        self.abort_resync(node);
        Ok(())
    }

    pub(crate) fn abort_resync(&mut self, target: NodeId) {
        self.targets = self.targets.without(target);
    }

    fn holders_without(&self, node: NodeId) -> Result<NodeMask, Refused> {
        let rest = self.roster.holders.without(node);
        (!rest.and(self.base.holders).is_empty()).then_some(rest).ok_or(Refused::LastHolder)
    }

    /// Gives a blank voter its vote. That takes a roster which is decided without it: then no decision rests on what it lost.
    ///
    /// # Errors
    /// [`Refused::LastHolder`]
    pub fn admit(&mut self, node: NodeId) -> Result<(), Refused> {
        let holders = self.holders_without(node)?;
        if Condition::AdmitByNewRoster.applies() || holders != self.roster.holders {
            self.propose(self.roster.voters, holders);
        }
        self.admitted = self.admitted.with(node);
        Ok(())
    }

    /// Adds a voter or removes one. A majority of the old voters and one of the new always overlap, if they differ by one.
    ///
    /// # Errors
    /// [`Refused::Undecided`], [`Refused::IsHolder`]
    pub fn set_voter(&mut self, node: NodeId, votes: bool) -> Result<(), Refused> {
        let Roster { voters, holders, decided, .. } = self.roster;
        if !Condition::OneVoterAtATime.met(decided) {
            return Err(Refused::Undecided);
        }
        if !votes && holders.has(node) {
            return Err(Refused::IsHolder);
        }
        self.targets = if votes { self.targets } else { self.targets.without(node) };
        self.propose(if votes { voters.with(node) } else { voters.without(node) }, holders);
        Ok(())
    }

    /// Starts an election in a higher round without disturbing the users, after a failed candidate has taken the promise of
    /// a voter. It succeeds only if no other Primary has proposed a roster.
    #[must_use]
    pub fn renew(self, above: Term) -> Candidate {
        let own = self.roster.version.term;
        let round = own.round.max(above.round).saturating_add(1);
        Candidate::renewing(Term { round, ..own })
    }
}

/// The data.
impl Owner {
    /// The holders that are UpToDate.
    #[must_use]
    pub fn current(&self) -> NodeMask {
        self.current
    }

    /// The nodes that get every write and flush.
    #[must_use]
    pub fn recipients(&self) -> NodeMask {
        self.roster.holders.or(self.targets)
    }

    /// Whether requests may be issued.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        Condition::ServeOnlyIfDecided.met(self.roster.decided)
            && Condition::ServeOnlyIfAllCurrent.met(self.current.contains(self.roster.holders))
    }

    /// Whether a write or flush that these nodes have confirmed may complete.
    #[must_use]
    pub fn may_complete(&self, confirmed: NodeMask) -> bool {
        self.is_serving()
            && Condition::HoldersConfirmWrites.met(confirmed.contains(self.roster.holders))
            && Condition::TargetsConfirmWrites.met(confirmed.contains(self.targets))
    }

    /// Whether a read from a holder may complete. `loyal` are the nodes that accepted this term at some time after the read
    /// was issued: they have answered since, or have granted a lease in which they promise no other term.
    #[must_use]
    pub fn may_read(&self, loyal: NodeMask) -> bool {
        // An election needs a majority or all holders, and cannot succeed without any holder.
        let by_holders = Condition::HoldersConfirmReads.met(loyal.contains(self.roster.holders));
        let by_majority = Condition::MajorityConfirmsReads.met(self.roster.is_majority(loyal, None))
            && Condition::ReadMajorityHasHolder.met(!loyal.and(self.roster.holders).is_empty());
        self.is_serving() && (by_holders || by_majority)
    }

    /// The node may have lost its cache or its record.
    pub fn restarted(&mut self, node: NodeId) {
        for (condition, nodes) in [
            (Condition::RestartEndsCurrent, &mut self.current),
            (Condition::RestartAbortsResync, &mut self.targets),
            (Condition::RestartCancelsAdmission, &mut self.admitted),
        ] {
            if condition.applies() {
                *nodes = nodes.without(node);
            }
        }
    }

    /// Makes a holder current when none is: at the start of a term, or after all have restarted. The caller first resends to
    /// it every write of this promotion that no flush has covered, and flushes it. If the caller no longer has those writes, it
    /// must fail its I/O until it is demoted.
    ///
    /// # Errors
    /// [`Refused::Undecided`], [`Refused::NotHolder`], [`Refused::OtherIsCurrent`]
    pub fn resume(&mut self, node: NodeId) -> Result<(), Refused> {
        if !self.roster.decided {
            return Err(Refused::Undecided);
        }
        if !Condition::ResumeOnlyHolder.met(self.roster.holders.has(node)) {
            return Err(Refused::NotHolder);
        }
        if !Condition::ResumeOnlyOne.met(self.current.is_empty()) {
            return Err(Refused::OtherIsCurrent);
        }
        self.current = self.current.with(node);
        if Condition::ResumeAbortsResyncs.applies() {
            self.targets = NodeMask::EMPTY;
        }
        Ok(())
    }

    /// Permits copying from `source` to `target`, which gets every write from now on.
    ///
    /// # Errors
    /// [`Refused::NotCurrent`], [`Refused::NotVoter`]
    pub fn resync(&mut self, source: NodeId, target: NodeId) -> Result<(), Refused> {
        if !Condition::ResyncOnlyFromCurrent.met(self.current.has(source)) {
            return Err(Refused::NotCurrent);
        }
        if !self.roster.voters.has(target) {
            return Err(Refused::NotVoter);
        }
        self.targets = self.targets.with(target);
        Ok(())
    }

    /// Every block that may have differed was copied, and the target has flushed. It becomes current, and a holder.
    ///
    /// # Errors
    /// [`Refused::Aborted`]
    pub fn resynced(&mut self, target: NodeId) -> Result<(), Refused> {
        if !Condition::AddOnlyResynced.met(self.targets.has(target)) {
            return Err(Refused::Aborted);
        }
        if !self.roster.holders.has(target) {
            self.propose(self.roster.voters, self.roster.holders.with(target));
        }
        (self.current, self.targets) = (self.current.with(target), self.targets.without(target));
        Ok(())
    }
}
