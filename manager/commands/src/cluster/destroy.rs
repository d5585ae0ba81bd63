//! `palisade cluster destroy`.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow, bail};
use palisade_api::call;
use palisade_node::cib::{is_fence_device, primitives};
use palisade_node::cluster::corosync::Conf;
use palisade_node::cluster::{self as local, BACKUPS, Facts};
use palisade_node::message::Task;
use palisade_node::service::in_cluster::Service;
use palisade_node::{manager, tool};
use palisade_pacemaker::cib::Cib;
use palisade_remote::enrol::Parties;
use palisade_remote::nodes::Nodes;
use palisade_remote::operation::Holder;
use palisade_remote::{attempt, dry_run};
use palisade_ui::text::listed;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::is_local;

use super::on;
use crate::confirmed;

/// Stop the cluster and remove its configuration from all nodes
///
/// The cluster must have no services or other resources. Volumes and their data are not touched, and each node keeps a
/// copy of the configuration. If the command is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the cluster
    name: String,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    /// Remove it only from this node, as on a removed node that no other node can reach
    #[arg(long)]
    local: bool,
    /// With --local, on a node without quorum: even if its copy of the configuration has resources
    #[arg(long, requires = "local")]
    force: bool,
}

pub fn run(args: &Args) -> Result<()> {
    Conf::check_ours()?;
    let (name, conf) = (&args.name, Conf::installed()?);
    if conf.name() != name {
        bail!("this node is in cluster '{}', not '{name}'", conf.name());
    }
    let mut members = conf.node_names();
    members.retain(|node| !args.local && !conf.is_placeholder() && !is_local(node));
    members.insert(palisade_os::hostname());
    let nodes = Nodes::connect(&members, &Holder::new("cluster destroy")).map_err(|why| {
        Errors::from(why)
            .and(anyhow!("start those nodes, or run the command with --local on each of the others"))
    })?;
    let mut facts = nodes.each::<Facts>(|_| Some(Task::Cluster(local::Task::Inspect)))?;
    let own_key = facts.iter().find(|(node, _)| is_local(node)).and_then(|(_, facts)| facts.key.clone());
    facts.retain(|(node, facts)| {
        let theirs = facts.conf.as_deref().and_then(|text| Conf::parse(text).ok());
        // An interrupted command may have removed the key already.
        let is_ours = theirs.is_some_and(|theirs| theirs.name() == name)
            && (facts.key == own_key || facts.key.is_none());
        if !is_ours {
            notice(&format!("{node}: skipped: it is not in this cluster"));
        }
        is_ours
    });
    let cibs = facts.iter().filter_map(|(_, facts)| Cib::parse(facts.cib.as_deref()?).ok());
    let newest = cibs.max_by_key(Cib::version);
    let resources = newest.iter().flat_map(primitives).filter(|one| !is_fence_device(one));
    let services = newest.as_ref().map_or_default(Service::all);
    let owner =
        |id| services.iter().find(|service| service.has(id)).map_or(id, |service| service.name.as_str());
    let resources: BTreeSet<&str> = resources.filter_map(|one| one.id()).map(owner).collect();
    // The copy on a node that was removed is stale.
    let is_stale = args.force && !is_quorate();
    if !resources.is_empty() && !is_stale {
        let hint = match args.force {
            true => "--force has no effect while this node has quorum",
            false => "On a node that was removed, or that has lost the others for good, use --local --force",
        };
        bail!(
            "the cluster still has resources ({}); remove them first, with 'palisade service delete', pcs or crmsh. {hint}",
            listed(resources)
        );
    }
    let question = format!("This removes the cluster from {}. Type its name to confirm", listed(&members));
    if !args.yes && !confirmed(&question, name, &[]) {
        bail!("aborted; nothing was removed");
    }
    dry_run::stop(|| facts.iter().map(|(node, _)| format!("{node}: would stop and leave cluster '{name}'")))?;
    let is_member = |node: &str| facts.iter().any(|(member, _)| member == node);
    // A removed node cannot claim, and its former group may have a cluster of the same name.
    let is_removed = manager::peek(&call::known_group()).is_ok_and(|group| group.removed);
    // The claim supersedes an interrupted 'cluster create', which would undo this command.
    if !is_removed && (!args.local || attempt::is_unfinished("cluster create")) {
        nodes.claim(None, &Parties::loosely(&nodes.only(is_member)))?;
    }
    notice("stopping Pacemaker and Corosync");
    on(&nodes, is_member, local::Task::Stop)?;
    // This node goes last. Until then it knows the others, and the same command can be repeated.
    for last in [false, true] {
        on(&nodes, |node| is_member(node) && is_local(node) == last, local::Task::Unconfigure)?;
    }
    outln!(
        "{name}: removed from {}; the configuration was moved to {BACKUPS}",
        listed(facts.iter().map(|(node, _)| node))
    );
    Ok(())
}

fn is_quorate() -> bool {
    tool::run("corosync-quorumtool", &["-s"]).is_ok()
}
