//! `palisade node remove`.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, bail, ensure};
use palisade_node::cluster::corosync::Conf;
use palisade_node::degraded::Newcomer;
use palisade_node::manager;
use palisade_node::overview::Overview;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::{catalog, dry_run};
use palisade_ui::{Errors, outln};
use palisade_volume::config::is_local;

use super::site::{Site, check_distinct};
use crate::volume::candidates::Group;
use crate::volume::members::{self, Plan, Request};
use crate::{check_spelling, cluster};

/// Move all volumes and services off a server, and remove it from the cluster
///
/// Run it on another node; this one may be down. Each replica and tiebreaker moves to a node that does not have the volume
/// yet. If there is no such node, the volume continues with fewer. If the command is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The node to remove
    node: String,
    /// Pool for the new backing disks (default: the only one, or the one that the other replicas use)
    #[arg(long)]
    pool: Option<String>,
    /// Even if only one copy of a volume remains, if the replicas have unresolved differences, if the last copy of a
    /// snapshot is lost, or if the node is down and a volume does not use quorum
    #[arg(long)]
    force: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let old = &args.node;
    check_spelling([old], &Overview::of_this_node().peers)?;
    if is_local(old) {
        bail!("a node cannot remove itself; run the command on another node");
    }
    // A member without volumes is no peer of any node, but can take those that were placed.
    let group = catalog::known()
        .iter()
        .any(|one| one.policy.is_some() && one.nodes.contains(old))
        .then(Group::read)
        .transpose()?;
    let spares: Vec<String> = group.iter().flat_map(Group::up).filter(|node| node != old).collect();
    let site = Site::lock(&Vec::from_iter(spares.iter().map(String::as_str)), &format!("node remove {old}"))?;
    let members = Conf::member_names();
    // An interrupted command may have come as far as corosync.conf.
    let is_in_cluster = members.contains(old)
        || !members.is_empty() && Pacemaker(&Node::local()?).status()?.node(old).is_some();
    // How many volumes each node has. The one with the fewest gets the next.
    let others = site.overviews.iter().filter(|(node, _)| *node != old);
    let mut load: BTreeMap<&str, usize> =
        others.map(|(node, overview)| (node.as_str(), overview.volumes.len())).collect();
    let successor = |name: &str| {
        let mut overviews = site.overviews.iter();
        overviews
            .find(|(_, overview)| overview.joining.get(name) == Some(&Some(old.clone())))
            .map(|(node, _)| node.as_str())
    };
    let (mut plans, mut moves, mut reasons) = (Vec::new(), Vec::new(), Errors::default());
    for (name, node) in site.volumes(old, |name, hosts| hosts.contains(old) || successor(name).is_some()) {
        let planned = plan(&site, args, (name, node), successor(name), &load, group.as_ref());
        if let Some((plan, to)) = reasons.ok(planned) {
            to.iter().for_each(|to| *load.entry(to).or_default() += 1);
            moves.push(to.map_or_else(
                || format!("{name}: removed from {old}"),
                |to| format!("{name}: moved from {old} to {to}"),
            ));
            plans.push(plan);
        }
    }
    reasons.ok(members::check_space(&plans));
    reasons.ok(Site::check_in_cluster(&plans));
    if is_in_cluster {
        reasons.ok(cluster::remove::check(&site.absent, old, 0));
    }
    check_distinct(&reasons)?;
    if plans.is_empty() && !is_in_cluster && !manager::is_member(old)? {
        ensure!(
            catalog::has_run(&format!("node remove {old}")),
            "{old} is not a node of any volume or cluster; see 'palisade status'"
        );
        outln!("{old}: already removed");
        return Ok(());
    }

    dry_run::stop(|| {
        let leaves =
            is_in_cluster.then(|| format!("{old}: would hand over its services, and leave the cluster"));
        plans
            .iter()
            .flat_map(Plan::describe)
            .chain(leaves)
            .chain([format!("{old}: would leave the managers' group")])
    })?;
    if is_in_cluster {
        site.move_services_off(old)?;
    }
    plans.iter().try_for_each(members::start)?;
    members::complete(&plans)?;
    moves.iter().for_each(|line| outln!("{line}"));
    if is_in_cluster {
        cluster::remove::execute(&site.nodes, &site.absent, old)?;
    }
    site.revoke(old)
}

/// The plan for one volume, and the node that takes the old one's place.
fn plan<'s>(
    site: &'s Site,
    args: &Args,
    (name, node): (&str, &str),
    successor: Option<&'s str>,
    load: &BTreeMap<&'s str, usize>,
    group: Option<&Group>,
) -> Result<(Plan, Option<&'s str>)> {
    let (old, layout) = (&args.node, site.view(name, node)?.layout);
    let request = |to: Option<&str>| Request {
        newcomer: to.map(|to| Newcomer {
            is_async: false,
            host: to.to_owned(),
            has_disk: layout.is_replica(old) || layout.is_replica(to),
            pool: args.pool.clone(),
            network: None,
        }),
        leaver: Some(old.clone()),
        force: args.force,
        changes_cluster: true,
        is_swap: false,
        copies_snapshots: false,
        command: format!("palisade node remove {old}"),
    };
    let cluster = Conf::member_names();
    let is_candidate =
        |host: &&str| layout.member(host).is_none() && (cluster.is_empty() || cluster.contains(*host));
    let mut candidates: Vec<&str> =
        successor.map_or_else(|| load.keys().copied().filter(is_candidate).collect(), |to| vec![to]);
    let entry = catalog::find(&layout)?;
    if entry.clients.contains(old) && !layout.is_replica(old) {
        candidates.clear();
    } else if let Some(group) = group.filter(|_| entry.policy.is_some() && successor.is_none()) {
        let others = || {
            layout.replicas().map(|member| &member.host).filter(|host| *host != old && layout.is_replica(old))
        };
        candidates
            .retain(|host| group.allowed().contains(*host) && !group.domains().is_shared(host, others()));
    }
    candidates.sort_by_key(|host| load.get(host));
    if candidates.is_empty() {
        return Ok((Plan::new(site.view(name, node)?, &request(None))?, None));
    }
    let mut reasons = Errors::default();
    for to in candidates {
        let plan = Plan::new(site.view(name, node)?, &request(Some(to)));
        let fits = |plan: Plan| members::check_space(std::slice::from_ref(&plan)).map(|()| plan);
        if let Some(plan) = reasons.ok(plan.and_then(fits)) {
            return Ok((plan, Some(to)));
        }
    }
    if layout.main_site().members.len() <= 2 {
        bail!(reasons);
    }
    bail!(reasons.and(anyhow!(
        "to let '{name}' continue with fewer nodes, run 'palisade volume remove-replica {name} {old}'"
    )))
}
