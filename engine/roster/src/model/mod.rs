//! Explores every interleaving of the crate's own code in small clusters, with stateright.

mod batches;
mod checks;
mod forks;
mod founding;
mod policy;
mod state;
mod steps;
mod tests;

use crate::condition::Condition;
use crate::{Candidate, NodeId, NodeMask, Roster, Term, Voter};
use batches::Batch;
use state::{Block, Budget, Node, Primary, State, ids, mask};
use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};
use std::cell::Cell;
use steps::{Operation, Step};

thread_local! {
    /// The condition that the crate ignores on this thread.
    pub static REMOVED: Cell<Option<Condition>> = const { Cell::new(None) };
}

/// A cluster, and what may happen to it.
#[derive(Clone, Copy, Debug, Default)]
struct Cluster {
    /// How many nodes have a disk. They are the first holders.
    disks: usize,
    /// How many nodes are blank and no voters at first.
    spares: usize,
    budget: Budget,
    focus: Focus,
    /// Primaries may add and remove voters.
    membership: bool,
    /// A cluster manager fences one node at a time.
    fencing: bool,
    removed: Option<Condition>,
}

/// Which half of the protocol is interleaved message by message. The other half runs in batches, which leaves room for
/// more Primaries, nodes and faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Focus {
    /// Elections and decisions.
    #[default]
    Agreement,
    /// Writes, flushes and resyncs.
    Data,
    Both,
}

/// A cluster of a certain size. Each Primary is promoted once, in any order and at any time.
struct World<const NODES: usize, const PRIMARIES: usize> {
    cluster: Cluster,
    steps: Vec<Step>,
}

/// What a search found.
struct Outcome {
    states: usize,
    /// The property that does not hold, and the steps that lead there.
    counterexample: Option<String>,
    has_failed_over: bool,
}

const FAIL_OVER: &str = "a successor reads a flushed write";

fn explore<const NODES: usize, const PRIMARIES: usize>(cluster: Cluster) -> Outcome {
    let world = World::<NODES, PRIMARIES> { cluster, steps: cluster.steps(NODES, PRIMARIES) };
    let checker = world.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    REMOVED.set(cluster.removed);
    let mut found = checker.discoveries();
    let has_failed_over = found.remove(FAIL_OVER).is_some();
    let counterexample = found.into_iter().min_by_key(|(name, _)| *name).map(|(name, path)| {
        let line = |(state, step)| format!("{state:?}\n  {step:?}\n");
        format!("violated: {name}\n{}", path.into_vec().into_iter().map(line).collect::<String>())
    });
    REMOVED.set(None);
    Outcome { states: checker.unique_state_count(), counterexample, has_failed_over }
}

/// The property that these steps violate without the condition. With it, they must violate none.
fn replay<const NODES: usize, const PRIMARIES: usize>(cluster: Cluster, steps: &[Step]) -> Option<String> {
    let violation = |cluster| {
        let world = World::<NODES, PRIMARIES> { cluster, steps: Vec::new() };
        let mut state = world.first_state();
        steps.iter().find_map(|step| {
            state = state.after(*step).unwrap_or(state);
            let mut required =
                world.properties().into_iter().filter(|p| p.expectation == Expectation::Always);
            required
                .find(|property| !(property.condition)(&world, &state))
                .map(|property| property.name.to_owned())
        })
    };
    let found = violation(cluster);
    assert_eq!(violation(Cluster { removed: None, ..cluster }), None);
    found
}

