//! The record of an unfinished restore. A node that has it [does not serve the volume](guard), but still replicates and
//! votes.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use serde::{Deserialize, Serialize};

use super::Kind;
use crate::manage::guard;
use crate::manage::remote::message::Task;
use crate::manage::remote::node::intent::{Damaged, Store};
use crate::manage::remote::nodes::Nodes;
use crate::manage::remote::pending::{Action, publish};
use crate::manage::volume::view::View;

const RESTORES: Store = Store("/var/lib/palisade/restores");

/// The runs whose record was removed. A node that was down may deliver such a record long afterwards.
const FINISHED: Store = Store("/var/lib/palisade/finished-restores");
const RUNS_MAX: usize = 256;

/// It is stored on every node of the volume, from before the first write until after the last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The volume that is written.
    pub volume: String,
    /// The volume whose snapshot or backup is read.
    pub origin: String,
    #[serde(default)]
    pub kind: Kind,
    /// The label of the snapshot, or the ID of the backup. Empty for a clone of the current data.
    pub label: String,
    /// The command line that continues it.
    pub command: String,
    /// Pacemaker promotes the volume, and a constraint keeps its users stopped instead.
    pub is_in_cluster: bool,
    /// A random ID for each interrupted run of the command, and last the one for this run.
    pub runs: Vec<String>,
}

/// What a node that is down gets when it returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Change {
    Set(Restore),
    /// These runs of a restore are finished.
    Lift {
        runs: Vec<String>,
    },
}

impl Restore {
    pub fn is_from(&self, origin: &str, label: &str) -> bool {
        self.origin == origin && self.label == label
    }

    fn is_among(&self, runs: &[String]) -> bool {
        self.runs.last().is_some_and(|own| runs.contains(own))
    }

    pub fn refusal(&self) -> anyhow::Error {
        let Self { volume, kind, label, command, .. } = self;
        if *kind == Kind::Clone {
            return anyhow!("'{volume}' is unavailable until it is fully cloned; continue with '{command}'");
        }
        anyhow!(
            "'{volume}' is unavailable until {kind} '{label}' is fully restored; continue with '{command}'"
        )
    }
}

/// Also true if the record is damaged.
pub fn is_set(volume: &str) -> bool {
    RESTORES.has(volume)
}

/// Whether a restore has ever ended on this very volume, and not on an earlier one of its name.
pub fn has_ended(volume: &str) -> bool {
    FINISHED.has(volume)
}

pub fn read(volume: &str) -> Result<Option<Restore>> {
    if is_set(volume) { RESTORES.read(volume) } else { Ok(None) }
}

pub fn all() -> Vec<Restore> {
    RESTORES.all()
}

/// Stores the record on all nodes of its volume. Those that are down get it when they return.
pub fn set_everywhere(nodes: &Nodes, hosts: &BTreeSet<String>, restore: &Restore) -> Result<()> {
    let name = &restore.volume;
    // These first: the next run learns of this one from them, and can then cancel what is still pending.
    nodes.chosen::<()>(|host| hosts.contains(host), &Task::SetGuard(restore.clone()))?;
    let absent = hosts.iter().filter(|host| !nodes.has(host)).cloned().collect();
    let action = Action::Restore { volume: name.clone(), change: Change::Set(restore.clone()) };
    publish(nodes, &format!("begin the restore of {name}"), action, absent)
}

pub fn lift_everywhere(view: &View, restore: &Restore) -> Result<()> {
    let (name, change) = (view.name(), Change::Lift { runs: restore.runs.clone() });
    let action = Action::Restore { volume: name.to_owned(), change };
    publish(&view.nodes, &format!("finish the restore of {name}"), action, view.layout.hosts())
}

pub fn apply(name: &str, change: &Change) -> Result<()> {
    match change {
        Change::Set(restore) => set(restore),
        Change::Lift { runs } => lift(name, runs),
    }
}

/// Stores the record on this node, unless its run is finished or superseded.
pub fn set(restore: &Restore) -> Result<()> {
    let name = &restore.volume;
    let mut known: Vec<String> = FINISHED.read(name)?.unwrap_or_default();
    known.extend(read(name).ok().flatten().into_iter().flat_map(|stored| stored.runs));
    if !restore.is_among(&known) {
        RESTORES.write(name, restore)?;
    }
    guard::update_engine(name)
}

/// Removes the record from this node, unless it is that of a later run.
fn lift(name: &str, runs: &[String]) -> Result<()> {
    let mut finished: Vec<String> = FINISHED.read(name).ok().flatten().unwrap_or_default();
    finished.extend_from_slice(runs);
    FINISHED.write(name, &finished.get(finished.len().saturating_sub(RUNS_MAX)..))?;
    if read(name).ok().flatten().is_none_or(|stored| stored.is_among(runs)) {
        RESTORES.remove(name)?;
    }
    guard::update_engine(name)
}

/// For a volume that has left this node.
pub fn forget(name: &str) -> Result<()> {
    RESTORES.remove(name).and_then(|()| FINISHED.remove(name))
}

pub fn damaged_records() -> Vec<Damaged> {
    let mut found = RESTORES.damaged::<Restore>(
        "'NAME' may be half restored: copy the file from another of its nodes, then repeat the restore",
    );
    found.extend(FINISHED.damaged::<Vec<String>>("copy it from another node of 'NAME', or remove it"));
    found
}
