//! What the nodes of a volume have said about it at one moment, in a form that can be sent to another node.

use std::collections::{BTreeMap, BTreeSet};

use palisade_control::ResourceStatus;
use palisade_plan::health::{Health, Member, health};
use palisade_volume::config::layout::{self, Layout};
use serde::{Deserialize, Serialize};

use crate::message::Facts;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reports {
    pub members: Vec<layout::Member>,
    /// The nodes that have answered, each with its state if an engine runs the volume there.
    pub states: BTreeMap<String, Option<ResourceStatus>>,
    /// The replicas whose disk is missing, or whose pool has failed.
    pub lost_disks: BTreeSet<String>,
}

impl Reports {
    pub fn new(layout: &Layout, facts: &[(String, Facts)], states: &[(String, ResourceStatus)]) -> Self {
        let running = states.iter().map(|(node, state)| (node.clone(), Some(state.clone())));
        let lost = facts.iter().filter(|(_, facts)| facts.is_disk_missing || facts.has_pool_failed);
        Self {
            members: layout.members.clone(),
            states: facts.iter().map(|(node, _)| (node.clone(), None)).chain(running).collect(),
            lost_disks: lost.map(|(node, _)| node.clone()).collect(),
        }
    }

    /// It does not know the option `quorum`, so do not ask it what the volume survives.
    pub fn health(&self) -> Health<'_> {
        let members = self.members.iter().map(|member| Member {
            name: &member.host,
            id: member.id,
            has_disk: member.disk.is_some(),
            has_answered: self.states.contains_key(&member.host),
            state: self.states.get(&member.host).and_then(Option::as_ref),
            has_lost_disk: self.lost_disks.contains(&member.host),
        });
        health(members.collect(), None)
    }

    /// The synchronous replicas that `stays` selects: first those that are current, then the others.
    pub fn copies(&self, stays: impl Fn(&str) -> bool) -> (Vec<&str>, Vec<&str>) {
        let health = self.health();
        // After a switch of sites, only the engines know which ones are asynchronous.
        let is_async = |member: &layout::Member| match health.leader.and_then(|leader| leader.state) {
            Some(state) => state.lags().any(|lag| i64::from(lag.node) == i64::from(member.id)),
            None => member.is_async,
        };
        let replicas = self.members.iter().filter(|member| member.disk.is_some() && !is_async(member));
        let staying = replicas.map(|member| member.host.as_str()).filter(|node| stays(node));
        staying.partition(|node| health.is_current(node))
    }
}
