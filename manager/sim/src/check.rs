//! What must hold. It judges by what the simulation has done, not by what the record says about that.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use palisade_plan::placement::Members;
use palisade_plan::repair::REBUILDS_MAX;
use palisade_record::job::{self, State};
use palisade_record::volume::Volume;

use crate::command::{Process, REBUILD_SECONDS, REPLICAS, Verb};
use crate::world::World;

#[derive(Default)]
pub struct Oracle {
    /// The jobs that have taken effect, or have found nothing to do.
    pub satisfied: BTreeSet<String>,
    /// When each node was first off or cut off.
    pub first_loss: BTreeMap<String, u64>,
    /// The job that has last changed each name.
    last: BTreeMap<String, String>,
}

impl World {
    /// Runs just before a command takes effect.
    pub fn check_effect(
        &mut self,
        Process { job, name, verb, .. }: &Process,
        new: Option<&Members>,
    ) -> Result<()> {
        let (id, old) = (&job.status.id, self.volumes.get(name));
        let is_first = self.oracle.satisfied.insert(id.clone());
        if *verb != Verb::Rebuild {
            let last = self.oracle.last.insert(name.clone(), id.clone());
            ensure!(is_first || last.as_ref() == Some(id), "job {id} was repeated, and undoes job {last:?}");
        }
        ensure!(old.is_none() == (*verb == Verb::Create), "job {id} overwrites {name}, or brings it back");
        let Some(new) = new else { return Ok(()) };
        let stays = |node: &&String| !self.oracle.first_loss.contains_key(*node);
        let domains: BTreeSet<&String> =
            new.replicas.iter().filter(stays).map(|node| &self.domains.0[node]).collect();
        ensure!(
            domains.len() == new.replicas.iter().filter(stays).count(),
            "replicas of {name} share a domain"
        );
        ensure!(
            new.replicas.len() >= REPLICAS && new.replicas.len() + new.tiebreakers.len() >= 3,
            "{name} has too few nodes"
        );
        for node in old
            .iter()
            .flat_map(|old| old.replicas.iter().chain(&old.tiebreakers))
            .filter(|node| !new.has(node))
        {
            let is_due =
                self.oracle.first_loss.get(node).is_some_and(|since| since + REBUILD_SECONDS <= self.now);
            ensure!(is_due, "{node} was replaced too early");
        }
        Ok(())
    }

    pub fn check_limits(&self) -> Result<()> {
        let rebuilds = job::unfinished(&self.record).iter().filter(|job| job.rebuilds.is_some()).count();
        ensure!(rebuilds <= REBUILDS_MAX, "{rebuilds} rebuilds at a time");
        Ok(())
    }

    /// Holds some time after the last fault.
    pub fn check_settled(&self) -> Result<()> {
        ensure!(
            job::unfinished(&self.record).is_empty()
                && self.nodes.iter().all(|node| node.processes.is_empty()),
            "a job is unfinished"
        );
        for (name, members) in &self.volumes {
            let up = || self.domains.0.iter().filter(|(node, _)| !self.lost.contains(*node));
            let used: BTreeSet<&String> =
                members.replicas.difference(&self.lost).map(|node| &self.domains.0[node]).collect();
            ensure!(
                used.len() >= REPLICAS || up().all(|(_, domain)| used.contains(domain)),
                "{name} lacks a copy in another domain"
            );
            let is_whole = self.lost.iter().all(|node| !members.has(node));
            ensure!(
                is_whole || used.len() < REPLICAS || up().all(|(node, _)| members.has(node)),
                "{name} still has a lost node"
            );
        }
        for job in job::all(&self.record).into_iter().filter(|job| job.status.state == State::Done) {
            ensure!(
                self.oracle.satisfied.contains(&job.status.id),
                "job {} is done, but has had no effect",
                job.status.id
            );
        }
        let mut entries: Vec<_> =
            self.record.list::<Volume>().map(|volume| (volume.name, volume.nodes)).collect();
        entries.sort();
        let real = self
            .volumes
            .iter()
            .map(|(name, members)| (name.clone(), &members.replicas | &members.tiebreakers));
        ensure!(real.eq(entries), "the record differs from the nodes");
        Ok(())
    }
}
