//! The members of the group, as [`palisade_plan::placement`] needs them.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use palisade_api::call;
use palisade_api::types::Member;
use palisade_node::cluster::corosync::Conf;
use palisade_node::manager;
use palisade_node::message::{DiskRequest, Facts, Task};
use palisade_plan::placement::{Candidate, Domains};
use palisade_remote::catalog::domains;
use palisade_remote::nodes::{Node, Nodes};
use palisade_remote::pacemaker::Pacemaker;
use palisade_ui::Errors;
use palisade_volume::config::network::Network;

use super::placement;

pub struct Group {
    members: Vec<Member>,
    /// They are about to be rebooted, and will return.
    pub in_maintenance: BTreeSet<String>,
}

impl Group {
    pub fn read() -> Result<Self> {
        let members = if manager::is_set_up() { manager::send(&call::group())?.members } else { Vec::new() };
        let status = (!Conf::member_names().is_empty())
            .then(|| Pacemaker(&Node::local().ok()?).status().ok())
            .flatten();
        let standby = status.into_iter().flat_map(|status| status.nodes).filter(|node| node.is_standby);
        Ok(Self { members, in_maintenance: standby.map(|node| node.name).collect() })
    }

    fn names(&self, is_chosen: impl Fn(&Member) -> bool) -> BTreeSet<String> {
        self.members.iter().filter(|member| is_chosen(member)).map(|member| member.name.clone()).collect()
    }

    /// The members that answer.
    pub fn up(&self) -> BTreeSet<String> {
        self.names(|member| member.error.is_none())
    }

    /// The members that placement may choose when they are up.
    pub fn allowed(&self) -> BTreeSet<String> {
        self.names(|member| member.placement)
    }

    pub fn domains(&self) -> Domains {
        domains(&self.members)
    }

    /// Returns the nodes that can get the volume, and why others cannot get a replica. `free` fails if the disk does not fit.
    pub fn candidates(
        &self,
        facts: &[(String, Facts)],
        network: Option<Network>,
        free: impl Fn(&str, &Facts) -> Result<u64>,
    ) -> (Vec<Candidate>, Errors) {
        let (mut candidates, mut reasons) = (Vec::new(), Errors::default());
        for Member { name, placement, error, .. } in &self.members {
            let found = facts.iter().find(|(node, _)| node == name);
            let obstacle = match found {
                _ if !placement => Some("placement is off".to_owned()),
                _ if self.in_maintenance.contains(name) => Some("it is in maintenance".to_owned()),
                None => Some(error.clone().unwrap_or_else(|| "it does not answer".to_owned())),
                Some((_, facts)) => facts.config_error.clone().or_else(|| facts.name_conflict.clone()),
            };
            reasons.extend(obstacle.iter().map(|why| anyhow!("{name}: {why}")));
            if let Some(node @ (_, facts)) = found.filter(|_| obstacle.is_none())
                && (network.is_none()
                    || reasons.ok(placement::addresses(std::slice::from_ref(node), network)).is_some())
            {
                let free = reasons.ok(free(name, facts));
                candidates.push(Candidate {
                    name: name.clone(),
                    free,
                    replicas: facts.replicas,
                    volumes: facts.minors.len(),
                });
            }
        }
        (candidates, reasons)
    }
}

/// Asks the nodes about a volume and a disk for it. One that fails is left out.
pub fn inspect(nodes: &Nodes, name: &str, disk: DiskRequest) -> Vec<(String, Facts)> {
    nodes.survey(&Task::Inspect { name: name.to_owned(), disk: Some(disk) }, &mut Errors::default())
}
