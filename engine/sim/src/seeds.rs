//! Runs plans and makes failing ones smaller.

mod clients;
mod healing;
pub mod orders;
mod outage;
mod races;

use crate::drive::Failing;
use crate::exceptions::{Excuse, Known, Tally};
use crate::handlers::Cluster;
use crate::node::{Node, NodeConfig, VOLUME};
use crate::plan::{DiskOp, Op, Outage, Plan, Step};
use crate::world::{FrontOp, MS, SECOND, World};
use clients::Load;
use palisade_core::config::{Fencing, QuorumOption};
use palisade_core::io::{Command, Resize};
use palisade_core::types::{NodeId, VolumeNr};
use palisade_core::{Core, RuleSet};
use palisade_wire::enums::{DiskState, ReplState, Role, WireProtocol};
use races::Races;
use std::any::Any;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

/// Longest time until a new cluster is connected and UpToDate.
const SETUP_NS: u64 = 300 * SECOND;
/// For the first synchronisation, which takes up to four seconds.
const FIRST_SYNC_NS: u64 = 6 * SECOND;
/// The founding waits for pending state changes. With five nodes, one that has collided backs off for up to 12.8 s.
const FOUNDING_NS: u64 = 15 * SECOND;
/// Longer than some plans' `timeout`, and shorter than that of others.
const SLOW_METADATA_NS: u64 = 4 * SECOND;
/// Events of one seed at most.
const STEPS_MAX: u64 = 3_000_000;

/// What a run came to.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The violated invariant, if any.
    pub failure: Option<String>,
    /// The known failure that it is, if any.
    pub known: Option<Known>,
    /// Excuses used and known failures met.
    pub tally: Tally,
    /// Events, acknowledged writes, reads checked.
    pub counts: (u64, u64, u64),
    /// The reads that bypassed the core.
    pub bypassed_reads: u64,
    /// A split brain was reported and an administrator had to choose a side.
    pub administrator: bool,
    /// States at the end.
    pub status: String,
    /// A disk was resynced as a whole, though none was replaced, invalidated or detached, and nobody had to choose between
    /// two sides. On a large disk that takes hours.
    pub needless_resync: Option<String>,
    /// When something happened, nanoseconds after the cluster was ready, until everything was healed.
    pub moments: Vec<u64>,
    /// When packets left, until then, and from which node to which.
    pub sent: BTreeSet<(u64, usize, usize)>,
    /// Rules that had a say. Without the others the run would be the same.
    pub asked: RuleSet,
    /// Those that had one while the guarantee held.
    pub asked_under_roster: RuleSet,
    /// What scrubs have found.
    pub scrubs: crate::scrub::Scrubs,
}

impl Outcome {
    fn of_panic(e: &(dyn Any + Send)) -> Self {
        let text = e.downcast_ref::<String>().cloned();
        let text = text.or_else(|| e.downcast_ref::<&str>().map(|s| (*s).to_string()));
        Self {
            administrator: false,
            failure: Some(format!("panic: {}", text.unwrap_or_default())),
            known: None,
            tally: Tally::default(),
            counts: (0, 0, 0),
            bypassed_reads: 0,
            needless_resync: None,
            status: String::new(),
            scrubs: crate::scrub::Scrubs::default(),
            moments: Vec::new(),
            sent: BTreeSet::new(),
            asked: RuleSet::empty(),
            asked_under_roster: RuleSet::empty(),
        }
    }

    /// The failure, unless it is a known one.
    #[must_use]
    pub fn new_failure(&self) -> Option<String> {
        self.failure.clone().filter(|_| self.known.is_none())
    }

    /// What is wrong with the run, if anything.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        self.failure.clone().or_else(|| self.needless_resync.clone())
    }
}

#[derive(Clone)]
struct Run<'a> {
    w: World,
    plan: &'a Plan,
    /// The steps of the plan, and then those that `races` has added.
    steps: Vec<Step>,
    races: Option<Races>,
    /// Without quorum: who may be promoted, by what the last Primary knew.
    eligible: BTreeSet<usize>,
    /// Being demoted: until it is, it completes writes.
    demoting: Option<usize>,
    /// The last Primary, if it was stopped as one.
    stopped: Option<usize>,
    administrator: bool,
    /// The disk that was forced after another had failed.
    forced: Option<(usize, VolumeNr)>,
    /// The disks that were detached so that their new size is found.
    reattached: BTreeSet<(usize, VolumeNr)>,
    loads: Vec<Load>,
    /// When the manager and the readers act next.
    tick: u64,
    /// Nodes whose reader is to exit.
    closing: BTreeSet<usize>,
    moments: Vec<u64>,
    sent: BTreeSet<(u64, usize, usize)>,
    /// Nodes whose disk has failed.
    failed_disks: BTreeSet<usize>,
    /// Nodes that lost power, and what their disks had not flushed.
    lost_power: BTreeSet<usize>,
}