impl Cluster {
    /// The steps that are tried in every state.
    fn steps(&self, nodes: usize, primaries: usize) -> Vec<Step> {
        use Operation as O;
        let each = |operations: &'static [fn(NodeId) -> O]| {
            ids(nodes).flat_map(move |n| operations.iter().map(move |to| to(n)))
        };
        let pairs = || ids(nodes).flat_map(|a| ids(nodes).filter(move |b| *b != a).map(move |b| (a, b)));
        let mut operations: Vec<O> =
            each(&[O::Reconnect, O::Remove, O::Admit, O::Overwrite]).chain([O::Renew]).collect();
        let mut batches = Vec::new();
        let mut steps: Vec<Step> = ids(nodes).map(Step::Wipe).collect();
        steps.extend(ids(nodes).flat_map(|n| [Step::PowerCut(n), Step::Reboot(n)]));
        if self.budget.detaches > 0 {
            steps.extend(ids(nodes).flat_map(|n| [Step::Detach(n), Step::Attach(n)]));
        }
        if self.focus == Focus::Data {
            batches.extend((1..1 << nodes).map(|voters| Batch::Decide(NodeMask(voters))));
        } else {
            operations.extend(each(&[O::Ask, O::AskUnanswered]).chain([O::Elect]));
            steps.extend(pairs().map(|(to, like)| Step::LateRoster { to, like }));
        }
        if self.focus == Focus::Agreement {
            batches.extend(ids(nodes).map(Batch::Add).chain([Batch::Level, Batch::Write]));
        } else {
            operations.extend(each(&[O::Resume, O::FinishResync, O::Execute]).chain([O::Issue, O::Complete]));
            operations.extend(pairs().map(|(source, target)| O::Copy { source, target }));
        }
        if self.membership {
            operations.extend(each(&[O::ToggleVoter]));
        }
        if self.fencing {
            operations.push(O::DecideByFence);
            steps.extend(ids(nodes).flat_map(|n| [Step::Fence(n), Step::Unfence(n)]));
        }
        for index in 0..primaries {
            steps.extend(operations.iter().map(|operation| Step::By(index, *operation)));
            steps.extend(batches.iter().map(|batch| Step::Batch(index, *batch)));
        }
        steps
    }
}

impl<const NODES: usize, const PRIMARIES: usize> World<NODES, PRIMARIES> {
    fn first_state(&self) -> State<NODES, PRIMARIES> {
        let Cluster { disks, spares, budget, removed, .. } = self.cluster;
        REMOVED.set(removed);
        let first = Roster::first(mask(ids(NODES - spares)), mask(ids(disks)));
        let node = |n: usize| Node {
            voter: if n < NODES - spares { Voter::new(first) } else { Voter(None) },
            disk: (n < disks).then(Block::default),
        };
        // A promotion is named after its first round.
        let term = |index: usize| Term { round: index as u64 + 1, promotion: index as u64 + 1 };
        State {
            nodes: std::array::from_fn(node),
            primaries: std::array::from_fn(|index| Primary::Candidate(Candidate::new(term(index)))),
            write: None,
            fenced: NodeMask::EMPTY,
            detached: NodeMask::EMPTY,
            decided: first,
            interleaved: false,
            stranded: false,
            budget,
        }
    }
}

impl<const NODES: usize, const PRIMARIES: usize> Model for World<NODES, PRIMARIES> {
    type State = State<NODES, PRIMARIES>;
    type Action = Step;

    fn init_states(&self) -> Vec<Self::State> {
        vec![self.first_state().sorted()]
    }

    fn actions(&self, _: &Self::State, actions: &mut Vec<Step>) {
        // The checker has threads of its own.
        REMOVED.set(self.cluster.removed);
        actions.extend(&self.steps);
    }

    fn next_state(&self, state: &Self::State, step: Step) -> Option<Self::State> {
        state.after(step).filter(|next| next != state).map(State::sorted)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always("holders have every flushed write", |_, s| {
                s.holders_have_flushed_write()
            }),
            Property::<Self>::always("reads are fresh", |_, s| s.reads_are_fresh()),
            Property::<Self>::always("a Secondary's read is final", |_, s| s.secondary_reads_are_final()),
            Property::<Self>::always("one Primary serves", |_, s| s.one_primary_serves()),
            Property::<Self>::always("a deposed Primary does not continue", |_, s| !s.interleaved),
            Property::<Self>::always("current holders are equal", |_, s| s.current_holders_are_equal()),
            Property::<Self>::sometimes(FAIL_OVER, |_, s| s.has_failed_over()),
        ];
        if matches!(self.cluster.removed, None | Some(Condition::NewHolderRecordsFirst)) {
            properties.push(Property::<Self>::always("a roster's holders were alive", |_, s| {
                s.every_roster_has_reached_a_holder()
            }));
        }
        if matches!(self.cluster.removed, None | Some(Condition::NewHolderHasDisk)) {
            properties.push(Property::<Self>::always("a roster's holders had a disk", |_, s| !s.stranded));
        }
        // Every other condition has to earn its place by safety.
        if self.cluster.removed.is_none() {
            properties.push(Property::<Self>::always("a majority with a holder heals", |_, s| s.heals()));
            properties
                .push(Property::<Self>::always("no holder is bypassed", |_, s| !s.has_bypassed_holder()));
        }
        properties
    }
}
