//! Explores what [`Branch::fork`] says after restores and forced promotions.
//!
//! The agreement is checked by the other model, so a term is one step here. Any group of nodes may elect, whether or not a
//! witness would have noticed that one of them was restored.

use super::state::{ids, mask};
use crate::{Ancestry, Branch, Fork, NodeId, NodeMask, Roster, Term};
use stateright::{Checker, Model, Property};

const NODES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Node {
    roster: Roster,
    ancestry: Ancestry,
    /// The highest round that it has voted for.
    promised: u64,
    /// The writes that the holders of its roster have: one bit for each term, and the lowest for the data at the founding.
    writes: u8,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    nodes: [Node; NODES],
    /// The nodes of a snapshot, and their state then.
    snapshot: Option<(NodeMask, Vec<Node>)>,
    terms: u8,
    /// A restore or a forced promotion has happened.
    is_disturbed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Event {
    /// A term of these nodes.
    Term(NodeMask, Ending),
    Snapshot(NodeMask),
    Restore,
    /// A node begins an epoch.
    Force(NodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Ending {
    /// Only the first holder records the proposal.
    Undecided,
    Idle,
    Written,
}

struct World {
    /// How many nodes have a disk.
    disks: usize,
    terms: u8,
}

impl State {
    fn fork(&self, a: NodeId, b: NodeId) -> Option<Fork> {
        let branch = |node: NodeId| {
            let Node { roster, ancestry, .. } = self.nodes[node.idx()];
            Branch { node, version: roster.version, ancestry }
        };
        branch(a).fork(&branch(b))
    }

    fn next_term(&mut self, electors: NodeMask) -> Term {
        self.terms += 1;
        let promised = electors.iter().map(|n| self.nodes[n.idx()].promised).max().unwrap_or(0);
        Term { round: promised + 1, promotion: self.terms.into() }
    }

    /// Every disk of the group becomes a holder.
    fn elect(&mut self, group: NodeMask, disks: NodeMask, ending: Ending) -> Option<()> {
        let mut next = group.iter().map(|n| self.nodes[n.idx()]).max_by_key(|node| node.roster.version)?;
        let source = next.roster.holders.and(group).iter().next()?;
        if !next.roster.is_quorum(group, None) || pairs(group).any(|(a, b)| self.fork(a, b).is_some()) {
            return None;
        }
        next.roster.version.term = self.next_term(group);
        next.roster.decided = ending != Ending::Undecided;
        next.roster.holders = group.and(if next.roster.decided { disks } else { next.roster.holders });
        next.ancestry.advance(next.roster.version.term, next.roster.holders);
        if ending == Ending::Written {
            next.ancestry.mark_written();
            next.writes |= 1 << self.terms;
        }
        if next.roster.decided {
            next.ancestry.confirm(next.roster.holders);
        }
        next.promised = next.roster.version.term.round;
        group.iter().for_each(|n| self.nodes[n.idx()].promised = next.promised);
        group.iter().filter(|n| next.roster.decided || *n == source).for_each(|n| self.nodes[n.idx()] = next);
        Some(())
    }

    fn force(&mut self, n: NodeId) {
        let old = self.nodes[n.idx()];
        let roster = old.roster.forced(self.next_term(n.mask()), n.mask());
        let (has_all, random) = (old.roster.holders.has(n), u64::from(self.terms) * (1 << 40 | 1 << 8));
        let ancestry = old.ancestry.of_next_epoch(random, &roster, has_all);
        let writes = if has_all { old.writes } else { 1 << self.terms };
        self.nodes[n.idx()] = Node { roster, ancestry, promised: roster.version.term.round, writes };
        self.is_disturbed = true;
    }

    /// Whether `b` would lose a write by following `a`, and does follow it.
    fn loses_write(&self, a: NodeId, b: NodeId) -> bool {
        let (one, other) = (&self.nodes[a.idx()], &self.nodes[b.idx()]);
        let is_newer = one.roster.version > other.roster.version;
        self.fork(a, b).map_or(is_newer, |fork| fork == Fork::Prevails) && other.writes & !one.writes != 0
    }

    /// Whether two nodes stay apart although one has every write of the other.
    fn is_split_needlessly(&self, a: NodeId, b: NodeId) -> bool {
        self.fork(a, b) == Some(Fork::Diverged)
            && self.nodes[b.idx()].writes & !self.nodes[a.idx()].writes == 0
    }
}

fn pairs(nodes: NodeMask) -> impl Iterator<Item = (NodeId, NodeId)> {
    nodes.iter().flat_map(move |a| nodes.without(a).iter().map(move |b| (a, b)))
}

fn any_pair(is: impl Fn(NodeId, NodeId) -> bool) -> bool {
    pairs(mask(ids(NODES))).any(|(a, b)| is(a, b))
}

impl Model for World {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let roster = Roster::first(mask(ids(NODES)), mask(ids(self.disks)));
        let nodes = [Node { roster, ancestry: Ancestry::new(7), promised: 0, writes: 1 }; NODES];
        vec![State { nodes, snapshot: None, terms: 0, is_disturbed: false }]
    }

    fn actions(&self, state: &State, events: &mut Vec<Event>) {
        let groups = (1..1 << NODES).map(NodeMask);
        events.push(Event::Restore);
        if state.terms == self.terms {
            return;
        }
        let endings = [Ending::Undecided, Ending::Idle, Ending::Written];
        events.extend(groups.clone().flat_map(|group| endings.map(|ending| Event::Term(group, ending))));
        events.extend(ids(NODES).map(Event::Force));
        events
            .extend(groups.filter(|_| state.snapshot.is_none() && !state.is_disturbed).map(Event::Snapshot));
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        let mut next = state.clone();
        match event {
            Event::Term(group, ending) => next.elect(group, mask(ids(self.disks)), ending)?,
            Event::Snapshot(nodes) => {
                next.snapshot = Some((nodes, nodes.iter().map(|n| state.nodes[n.idx()]).collect()));
            }
            Event::Restore => {
                let (nodes, copies) = next.snapshot.take()?;
                nodes.iter().zip(copies).for_each(|(n, copy)| next.nodes[n.idx()] = copy);
                next.is_disturbed = true;
            }
            Event::Force(n) => next.force(n),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("a node that follows loses no write", |_, s| {
                !any_pair(|a, b| s.loses_write(a, b))
            }),
            Property::<Self>::always("a split brain has writes on both sides", |_, s| {
                !any_pair(|a, b| s.is_split_needlessly(a, b))
            }),
            Property::<Self>::always("faults alone cause no fork", |_, s| {
                s.is_disturbed || !any_pair(|a, b| s.fork(a, b).is_some())
            }),
            Property::<Self>::sometimes("a side yields", |_, s| {
                any_pair(|a, b| s.fork(a, b) == Some(Fork::Yields))
            }),
            Property::<Self>::sometimes("sides diverge", |_, s| {
                any_pair(|a, b| s.fork(a, b) == Some(Fork::Diverged))
            }),
        ]
    }
}

fn explore(terms: u8) {
    for disks in [2, 3] {
        let checker = World { disks, terms }.checker().spawn_dfs().join();
        println!("{} states", checker.unique_state_count());
        checker.assert_properties();
    }
}

#[test]
fn three_terms() {
    explore(3);
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn five_terms() {
    explore(5);
}