fn id(n: usize) -> NodeId {
    NodeId::from_u32(n as u32).unwrap_or_else(|| unreachable!("a cluster has at most 32 nodes"))
}

/// Runs a plan.
#[must_use]
pub fn run(plan: &Plan, trace: bool) -> Outcome {
    let mut r = Run::new(plan, trace);
    r.all();
    r.outcome()
}

/// Runs a plan with more faults, which follow log lines closely. Returns the plan that includes them.
#[must_use]
pub fn run_with_races(plan: &Plan) -> (Plan, Outcome) {
    let plan = &Races::fit(plan);
    let mut r = Run { races: Some(Races::new(plan)), ..Run::new(plan, false) };
    let panic = catch_unwind(AssertUnwindSafe(|| r.all())).err();
    let mut steps = r.steps.clone();
    steps.sort_by_key(|step| step.at);
    (Plan { steps, ..plan.clone() }, panic.map_or_else(|| r.outcome(), |panic| Outcome::of_panic(&*panic)))
}

impl<'a> Run<'a> {
    /// The machines are down.
    fn new(plan: &'a Plan, trace: bool) -> Self {
        let mut w = World::new(plan.seed, plan.nodes.clone());
        w.trace = trace;
        w.speed = plan.speed;
        w.drbd84 = plan.drbd84;
        w.cluster = plan.fencing.then(|| Cluster::new(plan.seed));
        let eligible = (0..plan.nodes.len()).collect();
        Self {
            w,
            plan,
            steps: plan.steps.clone(),
            races: None,
            eligible,
            demoting: None,
            stopped: None,
            administrator: false,
            forced: None,
            reattached: BTreeSet::new(),
            loads: Vec::new(),
            tick: 0,
            closing: BTreeSet::new(),
            moments: Vec::new(),
            sent: BTreeSet::new(),
            failed_disks: BTreeSet::new(),
            lost_power: BTreeSet::new(),
        }
    }
}

