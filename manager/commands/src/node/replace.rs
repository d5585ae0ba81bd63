//! `palisade node replace`.

use anyhow::{Result, anyhow, bail};
use palisade_node::cluster::corosync::Conf;
use palisade_node::manager;
use palisade_node::overview::Overview;
use palisade_remote::nodes::Node;
use palisade_remote::pacemaker::Pacemaker;
use palisade_remote::{catalog, dry_run};
use palisade_ui::{Errors, outln};
use palisade_volume::config::is_local;

use super::site::{NewcomerArgs, Site, check_distinct};
use crate::volume::members::{self, Plan, Request};
use crate::{check_spelling, cluster};

/// Bring all volumes and services of a dead, reinstalled or retiring server onto its successor
///
/// Run it on another node. The volumes and services stay available, and the command returns when every volume is in sync.
/// It checks everything before it changes anything. If it is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The node to replace
    old: String,
    /// Its successor (default: the same name, for a server that was reinstalled)
    new: Option<String>,
    #[command(flatten)]
    newcomer: NewcomerArgs,
    /// Even if the replicas have unresolved differences, if the last copy of a snapshot is lost, or if the old node is
    /// down and a volume does not use quorum
    #[arg(long)]
    force: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let (old, new) = (&args.old, args.new.as_ref().unwrap_or(&args.old));
    check_spelling(std::iter::once(old).chain(&args.new), &Overview::of_this_node().peers)?;
    if is_local(old) {
        bail!("a node cannot replace itself; run the command on another node");
    }
    let command = format!("node replace {old}{}", if old == new { String::new() } else { format!(" {new}") });
    let site = Site::lock(&[new], &command).map_err(|why| match args.new {
        None => Errors::from(why)
            .and(anyhow!("without ssh, first join it with 'palisade manager invite {old}'; to replace it with another server, run 'palisade node replace {old} NEW'"))
            .into(),
        Some(_) => why,
    })?;
    let mut reasons = Errors::default();
    let plans = plan_volumes(&site, args, &format!("palisade {command}"), &mut reasons);
    reasons.ok(members::check_space(&plans));
    reasons.ok(Site::check_in_cluster(&plans));
    let step = reasons.ok(ClusterStep::plan(&site, args, !plans.is_empty())).flatten();
    check_distinct(&reasons)?;
    if plans.is_empty() && step.is_none() {
        let is_known = old == new || manager::is_member(old)? || catalog::has_run(&command);
        if !is_known || site.overviews.get(new).is_none_or(|overview| overview.peers.is_empty()) {
            bail!(
                "{old} is not a node of any volume or cluster here; if a replacement was interrupted, repeat the command on one of the earlier nodes"
            );
        }
        if old != new {
            site.revoke(old)?;
        }
        outln!("{new}: nothing is left to take over from {old}");
        return Ok(());
    }

    dry_run::stop(|| {
        step.iter().flat_map(|step| step.describe(old)).chain(plans.iter().flat_map(Plan::describe))
    })?;
    if let Some(ClusterStep::AddFirst(add)) = &step {
        add.execute()?;
        site.move_services_off(old)?;
    }
    plans.iter().try_for_each(members::start)?;
    // Not earlier: Pacemaker would find no volumes on a reinstalled node, and fence_palisade would miss their third vote.
    if let Some(ClusterStep::AddLast(add)) = &step {
        add.execute()?;
    }
    members::complete(&plans)?;
    if let Some(ClusterStep::AddFirst(_)) = step {
        cluster::remove::execute(&site.nodes, &site.absent, old)?;
    }
    if old != new {
        site.revoke(old)?;
    }
    let count = plans.len();
    let what = if old == new { "is back".to_owned() } else { format!("has taken over from {old}") };
    outln!("{new}: {what}, with {count} volume{}", if count == 1 { "" } else { "s" });
    Ok(())
}

fn plan_volumes(site: &Site, args: &Args, command: &str, reasons: &mut Errors) -> Vec<Plan> {
    let (old, new) = (&args.old, args.new.as_ref().unwrap_or(&args.old));
    let is_due = |name: &str, hosts: &std::collections::BTreeSet<String>| {
        hosts.contains(old) || hosts.contains(new) && site.is_joining(new, name)
    };
    let plan = |(name, node): (&str, &str)| {
        let view = site.view(name, node)?;
        if old == new && view.has_volume(new) && !view.is_joining(new) && !view.has_lost_disk(new) {
            return Ok(None);
        }
        if old != new && view.layout.member(new).is_some() && !site.is_joining(new, name) {
            bail!(
                "{new} is already a node of '{name}'; choose another successor, or run 'palisade volume move {name} {old} OTHER'"
            );
        }
        let has_disk = view.layout.is_replica(old) || view.layout.is_replica(new);
        let request = Request {
            newcomer: Some(args.newcomer.newcomer(new, has_disk)),
            leaver: Some(old.clone()),
            force: args.force,
            changes_cluster: true,
            is_swap: false,
            copies_snapshots: false,
            command: command.to_owned(),
        };
        Plan::new(view, &request).map(Some)
    };
    site.volumes(old, is_due).into_iter().filter_map(|volume| reasons.ok(plan(volume)).flatten()).collect()
}

/// When the successor joins the cluster.
enum ClusterStep {
    /// The old node is online, and leaves at the end.
    AddFirst(cluster::add::Plan),
    /// It takes the place of a node that is down.
    AddLast(cluster::add::Plan),
}

impl ClusterStep {
    fn describe(&self, old: &str) -> Vec<String> {
        match self {
            Self::AddFirst(add) => {
                [add.describe(), vec![format!("{old}: would hand over its services, and leave the cluster")]]
                    .concat()
            }
            Self::AddLast(add) => add.describe(),
        }
    }

    /// `None` if the cluster stays as it is.
    fn plan(site: &Site, args: &Args, has_volumes: bool) -> Result<Option<Self>> {
        let (old, new) = (&args.old, args.new.as_ref().unwrap_or(&args.old));
        let Some(add) = args.newcomer.for_cluster(new)? else { return Ok(None) };
        let (members, status) = (Conf::member_names(), Pacemaker(&Node::local()?).quorate_status()?);
        let is_online = |name: &str| status.node(name).is_some_and(|node| node.is_online);
        let is_known = members.contains(old) || status.node(old).is_some();
        // An interrupted command may have come as far as corosync.conf.
        let is_halfway = members.contains(new) && !is_online(new);
        if !is_halfway && (!is_known || old == new) {
            return Ok(None);
        }
        let plan = |ousted| cluster::add::Plan::new(&site.nodes, &add, ousted);
        if old == new {
            cluster::remove::check_fenced(old, &status)?;
            return plan(None).map(Self::AddLast).map(Some);
        }
        if is_online(old) {
            cluster::remove::check(&site.absent, old, usize::from(!members.contains(new)))?;
            return plan(None).map(Self::AddFirst).map(Some);
        }
        if has_volumes && site.overviews.get(old).is_some_and(|overview| !overview.volumes.is_empty()) {
            bail!(
                "{old} is up and has its volumes, but is not online in the cluster; start Pacemaker there, or power it off"
            );
        }
        plan(Some(old)).map(Self::AddLast).map(Some)
    }
}
