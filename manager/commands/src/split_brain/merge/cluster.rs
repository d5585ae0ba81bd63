//! The nodes of a resource during a merge: which two sides they form, and how each is asked.

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, DiskState, ResourceStatus, Role};
use palisade_node::merge::{Step, Survey, blocks};
use palisade_node::message::Task;
use palisade_node::split_brain::Side;
use palisade_ui::Errors;
use palisade_ui::progress::Counter;
use palisade_volume::guard::merge::{Record, Sectors};
use serde::de::DeserializeOwned;

use super::plan::{self, Unit};
use crate::split_brain::divergence::Sides;

pub struct Cluster {
    pub name: String,
    pub sides: Sides,
}

impl Cluster {
    pub fn ask<T: DeserializeOwned>(&self, node: &str, step: Step) -> Result<T> {
        self.sides.node(node)?.request(&Task::Merge { name: self.name.clone(), step })
    }

    pub fn set_record(&self, node: &str, record: Option<Record>) -> Result<()> {
        self.ask(node, Step::SetRecord(record.map(Box::new)))
    }

    /// The nodes that have a record, with it.
    pub fn records(&self) -> Result<Vec<(String, Record)>> {
        let task = Task::Merge { name: self.name.clone(), step: Step::Record };
        let records = self.sides.nodes.chosen::<Option<Record>>(|_| true, &task)?;
        Ok(records.into_iter().filter_map(|(node, record)| Some((node, record?))).collect())
    }

    /// The nodes on which the resource is up.
    pub fn nodes(&self) -> impl Iterator<Item = &String> {
        self.sides.reports.iter().map(|(node, _)| node)
    }

    pub fn report(&self, node: &str) -> Result<&Side> {
        let found = self.sides.reports.iter().find(|(name, _)| name == node);
        found.map(|(_, side)| side).with_context(|| format!("{node}: '{}' is not up", self.name))
    }

    pub fn last_promotion(&self, node: &str) -> Result<Option<u64>> {
        Ok(self.report(node)?.state.history.as_ref().and_then(|history| Some(history.primary.last()?.from)))
    }

    /// Fails unless every replica is up. One that returned later could serve half of a merge, or have changes of its own.
    pub fn check_complete(&self) -> Result<()> {
        let peers = self.sides.reports.iter().flat_map(|(_, side)| &side.state.connections);
        let mut replicas = peers.filter(|peer| peer.peer_devices.iter().any(|device| !device.peer_client));
        let Some(absent) = replicas.find(|peer| !self.nodes().any(|node| hostnames_equal(node, &peer.name)))
        else {
            return Ok(());
        };
        let reasons: Errors = self.sides.errors.messages().into_iter().map(|why| anyhow!(why)).collect();
        bail!(reasons.and(anyhow!(
            "a merge needs every replica; bring '{}' up on {}",
            self.name,
            absent.name
        )))
    }

    /// The replicas on each side. The first of a side is its Primary, if it has one.
    pub fn two_sides(&self) -> Result<[Vec<String>; 2]> {
        let name = &self.name;
        let mut replicas: Vec<_> =
            self.sides.reports.iter().filter(|(_, side)| is_replica(&side.state)).collect();
        replicas.sort_by_key(|(_, side)| side.state.role != Role::Primary);
        let mut groups: Vec<Vec<String>> = Vec::new();
        for (node, side) in replicas {
            let usable = [DiskState::UpToDate, DiskState::Consistent, DiskState::Outdated];
            if let Some(device) =
                side.state.devices.iter().find(|device| !usable.contains(&device.disk_state))
            {
                bail!(
                    "{node}: volume {} is {}; see 'palisade explain {name}' there",
                    device.volume,
                    device.disk_state
                );
            }
            let is_connected = |peer: &String| {
                side.towards(peer).is_some_and(|peer| peer.connection_state == ConnectionState::Connected)
            };
            match groups.iter_mut().find(|group| group.iter().all(is_connected)) {
                Some(group) => group.push(node.clone()),
                None => groups.push(vec![node.clone()]),
            }
        }
        ensure!(groups.len() > 1, "{name}: no split brain detected");
        groups.sort();
        groups.try_into().map_err(|groups: Vec<Vec<String>>| {
            let listed = Vec::from_iter(groups.iter().map(|group| group.join("+"))).join(", ");
            anyhow!("a merge needs two sides, but the replicas form these: {listed}; connect those that have not diverged, or discard the changes of one")
        })
    }

    fn survey(&self, nodes: [&str; 2]) -> Result<[Survey; 2]> {
        let survey = |node, other| self.ask::<Survey>(node, Step::Survey(self.report(other)?.state.node_id));
        let [one, other] = [survey(nodes[0], nodes[1])?, survey(nodes[1], nodes[0])?];
        let (both, name) = (nodes.join(" and "), &self.name);
        ensure!(
            one.volumes == other.volumes,
            "the volumes of '{name}' differ in size on {both}; use 'palisade volume split-brain resolve'"
        );
        // The generations prove a split brain also before the nodes have met again.
        let have_diverged = one.has_written && other.has_written && one.ancestors == other.ancestors;
        ensure!(have_diverged || !self.sides.divergences().is_empty(), self.sides.nothing_detected(name));
        ensure!(
            have_diverged,
            "{both} have not recorded their changes since the same data; use 'palisade volume split-brain resolve'"
        );
        Ok([one, other])
    }

    pub fn units(&self, nodes: [&str; 2]) -> Result<Vec<Unit>> {
        plan::units(&self.survey(nodes)?, |sectors| self.differ(nodes, sectors, drop))
    }

    /// Two sides of a roster write only after a forced promotion or a restore, and the former can hide the latter.
    pub fn may_hide_restore(&self) -> bool {
        self.sides.reports.iter().any(|(_, side)| !side.state.obstacles.rosters.is_empty())
    }

    /// Fails if the sides differ where neither has marked a change. The plan could take the older data then.
    pub fn check_unmarked(&self, nodes: [&str; 2]) -> Result<()> {
        let (name, surveys) = (&self.name, self.survey(nodes)?);
        let mut unmarked = blocks::sectors(&surveys[0].volumes);
        surveys.iter().flat_map(|side| side.marked.iter()).for_each(|extent| unmarked.remove(extent.clone()));
        let counter =
            Counter::start(format!("{name}: comparing the unchanged blocks"), blocks::bytes(unmarked.iter()));
        ensure!(
            !self.differ(nodes, &unmarked, |done| counter.set(done))?,
            "{} differ in blocks that neither has recorded as changed, as after a restore from an older copy; keep one \
             side with 'palisade volume split-brain resolve {name} --keep NODE'",
            nodes.join(" and ")
        );
        Ok(())
    }

    /// `progress` gets the bytes compared so far.
    fn differ(&self, nodes: [&str; 2], sectors: &Sectors, progress: impl Fn(u64)) -> Result<bool> {
        let mut done = 0;
        for batch in blocks::batches(sectors) {
            progress(done);
            done += blocks::bytes(&batch);
            let task = Task::Merge { name: self.name.clone(), step: Step::Digest(batch) };
            let digests = self.sides.nodes.chosen::<String>(|node| nodes.contains(&node), &task)?;
            if !matches!(&digests[..], [(_, one), (_, other)] if one == other) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn is_replica(state: &ResourceStatus) -> bool {
    state.devices.iter().any(|device| !device.client)
}
