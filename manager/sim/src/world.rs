//! The nodes, their managers, and the faults.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use palisade_plan::jobs::{self, Observed};
use palisade_plan::placement::{Domains, Members};
use palisade_plan::repair::Watch;
use palisade_record::job::{self, Attempt, Job, Status, Ticket};
use palisade_record::record::Version;
use palisade_record::{Draft, Record, Refusal, node, volume};

use crate::check::Oracle;
use crate::command::{Process, Verb};

/// The time between two rounds once the faults have ended.
const ROUND_SECONDS: u64 = 100;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    #[default]
    Up,
    Off,
    /// It runs, but reaches no other node.
    CutOff,
    /// Its engines run, and its commands use the managers of other nodes.
    NoManager,
}

#[derive(Default)]
pub struct Node {
    pub name: String,
    pub health: Health,
    /// When its manager was last up.
    silent_since: u64,
    pub processes: Vec<Process>,
    pub journals: BTreeMap<Ticket, Attempt>,
    pub volumes: BTreeSet<String>,
    pub replicas: usize,
    observed: Observed,
    watch: Watch,
}

pub struct World {
    pub random: fastrand::Rng,
    pub now: u64,
    pub has_timeouts: bool,
    pub record: Record,
    pub nodes: Vec<Node>,
    pub domains: Domains,
    /// The volumes that really exist.
    pub volumes: BTreeMap<String, Members>,
    /// The nodes that are off or cut off.
    pub lost: BTreeSet<String>,
    pub oracle: Oracle,
    pub trace: Vec<String>,
    counter: u64,
}

impl World {
    /// Each two nodes share a failure domain.
    pub fn new(seed: u64, count: usize) -> Self {
        let nodes: Vec<Node> =
            (0..count).map(|index| Node { name: format!("n{index}"), ..Node::default() }).collect();
        let mut record = Record::default();
        record.update(Version { writer: 0, counter: 1 }, |draft| {
            for Node { name, .. } in &nodes {
                draft.put(&node::Node {
                    fingerprint: name.clone(),
                    name: name.clone(),
                    ..node::Node::default()
                });
            }
        });
        Self {
            domains: Domains(
                nodes
                    .iter()
                    .zip(0..)
                    .map(|(node, index)| (node.name.clone(), format!("rack{}", index / 2)))
                    .collect(),
            ),
            random: fastrand::Rng::with_seed(seed),
            now: 0,
            has_timeouts: true,
            volumes: BTreeMap::new(),
            lost: BTreeSet::new(),
            oracle: Oracle::default(),
            trace: Vec::new(),
            counter: 0,
            record,
            nodes,
        }
    }

    pub fn log(&mut self, node: usize, text: &str) {
        self.trace.push(format!("{:5} n{node}: {text}", self.now));
    }

    pub fn new_id(&mut self) -> String {
        self.counter += 1;
        self.counter.to_string()
    }

