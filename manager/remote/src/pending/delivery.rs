//! Applies changes on the nodes that are up.

use std::collections::BTreeSet;

use anyhow::Result;
use palisade_node::action::{Action, Pending, Update};
use palisade_node::backup::settings::Settings;
use palisade_node::backup::{self, State};
use palisade_node::message::Task;
use palisade_node::pending::Task as Step;
use palisade_node::tool::POLL_INTERVAL;
use palisade_node::wipe::Remainder;
use palisade_os::Deadline;
use palisade_ui::{Errors, notice};

use super::listing::collect;
use super::save;
use crate::nodes::{Node, Nodes};
use crate::wipe;

/// Applies a recorded change on those of its nodes that are among `nodes`. The others get it later.
pub fn apply(nodes: &Nodes, change: &mut Pending) -> Result<()> {
    let reasons = apply_on(nodes, change, |_| true);
    // Each node also remembers what it has applied, so the next delivery corrects the record.
    let _ = save(nodes, std::slice::from_ref(change));
    reasons.check()
}

/// Brings locked nodes up to date with each other's pending changes. Returns why some are still pending.
pub fn deliver(nodes: &Nodes) -> Errors {
    let mut reasons = Errors::default();
    // Later changes of a volume build on one that has failed.
    let mut stuck: BTreeSet<(String, Option<String>)> = BTreeSet::new();
    let mut updated: BTreeSet<(String, String)> = BTreeSet::new();
    let (changes, mut touched) = (collect(nodes), Vec::new());
    nodes.operation().rebase(&changes);
    for mut change in
        changes.into_iter().filter(|change| change.action.is_deliverable() || change.nodes.is_empty())
    {
        let volume = change.action.volume().map(str::to_owned);
        if change.rival.is_some() {
            stuck.extend(change.nodes.iter().map(|node| (node.clone(), volume.clone())));
        }
        let is_due = |node: &String| nodes.has(node) && !stuck.contains(&(node.clone(), volume.clone()));
        let due: BTreeSet<String> = change.nodes.iter().filter(|node| is_due(node)).cloned().collect();
        if due.is_empty() && !change.is_out_of_step {
            continue;
        }
        // A node with release 0.3.0 would not check that the other copies still exist.
        if let Action::Update(update) = &mut change.action {
            update.keeps_disk |= update.members.iter().any(|member| !nodes.has(member));
        }
        let failures = apply_on(nodes, &mut change, |node| due.contains(node)).into_iter();
        reasons.extend(failures.map(|why| why.context(format!("cannot apply '{}'", change.summary))));
        for node in due {
            if change.nodes.contains(&node) {
                if let Action::Rename(rename) = &change.action {
                    stuck.insert((node.clone(), Some(rename.new.clone())));
                }
                if !change.action.is_absolute() && !matches!(change.action, Action::DeleteDisk(_)) {
                    stuck.insert((node, volume.clone()));
                }
            } else {
                notice(&format!("{node}: caught up: {}", change.summary));
                updated.extend(volume.clone().map(|volume| (volume, node)));
            }
        }
        touched.push(change);
    }
    // As in `apply`.
    let _ = save(nodes, &touched);
    // Its peers may have given up on a node whose options or size were out of date.
    for (volume, peer) in updated {
        let task = Task::Pending(Step::Reconnect { volume, peer: peer.clone() });
        reasons.ok(nodes.chosen::<()>(|node| node != peer, &task));
    }
    reasons
}

fn apply_on(nodes: &Nodes, change: &mut Pending, is_chosen: impl Fn(&str) -> bool) -> Errors {
    let mut reasons = Errors::default();
    let targets = nodes.only(|node| change.nodes.contains(node) && is_chosen(node));
    let update = if let Action::Update(update) = &change.action { Some(update.clone()) } else { None };
    let stays = |node: &str| update.as_ref().is_none_or(|update| update.members.contains(node));
    if update.as_ref().is_some_and(|update| update.needs_certificates) && !targets.sessions.is_empty() {
        reasons.ok(crate::certificates::run(nodes, stays));
    }
    // A node that leaves goes last, when no other counts on it any more.
    for is_staying in [true, false] {
        let group = targets.only(|node| stays(node) == is_staying && reasons.is_empty());
        if group.sessions.is_empty() {
            continue;
        }
        let remainder = match &change.action {
            Action::Update(update) if !is_staying && !update.keeps_disk => {
                remainder_after(nodes, change, update)
            }
            Action::DeleteDisk(stale) => remainder_of(nodes, change, &stale.volume),
            _ => None,
        };
        let task = Task::Pending(Step::Apply(Box::new(Pending { remainder, ..with_secrets(nodes, change) })));
        for (node, answer) in group.results::<Option<String>>(&task) {
            match answer {
                Ok(remark) => {
                    change.nodes.remove(&node);
                    change.errors.remove(&node);
                    remark.iter().for_each(|remark| notice(&format!("{node}: {remark}")));
                }
                Err(why) => {
                    change.errors.insert(node, format!("{why:#}"));
                    reasons.push(why);
                }
            }
        }
    }
    reasons
}

/// The volume without the node that leaves it. That node decides only once, so the engines get time to adopt their new files.
fn remainder_after(nodes: &Nodes, change: &Pending, update: &Update) -> Option<Remainder> {
    let (name, deadline) = (&update.volume, Deadline::after(wipe::SETTLE_TIMEOUT));
    loop {
        let reports = wipe::reports(nodes, name, change)?;
        let (_, lagging) = reports.copies(|node| update.members.contains(node));
        if lagging.iter().all(|node| !nodes.has(node)) || deadline.is_over() {
            return Some(Remainder { reports, snapshots: Vec::new() });
        }
        deadline.sleep(POLL_INTERVAL);
    }
}

fn remainder_of(nodes: &Nodes, change: &Pending, name: &str) -> Option<Remainder> {
    let reports = wipe::reports(nodes, name, change)?;
    let snapshots = wipe::snapshots(&nodes.only(|node| reports.states.contains_key(node)), name);
    Some(Remainder { reports, snapshots })
}

/// The change as it is sent. Backup settings come from a replica that has them, if one is up.
fn with_secrets(nodes: &Nodes, change: &Pending) -> Pending {
    let mut change = change.clone();
    if let Action::CopyBackups { volume, revision } = &change.action {
        let mut copies = nodes.sessions.iter().filter_map(|node| settings_on(node, volume).ok()?);
        if let Some(settings) = copies.find(|settings| settings.revision == *revision) {
            change.action = Action::Backups { volume: volume.clone(), settings: Some(settings) };
        }
    }
    change
}

/// Asks a node for its backup settings of a volume.
pub fn settings_on(node: &Node, name: &str) -> Result<Option<Settings>> {
    let state: State = node.request(&backup::Task::Inspect { name: name.to_owned() }.into())?;
    Ok(state.settings.map(|(settings, _)| settings))
}
