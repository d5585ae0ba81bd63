//! Changes that take effect on several nodes, of which some may be down.
//!
//! A change is first committed to the cluster record, and then applied. It stays there until the last node has it. It is
//! delivered by that node when it boots, by a manager, or by any command that locks the node. A node applies a
//! change once, and only to the exact resource that it was made for.

pub mod delivery;
mod listing;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow};
use palisade_api::call;
use palisade_api::types::Publication;
use palisade_node::action::{Action, Pending};
use palisade_node::message::Task;
use palisade_node::pending::Task as Step;
use palisade_record::change::{Change, Progress};
use palisade_record::volume as entry;
use palisade_ui::Errors;
use palisade_volume::config::edit;

use crate::enrol::Parties;
use crate::leftovers;
use crate::nodes::{Nodes, Unreachable};

pub use delivery::{apply, deliver};
pub use listing::{collect, joins_of, listings};

/// Records a change for `targets`, and applies nothing yet.
pub fn store(nodes: &Nodes, summary: &str, action: Action, targets: BTreeSet<String>) -> Result<Pending> {
    store_instead(nodes, summary, action, targets, Vec::new())
}

/// As [`store`], and drops the `old` changes in the same transaction.
pub fn store_instead(
    nodes: &Nodes,
    summary: &str,
    action: Action,
    targets: BTreeSet<String>,
    mut old: Vec<Pending>,
) -> Result<Pending> {
    nodes.claim(action.volume(), &Parties { others: targets.clone(), ..Parties::default() })?;
    let (home, operation) = nodes.operation().home()?;
    let mut change = Pending::new(palisade_os::random_hex()?, summary, action, targets);
    change.identity = change.action.volume().and_then(|name| common_identity(nodes, name));
    // A node that gets the new one first then refuses the old one from an outdated copy.
    change.reverts = old.first().map(|old| old.id.clone());
    old.iter_mut().for_each(|old| old.nodes.clear());
    for earlier in collect(&nodes.all()) {
        change.stamp = change.stamp.max(earlier.stamp.saturating_add(1));
        if earlier.action.overlaps(&change.action) {
            change.follows.insert(earlier.id.clone());
            if change.action.is_absolute() && old.iter().all(|old| old.id != earlier.id) {
                old.push(Pending { nodes: &earlier.nodes - &change.nodes, ..earlier });
            }
        }
    }
    change.recorded_on.insert(home.name.clone());
    change.participants = &(&change.nodes | &nodes.names()) | &change.recorded_on;
    let recorded = Change {
        id: change.id.clone(),
        volume: change.action.volume().map(str::to_owned),
        nodes: change.nodes.clone(),
        participants: change.participants.clone(),
        forgotten: BTreeSet::new(),
        errors: BTreeMap::new(),
        body: serde_json::to_value(Pending {
            action: change.action.without_backup_secrets(),
            ..change.clone()
        })?,
    };
    home.manager(call::publish(&Publication {
        operation,
        volume: entry_update(&change.action, &change.id, nodes, &change.nodes),
        change: recorded,
        replaces: old.iter().map(Pending::progress).collect(),
    }))?;
    old.retain(|old| !old.recorded_on.contains(&home.name));
    save(nodes, &old).map(|()| change)
}

/// `None` unless all nodes that have a volume of this name agree.
fn common_identity(nodes: &Nodes, name: &str) -> Option<String> {
    let mut found: BTreeSet<_> =
        nodes.files(name).values().map(|text| edit::identity(name, text).map(str::to_owned)).collect();
    found.pop_first().filter(|_| found.is_empty())?
}

/// Applies a change on the `targets` that are up, and keeps it for the others.
pub fn publish(nodes: &Nodes, summary: &str, action: Action, targets: BTreeSet<String>) -> Result<()> {
    if targets.is_empty() {
        return Ok(());
    }
    let hint =
        anyhow!("'{summary}' is recorded, and is retried until all nodes have it; see 'palisade status'");
    apply(nodes, &mut store(nodes, summary, action, targets)?)
        .map_err(|why| Errors::from(why).and(hint).into())
}

/// Drops a change for one node. If that node is up, it also refuses the change from a node that is down now.
pub fn withdraw(nodes: &Nodes, change: &mut Pending, node: &str) -> Result<()> {
    nodes.claim(None, &Parties { others: change.recorded_on.clone(), ..Parties::default() })?;
    // The node keeps its copy on purpose. One that is down may still have it by mistake when it returns.
    if let Action::Delete { volume, .. } = &change.action
        && !leftovers::identities(&nodes.only(|name| name == node), volume).is_empty()
    {
        nodes.operation().home()?.0.manager(call::revoke_deletion(&change.id))?;
    }
    nodes.chosen::<()>(|name| name == node, &Task::Pending(Step::Skip(change.id.clone())))?;
    change.nodes.remove(node);
    save(nodes, std::slice::from_ref(change))
}

/// Stops trying to reach a node with a change, but keeps that for its return.
pub fn forget(nodes: &Nodes, change: &mut Pending, node: &str) -> Result<()> {
    nodes.claim(None, &Parties { others: change.recorded_on.clone(), ..Parties::default() })?;
    change.errors.remove(node);
    change.forgotten.insert(node.to_owned());
    save(nodes, std::slice::from_ref(change))
}

/// Stores which nodes still lack these changes, wherever they were found.
pub fn save(nodes: &Nodes, changes: &[Pending]) -> Result<()> {
    let (nodes, mut reasons) = (nodes.all(), Errors::default());
    for change in changes {
        let task = Task::Pending(Step::Store(Box::new(change.clone())));
        let answers = nodes.only(|node| change.holders.contains(node)).results::<()>(&task);
        // `collect` merges the copy of a holder that was lost meanwhile.
        reasons.extend(
            answers.into_iter().filter_map(|(_, answer)| answer.err()).filter(|why| !why.is::<Unreachable>()),
        );
    }
    let progress: Vec<Progress> = changes.iter().map(Pending::progress).collect();
    let sources = nodes.only(|node| changes.iter().any(|change| change.recorded_on.contains(node)));
    let mut failures = Errors::default();
    if sources.survey::<()>(&Task::Manager(call::advance(&progress).untyped()), &mut failures).is_empty() {
        reasons.extend(failures);
    }
    reasons.check()
}

/// What an action means for the entry of its volume in the record, as the change `id` of a command with these `nodes`.
pub fn entry_update(
    action: &Action,
    id: &str,
    nodes: &Nodes,
    targets: &BTreeSet<String>,
) -> Option<entry::Update> {
    let edit = match action {
        Action::Update(update) => entry::Edit::Nodes(update.members.clone()),
        Action::Rename(rename) => entry::Edit::Rename(rename.new.clone()),
        Action::Delete { volume, .. } => leftovers::destruction(nodes, volume, Some(id)),
        _ => return None,
    };
    Some(entry::Update { name: action.volume()?.to_owned(), among: targets.clone(), edit })
}
