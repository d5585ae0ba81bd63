//! Changes that take effect on several nodes, of which some may be down.
//!
//! A change is first stored on every node that is up, and then applied. It stays stored until the last node has it. Whoever
//! meets that node next delivers it: the node itself when it boots, `palisade-pending.service` on the others, or any
//! command that locks it. A node applies a change only to the exact resource that it was made for.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use palisade_os::clock::unix_millis;
use serde::{Deserialize, Serialize};

use super::message::Task;
use super::node::pending::Task as Step;
use super::nodes::{Nodes, Unreachable};
use crate::manage::errors::Errors;
use crate::manage::volume::create::random_hex;
use crate::manage::volume::degraded::Join;
use crate::manage::volume::edit::Edit;
use crate::manage::volume::rename::Rename;
use crate::manage::volume::restore;
use crate::manage::volume::snapshot;
use crate::manage::{backup, notice, tls};

/// A change that some node does not have yet. It is stored as JSON, and contains secrets.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pending {
    pub id: String,
    /// Milliseconds since 1970, or more if an earlier change has a later time. It orders the changes.
    pub stamp: u64,
    /// For people, as in `grow web to 20 GiB`.
    pub summary: String,
    pub action: Action,
    /// The nodes that do not have it.
    pub nodes: BTreeSet<String>,
    /// The nodes that store it.
    pub holders: BTreeSet<String>,
    /// Why the last attempt failed, for the nodes that were up.
    pub errors: BTreeMap<String, String>,
    /// The ID of the change that this one undoes, and that no node may apply any more.
    pub reverts: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Action {
    Update(Update),
    /// Removes the volume with its data, if it still has these words.
    Delete {
        volume: String,
        before: Vec<String>,
        /// Those that the reachable replicas knew. A copy with another one is kept. Release 0.2.0 stores none.
        generations: Option<BTreeSet<u64>>,
    },
    Rename(Rename),
    /// Adds a node to a volume. It is not delivered like the others: see [`crate::manage::volume::degraded`].
    Join(Join),
    /// Changes what a node stores about the snapshots of a volume.
    Snapshots {
        volume: String,
        change: snapshot::local::Change,
    },
    /// Sets or lifts the guard of a half-restored volume.
    Restore {
        volume: String,
        change: restore::record::Change,
    },
    /// Stores or removes the backup settings of a volume.
    Backups {
        volume: String,
        settings: Option<backup::settings::Settings>,
    },
    /// Stops the cluster on a node that was removed from it, if that node still has this key and these members.
    LeaveCluster {
        key: Option<Vec<u8>>,
        members: BTreeSet<String>,
    },
}

/// A change of a volume's configuration. A node that it removes takes the volume down and forgets it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Update {
    pub volume: String,
    pub edits: Vec<Edit>,
    /// For the nodes that get other edits, with the same result apart from comments.
    pub own_edits: BTreeMap<String, Vec<Edit>>,
    /// The [words](crate::manage::volume::edit::words) of the resource before and after the edits.
    pub before: Vec<String>,
    pub after: Vec<String>,
    /// The nodes of the volume afterwards.
    pub members: BTreeSet<String>,
    /// A node that is removed keeps its disk.
    pub keeps_disk: bool,
    /// The volume uses TLS afterwards.
    pub needs_certificates: bool,
}

impl Action {
    /// Whether a node applies it by itself, as soon as it is offered.
    pub fn is_deliverable(&self) -> bool {
        !matches!(self, Self::Join(_))
    }

    pub fn volume(&self) -> Option<&str> {
        match self {
            Self::Update(Update { volume, .. })
            | Self::Delete { volume, .. }
            | Self::Rename(Rename { volume, .. })
            | Self::Join(Join { volume, .. })
            | Self::Restore { volume, .. }
            | Self::Backups { volume, .. }
            | Self::Snapshots { volume, .. } => Some(volume),
            Self::LeaveCluster { .. } => None,
        }
    }
}

/// Stores a change for `targets` on all `nodes`, and applies nothing yet.
pub fn store(nodes: &Nodes, summary: &str, action: Action, targets: BTreeSet<String>) -> Result<Pending> {
    let change = new(nodes, summary, action, targets)?;
    save(nodes, &change).map(|()| change)
}

/// Applies a change on the `targets` that are up, and keeps it for the others.
pub fn publish(nodes: &Nodes, summary: &str, action: Action, targets: BTreeSet<String>) -> Result<()> {
    if targets.is_empty() {
        return Ok(());
    }
    apply(nodes, &mut store(nodes, summary, action, targets)?)
}

