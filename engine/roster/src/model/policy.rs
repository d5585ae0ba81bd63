//! Explores the [`Leader`] of three nodes: its orders and their reports are late, and writes overlap with faults and resyncs.
//!
//! Rival Primaries and lost caches are left to the first model. Here each write goes to a block of its own, and is flushed.

use super::REMOVED;
use super::state::{ids, mask};
use crate::condition::Condition;
use crate::{
    Action, Answer, Effects, Leader, Member, NodeId, NodeMask, Order, Owner, Roster, Situation, Term, Voter,
};
use stateright::{Checker, HasDiscoveries, Model, Property};

const NODES: usize = 3;

/// A set of blocks. The lowest bit is the data at the founding.
type Blocks = u8;

/// What a node tells the leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Report {
    voter: Voter,
    incarnation: u64,
    answer: Option<Answer>,
    is_whole: bool,
    is_drained: bool,
    filled: u64,
    /// By the node that may differ.
    marks: [Blocks; NODES],
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
struct Node {
    own: Report,
    data: Blocks,
    obeyed: Option<Order>,
    /// What the leader has heard, or `None` if the node is cut off.
    heard: Option<Report>,
    /// Its last order, and what the answer to that is.
    sent: Option<(Order, Answer)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Write {
    pending: NodeMask,
    confirmed: NodeMask,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    world: World,
    nodes: [Node; NODES],
    primary: NodeId,
    leader: Option<Leader>,
    /// The write to block `issued`, until it is settled.
    write: Option<Write>,
    issued: u8,
    completed: Blocks,
    next_serial: u64,
    confirm_from: u64,
    /// The newest roster that the Primary has decided.
    decided: Roster,
    wiped: NodeMask,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Event {
    Obey(NodeId),
    Report(NodeId),
    Execute(NodeId),
    Settle,
    /// A target copies what is marked.
    Fetch(NodeId),
    /// It closes its round.
    Fill(NodeId),
    Issue,
    Connect(NodeId),
    Cut(NodeId),
    Wipe(NodeId),
    /// The Primary crashes, and this node is promoted.
    FailOver(NodeId),
}

/// Node 0 is the first Primary.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct World {
    disks: NodeMask,
    /// The nodes of a second site.
    remote: NodeMask,
    writes: u8,
    faults: u8,
}

pub const TIEBREAKER: World = World { disks: NodeMask(0b011), remote: NodeMask::EMPTY, writes: 2, faults: 1 };
pub const DISKLESS_PRIMARY: World = World { disks: NodeMask(0b110), ..TIEBREAKER };
const THREE_REPLICAS: World = World { disks: NodeMask(0b111), ..TIEBREAKER };
const LEARNER: World = World { remote: NodeMask(0b100), ..THREE_REPLICAS };

/// What happens without a user, a fault or a repair.
fn progress() -> impl Iterator<Item = Event> {
    use Event as E;
    ids(NODES)
        .flat_map(|n| [E::Obey(n), E::Report(n), E::Execute(n), E::Fetch(n), E::Fill(n)])
        .chain([E::Settle])
}

/// The Primary.
impl State {
    fn owner(&self) -> Option<&Owner> {
        self.leader.as_ref()?.owner()
    }

    fn situation(&self) -> Situation {
        let (all, World { disks, remote, .. }) = (mask(ids(NODES)), self.world);
        let those =
            |is: fn(&Report) -> bool| all.filter(|n| self.nodes[n.idx()].heard.as_ref().is_some_and(is));
        let (present, whole, votes) =
            (those(|_| true), those(|r| r.is_whole), those(|r| r.voter.0.is_some()));
        let member = |r: Report| Member {
            voter: r.voter,
            incarnation: r.incarnation,
            answer: r.answer,
            carried_out: r.answer.map_or(0, |answer| answer.serial),
            differs: all.filter(|n| r.marks[n.idx()] != 0),
            sources: present,
            filled: r.filled,
            ..Member::UNKNOWN
        };
        Situation {
            me: self.primary,
            is_primary: true,
            members: all.iter().filter_map(|n| Some((n, member(self.nodes[n.idx()].heard?)))).collect(),
            site: all.and(remote.not()),
            remote,
            outsiders: remote,
            clients: disks.not(),
            configured: all,
            present,
            votes,
            attached: present.and(disks),
            whole,
            receptive: whole.not(),
            resting: remote.and(whole).and(votes),
            drained: those(|r| r.is_drained),
            position: self.issued.into(),
            unsettled: self.write.map(|_| self.issued.into()),
            ..Situation::default()
        }
    }