impl Run<'_> {
    fn outcome(self) -> Outcome {
        Outcome {
            failure: self.w.failure.clone(),
            known: self.w.known,
            tally: self.w.tally.clone(),
            counts: (self.w.steps, self.w.counts.0, self.w.counts.1),
            bypassed_reads: self.w.bypassed_reads,
            administrator: self.administrator,
            needless_resync: self.needless_resync(),
            status: self.w.status(),
            moments: self.moments,
            sent: self.sent,
            asked: self.w.asked,
            asked_under_roster: self.w.asked_under_roster,
            scrubs: self.w.scrubs,
        }
    }

    fn count(&self) -> usize {
        self.w.nodes.len()
    }

    fn failed(&mut self) -> bool {
        if self.w.steps > STEPS_MAX {
            self.w.fail("more than 3000000 events: something goes round in circles");
        }
        self.w.failure.is_some()
    }

    fn all(&mut self) {
        self.set_up();
        if self.failed() {
            return;
        }
        let start = self.w.now;
        self.w.sent.clear();
        for (i, s) in self.plan.steps.iter().enumerate() {
            self.w.plan(start + s.at, i);
        }
        let end = start + self.plan.steps.last().map_or(0, |s| s.at) + 2 * SECOND;
        if self.plan.nodes.iter().any(|node| node.scrub) {
            self.w.scrubs.until = end;
            self.w.scrubs.faulty =
                self.w.rng.chance(75).then(|| self.w.rng.below(self.count() as u64) as usize);
        }
        while self.w.now < end && !self.failed() {
            let next = self.clients_due().unwrap_or(end).min(end);
            let mut n = 0;
            while self.w.step(next) {
                n += 1;
                let moment = self.w.now - start;
                if self.moments.last() != Some(&moment) {
                    self.moments.push(moment);
                }
                self.race(start);
                if let Some(p) = self.demoting {
                    self.leaves(p);
                }
                if !self.w.due.is_empty() || !self.w.shot.is_empty() {
                    break;
                }
                if n % 64 == 0 {
                    self.w.compare_replicas();
                }
            }
            for i in std::mem::take(&mut self.w.due) {
                self.step(self.steps[i].op);
            }
            self.shoot();
            self.run_clients();
        }
        let sent = std::mem::take(&mut self.w.sent);
        self.sent = sent.into_iter().map(|(at, from, to)| (at - start, from, to)).collect();
        self.outlast_outage();
        if self.failed() {
            return;
        }
        self.heal();
        if !self.failed() {
            self.finale();
            self.repeat_outage();
        }
    }

    fn set_up(&mut self) {
        for n in 0..self.count() {
            if let Err(e) = self.w.nodes[n].create_md() {
                self.w.fail(format!("create-md: {e}"));
            }
        }
        for n in 0..self.count() {
            self.w.restart(n);
        }
        let all = |w: &World| {
            (0..w.nodes.len()).all(|a| {
                let Some(c) = w.core(a) else { return false };
                (0..w.nodes.len()).filter(|b| *b != a).all(|b| {
                    c.state().connected(id(b))
                        && w.volumes().all(|v| c.state().repl(id(b), v) == ReplState::Established)
                })
            })
        };
        self.until(SETUP_NS, "the new nodes do not connect", all);
        let Some(first) = (0..self.count()).find(|n| self.w.nodes[*n].diskful()) else { return };
        if self.plan.skip_initial_sync {
            for vnr in self.w.volumes() {
                self.w
                    .command(first, Command::NewCurrentUuid { vnr, clear_bitmap: true, force_resync: false });
            }
        } else {
            self.w.command(first, Command::Promote { force: true });
        }
        // Engines settle among themselves what differs. A kernel leaves bits alone, and is helped after seconds.
        let kernel = self.w.nodes.iter().any(|n| n.config.kernel);
        let limit = if kernel { SETUP_NS } else { FIRST_SYNC_NS };
        let is_guaranteed = self.w.allows_roster();
        if !is_guaranteed || self.plan.skip_initial_sync {
            self.until(limit, "the new disks do not become UpToDate", World::all_up_to_date);
        }
        if is_guaranteed {
            self.until(FOUNDING_NS, "no roster is founded", World::all_have_rosters);
            self.w.begin_guarantee();
        }
        if !self.plan.skip_initial_sync {
            self.w.command(first, Command::Demote { force: false });
            self.until(SETUP_NS, "the first demotion is not answered", World::all_answered);
        }
    }

    fn until(&mut self, ns: u64, what: &str, done: impl Fn(&World) -> bool) {
        let end = self.w.now + ns;
        while !self.failed() {
            self.w.run_for(20 * MS);
            if done(&self.w) {
                self.w.compare_replicas();
                return;
            }
            if self.w.now >= end {
                self.w.fail(format!("stuck: {what}"));
            }
        }
    }

    /// What the Primary `n` knows its successors may be, as it stops.
    fn leaves(&mut self, n: usize) {
        let unfenced = self.goes_on_unfenced(n);
        let Some(c) = self.w.core(n) else { return };
        let s = c.state();
        if s.role != Role::Primary {
            // It may have lost a peer in the very step that ended its role.
            if self.demoting.take_if(|d| *d == n).is_none() {
                return;
            }
            // The peer that it left behind may still fence it and go on.
            if unfenced {
                self.w.give_up_writes();
                return;
            }
        }
        let mut e: BTreeSet<usize> = (0..self.count())
            .filter(|m| {
                *m != n
                    && s.connected(id(*m))
                    && s.repl(id(*m), VOLUME) == ReplState::Established
                    && s.pdsk(id(*m), VOLUME) == DiskState::UpToDate
            })
            .collect();
        e.insert(n);
        // The others may have gone on without what this node completed before it missed them.
        let left_behind = s.devs.values().any(|d| !d.quorum);
        self.eligible = e;
        if left_behind && self.completes_early(n) {
            self.w.give_up_writes();
        }
    }

    /// Protocols A and B complete what a peer has not written yet.
    fn completes_early(&self, n: usize) -> bool {
        self.plan.nodes[n].net.iter().any(|c| c.protocol != WireProtocol::C)
    }

    fn step(&mut self, op: Op) {
        if self.w.trace {
            println!("{:>12.6} ### {op:?}", self.w.now as f64 / 1e9);
        }
        let w = &mut self.w;
        let vnr = VOLUME;
        match op {
            Op::Load { count, gap, seed } => self.loads.push(Load::new(w.now, count, gap, seed)),
            Op::Write(sector) => {
                if let Some(n) = w.primaries().first().copied() {
                    if w.nodes[n].openers == 0 {
                        w.openers(n, 1);
                    }
                    w.request(n, VOLUME, FrontOp::Write { sector, count: 8, fua: false });
                }
            }
            Op::Promote(n) => self.promote(n),
            Op::Demote(n) => {
                self.leaves(n);
                if self.w.primaries().contains(&n) {
                    self.demoting = Some(n);
                }
                self.w.openers(n, 0);
                self.w.command(n, Command::Demote { force: false });
            }
            Op::Cut(a, b) => {
                w.set_cut(a, b, true);
                w.set_cut(b, a, true);
            }
            Op::CutOneWay(a, b) => w.set_cut(a, b, true),
            Op::Isolate(a) => {
                for b in (0..w.nodes.len()).filter(|b| *b != a) {
                    w.set_cut(a, b, true);
                    w.set_cut(b, a, true);
                }
            }
            Op::Heal(a, b) => {
                w.set_cut(a, b, false);
                w.set_cut(b, a, false);
            }
            Op::HealAll => self.heal_links(),
            Op::Reset(a, b) => w.reset_link(a, b),
            Op::Slow(a, b, ns) => {
                if let Some(l) = w.links.get_mut(&(a.min(b), a.max(b))) {
                    l.slow[usize::from(a > b)] = ns;
                }
            }
            Op::Crash(n) => self.stop(n, true),
            Op::CrashAll => {
                for n in 0..self.count() {
                    self.leaves(n);
                }
                for n in 0..self.count() {
                    self.stop(n, true);
                }
            }
            Op::Outage(outage) => self.begin_outage(outage),
            Op::Kill(n) => self.stop(n, false),
            Op::Restart(n) => w.restart(n),
            Op::RestartWithoutDisks(n) => w.boot(n, false),
            Op::Disk(n, volume, op) => self.disk_step(n, VolumeNr(volume), op),
            Op::OpenReader(n) => self.open_reader(n),
            Op::CloseReader(n) => {
                self.closing.insert(n);
            }
            Op::Grow(who, sectors) => {
                for n in (0..w.nodes.len()).filter(|n| who >> n & 1 == 1) {
                    w.nodes[n].grow(sectors);
                }
            }
            Op::GrowUnzeroed(sectors) => (0..w.nodes.len()).for_each(|n| w.grow_unzeroed(n, sectors)),
            Op::DemoteOthers(n) => {
                let primaries = w.primaries();
                for m in primaries.iter().filter(|m| **m != n && primaries.contains(&n)) {
                    self.step(Op::Demote(*m));
                }
            }
            _ if w.nodes[target(op)].core.is_none() => {}
            Op::Disconnect(n, m, force) => {
                w.command(n, Command::Disconnect { peer: id(m), force });
            }
            Op::Connect(a, b) => {
                w.connect(a, b, false);
                w.connect(b, a, false);
            }
            // Giving up the last current copy is the administrator's loss, not the engine's.
            Op::Detach(n, _) | Op::Invalidate(n) if !w.another_current(n) => {
                w.tally.excuse(Excuse::LastCopySpared);
            }
            Op::Detach(n, force) => {
                if self.completes_early(n) && self.w.is_cut_off(n) {
                    // The peers lack what was completed meanwhile: this is the last current copy, too.
                    return self.w.tally.excuse(Excuse::LastCopySpared);
                }
                self.leaves(n);
                self.w.command(n, Command::Detach { vnr, force });
            }
            Op::Attach(n) => self.disk_step(n, vnr, DiskOp::Attach),
            Op::Outdate(n) => {
                w.command(n, Command::Outdate(vnr));
            }
            Op::Invalidate(n) => {
                // A learner cannot replace the last copy of a site without an administrator.
                let is_last = w.current_peers(n).all(|m| w.is_learner(m, vnr));
                w.nodes[n].drive_mut(vnr).was_tampered_with |= is_last;
                w.command(n, Command::Invalidate { vnr, from: None, reset_bitmap: true });
            }
            Op::InvalidateRemote(_, m) if !w.another_current(m) => w.tally.excuse(Excuse::LastCopySpared),
            Op::InvalidateRemote(n, m) => {
                w.command(n, Command::InvalidateRemote { vnr, peer: id(m), reset_bitmap: true });
            }
            Op::FailDisk(n) => self.disk_step(n, vnr, DiskOp::FailData),
            Op::RepairDisk(n) => self.disk_step(n, vnr, DiskOp::Repair),
            Op::SuspendIo(n) => {
                w.command(n, Command::SuspendIo(vnr));
            }
            // Whoever gives resume-io says that the lost peer is not Primary.
            Op::ResumeIo(n) if w.core(n).is_some_and(|c| c.state().susp_fen) => {}
            Op::ResumeIo(n) => {
                w.command(n, Command::ResumeIo(vnr));
            }
            Op::Resize(n, assume_clean) => {
                let all = Resize {
                    vnr,
                    size_sectors: 0,
                    assume_peer_has_space: false,
                    assume_clean,
                    al_stripes: None,
                    al_stripe_size_4k: None,
                };
                w.command(n, Command::Resize(all));
            }
            Op::PauseSync(n, m) => {
                w.command(n, Command::PauseSync { vnr, peer: id(m) });
            }
            Op::ResumeSync(n, m) => {
                w.command(n, Command::ResumeSync { vnr, peer: id(m) });
            }
            Op::OtherVolumeFirst(n, waits) => {
                w.command(n, Command::LetOtherVolumeFirst { vnr, waits });
            }
            Op::Log(n, al_extents, al_updates) => {
                let disk = &mut w.nodes[n].config.disk;
                (disk.al_extents, disk.al_updates) = (al_extents, al_updates);
                let disk = disk.clone();
                w.command(n, Command::SetDisk { vnr, disk });
            }
            Op::Verify(n, m) if !w.both_see_equal(n, m) => {}
            Op::Verify(n, m) => {
                w.command(n, Command::Verify { vnr, peer: id(m), start: None, stop: None });
            }
        }
    }

    fn disk_step(&mut self, n: usize, vnr: VolumeNr, op: DiskOp) {
        let running = self.w.core(n).is_some();
        let failing = &mut self.w.nodes[n].drive_mut(vnr).failing;
        match op {
            DiskOp::FailData => failing.data = true,
            DiskOp::FailFlushes => failing.flushes = true,
            DiskOp::FailMetadata => failing.metadata = true,
            DiskOp::SlowMetadata => self.w.nodes[n].metadata_slow = SLOW_METADATA_NS,
            DiskOp::FailStateFile => failing.file = true,
            DiskOp::Copy => self.w.copy_drive(n, vnr),
            DiskOp::LoseRecord | DiskOp::Damage(_) | DiskOp::Restore if running => {}
            DiskOp::Damage(what) => self.w.nodes[n].drive(vnr).damage(what),
            DiskOp::Restore => self.w.restore_drive(n, vnr),
            DiskOp::LoseRecord => self.w.lose_record(n, vnr),
            DiskOp::Repair => {
                *failing = Failing::default();
                self.w.nodes[n].metadata_slow = 0;
            }
            DiskOp::Replace => self.w.replace_disk(n, vnr),
            DiskOp::Attach if running => {
                self.w.attach(n, vnr);
            }
            DiskOp::Attach => {}
            DiskOp::Detach | DiskOp::ForceDetach => {
                self.w.command(n, Command::Detach { vnr, force: op == DiskOp::ForceDetach });
            }
        }
        self.w.nodes[n].drive_mut(vnr).was_tampered_with |=
            matches!(op, DiskOp::Replace | DiskOp::LoseRecord | DiskOp::Damage(_) | DiskOp::Restore);
        if !matches!(op, DiskOp::Detach | DiskOp::Attach | DiskOp::Repair) {
            self.failed_disks.insert(n);
        }
    }

    fn stop(&mut self, n: usize, power: bool) {
        self.leaves(n);
        self.demoting.take_if(|d| *d == n);
        let was_primary = self.w.core(n).is_some_and(|c| c.state().role == Role::Primary);
        let unfenced = self.goes_on_unfenced(n);
        let gives_up = |c: &String| c.starts_with("Invalidate");
        let overwrites = self.w.nodes.iter().any(|m| m.commands.values().any(gives_up));
        if self.forgets_newer_data(n) {
            self.w.excuse_split_brain(Excuse::KernelPeer);
        }
        self.w.stop(n, power);
        if power {
            self.lost_power.insert(n);
        }
        if was_primary {
            self.stopped = Some(n);
            // A kernel gives way to the crashed disk, though it is a survivor. So does who is being overwritten.
            if power && (overwrites || self.w.nodes.iter().any(|n| n.config.kernel)) {
                self.w.only_copy(n);
            }
        }
        if was_primary && (self.completes_early(n) || unfenced) {
            self.w.give_up_writes();
        }
    }

    /// A kernel that has lost its disk knows only in its memory which data came after that of another replica. After its
    /// restart it votes for that one.
    fn forgets_newer_data(&self, n: usize) -> bool {
        let is_primary = |c: &Core| c.state().role == Role::Primary;
        let Some(c) = self.w.core(n) else { return false };
        self.w.nodes[n].config.kernel
            && self.w.nodes[n].diskful()
            && c.state().disk(VOLUME) < DiskState::Inconsistent
            && (0..self.count()).any(|m| {
                let older = self.w.core(m).is_some_and(is_primary) || !self.w.has_everything(m);
                m != n && self.w.nodes[m].diskful() && !c.state().connected(id(m)) && older
            })
    }

    /// With resource-only a Primary goes on while its lost peer is being fenced. If it dies meanwhile, the peer takes
    /// over without what was written since (`docs/fencing.md`).
    fn goes_on_unfenced(&self, n: usize) -> bool {
        let unknown = |c: &Core| c.state().pds.values().any(|p| p.pdsk == DiskState::DUnknown);
        self.plan.nodes[n].net.iter().any(|c| c.fencing == Fencing::ResourceOnly)
            && self.w.core(n).is_some_and(unknown)
    }

    /// Nodes the cluster manager wants dead lose power.
    fn shoot(&mut self) {
        for n in std::mem::take(&mut self.w.shot) {
            self.stop(n, true);
        }
    }

    /// Quorum or fencing keeps two sides from acknowledging writes.
    fn protected(&self) -> bool {
        let all = |f: &NodeConfig| f.net.iter().all(|c| c.fencing == Fencing::ResourceAndStonith);
        let fenced = self.plan.fencing && self.plan.nodes.iter().all(all);
        let quorum = self.plan.nodes.iter().all(|n| n.resource.quorum != QuorumOption::Off);
        let keeps_promise =
            self.w.lenient().is_none() || self.failed_disks.is_empty() && self.w.lossy().is_none();
        self.w.writers_excused.is_none() && (fenced || quorum && keeps_promise)
    }

    fn is_promoting(&self, n: usize) -> bool {
        self.w.nodes[n].commands.values().any(|c| c.starts_with("Promote"))
    }

    fn promote(&mut self, n: usize) {
        if self.w.cluster.as_ref().is_some_and(|c| c.fenced.contains(&n)) {
            return;
        }
        let promoting: Vec<bool> = (0..self.count()).map(|m| self.is_promoting(m)).collect();
        let becomes = |m: usize| promoting[m];
        let other = (0..self.count()).any(|m| {
            m != n && (becomes(m) || self.w.core(m).is_some_and(|c| c.state().role == Role::Primary))
        });
        if self.plan.careful {
            // A node may not have noticed that its peer went on without it.
            let sees = |m: usize| self.w.core(m).is_some_and(|c| c.state().connected(id(n)));
            let synced = self.w.core(n).is_some_and(|c| {
                let s = c.state();
                (0..self.count()).filter(|m| *m != n).all(|m| {
                    s.connected(id(m))
                        && sees(m)
                        && s.repl(id(m), VOLUME) == ReplState::Established
                        && s.pdsk(id(m), VOLUME) == DiskState::UpToDate
                        && s.disk(VOLUME) == DiskState::UpToDate
                })
            });
            let splits = other || !(synced || self.eligible.contains(&n));
            if splits && self.w.lenient().is_some() {
                return self.w.tally.excuse(Excuse::PromotionWithheld);
            }
            self.w.nodes[n].promotion_splits = splits;
            // Which of two promotions comes first is open.
            for m in (0..self.count()).filter(|m| *m != n && becomes(*m)) {
                self.w.nodes[m].promotion_splits = true;
            }
        }
        let Some(core) = self.w.core(n) else { return };
        let alone = core.state().connected_mask().is_empty();
        // Alone it goes on with what its disk kept, whatever its peers have of the writes before.
        if self.stopped == Some(n) && alone {
            self.w.only_copy(n);
        }
        self.w.command(n, Command::Promote { force: false });
    }

    /// The healed cluster works: somebody can be Primary, reads everything right and writes.
    fn finale(&mut self) {
        if self.w.primaries().is_empty() {
            let n = (self.plan.seed % self.count() as u64) as usize;
            // Only a replica can bring the roster to its site.
            let can_lead =
                |m: &usize| self.w.nodes[*m].diskful() || !self.w.volumes().any(|v| self.w.is_learner(*m, v));
            let n = (n..self.count()).find(can_lead).unwrap_or(n);
            let c = self.w.command(n, Command::Promote { force: false });
            self.until(60 * SECOND, "the last promotion is not answered", World::all_answered);
            if let Some(Err(e)) = self.w.nodes[n].answers.get(&c) {
                let text = format!("a healed cluster refuses a promotion: {e}");
                self.w.fail(text);
                return;
            }
        }
        let Some(n) = self.w.primaries().first().copied() else { return };
        for vnr in self.w.volumes() {
            let sectors = self.w.nodes[n].drive(vnr).size / 512;
            for s in (0..sectors).step_by(256) {
                self.w.request(n, vnr, FrontOp::Read { sector: s, count: 256.min(sectors - s) });
            }
            for i in 0..8 {
                self.w.request(n, vnr, FrontOp::Write { sector: i * 11 % sectors, count: 4, fua: false });
            }
            self.w.request(n, vnr, FrontOp::Flush);
        }
        self.until(60 * SECOND, "the last requests are not answered", World::all_answered);
        self.w.run_for(2 * SECOND);
        if self.difference().is_some() {
            // Two replicas may have connected with marks, and resync these some seconds later.
            self.w.run_for(15 * SECOND);
            // They also grow the volume by themselves when all have room, and that resync takes longer.
            self.until(60 * SECOND, "the added space is not resynced", World::all_up_to_date);
        }
        self.w.dirty = true;
        self.w.compare_replicas();
        if self.failed() {
            return;
        }
        if let Some(text) = self.difference() {
            self.w.fail(text);
            return;
        }
        if self.w.primaries().len() > 1 {
            self.step(Op::DemoteOthers(n));
            self.until(60 * SECOND, "the last migration does not end", |w| w.primaries() == [n]);
        }
        self.rejoin(n);
        if self.w.allows_roster() && !self.w.all_have_rosters() {
            self.w.fail("the healed cluster has no roster");
        }
    }

    /// A replica that was away gets what it missed, and the connections stay.
    fn rejoin(&mut self, n: usize) {
        let others: Vec<usize> =
            (0..self.count()).filter(|m| *m != n && self.w.nodes[*m].diskful()).collect();
        let Some(m) = others.get(self.plan.seed as usize / 2 % others.len().max(1)).copied() else { return };
        for a in 0..self.count() {
            for b in (0..self.count()).filter(|b| *b != a) {
                self.w.command(a, Command::ResumeSync { vnr: VOLUME, peer: id(b) });
            }
        }
        self.w.command(n, Command::Disconnect { peer: id(m), force: false });
        self.until(60 * SECOND, "the last disconnect is not answered", World::all_answered);
        for i in 0..8 {
            self.w.request(n, VOLUME, FrontOp::Write { sector: i * 8, count: 8, fua: false });
        }
        self.until(60 * SECOND, "the last writes are not answered", World::all_answered);
        self.w.connect(n, m, false);
        self.until(60 * SECOND, "a replica that was away is not UpToDate again", World::all_up_to_date);
        for node in &mut self.w.nodes {
            node.handlers_run.clear();
        }
        self.w.run_for(25 * SECOND);
        let ended = |n: &Node| n.handlers_run.iter().any(|h| h == "disconnected");
        if let Some(node) = self.w.nodes.iter().find(|n| ended(n)) {
            let text = format!("{}: a connection ends without a fault", node.config.name);
            self.w.fail(text);
        }
    }

    fn needless_resync(&self) -> Option<String> {
        let explains = |op: &Op| {
            matches!(
                op,
                Op::Invalidate(_)
                    | Op::InvalidateRemote(..)
                    | Op::FailDisk(_)
                    | Op::Detach(..)
                    | Op::Grow(..)
                    | Op::Resize(..)
                    | Op::Disk(..)
                    | Op::RestartWithoutDisks(_)
                    | Op::Outage(Outage::Disks(_))
            )
        };
        let kernels = self.plan.drbd84 || self.plan.nodes.iter().any(|n| n.kernel);
        let explained = kernels || self.administrator || self.steps.iter().any(|s| explains(&s.op));
        self.w.whole_disk.clone().filter(|_| !explained)
    }

    /// Where the disks of two nodes differ, also of those that do not claim to be current.
    fn difference(&self) -> Option<String> {
        let disks: Vec<usize> = (0..self.count()).filter(|m| self.w.nodes[*m].diskful()).collect();
        let differs = |v| disks.iter().skip(1).find_map(|m| self.w.difference(disks[0], *m, v));
        self.w.volumes().find_map(differs).map(|text| format!("the healed replicas differ: {text}"))
    }
}