    /// Returns the result if the transaction took effect, and whether the node has learned that.
    pub fn transact<T>(
        &mut self,
        node: usize,
        change: impl FnOnce(&mut Draft<'_>) -> Result<T, Refusal>,
    ) -> Option<(T, bool)> {
        let has_majority =
            self.nodes.iter().filter(|node| node.health == Health::Up).count() * 2 > self.nodes.len();
        let luck = if self.has_timeouts { self.random.u32(..30) } else { u32::MAX };
        if !has_majority || self.lost.contains(&self.nodes[node].name) || luck == 0 {
            return None;
        }
        self.counter += 1;
        let mut draft = self.record.draft(Version { writer: 1, counter: self.counter });
        let result = change(&mut draft).ok()?;
        draft.finish().into_iter().for_each(|transaction| self.record.apply(transaction));
        Some((result, luck != 1))
    }

    pub fn set_health(&mut self, index: usize, health: Health) {
        let node = &mut self.nodes[index];
        match std::mem::replace(&mut node.health, health) {
            before if before == health => return,
            Health::Up => node.silent_since = self.now,
            _ => {}
        }
        if matches!(health, Health::Off | Health::NoManager) {
            (node.observed, node.watch) = Default::default();
        }
        node.processes.retain(|_| health != Health::Off);
        if matches!(health, Health::Off | Health::CutOff) {
            self.lost.insert(node.name.clone());
            self.oracle.first_loss.entry(node.name.clone()).or_insert(self.now);
            node.processes.iter_mut().for_each(|process| process.has_lock = false);
        } else {
            self.lost.remove(&node.name);
        }
        self.log(index, &format!("{health:?}"));
    }

    pub fn kill(&mut self, node: usize) {
        if let Some(process) = self.nodes[node].processes.pop() {
            self.log(node, &format!("killed {:?}", process.job.ticket()));
        }
    }

    pub fn cancel(&mut self, node: usize) {
        if let Some(job) = job::unfinished(&self.record).pop() {
            self.transact(node, |draft| Ok(job::cancel(draft, &job.status.id)));
        }
    }

    /// Sends an API request to a node, or types a command there.
    pub fn request(&mut self, node: usize, verb: Verb, name: &str, is_api: bool) {
        let status = Status { volumes: [name.to_owned()].into(), ..self.new_status(node) };
        let mut job = Job { status, args: vec![format!("{verb:?}"), name.to_owned()], ..Job::default() };
        self.log(node, &format!("job {}: {verb:?} {name}, API {is_api}", job.status.id));
        match self.nodes[node].health {
            Health::Up if is_api => {
                job.status.node =
                    jobs::runner(&self.record, &job, &job.status.node, |node| !self.lost.contains(node))
                        .unwrap_or(job.status.node);
                self.transact(node, |draft| job::submit(draft, &job));
            }
            Health::Off => {}
            _ => self.nodes[node].processes.push(Process::new(job)),
        }
    }

    fn new_status(&mut self, node: usize) -> Status {
        Status { id: self.new_id(), node: self.nodes[node].name.clone(), ..Status::default() }
    }

    pub fn run_manager(&mut self, node: usize) -> Result<()> {
        if matches!(self.nodes[node].health, Health::Up | Health::CutOff) {
            self.run_jobs(node);
            self.run_repair(node);
        }
        self.check_limits()
    }

    pub fn run_jobs(&mut self, index: usize) {
        let mut observed = std::mem::take(&mut self.nodes[index].observed);
        let node = &self.nodes[index];
        observed.node.clone_from(&node.name);
        observed.update(self.now, &job::unfinished(&self.record), |ticket| {
            let runs = node.processes.iter().any(|process| process.job.ticket() == *ticket);
            (
                *node.journals.get(ticket).unwrap_or(if runs {
                    &Attempt::Running
                } else {
                    &Attempt::Interrupted
                }),
                Vec::new(),
            )
        });
        let silent = self.nodes.iter().filter(|other| other.health != Health::Up);
        observed.silent = silent.map(|other| (other.name.clone(), self.now - other.silent_since)).collect();
        if let Some((started, true)) = self.transact(index, |draft| Ok(jobs::reconcile(draft, &observed))) {
            self.nodes[index].processes.extend(started.into_iter().map(Process::new));
        }
        self.nodes[index].observed = observed;
    }

    fn run_repair(&mut self, index: usize) {
        let (mut watch, now, status) =
            (std::mem::take(&mut self.nodes[index].watch), self.now, self.new_status(index));
        let witnessed = |name: &String| {
            let members = self.volumes.get(name).filter(|members| members.replicas.contains(&status.node))?;
            let is_witness = !self.lost.contains(&status.node) && self.has_quorum(members);
            let entry = volume::named(&self.record, name).pop().filter(|_| is_witness)?;
            Some((entry, self.lost.iter().filter(|node| members.has(node)).cloned().collect()))
        };
        watch.observe(now, self.nodes[index].volumes.iter().filter_map(witnessed).collect());
        watch.follow(now, &self.record);
        self.transact(index, |draft| {
            watch.submit(draft, now, &status);
            Ok(())
        });
        self.nodes[index].watch = watch;
    }

    pub fn has_quorum(&self, Members { replicas, tiebreakers, .. }: &Members) -> bool {
        replicas.iter().chain(tiebreakers).filter(|node| !self.lost.contains(*node)).count() * 2
            > replicas.len() + tiebreakers.len()
    }

    /// Lets the managers work without any further fault or command, until all is well.
    pub fn settle(&mut self, rounds: usize) -> Result<()> {
        self.has_timeouts = false;
        for _ in 0..rounds {
            self.now += ROUND_SECONDS;
            for node in 0..self.nodes.len() {
                self.run_manager(node)?;
                (0..8).try_for_each(|_| self.run_commands(node))?;
            }
            if self.check_settled().is_ok() {
                return Ok(());
            }
        }
        bail!("not settled after {rounds} rounds: {:?}", self.check_settled())
    }
}
