//! `palisade volume rebuild`: observes the volume, carries out what [`palisade_plan::placement::remedies`] chooses, and repeats.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_plan::placement::{self, Members, Remedy};
use palisade_record::volume::Policy;

use super::candidates::{self, Group};
use super::layout::PEERS_MAX;
use super::members::{self, Newcomer, Plan, Request};
use super::placement::untaken_disk;
use super::view::View;
use super::{is_in_use, notice, stale_disk};
use crate::manage::errors::Errors;
use crate::manage::remote::catalog;
use crate::manage::remote::message::{Change, DiskRequest, Task};
use crate::manage::remote::nodes::{CONNECT_TIMEOUT, Nodes};

/// Replace the lost nodes of a volume now, and add the replicas that its policy asks for
///
/// The managers run this by themselves once a node has been lost for the time in 'palisade volume policy'. New replicas get
/// the snapshots too.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the volume
    pub name: String,
    /// Replace no lost node other than these
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    pub only: Option<Vec<String>>,
}

pub fn run(args: &Args) -> Result<()> {
    let name = &args.name;
    for _ in 0..=2 * PEERS_MAX {
        let group = Group::read()?;
        let (view, mut reasons) = (args.lock(None)?, Errors::default());
        let (policy, remedies) = args.decide(&view, &group)?;
        let (layout, lost) = (view.layout.clone(), args.lost(&view, &group)?);
        if remedies.is_empty() {
            lost.iter().for_each(|node| {
                notice(&format!("{node} stays a node of {name}, because no other can take its place"))
            });
            println!("{name}: nothing is left to rebuild");
            return Ok(());
        }
        // Locks are taken in the order of the names, so one cannot be added.
        drop(view);
        let plan = |remedy: Remedy| {
            let view = args.lock(remedy.new.as_deref())?;
            let is_unchanged = view.layout == layout && args.lost(&view, &group)? == lost;
            is_unchanged.then(|| Ok((args.plan(view, &policy, &remedy)?, remedy))).transpose()
        };
        match remedies.into_iter().find_map(|remedy| reasons.ok(plan(remedy))) {
            Some(Some((plan, remedy))) => execute(plan, &remedy)?,
            Some(None) => {}
            None => bail!(reasons),
        }
    }
    bail!("'{name}' keeps changing; see 'palisade explain {name}'")
}

impl Args {
    fn lock(&self, new: Option<&str>) -> Result<View> {
        View::lock(&self.name, new.as_slice(), &format!("rebuild {}", self.name))
    }

    fn command(&self) -> String {
        format!("palisade volume rebuild {}", self.name)
    }

    /// The nodes that may be replaced.
    fn lost(&self, view: &View, group: &Group) -> Result<BTreeSet<String>> {
        let name = &self.name;
        view.current_replica(&[])?;
        let witnesses = view.states.iter().filter_map(|(_, state)| state.lost_peers());
        let mut lost = witnesses.reduce(|one, other| &one & &other).unwrap_or_default();
        let clients = catalog::find(&view.layout)?.clients;
        lost.retain(|node| {
            self.only.as_ref().is_none_or(|only| only.contains(node)) && !view.is_joining(node)
        });
        lost.retain(|node| {
            !view.layout.is_async(node) && (view.layout.is_replica(node) || !clients.contains(node))
        });
        for node in &lost {
            ensure!(
                view.uses_quorum() || view.is_seen(node),
                "'{name}' does not use quorum, so {node} may have newer data; see 'palisade volume move'"
            );
            ensure!(
                !group.in_maintenance.contains(node),
                "{node} is in maintenance, and is not replaced; see 'palisade node replace'"
            );
            ensure!(
                view.state(node).is_none() || view.is_seen(node),
                "{node} runs '{name}', but is not connected, and may have other data; see 'palisade explain {name}' there"
            );
        }
        Ok(lost)
    }

