//! The whole cluster: virtual time, the queue of what happens next, and what each core wants done.

use crate::disk::{digest, to_stamps};
use crate::exceptions::{Excuse, Known, Tally};
use crate::handlers::{Call, Cluster};
use crate::history::History;
use crate::link::{Held, Link, Parcel, Session};
use crate::node::{Node, NodeConfig, PendingIo, VOLUME};
use crate::plan::Outage;
use crate::rng::Rng;

use palisade_core::RuleSet;
use palisade_core::io::{BlockResult, Command, HandlerId, Input, LinkError, Output};
use palisade_core::types::{NodeId, Time, VolumeNr};
use palisade_core::{Core, WHOLE_DISK};
use palisade_wire::enums::Role;
use palisade_wire::{ConnectionFeatures, Features, Packet};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};

/// A microsecond in the simulator's unit.
pub const US: u64 = 1_000;
/// A millisecond.
pub const MS: u64 = 1_000_000;
/// A second.
pub const SECOND: u64 = 1_000_000_000;

/// Events queued at most; more means that something multiplies.
const QUEUE_MAX: usize = 100_000;
/// Outputs of one input at most.
const OUTPUTS_MAX: usize = 50_000;
/// Timer calls at one moment at most.
const TIMER_CALLS_MAX: u32 = 200;

/// How fast things are, nanoseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Speed {
    /// Network delay: lowest, highest.
    pub net: (u64, u64),
    /// Disk operations.
    pub disk: (u64, u64),
    /// Metadata writes.
    pub meta: (u64, u64),
    /// Percent of operations that take twenty times as long.
    pub spikes: u64,
}

impl Default for Speed {
    fn default() -> Self {
        Self { net: (50 * US, 400 * US), disk: (30 * US, 300 * US), meta: (50 * US, 500 * US), spikes: 2 }
    }
}

#[derive(Clone)]
pub(crate) enum What {
    Timer { node: usize, number: u64 },
    Io { node: usize, life: u64, id: u64 },
    Bypassed { node: usize, life: u64, id: u64, revoked: u64 },
    Arrival { link: (usize, usize), session: u64, direction: usize, parcel: Parcel },
    Connect { link: (usize, usize), attempt: u64 },
    LinkUp { link: (usize, usize), session: u64, end: usize },
    LinkDown { node: usize, life: u64, peer: usize, why: LinkError },
    Reset { link: (usize, usize), session: u64, end: usize },
    Handler { node: usize, life: u64, id: u64, exit: Option<i32> },
    Cluster { node: usize, life: u64, id: u64, peer: usize, call: Call },
    Measured { node: usize, life: u64, vnr: VolumeNr },
    Plan(usize),
    Scrub(VolumeNr, u64),
}

#[derive(Clone)]
pub(crate) struct Event {
    pub(crate) at: u64,
    order: u64,
    what: What,
}

impl PartialEq for Event {
    fn eq(&self, o: &Self) -> bool {
        self.order == o.order
    }
}
impl Eq for Event {}
impl PartialOrd for Event {
    fn partial_cmp(&self, o: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(o))
    }
}
impl Ord for Event {
    fn cmp(&self, o: &Self) -> std::cmp::Ordering {
        let key = |e: &Self| (e.at, !matches!(e.what, What::Plan(_)), e.order);
        key(self).cmp(&key(o))
    }
}

