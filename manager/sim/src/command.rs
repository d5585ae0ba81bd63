//! A model of a command: it locks, decides and claims in one step, takes effect in the next, and exits in a third.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_plan::placement::{self, Candidate, Members};
use palisade_record::job::{self, Attempt, Job, State};
use palisade_record::operation::{self, Operation, Request};
use palisade_record::volume::{Edit, Policy, Update, Volume};

use crate::world::{Health, World};

pub const REPLICAS: usize = 2;
pub const REBUILD_SECONDS: u64 = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Create,
    Delete,
    /// Any change that a later one overwrites.
    Set,
    Rebuild,
}

pub struct Process {
    /// The attempt is 0 until a command has become a job.
    pub job: Job,
    /// A partition ends its sessions.
    pub has_lock: bool,
    pub verb: Verb,
    pub name: String,
    has_claimed: bool,
    phase: Phase,
}

enum Phase {
    Deciding,
    /// With the ID of its operation, and the volume as it is to be.
    Claimed(String, Option<Members>),
    Exiting(Attempt),
}

impl Process {
    pub fn new(job: Job) -> Self {
        let verb = [Verb::Create, Verb::Delete, Verb::Set]
            .into_iter()
            .find(|verb| job.args[0] == format!("{verb:?}"));
        let name = job.status.volumes.first().cloned().unwrap_or_default();
        Self {
            verb: verb.unwrap_or(Verb::Rebuild),
            name,
            job,
            has_lock: false,
            has_claimed: false,
            phase: Phase::Deciding,
        }
    }
}

impl World {
    /// Has each process of a node take one step.
    pub fn run_commands(&mut self, node: usize) -> Result<()> {
        for _ in 0..self.nodes[node].processes.len() {
            let mut process = self.nodes[node].processes.remove(0);
            let is_locked = self
                .nodes
                .iter()
                .flat_map(|node| &node.processes)
                .any(|other| other.has_lock && other.name == process.name);
            let next = match std::mem::replace(&mut process.phase, Phase::Deciding) {
                Phase::Deciding if is_locked => Some(Phase::Deciding),
                Phase::Deciding => self.begin(node, &mut process),
                Phase::Claimed(operation, wanted) => self.finish(node, &process, &operation, wanted)?,
                Phase::Exiting(attempt) => {
                    self.log(node, &format!("{:?} ends: {attempt:?}", process.job.ticket()));
                    self.nodes[node].journals.insert(process.job.ticket(), attempt);
                    continue;
                }
            };
            let failure = if process.job.status.attempt > 1 { Attempt::Interrupted } else { Attempt::Failed };
            process.phase = next.unwrap_or(Phase::Exiting(failure));
            process.has_lock &= matches!(process.phase, Phase::Claimed(..));
            self.nodes[node].processes.push(process);
        }
        Ok(())
    }

    fn begin(&mut self, node: usize, process: &mut Process) -> Option<Phase> {
        let wanted = self.decide(process).filter(|_| !self.lost.contains(&self.nodes[node].name))?;
        if process.verb != Verb::Set && wanted.as_ref() == self.volumes.get(&process.name) {
            self.oracle.satisfied.insert(process.job.status.id.clone());
            return Some(Phase::Exiting(Attempt::Done));
        }
        let (id, job) = (self.new_id(), &mut process.job);
        let request = Request {
            operation: Operation {
                id: id.clone(),
                volumes: job.status.volumes.clone(),
                ..Operation::default()
            },
            ticket: (job.status.attempt > 0).then(|| job.ticket()),
            has_claimed: process.has_claimed,
            ..Request::default()
        };
        self.transact(node, |draft| operation::claim(draft, &request))
            .filter(|(_, is_confirmed)| *is_confirmed)?;
        if job.status.attempt == 0 {
            (job.status.attempt, job.status.state) = (1, State::Running);
            if self.nodes[node].health == Health::Up {
                self.transact(node, |draft| job::register(draft, job, &id));
            }
        }
        (process.has_lock, process.has_claimed) = (true, true);
        Some(Phase::Claimed(id, wanted))
    }

    /// Returns the volume as it is to be; `None` refuses the command.
    fn decide(&self, process: &Process) -> Option<Option<Members>> {
        let up = self.nodes.iter().filter(|node| !self.lost.contains(&node.name));
        let candidates: Vec<Candidate> = up
            .map(|node| Candidate {
                name: node.name.clone(),
                free: Some(1 << 40),
                replicas: node.replicas,
                volumes: node.volumes.len(),
            })
            .collect();
        match (process.verb, self.volumes.get(&process.name).cloned()) {
            (_, Some(members)) if !self.has_quorum(&members) => None,
            (Verb::Create, None) => {
                let placed = placement::place(REPLICAS, &candidates, &self.domains).ok()?;
                Some(Some(Members {
                    replicas: placed.replicas.into_iter().collect(),
                    tiebreakers: [placed.tiebreaker?].into(),
                    ..Members::default()
                }))
            }
            (Verb::Delete, _) => Some(None),
            (_, None) => None,
            (Verb::Create | Verb::Set, members) => Some(members),
            (Verb::Rebuild, Some(mut members)) => {
                let only = process.job.args.iter().find_map(|word| word.strip_prefix("--only="))?;
                let lost = &only.split(',').map(str::to_owned).collect::<BTreeSet<_>>() & &self.lost;
                if let Some(remedy) =
                    placement::remedies(REPLICAS, &members, &lost, &candidates, &self.domains).ok()?.first()
                {
                    for node in remedy.old.iter().chain(&remedy.new) {
                        members.replicas.remove(node);
                        members.tiebreakers.remove(node);
                    }
                    if remedy.has_disk { &mut members.replicas } else { &mut members.tiebreakers }
                        .extend(remedy.new.clone());
                }
                Some(Some(members))
            }
        }
    }

    fn finish(
        &mut self,
        node: usize,
        process: &Process,
        operation: &str,
        wanted: Option<Members>,
    ) -> Result<Option<Phase>> {
        let name = &process.name;
        let edit = match wanted.as_ref().map(|members| &members.replicas | &members.tiebreakers) {
            Some(nodes) if process.verb == Verb::Create => {
                let policy = Some(Policy {
                    replicas: REPLICAS,
                    rebuild_after: Some(REBUILD_SECONDS),
                    ..Policy::default()
                });
                Edit::Create(Volume { name: name.clone(), nodes, policy, ..Volume::default() })
            }
            Some(nodes) => Edit::Nodes(nodes),
            None => Edit::Delete,
        };
        let update = Update { name: name.clone(), among: self.domains.0.keys().cloned().collect(), edit };
        let Some(((), is_confirmed)) =
            self.transact(node, |draft| operation::update_volume(draft, operation, &update))
        else {
            return Ok(None);
        };
        self.log(node, &format!("{:?} makes {name} {wanted:?}", process.job.ticket()));
        self.check_effect(process, wanted.as_ref())?;
        let (old, new) = (self.volumes.remove(name).unwrap_or_default(), wanted.clone().unwrap_or_default());
        for node in self.nodes.iter_mut().filter(|node| old.has(&node.name) || new.has(&node.name)) {
            node.replicas = node.replicas + usize::from(new.replicas.contains(&node.name))
                - usize::from(old.replicas.contains(&node.name));
            node.volumes.remove(name);
            node.volumes.extend(new.has(&node.name).then(|| name.clone()));
        }
        self.volumes.extend(wanted.map(|members| (name.clone(), members)));
        Ok(is_confirmed.then_some(if process.verb == Verb::Rebuild {
            Phase::Deciding
        } else {
            Phase::Exiting(Attempt::Done)
        }))
    }
}
