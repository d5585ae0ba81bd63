//! `palisade volume split-brain resolve`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use palisade_conf::hostnames_equal;
use palisade_control::{ConnectionState, ConnectionStatus, DiskState, Role};
use palisade_node::message::Task;
use palisade_node::split_brain::Side;
use palisade_os::Deadline;
use palisade_remote::dry_run;
use palisade_remote::service::placement::demote_if_managed;
use palisade_ui::{Errors, notice, outln};
use palisade_volume::guard;

use super::divergence::{Divergence, SideChanges, Sides, hosts};
use super::{recovery, show};

/// With the default `connect-int`, two nodes that can reach each other connect within this time.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(15);
const DETECTION_INTERVAL: Duration = Duration::from_millis(500);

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

/// A node on the losing side.
struct Loser<'s> {
    node: String,
    /// It has reported no split brain with the kept node, but replicates a node that has.
    is_follower: bool,
    /// How a connected losing node sees it.
    seen: Option<&'s ConnectionStatus>,
}

impl Loser<'_> {
    fn has_disk(&self) -> bool {
        !self.is_follower || self.seen.is_some_and(has_disk)
    }
}

pub fn run(args: &Args) -> Result<()> {
    let (name, keep) = (&args.name, &args.keep);
    let sides = await_detection(name, keep)?;
    if sides.is_merging() {
        return Err(guard::merge::refusal(name));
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
        if reconnect_resolved(&sides, &others, args)? {
            sides.errors.warn();
            return Ok(());
        }
        if let Some(Side { state, .. }) = sides.report(keep) {
            ensure!(
                !state.devices.iter().all(|device| device.client),
                "{name}: {keep} has no disk; name a replica of its side"
            );
            let is_connected = state.connections.iter().all(|peer| sides.are_connected(keep, &peer.name));
            if !state.obstacles.unrelated.is_empty() || !is_connected && others.is_empty() {
                let why = anyhow!(sides.nothing_detected(name));
                bail!(sides.errors.and(why));
            }
        }
        bail!(sides.errors.and(anyhow!(
            "{name}: {keep} is not in a split brain; see 'palisade volume split-brain show {name}'"
        )));
    }
    let losers = losers(&sides, &divergences, keep);
    // A losing node that is down must not keep the others from rejoining.
    divergences.retain(|divergence| sides.report(&roles(divergence, keep).1.node).is_some());
    if divergences.is_empty() || sides.report(keep).is_none() {
        bail!(sides.errors.and(anyhow!("{name}: both sides must answer; nothing was changed")));
    }
    check(&sides, &divergences, &losers, args)?;
    if !args.yes || dry_run::is_enabled() {
        divergences.iter_mut().for_each(|divergence| show::find_files(&sides, name, divergence));
        let (losses, names) = losses(name, keep, &divergences, &losers);
        dry_run::stop(|| losses.lines().map(str::to_owned))?;
        confirm(&losses, &names)?;
    }
    cancel_discards(&sides, name)?;
    prepare(&sides, &divergences, &losers, args)?;

    // One node's failure must not leave the others with the discarded data.
    let (mut rejoined, mut failures) = (Vec::new(), Vec::new());
    for loser in losers.iter().filter(|loser| loser.has_disk()) {
        match discard(&sides, loser, args) {
            Ok(()) => rejoined.push(loser.node.as_str()),
            Err(why) => failures.push(why),
        }
    }
    failures.extend(others.iter().filter_map(|divergence| rejoin(&sides, divergence, &rejoined, args).err()));
    let were_connected = |node: &str, peer: &str| sides.are_connected(node, peer);
    failures.extend(recovery::reconnect_losers(&sides, name, &rejoined, were_connected).err());
    failures.extend(move_votes(&sides, args).err());
    if !failures.is_empty() {
        bail!(failures.into_iter().fold(sides.errors, Errors::and));
    }
    sides.errors.warn();
    if !sides.errors.is_empty() {
        notice(&format!(
            "{name}: a node that did not answer may still be on the discarded side; if it reports a split brain when it \
             returns, repeat this command"
        ));
    }
    Ok(())
}