fn target(op: Op) -> usize {
    match op {
        Op::Promote(n)
        | Op::Demote(n)
        | Op::DemoteOthers(n)
        | Op::Outdate(n)
        | Op::Isolate(n)
        | Op::Crash(n)
        | Op::Kill(n)
        | Op::Restart(n)
        | Op::Detach(n, _)
        | Op::Attach(n)
        | Op::Invalidate(n)
        | Op::FailDisk(n)
        | Op::RepairDisk(n)
        | Op::SuspendIo(n)
        | Op::ResumeIo(n)
        | Op::Cut(n, _)
        | Op::CutOneWay(n, _)
        | Op::Heal(n, _)
        | Op::Reset(n, _)
        | Op::Slow(n, ..)
        | Op::Disconnect(n, ..)
        | Op::Connect(n, _)
        | Op::InvalidateRemote(n, _)
        | Op::PauseSync(n, _)
        | Op::ResumeSync(n, _)
        | Op::Resize(n, _)
        | Op::OtherVolumeFirst(n, _)
        | Op::Log(n, ..)
        | Op::Disk(n, ..)
        | Op::RestartWithoutDisks(n)
        | Op::OpenReader(n)
        | Op::CloseReader(n)
        | Op::Verify(n, _) => n,
        Op::Outage(outage) => outage.nodes()[0],
        Op::Load { .. } | Op::Write(_) | Op::HealAll | Op::CrashAll | Op::Grow(..) | Op::GrowUnzeroed(_) => 0,
    }
}

