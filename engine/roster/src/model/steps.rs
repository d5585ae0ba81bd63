//! Everything that can happen. The steps do what the crate's documentation demands of a caller and have no other policy: a
//! Primary tries every operation on every node at every moment, and only the crate refuses.

use super::batches::Batch;
use super::state::{Block, Phase, Primary, State, Write, ids};
use crate::{NodeId, NodeMask, Owner, Request, Term, Voter};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Something that the Primary with this index does.
    By(usize, Operation),
    /// Several such operations with nothing in between.
    Batch(usize, Batch),
    /// A node gets a roster that was sent earlier, which another voter still has.
    LateRoster {
        to: NodeId,
        like: NodeId,
    },
    /// A node restarts, and its cache is lost.
    PowerCut(NodeId),
    /// A node restarts, and its cache is written back.
    Reboot(NodeId),
    /// A node's disk is replaced, or its state file deleted.
    Wipe(NodeId),
    /// A node's disk fails, and its cache is lost. The node keeps its record.
    Detach(NodeId),
    Attach(NodeId),
    Fence(NodeId),
    Unfence(NodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A request and its reply. A late reply needs no step of its own: nothing forces a Primary to act on one.
    Ask(NodeId),
    /// The same, and the reply is lost.
    AskUnanswered(NodeId),
    Elect,
    Renew,
    DecideByFence,
    Reconnect(NodeId),
    Remove(NodeId),
    Admit(NodeId),
    ToggleVoter(NodeId),
    Resume(NodeId),
    Copy {
        source: NodeId,
        target: NodeId,
    },
    FinishResync(NodeId),
    Issue,
    /// The write, or the flush after it, is executed on a node.
    Execute(NodeId),
    Complete,
    /// An older write to the same block arrives.
    Overwrite(NodeId),
}

/// Takes one from a budget.
fn spend(budget: &mut u8) -> Option<()> {
    *budget = budget.checked_sub(1)?;
    Some(())
}