/// Nodes detect a split brain when they connect, as they do just after a forced promotion or a boot.
fn await_detection(name: &str, keep: &str) -> Result<Sides> {
    let deadline = Deadline::after(DETECTION_TIMEOUT);
    loop {
        let sides = Sides::collect(name, "resolve")?;
        let is_connecting = |node: &str, peer: &str| {
            let connection = sides.report(node).and_then(|side| side.towards(peer));
            connection.is_some_and(|connection| {
                !matches!(
                    connection.connection_state,
                    ConnectionState::Connected | ConnectionState::StandAlone
                )
            })
        };
        let may_meet =
            sides.reports.iter().any(|(node, _)| is_connecting(keep, node) && is_connecting(node, keep));
        if !may_meet || !sides.divergences().is_empty() || deadline.is_over() {
            return Ok(sides);
        }
        deadline.sleep(DETECTION_INTERVAL);
    }
}

/// A diskless node follows by itself only when every holder of its side has. One that is down must not keep its vote.
fn move_votes(sides: &Sides, args: &Args) -> Result<()> {
    let Some(kept) = sides.report(&args.keep).filter(|_| !sides.errors.is_empty()) else { return Ok(()) };
    for (node, Side { state, .. }) in &sides.reports {
        if state.devices.iter().all(|device| device.client)
            && state.obstacles.rosters.values().any(|roster| roster.diverged.contains(&kept.state.node_id))
        {
            recovery::connect_discarding(sides.node(node)?, sides.node(&args.keep)?, &args.name)?;
        }
    }
    Ok(())
}

/// The nodes that have a split brain with `keep`, and then their followers: those have not reached `keep`, their side still has
/// a Primary, or their data is unrelated.
fn losers<'s>(sides: &'s Sides, divergences: &[Divergence], keep: &str) -> Vec<Loser<'s>> {
    let divided = divergences.iter().map(|divergence| &roles(divergence, keep).1.node);
    let neighbours = divided.clone().filter_map(|node| sides.report(node)).flat_map(|side| {
        let peers = side.state.connections.iter();
        peers.filter(|peer| peer.connection_state == ConnectionState::Connected).map(move |peer| (side, peer))
    });
    let follows = |(side, peer): &(&Side, &ConnectionStatus)| {
        // A diskless Primary can be connected to both sides, and uses the one that is UpToDate.
        let uses_it = peer.peer_role == Role::Primary
            && !has_disk(peer)
            && side.state.devices.iter().any(|device| device.disk_state == DiskState::UpToDate);
        !divided.clone().any(|node| hostnames_equal(node, &peer.name))
            && !hostnames_equal(keep, &peer.name)
            && (uses_it || !sides.are_replicating(keep, &peer.name))
    };
    let followers: BTreeMap<_, _> =
        neighbours.clone().filter(follows).map(|(_, peer)| (&peer.name, peer)).collect();
    let loser = |node: &String, is_follower| {
        let seen = neighbours.clone().map(|(_, peer)| peer).find(|peer| hostnames_equal(&peer.name, node));
        Loser { node: node.clone(), is_follower, seen }
    };
    divided
        .clone()
        .map(|node| loser(node, false))
        .chain(followers.into_keys().map(|node| loser(node, true)))
        .collect()
}

fn has_disk(peer: &ConnectionStatus) -> bool {
    peer.peer_devices.iter().any(|device| device.peer_disk_state != DiskState::Diskless)
}

/// Two nodes that both replicate the kept node still report their split brain if one of them was down while it was resolved.
/// Returns whether there were any.
fn reconnect_resolved(sides: &Sides, divergences: &[Divergence], args: &Args) -> Result<bool> {
    let pairs = divergences.iter().map(|divergence| divergence.sides.each_ref().map(|side| &side.node));
    let resolved: Vec<_> =
        pairs.filter(|pair| pair.iter().all(|node| sides.are_replicating(&args.keep, node))).collect();
    for [one, other] in &resolved {
        for (node, peer) in [(one, other), (other, one)] {
            sides
                .node(node)?
                .request::<()>(&Task::Reconnect { name: args.name.clone(), peer: (*peer).clone() })?;
        }
        outln!("{one}: reconnecting to {other}; both already replicate {}.", args.keep);
    }
    Ok(!resolved.is_empty())
}