/// Runs a plan; a panic of a core is a failure like any other.
#[must_use]
pub fn run_caught(plan: &Plan) -> Outcome {
    catch_unwind(|| run(plan, false)).unwrap_or_else(|panic| Outcome::of_panic(&*panic))
}

/// What kind of failure it is: the text without names and numbers.
#[must_use]
pub fn kind(failure: &str) -> String {
    let text = failure.split_once(": ").filter(|(head, _)| head.len() == 1).map_or(failure, |x| x.1);
    if let Some((name, _)) = text.split_once(": ").filter(|_| text.starts_with("known failure")) {
        return name.to_owned();
    }
    if text.starts_with("stuck: the healed") {
        let words = [
            "Attaching",
            "Negotiating",
            "Inconsistent",
            "Outdated",
            "Consistent",
            "DUnknown",
            "oos",
            "WFBitMapS",
            "WFBitMapT",
            "PausedSync",
            "SyncSource",
            "SyncTarget",
            "Connecting",
            "StandAlone",
            "Disconnecting",
            "Unconnected",
            "suspended",
            "no-quorum",
            "Diskless",
            "unanswered",
            "requests of",
        ];
        let found: Vec<&str> = words.into_iter().filter(|w| text.contains(w)).collect();
        return format!("stuck: {}", found.join(" "));
    }
    text.chars().filter(|c| !c.is_ascii_digit()).take(40).collect()
}

/// Leaves out steps while the plan still fails in the same way, for so long.
#[must_use]
pub fn minimise(plan: &Plan, failure: &str, budget: Duration) -> Plan {
    let wanted = kind(failure);
    smallest(plan, budget, |less| run_caught(less).failure.is_some_and(|f| kind(&f) == wanted))
}

/// Leaves out steps while the rest still `shows` what the plan is about, for so long.
#[must_use]
pub fn smallest(plan: &Plan, budget: Duration, shows: impl Fn(&Plan) -> bool) -> Plan {
    let started = Instant::now();
    let mut best = plan.clone();
    let mut size = best.steps.len() / 2;
    while size > 0 {
        let mut at = 0;
        while at < best.steps.len() {
            if started.elapsed() > budget {
                return best;
            }
            let mut less = best.clone();
            less.steps.drain(at..(at + size).min(best.steps.len()));
            if shows(&less) {
                best = less;
            } else {
                at += size;
            }
        }
        size /= 2;
    }
    best
}
