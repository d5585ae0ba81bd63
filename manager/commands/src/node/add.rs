//! `palisade node add`.

use anyhow::{Result, anyhow, bail};
use palisade_node::overview::Overview;
use palisade_remote::dry_run;
use palisade_ui::{Errors, outln};

use super::site::{NewcomerArgs, Site, check_distinct};
use crate::volume::members::{self, Plan, Request};
use crate::{check_spelling, cluster};

/// Add a server to the cluster, and give it volumes
///
/// The node joins the Pacemaker cluster, if there is one, and becomes the tiebreaker of every volume that has only two
/// nodes. If the command is interrupted, repeat it to resume.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The new node, named as in 'uname -n'
    node: String,
    /// Give it a replica of these volumes
    #[arg(long, value_delimiter = ',', value_name = "NAME,NAME")]
    volumes: Vec<String>,
    /// Give it a replica of every volume
    #[arg(long, conflicts_with = "volumes")]
    all_volumes: bool,
    #[command(flatten)]
    newcomer: NewcomerArgs,
}

pub fn run(args: &Args) -> Result<()> {
    let new = &args.node;
    check_spelling([new], &Overview::of_this_node().peers)?;
    let site = Site::lock(&[new], &format!("node add {new}"))?;
    let all = site.volumes(new, |_, _| true);
    let unknown = args.volumes.iter().filter(|wanted| all.iter().all(|(name, _)| name != wanted));
    let mut reasons: Errors =
        unknown.map(|name| anyhow!("volume '{name}' not found; see 'palisade status'")).collect();
    let option = match &args.volumes[..] {
        _ if args.all_volumes => " --all-volumes".to_owned(),
        [] => String::new(),
        names => format!(" --volumes {}", names.join(",")),
    };
    let gets_disk = |name: &str| args.all_volumes || args.volumes.iter().any(|wanted| wanted == name);
    let due = site.volumes(new, |name, hosts| {
        gets_disk(name) || site.is_joining(new, name) || hosts.len() == 2 && !hosts.contains(new)
    });
    let plan = |(name, node): (&str, &str)| {
        let view = site.view(name, node)?;
        if view.layout.is_replica(new) && !site.is_joining(new, name) {
            return Ok(None);
        }
        let newcomer = Some(args.newcomer.newcomer(new, gets_disk(name)));
        let command = format!("palisade node add {new}{option}");
        Plan::new(view, &Request { newcomer, changes_cluster: true, command, ..Request::default() }).map(Some)
    };
    let plans: Vec<Plan> = due.into_iter().filter_map(|volume| reasons.ok(plan(volume)).flatten()).collect();
    reasons.ok(members::check_space(&plans));
    reasons.ok(Site::check_in_cluster(&plans));
    let add = args.newcomer.for_cluster(new)?;
    let add = add.and_then(|add| reasons.ok(cluster::add::Plan::new(&site.nodes, &add, None)));
    check_distinct(&reasons)?;
    if add.is_none() && plans.is_empty() && !site.volumes(new, |_, hosts| hosts.contains(new)).is_empty() {
        outln!("{new}: already has its volumes; nothing was changed");
        return Ok(());
    }
    if add.is_none() && all.is_empty() {
        bail!(
            "this node has no cluster and no volumes that {new} could join; run the command on a node that has"
        );
    }
    if add.is_none() && plans.is_empty() {
        bail!(
            "there is no cluster to join, and no volume lacks a third node; name volumes for {new} with --volumes"
        );
    }

    dry_run::stop(|| {
        add.iter().flat_map(cluster::add::Plan::describe).chain(plans.iter().flat_map(Plan::describe))
    })?;
    add.iter().try_for_each(cluster::add::Plan::execute)?;
    plans.iter().try_for_each(members::start)?;
    members::complete(&plans)?;
    for name in plans.iter().map(|plan| plan.view.name()) {
        outln!("{name}: {new} {}", if gets_disk(name) { "has a current copy" } else { "is a tiebreaker" });
    }
    Ok(())
}