/// A losing node also has a split brain with the other nodes of the kept side, and possibly with other losing nodes.
fn rejoin(sides: &Sides, divergence: &Divergence, rejoined: &[&str], args: &Args) -> Result<()> {
    let is_kept = |node: &str| rejoined.contains(&node) || sides.are_replicating(&args.keep, node);
    let [one, other] = divergence.sides.each_ref().map(|side| side.node.as_str());
    match [(one, other), (other, one)].into_iter().find(|(loser, _)| rejoined.contains(loser)) {
        Some((loser, peer)) if is_kept(peer) => {
            recovery::connect_discarding(sides.node(loser)?, sides.node(peer)?, &args.name)
        }
        // A peer that is down may be on the kept side. If it is not, they find the split brain again.
        Some((loser, peer)) if sides.report(peer).is_none() => {
            sides.node(loser)?.request(&Task::Reconnect { name: args.name.clone(), peer: peer.to_owned() })
        }
        _ => Ok(()),
    }
}

/// The side that stays, and the one that gives way.
fn roles<'d>(divergence: &'d Divergence, keep: &str) -> (&'d SideChanges, &'d SideChanges) {
    let [one, other] = &divergence.sides;
    if hostnames_equal(&one.node, keep) { (one, other) } else { (other, one) }
}

