//! `palisade split-brain resolve`.

use std::collections::BTreeMap;
use std::io::{BufRead as _, IsTerminal as _, Write as _};

use anyhow::{Result, anyhow, bail};
use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, ConnectionStatus, DiskState, Role};

use super::divergence::{Divergence, SideChanges, Sides, hosts};
use super::side::Side;
use super::{merge, recovery, show};
use crate::manage::errors::Errors;
use crate::manage::remote::message::Task;

/// Keep one node's data and discard the diverging changes on the others
///
/// Each of the other nodes first saves a copy of its data, if LVM, ZFS or free space allows. Their devices must not be
/// in use.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name of the resource
    name: String,
    /// Node whose data to keep
    #[arg(long, value_name = "NODE")]
    keep: String,
    /// Do not prompt for confirmation
    #[arg(long)]
    yes: bool,
    /// Continue even if no copy of the discarded data can be saved
    #[arg(long)]
    no_copy: bool,
}

pub fn run(args: &Args) -> Result<()> {
    let (name, keep) = (&args.name, &args.keep);
    let sides = Sides::collect(name, "resolve")?;
    if sides.is_merging() {
        return Err(merge::record::refusal(name));
    }
    let (mut divergences, others): (Vec<Divergence>, Vec<Divergence>) = sides
        .divergences()
        .into_iter()
        .partition(|divergence| divergence.sides.iter().any(|side| hostnames_equal(&side.node, keep)));
    if divergences.is_empty() {
        let nodes = Vec::from_iter(hosts(name)?);
        if !nodes.iter().any(|node| hostnames_equal(node, keep)) {
            bail!("{name}: unknown node '{keep}'; the nodes are: {}", nodes.join(", "));
        }
        bail!(
            sides.errors.and(anyhow!(
                "{name}: {keep} is not in a split brain; see 'palisade split-brain show {name}'"
            ))
        );
    }
    let loser = |divergence: &Divergence| roles(divergence, keep).1.node.clone();
    let losers: Vec<String> = divergences.iter().map(loser).collect();
    // A losing node that is down must not keep the others from rejoining.
    divergences.retain(|divergence| sides.report(&loser(divergence)).is_some());
    if divergences.is_empty() || sides.report(keep).is_none() {
        bail!(sides.errors.and(anyhow!("{name}: both sides must answer; nothing was changed")));
    }
    let followers = followers(&sides, &losers, keep);
    check(&sides, &divergences, &followers, args)?;
    if !args.yes {
        divergences.iter_mut().for_each(|divergence| show::find_files(&sides, name, divergence));
        confirm(name, keep, &divergences, &followers)?;
    }
    prepare(&sides, &divergences, &followers, args)?;
    divergences.iter().try_for_each(|divergence| discard_my_data(&sides, divergence, args))?;
    let mut rejoined = losers.clone();
    for ConnectionStatus { name: node, .. } in followers.into_iter().filter(|follower| has_disk(follower)) {
        // Left UpToDate, it would serve the discarded data, and a promotion would spread that to the kept node.
        if sides.report(node).is_some_and(|side| !side.is_unrelated_to(keep)) {
            recovery::take_data(sides.node(node)?, sides.node(keep)?, name)?;
            rejoined.push(node.clone());
        } else {
            println!(
                "{node}: still has the discarded data. Do not promote any node until it has resynced; see 'palisade \
                 explain {name}' on {node}."
            );
        }
    }
    others.iter().try_for_each(|divergence| rejoin(&sides, divergence, &rejoined, args))?;
    if let Some(silent) = losers.iter().find(|loser| sides.report(loser).is_none()) {
        bail!(
            sides.errors.and(anyhow!(
                "{name}: {silent} is still in a split brain; repeat this command when it answers"
            ))
        );
    }
    sides.errors.warn();
    Ok(())
}

/// The nodes on the losing side that have reported no split brain with `keep`: they have not reached it, their side still has a
/// Primary, or their data is unrelated.
fn followers<'s>(sides: &'s Sides, losers: &[String], keep: &str) -> Vec<&'s ConnectionStatus> {
    let peers =
        losers.iter().filter_map(|loser| sides.report(loser)).flat_map(|side| &side.state.connections);
    let follows = |peer: &&ConnectionStatus| {
        peer.connection_state == ConnectionState::Connected
            && !losers.iter().any(|loser| hostnames_equal(loser, &peer.name))
            && !hostnames_equal(keep, &peer.name)
            && !sides.are_replicating(keep, &peer.name)
    };
    let by_id: BTreeMap<_, _> = peers.filter(follows).map(|peer| (peer.peer_node_id, peer)).collect();
    by_id.into_values().collect()
}

fn has_disk(peer: &ConnectionStatus) -> bool {
    peer.peer_devices.iter().any(|device| device.peer_disk_state != DiskState::Diskless)
}

/// A losing node also has a split brain with the other nodes of the kept side, and possibly with other losing nodes.
fn rejoin(sides: &Sides, divergence: &Divergence, losers: &[String], args: &Args) -> Result<()> {
    let loses = |node: &str| losers.iter().any(|loser| loser == node) && sides.report(node).is_some();
    let follows = |node: &str| loses(node) || sides.are_connected(&args.keep, node);
    let [one, other] = divergence.sides.each_ref().map(|side| side.node.as_str());
    match [(one, other), (other, one)].into_iter().find(|(loser, peer)| loses(loser) && follows(peer)) {
        Some((loser, peer)) => recovery::take_data(sides.node(loser)?, sides.node(peer)?, &args.name),
        None => Ok(()),
    }
}

