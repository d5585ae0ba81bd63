//! What must be true in every state, and what must be reachable for that to mean anything.

use super::state::{Phase, State, Write, ids, mask};
use crate::{Candidate, NodeId, NodeMask, Owner, Roster, Term};

impl<const NODES: usize, const PRIMARIES: usize> State<NODES, PRIMARIES> {
    fn blank(&self) -> NodeMask {
        mask(ids(NODES).filter(|n| self.nodes[n.idx()].voter.0.is_none()))
    }

    fn is_flushed(&self) -> bool {
        self.write.is_some_and(|write| write.phase == Phase::Flushed)
    }

    /// The invariant. A holder whose disk was replaced is blank, and so cannot pass for one.
    pub fn holders_have_flushed_write(&self) -> bool {
        !self.is_flushed()
            || self
                .disks(|block| block.cached && block.stored)
                .or(self.blank())
                .contains(self.decided.holders)
    }

    /// The sign of a fence that is no arbiter. A false alarm would cost the guarantee.
    pub fn has_bypassed_holder(&self) -> bool {
        let records = || ids(NODES).filter_map(|n| Some((n, self.nodes[n.idx()].voter.roster()?)));
        records().any(|(n, own)| records().any(|(_, other)| own.is_bypassed(n, &other)))
    }

    /// No voter gives up a holder for others that have not answered, and may never return.
    pub fn every_roster_has_reached_a_holder(&self) -> bool {
        let recorded = |n: NodeId| self.nodes[n.idx()].voter.roster();
        ids(NODES).filter_map(recorded).all(|roster| {
            roster.holders.iter().any(|n| recorded(n).is_none_or(|own| own.version >= roster.version))
        })
    }

    /// Every Primary reads a flushed write, and its own Primary a completed one.
    pub fn reads_are_fresh(&self) -> bool {
        let Some(write) = self.write else { return true };
        self.owners().filter(|(owner, loyal)| owner.may_read(*loyal)).all(|(owner, loyal)| {
            let own = write.term.promotion == owner.term().promotion;
            let visible = if own { Phase::Completed } else { Phase::Flushed };
            write.phase < visible
                || self.disks(|block| block.cached).contains(owner.roster().holders.and(loyal))
        })
    }

    /// What a Secondary may read is on stable storage on every holder that an election can start from.
    pub fn secondary_reads_are_final(&self) -> bool {
        let roster = |n: NodeId| self.nodes[n.idx()].voter.roster();
        let recorded = || ids(NODES).filter_map(roster);
        let eligible = recorded().filter(|later| later.version > self.decided.version);
        let sources = eligible.fold(self.decided.holders, |all, later| all.or(later.holders));
        [false, true].into_iter().all(|has| {
            let equal = self.disks(|block| block.cached == has && block.stored == has);
            let is_read = |known: Roster| {
                let unaware = equal.filter(|n| roster(n).is_some_and(|own| own.version <= known.version));
                !unaware.and(known.holders).is_empty() && known.holders_agree(unaware)
            };
            equal.or(self.blank()).contains(sources) || !recorded().any(is_read)
        })
    }

    /// Once a term has decided a roster, no lower one can complete a new request.
    pub fn one_primary_serves(&self) -> bool {
        let serves = |owner: &Owner, loyal| owner.may_complete(loyal) || owner.may_read(loyal);
        self.owners().all(|(owner, loyal)| owner.term() >= self.decided.version.term || !serves(owner, loyal))
    }

    /// Current holders are equal, apart from a write in flight. That includes a write that an earlier Primary never completed.
    pub fn current_holders_are_equal(&self) -> bool {
        self.owners().all(|(owner, loyal)| {
            let in_flight =
                |write: Write| write.phase == Phase::Issued && write.term.promotion == owner.term().promotion;
            let (current, written) = (owner.current().and(loyal), self.disks(|block| block.cached));
            self.write.is_some_and(in_flight) || written.contains(current) || written.and(current).is_empty()
        })
    }

    /// Any majority of recorded voters with a holder among them can serve, and then restore every voter and every copy.
    pub fn heals(&self) -> bool {
        let newest = |nodes: NodeMask| {
            nodes.iter().filter_map(|n| Some(self.nodes[n.idx()].voter.0?.roster)).reduce(Roster::newer)
        };
        let groups = (1..1 << NODES).map(NodeMask).filter(|group| group.and(self.blank()).is_empty());
        let mut able = groups.filter(|group| {
            newest(*group).is_some_and(|r| r.is_majority(*group, None) && !r.holders.and(*group).is_empty())
        });
        able.all(|group| self.recover(group).is_some())
    }

    /// What a new Primary does, first with `group` alone and then with all nodes.
    fn recover(mut self, group: NodeMask) -> Option<()> {
        let mut candidate = Candidate::new(Term { round: u64::MAX, promotion: 0 });
        for n in group.iter().chain(group.iter()) {
            let voter = &mut self.nodes[n.idx()].voter;
            if let Some(request) = candidate.request(n) {
                voter.handle(request);
                candidate.handle(n, request, voter);
            }
        }
        let mut owner = candidate.elect(None).ok()?;
        let (source, voters) = (owner.roster().holders.iter().next()?, owner.roster().voters);
        let disks = self.disks(|_| true).and(voters);
        let resync =
            |owner: &mut Owner, n: NodeId| owner.resync(source, n).and_then(|()| owner.resynced(n)).ok();
        self.exchange(&mut owner, group);
        owner.resume(source).ok()?;
        owner.roster().holders.iter().try_for_each(|n| resync(&mut owner, n))?;
        owner.may_complete(group.and(self.accepting(owner.term()))).then_some(())?;

        self.blank().and(voters).iter().try_for_each(|n| owner.admit(n).ok())?;
        self.exchange(&mut owner, voters);
        disks.iter().try_for_each(|n| resync(&mut owner, n))?;
        self.exchange(&mut owner, voters);
        let loyal = self.accepting(owner.term());
        (loyal.contains(voters) && owner.current() == disks && owner.may_complete(loyal)).then_some(())
    }

    /// Three rounds of requests: to a holder, to the other voters, and the decision to all.
    fn exchange(&mut self, owner: &mut Owner, nodes: NodeMask) {
        for n in (0..3).flat_map(|_| nodes.iter()) {
            let voter = &mut self.nodes[n.idx()].voter;
            if let Some(request) = owner.request(n, |_| true) {
                voter.handle(request);
                owner.handle(n, voter);
            }
        }
    }

    /// A Primary can read the write that another one flushed.
    pub fn has_failed_over(&self) -> bool {
        let other =
            |owner: &Owner| self.write.is_some_and(|write| write.term.promotion != owner.term().promotion);
        self.is_flushed() && self.owners().any(|(owner, loyal)| other(owner) && owner.may_read(loyal))
    }
}