    fn newest(&self, s: &Situation) -> Option<Roster> {
        let proposed =
            self.owner().filter(|owner| !owner.is_stuck(s.votes, s.whole_holders(owner.roster()), None));
        s.members
            .iter()
            .filter_map(|(_, m)| m.voter.roster())
            .chain(proposed.map(Owner::roster))
            .reduce(Roster::newer)
    }

    fn has_electors(&self, s: &Situation) -> bool {
        self.newest(s)
            .is_some_and(|newest| newest.is_quorum(s.votes, None) && !s.whole_holders(newest).is_empty())
    }

    /// The Primary obeys its own orders at once.
    fn lead(&mut self) {
        loop {
            self.report(self.primary);
            let repeats = self.step();
            if self.obey(self.primary).is_none() && !repeats {
                return;
            }
        }
    }

    /// Returns whether to repeat it.
    fn step(&mut self) -> bool {
        let (s, mut fx) = (self.situation(), Effects::new(self.next_serial));
        if let Some(leader) = &mut self.leader {
            let lost =
                leader.lost(|n| self.nodes[n.idx()].heard.map(|r| (r.incarnation, r.voter, r.is_whole)));
            lost.iter().for_each(|n| leader.lose(n, &s, &mut fx));
        }
        let Some(newest) = self.newest(&s) else { return false };
        if self.leader.as_ref().is_none_or(|leader| leader.needs_term(&s, newest)) && self.has_electors(&s) {
            let term = Term { round: s.highest_term(newest).round + 1, promotion: self.primary.get().into() };
            self.leader = Some(Leader::stand(self.leader.take(), term, false, &s, &mut fx));
        }
        let Some(leader) = &mut self.leader else { return false };
        leader.step(&s, newest, &mut fx).unwrap();
        self.next_serial = fx.next_serial;
        for action in &fx.actions {
            if let Action::Confirm(serial) = action {
                self.confirm_from = *serial;
            }
        }
        self.decided = leader
            .owner()
            .map(|owner| owner.base)
            .into_iter()
            .filter(|r| r.decided)
            .fold(self.decided, Roster::newer);
        for (n, &Member { incarnation, .. }) in s.members.iter().map(|(n, member)| (*n, member)) {
            let (sent, term) = (&mut self.nodes[n.idx()].sent, leader.term());
            let last = sent.filter(|(_, answer)| answer.term == term).map(|(order, _)| order.request);
            let order = leader.order(n, last, |m| s.whole.and(s.votes).has(m));
            *sent = Some((
                order,
                Answer { serial: self.confirm_from, term, incarnation, request: Some(order.request) },
            ));
        }
        fx.actions.contains(&Action::Repeat)
    }

    fn issue(&mut self) -> Option<()> {
        let is_due = self.write.is_none() && self.issued < self.world.writes && self.owner()?.is_serving();
        let leader = self.leader.as_ref().filter(|_| is_due)?;
        let pending = self
            .world
            .disks
            .filter(|n| leader.feeds(n, || self.nodes[n.idx()].heard.is_some_and(|r| !r.is_whole)));
        self.issued += 1;
        self.write = Some(Write { pending, confirmed: NodeMask::EMPTY });
        if self.execute(self.primary).is_some() {
            self.mark(self.primary, pending.not(), 1 << self.issued);
        }
        Some(())
    }

    fn settle(&mut self) -> Option<()> {
        let Write { confirmed, .. } = self.write.take_if(|write| write.pending.is_empty())?;
        confirmed.iter().for_each(|n| self.mark(n, confirmed.not(), 1 << self.issued));
        if self.owner().is_some_and(|owner| owner.may_complete(confirmed)) {
            self.completed |= 1 << self.issued;
        }
        Some(())
    }
}

/// Every node.
impl State {
    fn mark(&mut self, n: NodeId, others: NodeMask, blocks: Blocks) {
        for m in others.and(self.world.disks).without(n).iter() {
            self.nodes[n.idx()].own.marks[m.idx()] |= blocks;
        }
    }

    fn report(&mut self, n: NodeId) -> Option<()> {
        let node = &mut self.nodes[n.idx()];
        node.heard.as_mut().filter(|heard| **heard != node.own).map(|heard| *heard = node.own)
    }

    fn obey(&mut self, n: NodeId) -> Option<()> {
        let node = &mut self.nodes[n.idx()];
        let (before, (order, answer)) = (*node, node.sent?);
        node.own.voter.handle(order.request);
        node.own.answer = Some(answer);
        node.obeyed = node.own.voter.accepts(answer.term).then_some(order);
        if node.obeyed.is_some() && order.current.has(n) && node.own.is_whole {
            order.current.iter().for_each(|m| node.own.marks[m.idx()] = 0);
        }
        node.own.is_drained &=
            order.targets.has(n) && before.obeyed.is_some_and(|old| old.source == order.source);
        if !order.closing.has(n) {
            node.own.filled = 0;
        }
        (*node != before).then_some(())
    }