/// All that stands in the way, before anything is changed.
fn check(sides: &Sides, divergences: &[Divergence], losers: &[Loser<'_>], args: &Args) -> Result<()> {
    let (keep, mut reasons) = (&args.keep, Errors::default());
    if let Some(volume) = sides.report(keep).and_then(detached_volume) {
        reasons.push(anyhow!(
            "{keep}: the disk of volume {volume} is not attached, so its data cannot be kept; attach it \
             while the nodes are disconnected"
        ));
    }
    if sides.report(keep).is_some_and(lacks_holder) {
        reasons.push(anyhow!(
            "{keep}: its disk is Outdated, and no current replica of its side is reachable; start that node, or promote \
             {keep} by force first"
        ));
    }
    let usable = divergences.iter().filter_map(Divergence::only_usable);
    for SideChanges { node, .. } in usable.filter(|side| !hostnames_equal(&side.node, keep)) {
        reasons
            .push(anyhow!("{keep}: its disk is Inconsistent, so its data cannot be kept; use --keep {node}"));
    }
    for loser @ Loser { node, seen, .. } in losers {
        match (sides.report(node), seen) {
            (Some(side), _) => match detached_volume(side).filter(|_| !loser.is_follower) {
                // It would connect without a resync, and find the split brain again when it attaches.
                Some(volume) => reasons.push(anyhow!(
                    "{node}: the disk of volume {volume} is not attached, so its data cannot be discarded; \
                     attach it while the nodes are disconnected, or take the resource down there"
                )),
                None => reasons.extend(obstacles(node, side, args)),
            },
            (None, Some(peer)) if peer.peer_role == Role::Primary => reasons.push(anyhow!(
                "{node}: is the Primary of the losing side and does not answer; demote it there"
            )),
            (None, Some(_)) if loser.has_disk() && !args.no_copy => reasons.push(anyhow!(
                "{node}: is on the losing side and does not answer, so no copy of its data can be saved; use \
                 --no-copy to continue without one"
            )),
            (None, _) => {}
        }
    }
    reasons.check()
}

fn lacks_holder(Side { state, .. }: &Side) -> bool {
    let outdated = state.devices.iter().filter(|device| device.disk_state == DiskState::Outdated);
    let mut rosters = outdated.filter_map(|device| state.obstacles.rosters.get(&device.volume));
    rosters.any(|roster| {
        roster.usable.is_empty() && !roster.holders.is_empty() && !roster.holders.contains(&state.node_id)
    })
}

fn detached_volume(side: &Side) -> Option<u16> {
    let mut devices = side.state.devices.iter();
    devices
        .find(|device| device.disk_state == DiskState::Diskless && !device.client)
        .map(|device| device.volume)
}

/// Why a node cannot discard its data now.
fn obstacles(node: &str, side: &Side, args: &Args) -> impl Iterator<Item = anyhow::Error> {
    let used = side.used.iter().map(move |used| anyhow!("{node}: {used}"));
    used.chain(recovery::copy_obstacles(node, side).filter(|_| !args.no_copy))
}

/// Describes what will be lost. Also returns the names of the losing nodes.
fn losses(name: &str, keep: &str, divergences: &[Divergence], losers: &[Loser<'_>]) -> (String, String) {
    let (mut text, mut names) = (String::new(), Vec::new());
    for divergence in divergences {
        let (keeper, loser) = roles(divergence, keep);
        text += &format!("{name}: these changes will be discarded:\n{}", show::side(loser, &keeper.node));
        names.push(loser.node.as_str());
    }
    for Loser { node, .. } in losers.iter().filter(|loser| loser.is_follower && loser.has_disk()) {
        text += &format!("{node} is connected to that side, and loses the same changes.\n");
        names.push(node);
    }
    (text, names.join(" "))
}

/// Asks for the names of the losing nodes.
fn confirm(losses: &str, names: &str) -> Result<()> {
    let refused = |why: &str| Err(anyhow!("{why}; nothing was changed"));
    if !palisade_ui::is_interactive() {
        return refused(
            "cannot ask for confirmation: standard input is not a terminal (use --yes in scripts)",
        );
    }
    let answer =
        palisade_ui::ask(&format!("{losses}Type '{names}' to discard these changes: ")).unwrap_or_default();
    if answer.trim() == names { Ok(()) } else { refused("confirmation did not match") }
}

/// An earlier `connect --discard-my-data` on the kept side would replace the kept data with a loser's.
fn cancel_discards(sides: &Sides, name: &str) -> Result<()> {
    for (node, Side { state, .. }) in &sides.reports {
        let peers = state.connections.iter();
        for peer in peers.filter(|peer| state.obstacles.discard_pending.contains(&peer.peer_node_id)) {
            let cancel = Task::Reconnect { name: name.to_owned(), peer: peer.name.clone() };
            sides.node(node)?.request::<()>(&cancel)?;
        }
    }
    Ok(())
}

/// Demotes the losing side and saves its copies. They all come first, because the kept data spreads from one losing node to
/// the next.
fn prepare(sides: &Sides, divergences: &[Divergence], losers: &[Loser<'_>], args: &Args) -> Result<()> {
    let answering = losers.iter().filter(|loser| sides.report(&loser.node).is_some());
    for loser in answering.clone() {
        let (node, name) = (sides.node(&loser.node)?, &args.name);
        // Pacemaker would take any other demotion for a failure, and promote the discarded data again.
        let is_primary = sides.report(&loser.node).is_some_and(|side| side.state.role == Role::Primary);
        if is_primary && demote_if_managed(node, name, &sides.nodes)? {
            notice(&format!(
                "{name}: Pacemaker has demoted the volume; afterwards, run 'palisade service start {name}'"
            ));
        }
        node.request::<()>(&Task::Demote { name: name.clone() })?;
    }
    let changes = |divergence: &Divergence| -> u64 {
        divergence.sides.iter().flat_map(|side| &side.volumes).map(|volume| volume.bytes).sum()
    };
    let changes = divergences.iter().map(changes).max().unwrap_or(0);
    let label = recovery::label("given-up");
    for loser in answering.filter(|loser| loser.has_disk()) {
        recovery::save_copy(sides.node(&loser.node)?, &args.name, &label, changes, args.no_copy)?;
    }
    Ok(())
}

/// Makes a losing node take the kept data.
fn discard(sides: &Sides, loser: &Loser<'_>, args: &Args) -> Result<()> {
    let (name, keep, node) = (&args.name, &args.keep, &loser.node);
    let take_data = || {
        let side = sides.report(node).context("it does not answer")?;
        ensure!(!side.is_unrelated_to(keep), "its data is unrelated to that on {keep}");
        recovery::take_data(sides.node(node)?, sides.node(keep)?, name)
    };
    take_data().with_context(|| match loser.is_follower {
        // Left UpToDate, it serves the discarded data, and a promotion spreads that to the kept node.
        true => format!(
            "{name}: {node} may still have the discarded data; do not promote any node until it has resynced"
        ),
        false => {
            format!("{name}: {node} is still in a split brain; repeat this command when it is reachable")
        }
    })
}
