//! `palisade volume create --replicas`: chooses the nodes.

use anyhow::{Result, anyhow, bail, ensure};
use palisade_node::message::{DiskRequest, Facts, Task};
use palisade_plan::placement::{Placement, place};
use palisade_record::volume::Policy;
use palisade_remote::catalog;
use palisade_remote::nodes::{Absent, Nodes};
use palisade_remote::operation::Holder;

use super::{Args, Plan};
use crate::volume::candidates::{self, Group};

/// Returns the locked nodes, and the arguments that name them.
///
/// All members stay locked until [`release_others`], so that no other command takes the name, the numbers or the space.
pub fn choose(args: &Args, policy: &Policy, holder: &Holder) -> Result<(Nodes, Args)> {
    let (name, group) = (&args.name, Group::read()?);
    ensure!(
        group.allowed().len() > 1,
        "--replicas chooses among the members of this node's group, which has too few; see 'palisade manager add' and 'palisade manager status'"
    );
    let (nodes, _) = Nodes::available(&group.up(), holder)?;
    let facts =
        candidates::inspect(&nodes, name, DiskRequest { pool: args.pool.clone(), ..DiskRequest::default() });
    let Placement { replicas, tiebreaker } = match earlier_choice(name, policy, &facts)? {
        Some(earlier) => earlier,
        None => new_choice(args, policy, &group, &facts)?,
    };
    let mut chosen = Args { on: replicas, tiebreaker, ..args.clone() };
    let absent: Absent = chosen
        .nodes()
        .into_iter()
        .filter(|node| !nodes.has(node))
        .map(|node| (node, String::new()))
        .collect();
    if let Some(node) = absent.keys().next().filter(|_| !args.allow_degraded) {
        bail!("'{name}' already exists, or was begun, on {node}, which is unreachable");
    }
    chosen.taken.add(facts.iter().map(|(_, facts)| facts));
    Ok((nodes.only(|node| chosen.nodes().contains(node)), chosen.without(&absent)))
}

fn new_choice(args: &Args, policy: &Policy, group: &Group, facts: &[(String, Facts)]) -> Result<Placement> {
    let (mut candidates, reasons) = group.candidates(facts, args.network, |node, facts| {
        let free = super::planned_disk(args, node, facts)?.free;
        // Placement ranks the nodes by their free space.
        Ok(if args.prefer.as_deref() == Some(node) { u64::MAX } else { free })
    });
    candidates.retain(|candidate| Some(&candidate.name) != args.isolated.as_ref());
    let mut placed = match place(policy.replicas, &candidates, &group.domains()) {
        Ok(placed) => placed,
        Err(shortage) => bail!(reasons.and(anyhow!("{shortage}; see 'palisade manager status'"))),
    };
    // An outage must not silently cost the volume its quorum for good.
    if policy.replicas == 2 && placed.tiebreaker.is_none() && group.allowed().len() > 2 {
        placed.tiebreaker = (&group.allowed() - &group.up()).pop_first().filter(|_| args.allow_degraded);
        ensure!(
            placed.tiebreaker.is_some(),
            reasons.and(anyhow!(
                "no node can be the tiebreaker; with --allow-degraded, one that is down joins when it returns"
            ))
        );
    }
    Ok(placed)
}

/// The nodes that an earlier run of the command has chosen.
fn earlier_choice(name: &str, policy: &Policy, facts: &[(String, Facts)]) -> Result<Option<Placement>> {
    let begun = facts.iter().find_map(|(_, facts)| Some(facts.unfinished.clone()?.layout));
    let Some(layout) = begun.or_else(|| facts.iter().find_map(|(_, facts)| facts.volume.clone()?.ok()))
    else {
        return Ok(None);
    };
    let (entry, site) = (catalog::find(&layout)?, layout.main_site());
    ensure!(
        entry.policy.as_ref() == Some(policy),
        "volume '{name}' already exists, but was not created with these options; see 'palisade volume policy {name}'"
    );
    let tiebreaker =
        site.members.iter().find(|member| member.disk.is_none() && !entry.clients.contains(&member.host));
    Ok(Some(Placement {
        replicas: site.replicas().map(|member| member.host.clone()).collect(),
        tiebreaker: tiebreaker.map(|member| member.host.clone()),
    }))
}

/// Unlocks the members that were not chosen. One that fails has lost its lock anyway.
pub fn release_others(chosen: &Nodes) {
    chosen.all().only(|node| !chosen.has(node)).results::<()>(&Task::Unlock);
}

/// Lets other volumes be created meanwhile. Call it once the intent records hold this one's minor and port.
pub fn release_chosen(chosen: &Nodes, plan: &Plan) {
    // A thick disk has yet to take its space.
    if plan.policy.is_some()
        && plan.facts.iter().filter_map(|(_, facts)| facts.disk.as_ref()).flatten().all(|disk| disk.is_zeroed)
    {
        chosen.results::<()>(&Task::Reserve([plan.layout.name.clone()].into()));
    }
}
