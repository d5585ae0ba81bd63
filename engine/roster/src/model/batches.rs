//! Operations in the order in which a Primary runs them when nothing interferes.

use super::state::{Primary, State};
use super::steps::{Operation, Step, require};
use crate::{NodeId, NodeMask, Owner};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Batch {
    /// These voters elect the Primary if it is a candidate, and decide its proposal.
    Decide(NodeMask),
    /// Every holder becomes current.
    Level,
    /// The node is resynced, and proposed as a holder.
    Add(NodeId),
    /// The write is issued, completed and flushed.
    Write,
}

impl<const NODES: usize, const PRIMARIES: usize> State<NODES, PRIMARIES> {
    pub fn run(&mut self, index: usize, batch: Batch) -> Option<()> {
        match batch {
            Batch::Decide(voters) => {
                if self.owner(index).is_none() {
                    self.ask(index, voters, 2);
                    self.operate(index, Operation::Elect)?;
                }
                // To a holder, to the others, and the decision to all.
                self.ask(index, voters, 3);
                require(self.owner(index)?.roster().decided)
            }
            Batch::Level => {
                let owner = self.owner(index)?;
                if owner.current().is_empty() {
                    self.operate(index, Operation::Resume(owner.roster().holders.iter().next()?))?;
                }
                let behind = owner.roster().holders.and(self.owner(index)?.current().not());
                behind.iter().try_for_each(|n| self.run(index, Batch::Add(n)))
            }
            Batch::Add(target) => {
                let source = self.owner(index)?.current().iter().next()?;
                self.operate(index, Operation::Copy { source, target })?;
                self.operate(index, Operation::FinishResync(target))
            }
            Batch::Write => {
                self.operate(index, Operation::Issue)?;
                let recipients = self.owner(index)?.recipients();
                let pass = || recipients.iter().map(Operation::Execute).chain([Operation::Complete]);
                pass().chain(pass()).try_for_each(|operation| self.operate(index, operation))
            }
        }
    }

    fn ask(&mut self, index: usize, voters: NodeMask, rounds: usize) {
        for n in (0..rounds).flat_map(|_| voters.iter()) {
            *self = self.after(Step::By(index, Operation::Ask(n))).unwrap_or(*self);
        }
    }

    fn owner(&self, index: usize) -> Option<Owner> {
        match self.primaries[index] {
            Primary::Owner { owner, .. } => Some(owner),
            Primary::Candidate(_) => None,
        }
    }
}