    fn execute(&mut self, n: NodeId) -> Option<()> {
        let write = self.write.as_mut().filter(|write| write.pending.has(n))?;
        *write = Write { pending: write.pending.without(n), confirmed: write.confirmed.with(n) };
        self.nodes[n.idx()].data |= 1 << self.issued;
        Some(())
    }

    /// The source of a target, and the blocks that either has marked for the other.
    fn resync_of(&self, n: NodeId) -> Option<(NodeId, Blocks)> {
        let target = &self.nodes[n.idx()];
        let source = target
            .obeyed
            .filter(|order| order.targets.has(n) && target.own.filled == 0)?
            .source
            .iter()
            .next()?;
        let node =
            Some(&self.nodes[source.idx()]).filter(|node| node.heard.is_some() && node.own.is_whole)?;
        Some((source, target.own.marks[source.idx()] | node.own.marks[n.idx()]))
    }

    fn fetch(&mut self, n: NodeId) -> Option<()> {
        let (source, blocks) = self.resync_of(n)?;
        if self.write.is_some_and(|write| write.pending.has(source)) && blocks >> self.issued & 1 == 1 {
            return None;
        }
        let changed = (self.nodes[n.idx()].data ^ self.nodes[source.idx()].data) & blocks;
        self.mark(n, source.mask().not(), changed);
        self.nodes[source.idx()].own.marks[n.idx()] = 0;
        let target = &mut self.nodes[n.idx()];
        target.data ^= changed;
        (target.own.marks[source.idx()], target.own.is_whole, target.own.is_drained) = (0, false, true);
        Some(())
    }

    fn fill(&mut self, n: NodeId) -> Option<()> {
        let (source, _) = self.resync_of(n).filter(|(_, blocks)| *blocks == 0)?;
        let closes = |m: NodeId| self.nodes[m.idx()].obeyed.filter(|order| order.closing.has(n));
        let round = closes(n).and(closes(source))?.round;
        let own = Some(&mut self.nodes[n.idx()].own).filter(|own| own.is_drained)?;
        (own.is_whole, own.is_drained, own.filled) = (true, false, round);
        Some(())
    }

    /// A node that has a write, and has not been told who else has, marks it for all.
    fn cut(&mut self, n: NodeId) {
        if let Some(Write { pending, confirmed }) = self.write {
            self.write = Some(Write { pending: pending.without(n), confirmed: confirmed.without(n) });
            self.mark(n, self.world.disks.filter(|_| confirmed.has(n)), 1 << self.issued);
        }
        let Node { own, data, .. } = self.nodes[n.idx()];
        let own = Report { answer: None, is_drained: false, filled: 0, ..own };
        self.nodes[n.idx()] = Node { own, data, ..Node::default() };
    }

    fn connect(&mut self, n: NodeId) {
        let node = &mut self.nodes[n.idx()];
        node.heard.get_or_insert(node.own);
    }

    fn wipe(&mut self, n: NodeId) {
        self.cut(n);
        let own = Report { incarnation: self.nodes[n.idx()].own.incarnation + 1, ..Report::default() };
        self.nodes[n.idx()] = Node { own, ..Node::default() };
        self.mark(n, self.world.disks.filter(|_| self.world.disks.has(n)), Blocks::MAX);
        self.wiped = self.wiped.with(n);
    }

    fn fail_over(&mut self, n: NodeId) {
        let crashed = std::mem::replace(&mut self.primary, n);
        ids(NODES).for_each(|m| self.cut(m));
        ids(NODES).filter(|m| *m != crashed).for_each(|m| self.connect(m));
        (self.leader, self.write) = (None, None);
    }