/// Undoes a change on all its `targets`, whether or not they have it. The undo is stored before the change is dropped, so
/// an interruption leaves one of the two pending.
pub fn revert(nodes: &Nodes, mut change: Pending, undo: Update, targets: BTreeSet<String>) -> Result<()> {
    let mut undo = new(nodes, &format!("undo '{}'", change.summary), Action::Update(undo), targets)?;
    undo.reverts = Some(change.id.clone());
    save(nodes, &undo)?;
    change.nodes.clear();
    save(nodes, &change)?;
    apply(nodes, &mut undo)
}

fn new(nodes: &Nodes, summary: &str, action: Action, targets: BTreeSet<String>) -> Result<Pending> {
    let after = collect(nodes).last().map_or(0, |(last, _)| last.stamp.saturating_add(1));
    Ok(Pending {
        id: random_hex()?,
        stamp: unix_millis().max(after),
        summary: summary.to_owned(),
        action,
        nodes: targets,
        holders: nodes.names(),
        errors: BTreeMap::new(),
        reverts: None,
    })
}

/// Applies a stored change on those of its nodes that are among `nodes`. The others get it later.
pub fn apply(nodes: &Nodes, change: &mut Pending) -> Result<()> {
    let mut reasons = apply_on(nodes, change, |_| true);
    reasons.ok(save(nodes, change));
    reasons.check()
}

/// Drops a change for one node. If that node is up, it also refuses the change from a holder that is down now.
pub fn withdraw(nodes: &Nodes, change: &mut Pending, node: &str) -> Result<()> {
    nodes.chosen::<()>(|name| name == node, &Task::Pending(Step::Skip(change.id.clone())))?;
    change.nodes.remove(node);
    save(nodes, change)
}

/// The changes that these nodes store, oldest first. Each comes with whether their copies differ.
pub fn collect(nodes: &Nodes) -> Vec<(Pending, bool)> {
    // A node of the released version does not know the request, and stores nothing.
    let lists = nodes.survey::<Vec<Pending>>(&Task::Pending(Step::List), &mut Errors::default());
    let mut merged: BTreeMap<(u64, String), (Pending, bool)> = BTreeMap::new();
    for copy in lists.into_iter().flat_map(|(_, list)| list) {
        let (known, differs) =
            merged.entry((copy.stamp, copy.id.clone())).or_insert_with(|| (copy.clone(), false));
        *differs |= known.nodes != copy.nodes;
        known.nodes.retain(|node| copy.nodes.contains(node));
    }
    let reverted: BTreeSet<String> =
        merged.values().filter_map(|(change, _)| change.reverts.clone()).collect();
    for (change, differs) in merged.values_mut().filter(|(change, _)| reverted.contains(&change.id)) {
        change.nodes.clear();
        *differs = true;
    }
    merged.into_values().collect()
}

/// Brings locked nodes up to date with each other's pending changes. Returns why some are still pending.
pub fn deliver(nodes: &Nodes) -> Errors {
    let mut reasons = Errors::default();
    // Later changes of a volume build on one that has failed.
    let mut stuck: BTreeSet<(String, Option<String>)> = BTreeSet::new();
    let mut updated: BTreeSet<(String, String)> = BTreeSet::new();
    for (mut change, differs) in
        collect(nodes).into_iter().filter(|(change, _)| change.action.is_deliverable())
    {
        let volume = change.action.volume().map(str::to_owned);
        let is_due = |node: &String| nodes.has(node) && !stuck.contains(&(node.clone(), volume.clone()));
        let due: BTreeSet<String> = change.nodes.iter().filter(|node| is_due(node)).cloned().collect();
        if due.is_empty() && !differs {
            continue;
        }
        // The copy that made this disk needless may have been lost since.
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
                stuck.insert((node, volume.clone()));
            } else {
                notice(&format!("{node}: caught up: {}", change.summary));
                updated.extend(volume.clone().map(|volume| (volume, node)));
            }
        }
        reasons.ok(save(nodes, &change));
    }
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
    if update.as_ref().is_some_and(|update| update.needs_certificates) && !targets.0.is_empty() {
        reasons.ok(tls::provide::run(nodes, stays));
    }
    // A node that leaves goes last, when no other counts on it any more.
    for is_staying in [true, false] {
        let group = targets.only(|node| stays(node) == is_staying && reasons.is_empty());
        let task = Task::Pending(Step::Apply(Box::new(change.clone())));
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

/// A holder that was lost meanwhile is no error: [`collect`] merges its copy when it returns.
pub fn save(nodes: &Nodes, change: &Pending) -> Result<()> {
    let task = Task::Pending(Step::Store(Box::new(change.clone())));
    let answers = nodes.only(|node| change.holders.contains(node)).results::<()>(&task);
    let errors = answers.into_iter().filter_map(|(_, answer)| answer.err());
    errors.filter(|why| !why.is::<Unreachable>()).collect::<Errors>().check()
}