    /// The alternatives for the next step.
    fn decide(&self, view: &View, group: &Group) -> Result<(Policy, Vec<Remedy>)> {
        let (name, entry, site) = (&self.name, catalog::find(&view.layout)?, view.layout.main_site());
        let policy = entry.policy.with_context(|| {
            format!(
                "'{name}' has no policy; see 'palisade volume policy --help', or use 'palisade volume move'"
            )
        })?;
        let like = site.replicas().filter_map(|member| member.disk.clone()).collect();
        let disk = DiskRequest { pool: policy.pool.clone(), like, former: None };
        let ((nodes, _), lost) = (Nodes::unlocked(&group.up(), CONNECT_TIMEOUT), self.lost(view, group)?);
        let facts = candidates::inspect(&nodes, name, disk);
        for (node, facts) in &facts {
            if let Some(begun) = facts
                .unfinished
                .as_ref()
                .filter(|begun| begun.change == Change::Join && begun.command == Some(self.command()))
            {
                if view.layout.member(node).is_none()
                    && begun.replaces.as_ref().is_some_and(|old| !lost.contains(old))
                {
                    // The old node has returned while the snapshots were being copied.
                    nodes.get(node)?.request::<()>(&Task::Remove { name: name.clone(), data: false })?;
                    continue;
                }
                return Ok((
                    policy,
                    vec![Remedy {
                        new: Some(node.clone()),
                        has_disk: begun.disk.is_some(),
                        old: begun.replaces.clone(),
                    }],
                ));
            }
        }
        let replicas: BTreeSet<String> = site.replicas().map(|member| member.host.clone()).collect();
        let diskless = &site.hosts() - &replicas;
        let members = Members {
            tiebreakers: &diskless - &entry.clients,
            clients: &diskless & &entry.clients,
            replicas,
        };
        let free = |node: &str, facts: &_| {
            ensure!(!view.layout.is_replica(node), "{node}: it has a replica already");
            Ok(untaken_disk(node, facts)?.free)
        };
        let (mut candidates, reasons) = group.candidates(&facts, None, free);
        candidates.retain(|node| !view.layout.is_async(&node.name));
        let remedies = placement::remedies(policy.replicas, &members, &lost, &candidates, &group.domains());
        Ok((policy, remedies.map_err(|shortage| reasons.and(shortage.into()))?))
    }

    fn plan(&self, view: View, policy: &Policy, remedy: &Remedy) -> Result<Plan> {
        let network =
            policy.network.as_deref().map(str::parse).transpose().map_err(|why: String| anyhow!(why))?;
        let newcomer = |host: &String| Newcomer {
            host: host.clone(),
            has_disk: remedy.has_disk,
            pool: policy.pool.clone(),
            network,
            is_async: false,
        };
        let request = Request {
            newcomer: remedy.new.as_ref().map(newcomer),
            // A Primary whose disk has failed cannot leave, but the volume needs its copy anyway.
            leaver: remedy
                .old
                .clone()
                .filter(|old| !remedy.has_disk || !view.state(old).is_some_and(is_in_use)),
            copies_snapshots: remedy.has_disk,
            command: self.command(),
            ..Request::default()
        };
        let plan = Plan::new(view, &request)?;
        members::check_space(std::slice::from_ref(&plan)).map(|()| plan)
    }
}

fn execute(plan: Plan, Remedy { new, has_disk, old }: &Remedy) -> Result<()> {
    // After an interruption, only the record of the new node still has the old one.
    let earlier = plan.view.facts.iter().filter_map(|(_, facts)| Some(&facts.unfinished.as_ref()?.layout));
    let gone = earlier.chain([&plan.view.layout]).find_map(|layout| layout.member(old.as_ref()?)).cloned();
    let view = plan.view.again()?;
    let generations = view.generations();
    members::execute(plan)?;
    if let Some(new) = new {
        view.edit_entry(palisade_record::volume::Edit::Client(new.clone(), false))?;
        println!(
            "{}: {new} {}",
            view.name(),
            if *has_disk { "has a current copy" } else { "is a tiebreaker" }
        );
    }
    let view = view.again()?;
    gone.iter()
        .filter(|old| view.layout.member(&old.host).is_none())
        .try_for_each(|old| stale_disk::discard(&view, old, &generations))
}
