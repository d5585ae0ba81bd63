//! Checks that a volume has quorum after a node has joined, and keeps a running node in it while the others need its vote.
//!
//! The engines retire a voter only after it has left the configuration, and that decision needs all holders, or a majority of
//! the voters that still include it. Without either, the volume would stop.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Error, Result, anyhow, bail};
use palisade_control::ResourceStatus;
use palisade_node::state::is_connected;
use palisade_node::tool::POLL_INTERVAL;
use palisade_os::Deadline;
use palisade_plan::health::can_continue;
use palisade_remote::nodes::state;
use palisade_remote::view::{View, is_cut_off};
use palisade_roster::{NodeId, NodeMask, Roster};
use palisade_ui::text::listed;

/// How long the voters may take to change. Without a Primary, they first wait for a lost one to return.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(45);

/// Waits until a current replica has quorum. Another node may have failed, and a new one cannot vote before a majority admits it.
pub fn wait_quorum(view: &View) -> Result<()> {
    let (name, deadline) = (view.name(), Deadline::after(ADMISSION_TIMEOUT));
    loop {
        let view = view.again()?;
        let Err(why) = view.current_replica(&[]) else { return Ok(()) };
        if deadline.is_over() {
            let missing = missing(&view);
            if missing.is_empty() {
                bail!("{why}, then repeat the command");
            }
            bail!(
                "'{name}' is unavailable without {}; bring it back, or if it is permanently lost, force a replica as 'palisade explain {name}' shows; then repeat the command",
                listed(missing)
            );
        }
        deadline.sleep(POLL_INTERVAL);
    }
}

/// Predicts [`wait_dispensable`] before anything changes. `added` is the new node, with whether it gets a disk.
pub fn check_planned(view: &View, leaver: &str, added: Option<(&str, bool)>) -> Result<()> {
    if !view.is_seen(leaver) || !view.states.iter().any(|(_, state)| state.is_guaranteed()) {
        return Ok(());
    }
    // An absent replica that has missed writes is no holder.
    let others = votes(view, |host| host != leaver && view.is_seen(host));
    let informed = view.states.iter().filter(|(_, state)| !is_cut_off(state));
    let known: Vec<Roster> = informed.flat_map(|(_, state)| rosters(state)).collect();
    if added.is_none() && !known.is_empty() && known.iter().all(|roster| roster.is_unanimous(others)) {
        return Ok(());
    }
    let site = view.layout.main_site();
    let mut voters: BTreeSet<&str> = site.replicas().map(|member| member.host.as_str()).collect();
    voters.extend(added.filter(|(_, has_disk)| *has_disk).map(|(host, _)| host));
    // Diskless nodes vote only to break a tie.
    if voters.len().is_multiple_of(2) {
        let diskless = view.layout.members.iter().filter(|member| member.disk.is_none());
        let count = if voters.len() == 2 { usize::MAX } else { 1 };
        voters.extend(
            diskless.map(|member| member.host.as_str()).chain(added.map(|(host, _)| host)).take(count),
        );
    }
    let stays = |host: &&&str| {
        **host != leaver && (view.is_seen(host) || added.is_some_and(|(new, _)| new == **host))
    };
    if voters.contains(leaver) && voters.iter().filter(stays).count() * 2 <= voters.len() {
        return Err(refusal(view, leaver));
    }
    Ok(())
}

/// Waits until the other voters that `source` reaches have quorum.
pub fn wait_dispensable(view: &View, source: &str, leaver: &str) -> Result<()> {
    let deadline = Deadline::after(ADMISSION_TIMEOUT);
    let is_needed = |state: &ResourceStatus| {
        let votes = votes(view, |host| host != leaver && (host == source || is_connected(state, host)));
        is_connected(state, leaver) && rosters(state).any(|roster| !can_go_on(roster, votes))
    };
    let is_hopeless = check_planned(view, leaver, None).is_err();
    while state(view.nodes.get(source)?, view.name())?.as_ref().is_some_and(is_needed) {
        if is_hopeless || deadline.is_over() {
            return Err(refusal(view, leaver));
        }
        deadline.sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn votes(view: &View, counts: impl Fn(&str) -> bool) -> NodeMask {
    let members = view.layout.members.iter().filter(|member| counts(&member.host));
    members.filter_map(|member| NodeId::new(member.id.try_into().ok()?)).collect()
}

fn rosters(state: &ResourceStatus) -> impl Iterator<Item = Roster> {
    state.obstacles.rosters.values().filter_map(|status| status.record.map(Roster::from))
}

/// An undecided roster may still give way to the one before it.
fn can_go_on(roster: Roster, votes: NodeMask) -> bool {
    roster.decided && can_continue(roster, votes, None)
}

/// The members that no engine is connected to.
fn missing(view: &View) -> Vec<&String> {
    view.layout.members.iter().map(|member| &member.host).filter(|host| !view.is_seen(host)).collect()
}

fn refusal(view: &View, leaver: &str) -> Error {
    let missing = missing(view);
    let why = format!("'{}' would lose quorum without {leaver}", view.name());
    if missing.is_empty() {
        return anyhow!("{why}; see 'palisade explain {}', then repeat the command", view.name());
    }
    anyhow!(
        "{why}, because it has no connection to {}; first bring back, replace or remove what is missing",
        listed(missing)
    )
}