    fn after(&self, event: Event) -> Option<Self> {
        let mut next = self.clone();
        if let Event::Cut(n) | Event::Wipe(n) | Event::FailOver(n) = event {
            next.world.faults = self.world.faults.checked_sub(1).filter(|_| n != self.primary)?;
        }
        match event {
            Event::Obey(n) => next.obey(n)?,
            Event::Report(n) => next.report(n)?,
            Event::Execute(n) => next.execute(n)?,
            Event::Settle => next.settle()?,
            Event::Fetch(n) => next.fetch(n)?,
            Event::Fill(n) => next.fill(n)?,
            Event::Issue => next.issue()?,
            Event::Connect(n) => next.connect(n),
            Event::Cut(n) => next.cut(n),
            Event::Wipe(n) => next.wipe(n),
            Event::FailOver(n) => next.fail_over(n),
        }
        (next != *self).then(|| {
            next.lead();
            next
        })
    }
}

/// What is checked.
impl State {
    /// An election may find the last decided roster, or any later one.
    fn holders_have_completed_writes(&self) -> bool {
        let recorded = self.nodes.iter().filter_map(|node| node.own.voter.roster());
        let holders = recorded
            .filter(|r| r.version > self.decided.version)
            .fold(self.decided.holders, |all, r| all.or(r.holders));
        let has = |node: &Node| node.own.is_whole && self.completed & !node.data == 0;
        holders.iter().all(|n| has(&self.nodes[n.idx()]) || self.wiped.has(n) && !self.current().has(n))
    }

    /// With the learners that follow.
    fn current(&self) -> NodeMask {
        self.nodes[self.primary.idx()].sent.map_or(NodeMask::EMPTY, |(order, _)| order.current)
    }

    fn current_disks_are_equal(&self) -> bool {
        let data = || self.current().iter().map(|n| self.nodes[n.idx()].data);
        self.write.is_some() || data().min() == data().max()
    }

    fn heals(&self) -> bool {
        if progress().any(|event| self.after(event).is_some()) {
            return true;
        }
        let s = self.situation();
        let is_owed = self.has_electors(&s) || self.wiped.is_empty() && s.present.len() as usize == NODES;
        !is_owed
            || self.current() == s.attached
                && self.owner().is_some_and(|o| o.is_serving() && !s.needs_repair(o.roster()))
    }
}

struct Search(World, Option<Condition>);

impl Model for Search {
    type State = State;
    type Action = Event;

    fn init_states(&self) -> Vec<State> {
        let (world, site) = (self.0, mask(ids(NODES)).and(self.0.remote.not()));
        let first = Roster::first(site, world.disks.and(site));
        let node = |n: usize| {
            let is_whole = world.disks.0 >> n & 1 == 1;
            let own = Report { voter: Voter::new(first), incarnation: 1, is_whole, ..Report::default() };
            Node { own, data: is_whole.into(), heard: Some(own), ..Node::default() }
        };
        let mut state = State {
            world,
            nodes: std::array::from_fn(node),
            primary: NodeId::default(),
            leader: None,
            write: None,
            issued: 0,
            completed: 1,
            next_serial: 1,
            confirm_from: 0,
            decided: first,
            wiped: NodeMask::EMPTY,
        };
        state.lead();
        while let Some(next) = progress().find_map(|event| state.after(event)) {
            state = next;
        }
        vec![state]
    }

    fn actions(&self, _: &State, events: &mut Vec<Event>) {
        REMOVED.set(self.1);
        events.extend(progress().chain([Event::Issue]));
        events.extend(ids(NODES).flat_map(|n| [Event::Connect(n), Event::Cut(n), Event::Wipe(n)]));
        events.extend(self.0.disks.and(self.0.remote.not()).iter().map(Event::FailOver));
    }

    fn next_state(&self, state: &State, event: Event) -> Option<State> {
        state.after(event)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("holders have every completed write", |_, s| {
                s.holders_have_completed_writes()
            }),
            Property::<Self>::always("current disks are equal", |_, s| s.current_disks_are_equal()),
            // A condition has to earn its place by safety.
            Property::<Self>::always("a majority with a holder heals", |search, s| {
                search.1.is_some() || s.heals()
            }),
        ]
    }
}

impl World {
    pub fn with(self, writes: u8, faults: u8) -> Self {
        Self { writes, faults, ..self }
    }

    pub fn counterexample(self, removed: Option<Condition>) -> Option<String> {
        let checker =
            Search(self, removed).checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
        println!("{} states", checker.unique_state_count());
        let found = checker.discoveries().into_iter().next();
        REMOVED.set(None);
        found.map(|(name, path)| {
            format!("violated: {name}\n{:?}\n{:?}", path.last_state().clone(), path.into_actions())
        })
    }
}

fn explore(writes: u8, faults: u8) {
    for world in [TIEBREAKER, DISKLESS_PRIMARY, THREE_REPLICAS, LEARNER] {
        assert_eq!(world.with(writes, faults).counterexample(None), None);
    }
}

#[test]
fn one_fault() {
    explore(1, 1);
}

#[test]
#[ignore = "minutes: see ocf-tests/tiers.toml"]
fn two_writes_or_two_faults() {
    explore(2, 1);
    assert_eq!(TIEBREAKER.with(1, 2).counterexample(None), None);
}