/// The side that stays, and the one that gives way.
fn roles<'d>(divergence: &'d Divergence, keep: &str) -> (&'d SideChanges, &'d SideChanges) {
    let [one, other] = &divergence.sides;
    if hostnames_equal(&one.node, keep) { (one, other) } else { (other, one) }
}

/// All that stands in the way, before anything is changed.
fn check(
    sides: &Sides,
    divergences: &[Divergence],
    followers: &[&ConnectionStatus],
    args: &Args,
) -> Result<()> {
    let mut reasons = Errors::default();
    for follower in followers {
        let node = &follower.name;
        match sides.report(node) {
            Some(side) => reasons.extend(obstacles(node, side, args)),
            None if follower.peer_role == Role::Primary => reasons.push(anyhow!(
                "{node}: is the Primary of the losing side and does not answer; demote it there"
            )),
            None if has_disk(follower) && !args.no_copy => reasons.push(anyhow!(
                "{node}: is on the losing side and does not answer, so no copy of its data can be saved; use \
                 --no-copy to continue without one"
            )),
            None => {}
        }
    }
    for divergence in divergences {
        let loser = &roles(divergence, &args.keep).1.node;
        let Some(side) = sides.report(loser) else { continue };
        let keeper = &roles(divergence, &args.keep).0.node;
        let kept = sides.report(keeper).into_iter().flat_map(|side| &side.state.devices);
        for device in kept.filter(|device| device.disk_state == DiskState::Diskless && !device.client) {
            reasons.push(anyhow!(
                "{keeper}: the disk of volume {} is not attached, so its data cannot be kept; attach it \
                 while the nodes are disconnected",
                device.volume
            ));
        }
        if divergence.only_usable().is_some_and(|usable| usable.node == *loser) {
            reasons.push(anyhow!(
                "{keeper}: its disk is Inconsistent, so its data cannot be kept; use --keep {loser}"
            ));
        }
        reasons.extend(obstacles(loser, side, args));
    }
    reasons.check()
}

/// Why a node cannot discard its data now.
fn obstacles(node: &str, side: &Side, args: &Args) -> impl Iterator<Item = anyhow::Error> {
    let used = side.used.iter().map(move |used| anyhow!("{node}: {used}"));
    used.chain(recovery::copy_obstacles(node, side).filter(|_| !args.no_copy))
}

/// Names what will be lost, and wants the names of those that give way typed.
fn confirm(
    name: &str,
    keep: &str,
    divergences: &[Divergence],
    followers: &[&ConnectionStatus],
) -> Result<()> {
    let refused = |why: &str| Err(anyhow!("{why}; nothing was changed"));
    if !std::io::stdin().is_terminal() {
        return refused(
            "cannot ask for confirmation: standard input is not a terminal (use --yes in scripts)",
        );
    }
    let mut losers = Vec::new();
    for divergence in divergences {
        let (keeper, loser) = roles(divergence, keep);
        eprint!("{name}: these changes will be discarded:\n{}", show::side(loser, &keeper.node));
        losers.push(loser.node.as_str());
    }
    for ConnectionStatus { name: node, .. } in followers.iter().filter(|follower| has_disk(follower)) {
        eprintln!("{node} is connected to that side, and loses the same changes.");
        losers.push(node);
    }
    let losers = losers.join(" ");
    eprint!("Type '{losers}' to discard these changes: ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    let _ = std::io::stdin().lock().read_line(&mut answer);
    if answer.trim() == losers { Ok(()) } else { refused("confirmation did not match") }
}

/// Demotes the losing side and saves its copies. They all come first, because the kept data spreads from one losing node to
/// the next.
fn prepare(
    sides: &Sides,
    divergences: &[Divergence],
    followers: &[&ConnectionStatus],
    args: &Args,
) -> Result<()> {
    let losers = divergences.iter().map(|divergence| &roles(divergence, &args.keep).1.node);
    let primaries = followers.iter().filter(|peer| peer.peer_role == Role::Primary).map(|peer| &peer.name);
    for node in losers.clone().chain(primaries) {
        sides.node(node)?.request::<()>(&Task::Demote { name: args.name.clone() })?;
    }
    let changes = |divergence: &Divergence| -> u64 {
        divergence.sides.iter().flat_map(|side| &side.volumes).map(|volume| volume.bytes).sum()
    };
    let changes = divergences.iter().map(changes).max().unwrap_or(0);
    let replicas = followers.iter().filter(|peer| has_disk(peer)).map(|peer| &peer.name);
    let label = recovery::label("given-up");
    for node in losers.chain(replicas).filter(|node| sides.report(node).is_some()) {
        recovery::save_copy(sides.node(node)?, &args.name, &label, changes, args.no_copy)?;
    }
    Ok(())
}

/// One node takes the data of the other.
fn discard_my_data(sides: &Sides, divergence: &Divergence, args: &Args) -> Result<()> {
    let (name, (keeper, loser)) = (&args.name, roles(divergence, &args.keep));
    let (here, there) = (sides.node(&keeper.node)?, sides.node(&loser.node)?);
    // Two nodes that both discard their data refuse each other.
    if sides.report(&keeper.node).is_some_and(|side| !side.state.obstacles.discard_pending.is_empty()) {
        here.request::<()>(&Task::Reconnect { name: name.clone(), peer: loser.node.clone() })?;
    }
    recovery::take_data(there, here, name)
}
