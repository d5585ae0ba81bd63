//! `palisade volume rebuild`: observes the volume, carries out what [`palisade_plan::placement::remedies`] chooses, and repeats.

use std::collections::BTreeSet;

use anyhow::{Context, Result, anyhow, bail, ensure};
use palisade_node::degraded::Newcomer;
use palisade_node::message::{Change, DiskRequest, Facts, Task};
use palisade_node::state::{is_in_use, is_up_to_date};
use palisade_node::transport::CONNECT_TIMEOUT;
use palisade_plan::placement::{self, Members, Remedy};
use palisade_record::volume::Policy;
use palisade_remote::catalog;
use palisade_remote::nodes::Nodes;
use palisade_remote::view::View;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::config::layout::PEERS_MAX;

use super::candidates::{self, Group};
use super::members::{self, Plan, Request};
use super::placement::untaken_disk;
use super::stale_disk;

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

struct Rebuild {
    name: String,
    only: Option<Vec<String>>,
    /// The new nodes that have failed during this run. One broken node must not keep the volume from all others.
    failed: BTreeSet<String>,
}

pub fn run(Args { name, only }: &Args) -> Result<()> {
    let mut rebuild = Rebuild { name: name.clone(), only: only.clone(), failed: BTreeSet::new() };
    for _ in 0..=2 * PEERS_MAX {
        let group = Group::read()?;
        let (view, mut reasons) = (rebuild.lock(None)?, Errors::default());
        let (policy, remedies) = rebuild.decide(&view, &group)?;
        let (layout, lost) = (view.layout.clone(), rebuild.lost(&view, &group)?);
        if remedies.is_empty() {
            if view.reports().health().current_copies() >= policy.replicas {
                stale_disk::discard(&view, &BTreeSet::new(), |_| true)?;
            }
            lost.iter().for_each(|node| {
                notice(&format!("{node} stays a node of {name}, because no other can take its place"));
            });
            let count = layout.main_site().replicas().count();
            if count > policy.replicas {
                notice(&format!(
                    "{name} has {count} replicas, and its policy asks for {}; 'palisade volume remove-replica' removes one",
                    policy.replicas
                ));
            }
            outln!("{name}: nothing is left to rebuild");
            return Ok(());
        }
        // Locks are taken in the order of the names, so one cannot be added.
        drop(view);
        let plan = |remedy: Remedy| {
            let view = rebuild.lock(remedy.new.as_deref())?;
            let is_unchanged = view.layout == layout && rebuild.lost(&view, &group)? == lost;
            is_unchanged.then(|| Ok((rebuild.plan(view, &policy, &remedy)?, remedy))).transpose()
        };
        match remedies.into_iter().find_map(|remedy| reasons.ok(plan(remedy))) {
            Some(Some((plan, remedy))) => {
                execute(plan, &remedy).or_else(|why| rebuild.blame(remedy.new, why))?;
            }
            Some(None) => {}
            None => bail!(reasons),
        }
    }
    bail!("'{name}' keeps changing; see 'palisade explain {name}'")
}

impl Rebuild {
    /// Continues without the new node if the error is about it.
    fn blame(&mut self, new: Option<String>, error: anyhow::Error) -> Result<()> {
        let errors = Errors::from(error);
        let Some((node, why)) = new
            .zip(errors.messages().into_iter().next())
            .filter(|(node, why)| why.starts_with(&format!("{node}: ")))
        else {
            bail!(errors)
        };
        ensure!(self.failed.insert(node), errors);
        notice(&format!("warning: {why}; trying another node"));
        Ok(())
    }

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
        let is_incomplete =
            |node: &&String| view.layout.is_replica(node) && !view.state(node).is_some_and(is_up_to_date);
        lost.extend(self.failed.iter().filter(is_incomplete).cloned());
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
        if let Some(begun) = self.resume(view, &nodes, &facts, &lost)? {
            return Ok((policy, vec![begun]));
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
            // It comes last, because its old copy has to make room for the new one.
            let has_old_disk = entry.old_disks.iter().any(|disk| disk.node == node);
            if has_old_disk { Ok(0) } else { Ok(untaken_disk(node, facts)?.free) }
        };
        let (mut candidates, reasons) = group.candidates(&facts, None, free);
        candidates.retain(|node| !view.layout.is_async(&node.name) && !self.failed.contains(&node.name));
        let remedies = placement::remedies(policy.replicas, &members, &lost, &candidates, &group.domains());
        Ok((policy, remedies.map_err(|shortage| Errors::from(anyhow!(shortage)).and(reasons.into()))?))
    }

    /// The step that an earlier run has begun, unless it is no longer wanted. Then a disk that has not joined yet is removed.
    fn resume(
        &self,
        view: &View,
        nodes: &Nodes,
        facts: &[(String, Facts)],
        lost: &BTreeSet<String>,
    ) -> Result<Option<Remedy>> {
        let begun = facts.iter().filter_map(|(node, facts)| Some((node, facts.unfinished.as_ref()?)));
        for (node, begun) in begun.filter(|(_, begun)| {
            begun.change == Change::Join
                && begun.command == Some(self.command())
                && begun.layout.minor == view.layout.minor
        }) {
            let is_member = view.layout.member(node).is_some();
            if !self.failed.contains(node)
                && (is_member || begun.replaces.as_ref().is_none_or(|old| lost.contains(old)))
            {
                return Ok(Some(Remedy {
                    new: Some(node.clone()),
                    has_disk: begun.disk.is_some(),
                    old: begun.replaces.clone(),
                }));
            } else if !is_member {
                let removed = nodes.get(node)?.request::<()>(&Task::undo(&self.name));
                Errors::from_iter(removed.err()).warn();
            }
        }
        Ok(None)
    }

    fn plan(&self, mut view: View, policy: &Policy, remedy: &Remedy) -> Result<Plan> {
        self.failed.iter().for_each(|node| view.abandon_join(node));
        let lost = view.reports().copies(|_| true).1.into_iter().map(str::to_owned).collect();
        stale_disk::discard(&view, &lost, |node| remedy.has_disk && remedy.new.as_deref() == Some(node))?;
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
    let view = plan.view.again()?;
    old.iter().try_for_each(|old| stale_disk::remember(&view, old))?;
    members::execute(plan)?;
    if let Some(new) = new {
        view.edit_entry(palisade_record::volume::Edit::Client(new.clone(), false))?;
        outln!("{}: {new} {}", view.name(), if *has_disk { "has a current copy" } else { "is a tiebreaker" });
    }
    Ok(())
}
