//! Explores how [`Mode`] founds and dissolves rosters while reports are late, links fail, and nodes crash or lose their disks.
//!
//! A roster is only its lineage here. The first node founds, as a Primary does.

use crate::{Cause, Mode, Progress, Stance, Transition};
use stateright::{Checker, Model, Property};
use std::collections::VecDeque;

/// Counts the foundings from 1.
type Lineage = u8;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Node {
    mode: Mode,
    /// What its store has, and what is being written there.
    stored: Option<Lineage>,
    record: Option<Lineage>,
    has_data: bool,
    /// The latest roster that it has ever stored.
    has_stored: Lineage,
}

/// One direction of a connection.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Link {
    told: Stance,
    on_the_way: VecDeque<(Stance, Option<Lineage>)>,
    heard: Stance,
    lineage: Option<Lineage>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State<const NODES: usize> {
    nodes: [Node; NODES],
    /// By sender and receiver.
    links: [[Option<Link>; NODES]; NODES],
    founded: Lineage,
    faults: u8,
    /// The founder has ended a founding before some node had stored its roster.
    served_early: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Event {
    Found,
    Store(usize),
    Deliver(usize, usize),
    Connect(usize, usize),
    Fault(Fault),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    Cut(usize, usize),
    Crash(usize),
    /// It restarts with a new disk.
    Wipe(usize),
    /// A timeout, an option or an administrator ends the roster there.
    Dissolve(usize),
    /// A report arrives while the receiver is busy with a command.
    DeliverToBusy(usize, usize),
}

struct World<const NODES: usize> {
    foundings: Lineage,
    faults: u8,
}

fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..nodes).flat_map(move |a| (0..nodes).filter(move |b| *b != a).map(move |b| (a, b)))
}

impl<const NODES: usize> State<NODES> {
    /// The last stance of each peer, or `None` for one that is not connected.
    fn heard(&self, n: usize) -> impl Iterator<Item = Option<Stance>> {
        (0..NODES).filter(move |m| *m != n).map(move |m| self.links[m][n].as_ref().map(|link| link.heard))
    }

    fn is_ready(&self, n: usize) -> bool {
        self.nodes[n].stored == self.nodes[n].record && self.heard(n).all(|heard| heard.is_some())
    }

    fn stance(&self, n: usize) -> Stance {
        self.nodes[n].mode.stance(self.nodes[n].stored.is_some(), || self.is_ready(n))
    }

    /// The lineage in a node's reports.
    fn reported(&self, n: usize) -> Option<Lineage> {
        self.nodes[n].stored.filter(|_| self.nodes[n].mode.has_roster())
    }

    fn tell(&mut self, n: usize, stance: Stance) {
        let lineage = self.reported(n);
        for link in self.links[n].iter_mut().flatten().filter(|link| link.told != stance) {
            link.told = stance;
            link.on_the_way.push_back((stance, lineage));
        }
    }

    fn change(&mut self, n: usize, transition: Option<Transition>, offered: Option<Lineage>) {
        let node = &mut self.nodes[n];
        match transition {
            None => {}
            Some(Transition::Join) => node.mode = Mode::InForce,
            Some(Transition::Accept) => {
                *node = Node { mode: Mode::Founding { founder: false }, record: offered, ..*node };
            }
            Some(Transition::Decline | Transition::Dissolve(_)) => {
                (node.mode, node.record) = (Mode::Off, None);
                self.tell(n, Stance::Dissolves);
            }
        }
    }

    /// What every node does after each event.
    fn step(&mut self) {
        for n in 0..NODES {
            if self.nodes[n].mode.has_roster() {
                let told = (0..NODES).filter_map(|m| self.links[m][n].as_ref()?.lineage);
                self.change(n, Transition::among(told.chain(self.reported(n)).map(u64::from)), None);
            }
            if matches!(self.nodes[n].mode, Mode::Founding { .. }) {
                let progress = Progress {
                    is_whole: self.heard(n).all(|heard| heard.is_some()),
                    is_stored: self.nodes[n].stored.is_some(),
                    peers_have_stored: self
                        .heard(n)
                        .all(|heard| matches!(heard, Some(Stance::InForce { .. }))),
                    can_store: true,
                    is_overdue: false,
                };
                self.change(n, progress.outcome(), None);
                self.served_early |= n == 0
                    && self.nodes[n].mode == Mode::InForce
                    && self.nodes.iter().any(|node| node.has_stored != self.founded);
            }
            self.tell(n, self.stance(n));
        }
    }

    fn found(&mut self) -> Option<()> {
        let all_are_ready = self.heard(0).all(|heard| heard == Some(Stance::Off { ready: true }));
        (self.stance(0) == Stance::Off { ready: true } && all_are_ready).then(|| {
            self.founded += 1;
            (self.nodes[0].mode, self.nodes[0].record) =
                (Mode::Founding { founder: true }, Some(self.founded));
        })
    }

    fn deliver(&mut self, from: usize, to: usize, is_busy: bool) -> Option<()> {
        let link = self.links[from][to].as_mut()?;
        let (stance, offered) = link.on_the_way.pop_front()?;
        (link.heard, link.lineage) = (stance, offered);
        let transition = self.nodes[to].mode.after_report(stance, false, || !is_busy && self.is_ready(to));
        self.change(to, transition, offered);
        Some(())
    }

    fn connect(&mut self, a: usize, b: usize) {
        let stances = [(a, b, self.stance(a)), (b, a, self.stance(b))];
        for (from, to, stance) in stances {
            let lineage = self.reported(from);
            self.links[from][to] = Some(Link { told: stance, heard: stance, lineage, ..Link::default() });
        }
        for (_, to, stance) in stances {
            self.change(to, self.nodes[to].mode.after_report(stance, true, || false), None);
        }
    }