/// The cluster.
#[derive(Clone)]
pub struct World {
    /// Nanoseconds since the start.
    pub now: u64,
    /// Chance.
    pub rng: Rng,
    /// Machines.
    pub nodes: Vec<Node>,
    /// Links by pair of node indices, the lower first.
    pub links: BTreeMap<(usize, usize), Link>,
    /// What front ends may read, by volume.
    pub histories: Vec<History>,
    /// Delays.
    pub speed: Speed,
    /// Every delay is the middle of its range: scenarios do not change with the number of draws.
    pub steady: bool,
    /// The first violation.
    pub failure: Option<String>,
    /// The known failure that it is, if any.
    pub known: Option<Known>,
    /// Exceptions used so far.
    pub tally: Tally,
    /// Print what happens.
    pub trace: bool,
    /// Events handled.
    pub steps: u64,
    /// Acknowledged writes; reads checked.
    pub counts: (u64, u64),
    /// The reads among them that bypassed the core.
    pub bypassed_reads: u64,
    /// When packets left, and from which node to which; taken by the runner.
    pub sent: BTreeSet<(u64, usize, usize)>,
    /// Terms of office that completed writes and were followed by another one.
    pub past_writers: BTreeSet<u64>,
    /// When each term first completed a request.
    pub(crate) first_answers: BTreeMap<u64, u64>,
    /// The term of office that completed the last write, and when it completed its first.
    pub writer: (u64, u64),
    /// Why any read may be stale from here on.
    pub reads_excused: Option<Excuse>,
    /// Why two Primaries may complete writes in turns from here on.
    pub writers_excused: Option<Excuse>,
    /// The fault that cannot be repaired yet.
    pub outage: Option<Outage>,
    /// By node and line: since when it is counted, and how often it was logged.
    pub(crate) repeated: HashMap<(usize, String), (u64, u32)>,
    /// By all nodes together.
    pub(crate) lines_logged: u64,
    /// Steps of the plan that are due; taken by the runner.
    pub due: Vec<usize>,
    /// Something changed since the replicas were compared last.
    pub dirty: bool,
    /// For each pair: since when one node asks the other for a Primary that it has lost.
    pub asking_since: BTreeMap<(usize, usize), u64>,
    /// A disk was changed behind the engine's back: replicas may differ until a scenario says that they must not.
    pub damaged: bool,
    /// Front-end requests that failed, by number; the value is always `false`.
    pub results: BTreeMap<u64, bool>,
    /// Each node takes its peer for one that runs DRBD 8.4.
    pub drbd84: bool,
    /// Fences; without one handlers do what is scripted.
    pub cluster: Option<Cluster>,
    /// Nodes that are to lose power; taken by the runner.
    pub shot: Vec<usize>,
    /// Log lines of the cores, newest last, when asked for.
    pub log: Option<Vec<String>>,
    /// Why a disk that was not new was resynced as a whole, the first time.
    pub whole_disk: Option<String>,
    /// Scrubs and their faults.
    pub scrubs: crate::scrub::Scrubs,
    /// While the guarantee holds: the newest roster of each volume so far.
    pub(crate) rosters: Option<Vec<Option<palisade_core::Roster>>>,
    /// No roster may be dissolved, although an administrator overrides it.
    pub(crate) expects_lineage: bool,
    pub(crate) owners: BTreeMap<VolumeNr, crate::owners::Owners>,
    /// The rules that had a say, and those of them that had one while the guarantee held.
    pub(crate) asked: RuleSet,
    pub(crate) asked_under_roster: RuleSet,
    /// Parcels wait here for the search of all orders, which says what arrives next.
    pub(crate) held: Option<Held>,
    pub(crate) queue: BinaryHeap<Reverse<Event>>,
    order: u64,
    pub(crate) next: u64,
    pub(crate) eras: u64,
}

