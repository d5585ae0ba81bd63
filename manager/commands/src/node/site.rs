//! All nodes and their volumes, locked: what `add`, `replace` and `remove` share.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use palisade_api::call;
use palisade_node::cluster::corosync::Conf;
use palisade_node::degraded::Newcomer;
use palisade_node::manager;
use palisade_node::message::{Facts, Task};
use palisade_node::overview::Overview;
use palisade_node::service::in_cluster::Service;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::{Absent, Node, Nodes};
use palisade_remote::operation::Holder;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::service::relocation;
use palisade_remote::view::View;
use palisade_remote::{departed, discover, dry_run};
use palisade_ui::{Errors, notice};
use palisade_volume::config::is_local;
use palisade_volume::config::network::Network;

use crate::cluster;
use crate::volume::members::Plan;

/// What a node that joins may need to be told.
#[derive(Debug, clap::Args)]
pub struct NewcomerArgs {
    /// Pool for the new backing disks (default: the only one, or the one that the other replicas use)
    #[arg(long)]
    pool: Option<String>,
    /// Replication network on the new node (default: that of the other nodes)
    #[arg(long)]
    network: Option<Network>,
    /// Network of each Corosync link, in their order (default: those of this node)
    #[arg(long, value_name = "NETWORK")]
    cluster_network: Vec<Network>,
    /// TOML file with the new node's fence device, if the cluster uses such devices
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    fence_devices: Option<PathBuf>,
}

impl NewcomerArgs {
    pub fn newcomer(&self, host: &str, has_disk: bool) -> Newcomer {
        Newcomer {
            host: host.to_owned(),
            has_disk,
            pool: self.pool.clone(),
            network: self.network,
            is_async: false,
        }
    }

    pub fn for_cluster(&self, host: &str) -> Result<Option<cluster::add::Args>> {
        if Conf::member_names().is_empty() && self.fence_devices.is_some() {
            bail!("--fence-devices needs a cluster, and this node is in none");
        }
        if Conf::member_names().is_empty() && !self.cluster_network.is_empty() {
            bail!("--cluster-network needs a cluster, and this node is in none");
        }
        let args = cluster::add::Args {
            node: host.to_owned(),
            network: self.cluster_network.clone(),
            fence_devices: self.fence_devices.clone(),
        };
        Ok((!Conf::member_names().is_empty()).then_some(args))
    }
}

pub struct Site {
    pub nodes: Nodes,
    pub absent: Absent,
    /// Of the nodes that are up.
    pub overviews: BTreeMap<String, Overview>,
}

impl Site {
    /// Locks all nodes that are up. `needed` are added to them, and have to be up.
    pub fn lock(needed: &[&str], command: &str) -> Result<Self> {
        let (mut names, mut absent) =
            (BTreeSet::from_iter(needed.iter().map(|node| (*node).to_owned())), Absent::new());
        for (node, answer) in discover::overviews() {
            match answer {
                Ok(_) => drop(names.insert(node)),
                Err(reason) => drop(absent.insert(node, reason)),
            }
        }
        loop {
            let (nodes, lost) = Nodes::available(&names, &Holder::new(command))?;
            // Only a needed node can be one: the search has counted the others as absent.
            departed::refuse(&departed::from_cluster(&nodes)?)?;
            absent.retain(|node, _| !nodes.has(node));
            absent.extend(lost);
            let overviews: BTreeMap<String, Overview> =
                nodes.each(|_| Some(Task::Overview))?.into_iter().collect();
            // A needed node may share volumes with nodes that this one does not know.
            let named = overviews.values().flat_map(|overview| &overview.peers);
            let unknown: Vec<&String> =
                named.filter(|node| !nodes.has(node) && !absent.contains_key(*node)).collect();
            if !unknown.is_empty() {
                names.retain(|node| nodes.has(node));
                names.extend(unknown.into_iter().cloned());
                continue;
            }
            for (node, reason) in &absent {
                if needed.contains(&node.as_str()) {
                    bail!("{node}: {reason}");
                }
                notice(&format!("{node} is unreachable ({reason})"));
            }
            return Ok(Self { nodes, absent, overviews });
        }
    }