pub fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl<const NODES: usize, const PRIMARIES: usize> State<NODES, PRIMARIES> {
    /// The state after a step, if the step is possible.
    pub fn after(mut self, step: Step) -> Option<Self> {
        match step {
            Step::By(index, operation) => self.operate(index, operation)?,
            Step::Batch(index, batch) => self.run(index, batch)?,
            Step::LateRoster { to, like } => {
                let roster = self.nodes[like.idx()].voter.0?.roster;
                let voter = &mut self.nodes[to.idx()].voter;
                require(roster.version < voter.0?.roster.version)?;
                voter.handle(Request::Record(roster));
            }
            Step::PowerCut(n) | Step::Reboot(n) => {
                spend(&mut self.budget.crashes)?;
                if let Some(block) = &mut self.nodes[n.idx()].disk {
                    let kept = if step == Step::Reboot(n) { block.cached } else { block.stored };
                    *block = Block { cached: kept, stored: kept };
                }
                self.disconnect(n);
            }
            Step::Wipe(n) => {
                spend(&mut self.budget.wipes)?;
                let node = &mut self.nodes[n.idx()];
                (node.voter, node.disk) = (Voter(None), node.disk.map(|_| Block::default()));
                self.disconnect(n);
            }
            Step::Detach(n) => {
                spend(&mut self.budget.detaches)?;
                let block = self.nodes[n.idx()].disk.as_mut()?;
                block.cached = block.stored;
                self.detached = self.detached.with(n);
                self.disconnect(n);
            }
            Step::Attach(n) => {
                require(self.detached.has(n))?;
                self.detached = self.detached.without(n);
                self.disconnect(n);
            }
            Step::Fence(n) => {
                require(self.fenced.is_empty())?;
                self.fenced = n.mask();
            }
            Step::Unfence(n) => {
                let voter = |n: NodeId| &self.nodes[n.idx()].voter;
                require(
                    self.fenced.has(n) && ids(NODES).all(|other| voter(n).may_be_unfenced(voter(other))),
                )?;
                self.fenced = NodeMask::EMPTY;
            }
        }
        Some(self)
    }

    fn disconnect(&mut self, n: NodeId) {
        for primary in &mut self.primaries {
            if let Primary::Owner { unnoticed, .. } = primary {
                *unnoticed = unnoticed.with(n);
            }
        }
    }

    /// Leaves the state in disorder if it returns `None`.
    pub fn operate(&mut self, index: usize, operation: Operation) -> Option<()> {
        let fenced = self.fenced.iter().next();
        self.primaries[index] = match (self.primaries[index], operation) {
            (Primary::Candidate(mut candidate), Operation::Ask(n) | Operation::AskUnanswered(n)) => {
                let voter = &mut self.nodes[n.idx()].voter;
                let request = candidate.request(n)?;
                voter.handle(request);
                if operation == Operation::Ask(n) {
                    candidate.handle(n, request, voter);
                }
                Primary::Candidate(candidate)
            }
            (Primary::Candidate(candidate), Operation::Elect) => {
                Primary::Owner { owner: candidate.elect(fenced).ok()?, unnoticed: NodeMask::EMPTY }
            }
            (Primary::Candidate(_), _) => return None,
            (Primary::Owner { owner, .. }, Operation::Renew) => {
                spend(&mut self.budget.renewals)?;
                let refused = self.nodes.iter().filter_map(|node| Some(node.voter.0?.promised)).max()?;
                Primary::Candidate(owner.renew(refused))
            }
            (Primary::Owner { mut owner, unnoticed }, Operation::Reconnect(n)) => {
                require(unnoticed.has(n))?;
                owner.restarted(n);
                Primary::Owner { owner, unnoticed: unnoticed.without(n) }
            }
            (Primary::Owner { mut owner, unnoticed }, _) => {
                let before = owner;
                self.change_roster(&mut owner, unnoticed.not(), operation, fenced)?;
                self.observe(&before, &owner)?;
                Primary::Owner { owner, unnoticed }
            }
        };
        Some(())
    }

    /// Counts a proposal, and notes a decision for the checks.
    fn observe(&mut self, before: &Owner, owner: &Owner) -> Option<()> {
        if owner.roster.version != before.roster.version {
            spend(&mut self.budget.proposals)?;
        }
        if owner.roster.decided && owner.roster.version > self.decided.version {
            let (last, own) = (self.decided.version.term, owner.term());
            let renewed = own.round > own.promotion;
            self.interleaved |= renewed && last.promotion != own.promotion && last.round >= own.promotion;
            self.decided = owner.roster;
        }
        Some(())
    }

    fn change_roster(
        &mut self,
        owner: &mut Owner,
        connected: NodeMask,
        operation: Operation,
        fenced: Option<NodeId>,
    ) -> Option<()> {
        match operation {
            Operation::Ask(n) | Operation::AskUnanswered(n) => {
                require(connected.has(n))?;
                // An owner learns of a failed disk when it reconnects.
                let request = owner.request(n, |holder| !self.detached.and(connected).has(holder))?;
                let roster = owner.roster();
                let is_stranding =
                    self.detached.contains(roster.holders) && !self.is_recorded(roster.version);
                self.nodes[n.idx()].voter.handle(request);
                self.stranded |= is_stranding && self.is_recorded(roster.version);
                if operation == Operation::Ask(n) {
                    owner.handle(n, &self.nodes[n.idx()].voter);
                }
            }
            Operation::DecideByFence => owner.decide(fenced),
            Operation::Remove(n) => owner.remove(n).ok()?,
            Operation::Admit(n) => {
                require(connected.has(n) && self.nodes[n.idx()].voter.0.is_none())?;
                owner.admit(n).ok()?;
            }
            Operation::ToggleVoter(n) => owner.set_voter(n, !owner.roster().voters.has(n)).ok()?,
            _ => {
                let obeying = connected.and(self.accepting(owner.term())).and(self.detached.not());
                self.change_data(owner, obeying, operation)?;
            }
        }
        Some(())
    }

    /// `obeying` are the nodes that execute a request of this owner.
    fn change_data(&mut self, owner: &mut Owner, obeying: NodeMask, operation: Operation) -> Option<()> {
        let term = owner.term();
        let own = self.write.as_mut().filter(|write| write.term.promotion == term.promotion);
        let nodes = &mut self.nodes;
        let mut change = |n: NodeId, change: &dyn Fn(&mut Block)| {
            let block = nodes[n.idx()].disk.as_mut().filter(|_| obeying.has(n))?;
            change(block);
            Some(*block)
        };
        let flush = |block: &mut Block| block.stored = block.cached;
        match operation {
            Operation::Resume(n) => {
                if own.is_some_and(|write| write.phase < Phase::Flushed) {
                    change(n, &|block| block.cached = true)?;
                }
                change(n, &flush)?;
                owner.resume(n).ok()?;
            }
            Operation::Copy { source, target } => {
                require(own.is_none_or(|write| write.phase > Phase::Issued || write.confirmed.has(source)))?;
                owner.resync(source, target).ok()?;
                let read = change(source, &|_| ())?;
                change(target, &|block| block.cached = read.cached)?;
            }
            Operation::FinishResync(n) => {
                change(n, &flush)?;
                owner.resynced(n).ok()?;
            }
            Operation::Issue => {
                require(self.write.is_none() && owner.is_serving())?;
                self.write = Some(Write { term, phase: Phase::Issued, confirmed: NodeMask::EMPTY });
            }
            Operation::Execute(n) => {
                let write = own.filter(|write| write.phase < Phase::Flushed && owner.recipients().has(n))?;
                match write.phase {
                    Phase::Issued => change(n, &|block| block.cached = true)?,
                    _ => change(n, &flush)?,
                };
                write.confirmed = write.confirmed.with(n);
            }
            Operation::Complete => {
                let write =
                    own.filter(|write| write.phase < Phase::Flushed && owner.may_complete(write.confirmed))?;
                write.phase = if write.phase == Phase::Issued { Phase::Completed } else { Phase::Flushed };
                write.confirmed = NodeMask::EMPTY;
            }
            Operation::Overwrite(n) => {
                require(owner.has_decided() && self.write.is_some_and(|write| is_older(term, write.term)))?;
                change(n, &|block| *block = Block::default())?;
            }
            _ => return None,
        }
        Some(())
    }
}

fn is_older(term: Term, than: Term) -> bool {
    term < than && term.promotion != than.promotion
}