pub(crate) fn pair(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

/// Which end of its link with `b` node `a` is.
pub(crate) fn end_of(a: usize, b: usize) -> usize {
    usize::from(a > b)
}

pub(crate) fn node_id(i: usize) -> NodeId {
    NodeId::from_u32(i as u32).unwrap_or_else(|| unreachable!("a cluster has at most 32 nodes"))
}

impl World {
    /// A cluster of machines that are down, without metadata.
    #[must_use]
    pub fn new(seed: u64, configs: Vec<NodeConfig>) -> Self {
        let volumes = configs.iter().map(|c| c.volumes).max().unwrap_or(1);
        let nodes: Vec<Node> = configs.into_iter().map(Node::new).collect();
        let mut links = BTreeMap::new();
        for b in 0..nodes.len() {
            for a in 0..b {
                links.insert((a, b), Link::default());
            }
        }
        Self {
            now: SECOND,
            rng: Rng::new(seed),
            nodes,
            links,
            histories: vec![History::default(); volumes.into()],
            speed: Speed::default(),
            steady: false,
            failure: None,
            known: None,
            tally: Tally::default(),
            trace: false,
            steps: 0,
            counts: (0, 0),
            bypassed_reads: 0,
            sent: BTreeSet::new(),
            past_writers: BTreeSet::new(),
            first_answers: BTreeMap::new(),
            writer: (0, 0),
            reads_excused: None,
            writers_excused: None,
            outage: None,
            repeated: HashMap::new(),
            lines_logged: 0,
            due: Vec::new(),
            dirty: false,
            asking_since: BTreeMap::new(),
            results: BTreeMap::new(),
            drbd84: false,
            cluster: None,
            shot: Vec::new(),
            log: None,
            whole_disk: None,
            scrubs: crate::scrub::Scrubs::default(),
            rosters: None,
            expects_lineage: false,
            owners: BTreeMap::new(),
            asked: RuleSet::empty(),
            asked_under_roster: RuleSet::empty(),
            damaged: false,
            held: None,
            queue: BinaryHeap::new(),
            order: 0,
            next: 1,
            eras: 0,
        }
    }

    /// The volumes of the resource.
    pub fn volumes(&self) -> impl Iterator<Item = VolumeNr> + use<> {
        (0..self.histories.len() as u16).map(VolumeNr)
    }

    pub(crate) fn history(&self, v: VolumeNr) -> &History {
        &self.histories[usize::from(v.0)]
    }

    /// Name of a node.
    #[must_use]
    pub fn name(&self, n: usize) -> &str {
        &self.nodes[n].config.name
    }

    /// A core, if its node runs.
    #[must_use]
    pub fn core(&self, n: usize) -> Option<&Core> {
        self.nodes[n].core.as_deref()
    }

    /// Records the first violation.
    pub fn fail(&mut self, why: impl Into<String>) {
        if self.failure.is_none() {
            let why = why.into();
            self.say(|| format!("VIOLATION: {why}"));
            self.failure = Some(why);
        }
    }

    pub(crate) fn say(&self, f: impl FnOnce() -> String) {
        if self.trace {
            println!("{:>12.6} {}", self.now as f64 / 1e9, f());
        }
    }

    pub(crate) fn schedule(&mut self, at: u64, what: What) {
        self.order += 1;
        self.queue.push(Reverse(Event { at: at.max(self.now), order: self.order, what }));
        if self.queue.len() > QUEUE_MAX {
            self.fail("more than 100000 events are queued: something multiplies without bound");
        }
    }

    /// Has the runner woken at that time with the step's number in `due`. It precedes other events of that time, whenever it was planned.
    pub fn plan(&mut self, at: u64, step: usize) {
        self.schedule(at, What::Plan(step));
    }

    pub(crate) fn delay(&mut self, range: (u64, u64)) -> u64 {
        if self.steady {
            return range.0.midpoint(range.1);
        }
        let d = self.rng.range(range.0, range.1);
        if self.rng.chance(self.speed.spikes) { d * 20 } else { d }
    }

    /// Handles the next event if it is due by `until`; false when there is none.
    pub fn step(&mut self, until: u64) -> bool {
        if self.failure.is_some() || self.queue.peek().is_none_or(|Reverse(e)| e.at > until) {
            self.now = self.now.max(until);
            return false;
        }
        let Some(Reverse(e)) = self.queue.pop() else { return false };
        self.now = e.at;
        self.steps += 1;
        self.dispatch(e.what);
        true
    }

    /// Runs for so long, until a violation or until a planned step is due.
    pub fn run_for(&mut self, ns: u64) {
        let until = self.now + ns;
        while self.step(until) {}
    }

    pub(crate) fn dispatch(&mut self, what: What) {
        match what {
            What::Timer { node, number } => {
                let n = &mut self.nodes[node];
                if n.timer.is_none_or(|(_, x)| x != number) || n.core.is_none() {
                    return;
                }
                n.timer = None;
                let calls = if n.timer_calls.0 == self.now { n.timer_calls.1 + 1 } else { 0 };
                n.timer_calls = (self.now, calls);
                if calls > TIMER_CALLS_MAX {
                    let name = self.name(node).to_string();
                    self.fail(format!("{name}: next_timeout does not move on after Input::Timer"));
                    return;
                }
                self.input(node, Input::Timer);
            }
            What::Io { node, life, id } => self.io_completed(node, life, id),
            What::Bypassed { node, life, id, revoked } => self.bypassed(node, life, id, revoked),
            What::Arrival { link, session, direction, parcel } => {
                self.arrival(link, session, direction, parcel);
            }
            What::Connect { link, attempt } => self.establish(link, attempt),
            What::LinkUp { link, session, end } => {
                let Some(s) = self.session(link, session) else { return };
                if !s.open[end] || s.up[end] {
                    return;
                }
                s.up[end] = true;
                let (me, peer) = if end == 0 { link } else { (link.1, link.0) };
                self.input(me, Input::LinkUp { peer: node_id(peer), resolve_conflicts: end == 1 });
            }
            What::LinkDown { node, life, peer, why } => {
                // The note about a closed link comes before its successor is up, or not at all.
                let stale = why == palisade_core::io::LinkError::Closed && self.link_is_up(node, peer);
                if self.nodes[node].life == life && !stale {
                    self.input(node, Input::LinkDown { peer: node_id(peer), why });
                }
            }
            What::Reset { link, session, end } => self.end_of_stream(link, session, end),
            What::Handler { node, life, id, exit } => {
                if self.nodes[node].life == life {
                    self.input(node, Input::HandlerDone { id: HandlerId(id), exit });
                }
            }
            What::Cluster { node, life, id, peer, call } => {
                self.cluster_decides(node, life, id, peer, call);
            }
            What::Measured { node, life, vnr } => {
                if self.nodes[node].life == life {
                    let drive = self.nodes[node].drive(vnr);
                    let found = drive.measure().filter(|_| drive.attached);
                    self.input(node, Input::Measured { vnr, found });
                }
            }
            What::Plan(step) => self.due.push(step),
            What::Scrub(vnr, sector) => self.scrub(vnr, sector),
        }
    }

    pub(crate) fn session(&mut self, link: (usize, usize), id: u64) -> Option<&mut Session> {
        self.links.get_mut(&link)?.session.as_mut().filter(|s| s.id == id)
    }

    /// Hands an input to a running core and carries out what it wants.
    pub fn input(&mut self, n: usize, input: Input) {
        let Some(mut core) = self.nodes[n].core.take() else { return };
        self.dirty = true;
        self.nodes[n].connected_before = core.state().connected_mask();
        if self.trace {
            let text = match &input {
                Input::Admin(id, Command::Attach { .. }) => format!("Admin({id:?}, Attach)"),
                input => short(&format!("{input:?}")),
            };
            self.say(|| format!("{} <- {text}", self.name(n)));
        }
        self.nodes[n].likeness = None;
        core.handle(Time(self.now), input);
        let mut outputs = Vec::new();
        while let Some(o) = core.poll_output() {
            outputs.push(o);
            if outputs.len() > OUTPUTS_MAX {
                self.fail(format!("{}: one input made more than 50000 outputs", self.name(n)));
                break;
            }
        }
        let asked = core.take_asked();
        self.asked |= asked;
        let is_new = !self.asked_under_roster.is_superset(asked);
        if is_new && self.is_guaranteed() && self.volumes().all(|v| core.roster(v).is_some()) {
            self.asked_under_roster |= asked;
        }
        let due = core.next_timeout();
        self.nodes[n].joined |=
            !core.state().connected_mask().is_empty() || core.state().role == Role::Primary;
        self.nodes[n].core = Some(core);
        for o in outputs {
            self.output(n, o);
        }
        self.arm(n, due.map(|t| t.0));
    }

    pub(crate) fn arm(&mut self, n: usize, due: Option<u64>) {
        let Some(due) = due else {
            self.nodes[n].timer = None;
            return;
        };
        let due = due.max(self.now);
        if self.nodes[n].timer.is_some_and(|(t, _)| t == due) {
            return;
        }
        self.next += 1;
        let number = self.next;
        self.nodes[n].timer = Some((due, number));
        self.schedule(due, What::Timer { node: n, number });
    }

    pub(crate) fn output(&mut self, n: usize, o: Output) {
        if self.trace {
            match &o {
                Output::Event(_) | Output::States(_) => {}
                Output::Log { scope, text, .. } => {
                    self.say(|| format!("{} log {scope}: {text}", self.name(n)));
                }
                o => {
                    let text = short(&format!("{o:?}"));
                    self.say(|| format!("{} -> {text}", self.name(n)));
                }
            }
        }
        match o {
            Output::AdminDone(id, r) => {
                let node = &mut self.nodes[n];
                if node.commands.remove(&id.0).is_none() {
                    let name = self.name(n).to_string();
                    self.fail(format!("{name}: command {} was answered twice", id.0));
                    return;
                }
                node.answers.insert(id.0, r);
            }
            Output::BlockDone(id, r) => {
                let read = self.nodes[n].requests.get(&id.0).filter(|_| matches!(r, BlockResult::Data(_)));
                if let Some(vnr) = read.map(|request| request.vnr) {
                    self.ask_for_grant(n, vnr);
                }
                self.block_done(n, id.0, &r);
            }
            Output::RevokeReads(vnr) => self.nodes[n].grants[usize::from(vnr.0)].revoke(),
            Output::Connect(peer) => {
                let peer = usize::from(peer.get());
                let key = pair(n, peer);
                if let Some(l) = self.links.get_mut(&key) {
                    l.want[end_of(n, peer)] = true;
                }
                self.try_connect(key);
            }
            Output::CloseLink(peer) => self.close_link(n, usize::from(peer.get())),
            Output::Send { peer, stream, volume, mut packet, digest, data } => {
                if let Packet::ConnectionFeatures(f) = &mut packet
                    && self.drbd84
                {
                    *f = ConnectionFeatures {
                        protocol_max: 101,
                        features: Features::V84,
                        sender_node_id: 0,
                        receiver_node_id: 0,
                        ..*f
                    };
                }
                self.send(n, usize::from(peer.get()), stream, volume, &packet, &digest, data);
            }
            Output::SetCodec { peer, receive, ctx } => {
                let peer = usize::from(peer.get());
                let end = end_of(n, peer);
                if let Some(s) = self.links.get_mut(&pair(n, peer)).and_then(|l| l.session.as_mut()) {
                    if receive { s.receive[end] = ctx } else { s.send[end] = ctx }
                }
            }
            Output::DiskRead { id, vnr, sector, len } => {
                self.submit(n, id, vnr, PendingIo::Read { sector, len });
            }
            Output::DiskWrite { id, vnr, sector, data, fua } => match to_stamps(&data) {
                Some(stamps) => self.submit(n, id, vnr, PendingIo::Write { sector, stamps, fua }),
                None => self
                    .fail(format!("{}: a write to sector {sector} carries a damaged payload", self.name(n))),
            },
            Output::DiskZero { id, vnr, sector, len, .. } => {
                let stamps = vec![0; len as usize / 512];
                self.submit(n, id, vnr, PendingIo::Write { sector, stamps, fua: false });
            }
            Output::DiskFlush { id, vnr } => {
                let upto = self.nodes[n].drive(vnr).data.sequence();
                self.submit(n, id, vnr, PendingIo::Flush(upto));
            }
            Output::Digest { id, alg, data } => {
                self.submit(n, id, VOLUME, PendingIo::Digest(digest(alg, &data)));
            }
            Output::MetaWrite { id, vnr, pos, data } => {
                let flush = self.nodes[n].drive(vnr).data.sequence();
                self.submit(n, id, vnr, PendingIo::Meta { pos, data, flush });
            }
            Output::StoreVote { id, vnr, ledger } => self.submit(n, id, vnr, PendingIo::Vote(ledger)),
            Output::Measure(vnr) => {
                let life = self.nodes[n].life;
                self.schedule(self.now, What::Measured { node: n, life, vnr });
            }
            Output::MetadataMoved { vnr, end } => self.nodes[n].drive_mut(vnr).noted = end,
            Output::Newer { vnr, newer } => self.nodes[n].drive_mut(vnr).newer = newer,
            Output::DropBacking(vnr) => {
                let drive = self.nodes[n].drive_mut(vnr);
                (drive.attached, drive.layout) = (false, None);
                if std::mem::take(&mut drive.flush_failed) {
                    drive.data.power_loss(&mut self.rng);
                }
                self.disk_released(n, vnr);
            }
            Output::DeviceSize { vnr, size } => self.nodes[n].drive_mut(vnr).size = size,
            Output::FrontEnd { present } => {
                self.nodes[n].front_end = present;
                if present {
                    self.promoted(n);
                }
            }
            Output::RunHandler { id, call } => self.run_handler(n, id, &call),
            Output::Image { id, vnr, task } => self.run_image_task(n, id, vnr, task),
            Output::Event(_) => {}
            Output::Scrub { event, .. } => self.scrubbed(n, &event),
            Output::States(states) => {
                self.provoke_scrub(VOLUME, None);
                self.note_states(n, &states);
                self.note_disks_leaving(n, &states);
                self.note_voter_without_disk(n, &states);
                self.check_targets(n, &states);
                self.check_image(n);
            }
            Output::Log { scope, text, .. } => {
                self.logged(n, &scope, &text);
                self.check_not_dissolved(n, &text);
                if text.starts_with(WHOLE_DISK) && self.whole_disk.is_none() {
                    self.whole_disk = Some(format!("{} {scope}: {text}", self.name(n)));
                }
                if let Some(l) = &mut self.log {
                    l.push(format!("{} {scope}: {text}", self.nodes[n].config.name));
                }
            }
        }
    }
}

/// What a front end does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrontOp {
    /// Read `count` sectors.
    Read {
        /// First sector.
        sector: u64,
        /// Sectors.
        count: u64,
    },
    /// Write `count` sectors of new content.
    Write {
        /// First sector.
        sector: u64,
        /// Sectors.
        count: u64,
        /// Forced unit access.
        fua: bool,
    },
    /// Discard or write zeroes.
    Zero {
        /// First sector.
        sector: u64,
        /// Sectors.
        count: u64,
        /// Discard.
        discard: bool,
    },
    /// Flush.
    Flush,
}

/// A text of bounded length for traces. Payloads make it long, but an order or a report is needed whole.
#[must_use]
pub fn short(s: &str) -> String {
    let most = if s.contains("Roster") { 2400 } else { 300 };
    if s.len() <= most { s.to_string() } else { s.chars().take(most).collect::<String>() + "..." }
}
