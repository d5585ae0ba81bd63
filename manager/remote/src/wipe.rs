//! Collects what a node needs for [its checks](palisade_node::wipe) before it destroys a disk.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use palisade_control::ResourceStatus;
use palisade_node::action::Pending;
use palisade_node::message::{Facts, Task};
use palisade_node::pending::Task as Step;
use palisade_node::reports::Reports;
use palisade_node::snapshot;
use palisade_node::wipe::{Contents, Seen};
use palisade_ui::Errors;
use palisade_volume::config::edit;
use palisade_volume::config::layout::Layout;
use palisade_volume::storage::snapshots::{Snapshot, Tag};

use crate::nodes::Nodes;
use crate::{attempt, leftovers};

/// How long the engines may take to agree on a change that has just happened.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The decision to delete a volume with its data, as it is now.
pub struct Removal {
    name: String,
    seen: BTreeMap<String, Seen>,
}

impl Removal {
    pub fn decide(nodes: &Nodes, name: &str) -> Self {
        let mut seen = BTreeMap::<String, Seen>::new();
        for (node, identity) in leftovers::identities(nodes, name) {
            seen.entry(node).or_default().identity = Some(identity);
        }
        let task = Task::Pending(Step::Generations(name.to_owned()));
        let answers = nodes.survey::<Vec<u64>>(&task, &mut Errors::default());
        // A resync may end meanwhile, and give one replica the generation of another.
        let known: BTreeSet<u64> = answers.iter().flat_map(|(_, own)| own).copied().collect();
        for (node, _) in answers.into_iter().filter(|(_, own)| !own.is_empty()) {
            seen.entry(node).or_default().generations = Some(known.clone());
        }
        Self { name: name.to_owned(), seen }
    }

    pub fn execute(&self, nodes: &Nodes) -> Result<()> {
        let task = |node: &str| Task::Remove {
            name: self.name.clone(),
            data: true,
            seen: self.seen.get(node).cloned(),
        };
        nodes.each::<()>(|node| Some(task(&node.name))).map(drop)
    }
}

/// Asks the nodes that a change is not waiting for about its volume. `None` if none of them has it.
pub fn reports(nodes: &Nodes, name: &str, change: &Pending) -> Option<Reports> {
    let others = nodes.only(|node| change.participants.contains(node) && !change.nodes.contains(node));
    let mut files = others.files(name);
    files.retain(|_, text| !edit::is_namesake(name, text, change.identity.as_deref()));
    let (others, mut ignored) = (others.only(|node| files.contains_key(node)), Errors::default());
    let facts = others.survey::<Facts>(&Task::Inspect { name: name.to_owned(), disk: None }, &mut ignored);
    let states =
        others.survey::<Option<ResourceStatus>>(&Task::Status { name: name.to_owned() }, &mut ignored);
    let states = Vec::from_iter(states.into_iter().filter_map(|(node, state)| Some((node, state?))));
    // Where the files differ, a replica that any of them names counts.
    let unite = |mut all: Layout, other: Layout| {
        let more = Vec::from_iter(other.members.into_iter().filter(|one| all.member(&one.host).is_none()));
        all.members.extend(more);
        all
    };
    let layout = facts.iter().filter_map(|(_, facts)| facts.volume.clone()?.ok()).reduce(unite)?;
    Some(Reports::new(&layout, &facts, &states))
}

/// The valid snapshots that these nodes have of a volume.
pub fn snapshots(nodes: &Nodes, name: &str) -> Vec<Tag> {
    let task = snapshot::Task::List { name: name.to_owned() }.into();
    let all =
        nodes.survey::<Vec<Snapshot>>(&task, &mut Errors::default()).into_iter().flat_map(|(_, list)| list);
    all.filter(|one| !one.is_invalid).filter_map(|one| one.tag).collect()
}

/// Ends a resumed job that would overwrite a volume whose disks have data. Its records call the work unfinished, but they
/// may have been rolled back. Only the administrator can tell, so a command that was typed passes.
pub fn check_resumable(nodes: &Nodes, name: &str) -> Result<()> {
    if !attempt::is_retry() {
        return Ok(());
    }
    // Release 0.3.0 cannot answer.
    let answers =
        nodes.survey::<Contents>(&Task::Pending(Step::Contents(name.to_owned())), &mut Errors::default());
    let is_found = |contents| answers.iter().any(|(_, found)| *found == contents);
    if is_found(Contents::Data) && !is_found(Contents::HalfRestored) {
        attempt::give_up();
        bail!(
            "not resumed: '{name}' may have been written since the command was interrupted; repeat the command only if that data may be overwritten"
        );
    }
    Ok(())
}