    fn restart(&mut self, n: usize, stored: Option<Lineage>, has_data: bool) {
        for m in 0..NODES {
            (self.links[n][m], self.links[m][n]) = (None, None);
        }
        self.nodes[n] = Node { mode: Mode::Unknown, stored, record: stored, has_data, ..self.nodes[n] };
        self.change(n, Mode::Unknown.after_opening(stored.is_some(), has_data), None);
    }

    fn suffer(&mut self, fault: Fault) -> Option<()> {
        self.faults += 1;
        match fault {
            Fault::Cut(a, b) => drop((self.links[a][b].take()?, self.links[b][a].take()?)),
            Fault::Crash(n) => self.restart(n, self.nodes[n].stored, self.nodes[n].has_data),
            Fault::Wipe(n) => self.restart(n, None, false),
            Fault::Dissolve(n) if self.nodes[n].mode.has_roster() => {
                self.change(n, Some(Transition::Dissolve(Cause::TimedOut)), None);
            }
            Fault::Dissolve(_) => return None,
            Fault::DeliverToBusy(from, to) => self.deliver(from, to, true)?,
        }
        Some(())
    }

    /// No report and no record is on its way.
    fn is_at_rest(&self) -> bool {
        self.nodes.iter().all(|node| node.stored == node.record)
            && self.links.iter().flatten().flatten().all(|link| link.on_the_way.is_empty())
    }

    /// Whether the roster is in force when the nodes have reconnected.
    fn keeps_roster_after(&self, fault: Fault) -> bool {
        let mut next = self.clone();
        next.suffer(fault);
        for (a, b) in pairs(NODES) {
            if next.links[a][b].is_none() {
                next.connect(a, b);
            }
        }
        next.nodes.iter().all(|node| node.mode != Mode::Off)
    }

    /// Both are off, or have the same roster. A new disk has no record until it is admitted.
    fn agree(&self, a: usize, b: usize) -> bool {
        let (a, b) = (self.nodes[a], self.nodes[b]);
        a.mode == b.mode && a.stored.zip(b.stored).is_none_or(|(one, other)| one == other)
    }
}

impl<const NODES: usize> Model for World<NODES> {
    type State = State<NODES>;
    type Action = Event;

    fn init_states(&self) -> Vec<Self::State> {
        let ready = Stance::Off { ready: true };
        let link = |a, b| (a != b).then(|| Link { told: ready, heard: ready, ..Link::default() });
        vec![State {
            nodes: [Node { mode: Mode::Off, has_data: true, ..Node::default() }; NODES],
            links: std::array::from_fn(|a| std::array::from_fn(|b| link(a, b))),
            founded: 0,
            faults: 0,
            served_early: false,
        }]
    }

    fn actions(&self, state: &Self::State, events: &mut Vec<Event>) {
        let links = || pairs(NODES).filter(|(a, b)| a < b);
        events.extend((state.founded < self.foundings).then_some(Event::Found));
        events.extend(
            (0..NODES).filter(|n| state.nodes[*n].stored != state.nodes[*n].record).map(Event::Store),
        );
        events.extend(pairs(NODES).map(|(from, to)| Event::Deliver(from, to)));
        events.extend(
            links().filter(|(a, b)| state.links[*a][*b].is_none()).map(|(a, b)| Event::Connect(a, b)),
        );
        if state.faults < self.faults {
            let of_nodes = (0..NODES).flat_map(|n| [Fault::Crash(n), Fault::Wipe(n), Fault::Dissolve(n)]);
            let of_links = links().map(|(a, b)| Fault::Cut(a, b));
            let busy = (1..NODES).map(|n| Fault::DeliverToBusy(0, n));
            events.extend(of_nodes.chain(of_links).chain(busy).map(Event::Fault));
        }
    }

    fn next_state(&self, state: &Self::State, event: Event) -> Option<Self::State> {
        let mut next = state.clone();
        match event {
            Event::Found => next.found()?,
            Event::Store(n) => {
                let node = &mut next.nodes[n];
                node.stored = node.record;
                node.has_stored = node.record.unwrap_or(node.has_stored);
            }
            Event::Deliver(from, to) => next.deliver(from, to, false)?,
            Event::Connect(a, b) => next.connect(a, b),
            Event::Fault(fault) => next.suffer(fault)?,
        }
        next.step();
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("connected nodes come to agree", |_, s| {
                !s.is_at_rest() || pairs(NODES).all(|(a, b)| s.links[a][b].is_none() || s.agree(a, b))
            }),
            Property::<Self>::always("no founding is left unfinished", |_, s| {
                !s.is_at_rest() || s.nodes.iter().all(|node| !matches!(node.mode, Mode::Founding { .. }))
            }),
            Property::<Self>::always(
                "the founder serves only a roster that every node has stored",
                |_, s| !s.served_early,
            ),
            Property::<Self>::always("no fault ends a roster that is in force everywhere", |_, s| {
                let is_founded = s.is_at_rest() && s.nodes.iter().all(|node| node.mode == Mode::InForce);
                let faults = (0..NODES).flat_map(|n| [Fault::Crash(n), Fault::Wipe(n)]);
                !is_founded || faults.chain([Fault::Cut(0, 1)]).all(|fault| s.keeps_roster_after(fault))
            }),
            Property::<Self>::sometimes("the last roster comes into force", |world, s| {
                s.nodes.iter().all(|node| node.mode == Mode::InForce && node.stored == Some(world.foundings))
            }),
        ]
    }
}

fn explore<const NODES: usize>(foundings: Lineage, faults: u8) {
    let checker = World::<NODES> { foundings, faults }.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn two_nodes() {
    explore::<2>(3, 3);
}

#[test]
fn three_nodes() {
    explore::<3>(1, 1);
}