    /// The volumes that `is_chosen` selects by their name and nodes, each with a node that has it. `ignored` is not asked.
    pub fn volumes(
        &self,
        ignored: &str,
        is_chosen: impl Fn(&str, &BTreeSet<String>) -> bool,
    ) -> Vec<(&str, &str)> {
        let mut found: Vec<(&str, &str, &BTreeSet<String>)> = Vec::new();
        for (node, overview) in self.overviews.iter().filter(|(node, _)| *node != ignored) {
            for (name, hosts) in overview.volumes.iter().filter(|(name, hosts)| is_chosen(name, hosts)) {
                // Other nodes may have a volume of their own with the same name.
                if !found.iter().any(|(known, _, hosts)| known == name && hosts.contains(node)) {
                    found.push((name, node, hosts));
                }
            }
        }
        found.sort_unstable();
        found.into_iter().map(|(name, node, _)| (name, node)).collect()
    }

    /// Whether an interrupted command has begun to give a volume to a node.
    pub fn is_joining(&self, node: &str, volume: &str) -> bool {
        self.overviews.get(node).is_some_and(|overview| overview.joining.contains_key(volume))
    }

    pub fn view(&self, name: &str, node: &str) -> Result<View> {
        let facts: Facts =
            self.nodes.get(node)?.request(&Task::Inspect { name: name.to_owned(), disk: None })?;
        let layout = facts.volume.with_context(|| format!("{node}: '{name}' is not configured"))?;
        View::of(&self.nodes, &self.absent, &layout.map_err(anyhow::Error::msg)?)
    }

    /// Fails if a cluster would have to change, and this node is not in it.
    pub fn check_in_cluster(plans: &[Plan]) -> Result<()> {
        let mut facts = plans.iter().flat_map(|plan| &plan.view.facts);
        match facts
            .find(|(_, facts)| !facts.cluster_nodes.is_empty())
            .filter(|_| Conf::member_names().is_empty())
        {
            Some((node, _)) => bail!("this node is not in the cluster; run the command on {node}"),
            None => Ok(()),
        }
    }

    /// Ends the access of a node that has left all volumes.
    pub fn revoke(&self, old: &str) -> Result<()> {
        if !manager::is_member(old).with_context(|| format!("cannot end the access of {old}"))? {
            return Ok(());
        }
        // Other commands could run during the resyncs.
        let overviews = self.nodes.chosen::<Overview>(|node| node != old, &Task::Overview)?;
        if let Some((name, _)) =
            overviews.iter().flat_map(|(_, one)| &one.volumes).find(|(_, hosts)| hosts.contains(old))
        {
            bail!("{old} has got the volume '{name}' meanwhile; repeat the command");
        }
        dry_run::stop(|| [format!("{old}: would leave the managers' group")])?;
        self.nodes.claim(None, &Parties::loosely(&self.nodes.only(is_local)))?;
        manager::send(&call::remove_node(old))?;
        notice(&format!("{old}: removed from the managers' group"));
        Ok(())
    }

    /// Moves the services that run on a node to other nodes.
    pub fn move_services_off(&self, host: &str) -> Result<()> {
        let local = Node::local()?;
        let pacemaker = Pacemaker(&local);
        for service in Service::all(&pacemaker.cib()?) {
            let status = pacemaker.quorate_status()?;
            if service.runs_on(&status) == Some(host) {
                relocation::relocate(pacemaker, &service, &status, self.nodes.get(host)?, None, false)?;
            } else {
                // An interrupted command may have left it, and it would pull the service back after a failover.
                pacemaker.remove(&[&service.move_constraint()])?;
            }
        }
        Ok(())
    }
}

/// Fails with each reason once: many volumes often fail for the same one.
pub fn check_distinct(reasons: &Errors) -> Result<()> {
    let mut seen = BTreeSet::new();
    let distinct = reasons.messages().into_iter().filter(|why| seen.insert(why.clone()));
    distinct.map(anyhow::Error::msg).collect::<Errors>().check()
}
