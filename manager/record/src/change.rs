//! Changes that were agreed on, and that some nodes have not applied yet.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Draft, Kind, Refusal, operation};

/// A change. It is deleted when the last node has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Random, and never reused.
    pub id: String,
    /// The volume that it is about.
    pub volume: Option<String>,
    /// The nodes that lack it.
    pub nodes: BTreeSet<String>,
    /// The nodes that it was made for, and those that took part in the command. They deliver it.
    pub participants: BTreeSet<String>,
    /// Why the last attempt failed, by node.
    pub errors: BTreeMap<String, String>,
    /// What the nodes are to do. It may contain a volume's shared secret.
    pub body: Value,
}

impl Kind for Change {
    const PREFIX: &'static str = "change/";

    fn id(&self) -> Cow<'_, str> {
        (&self.id).into()
    }
}

impl Change {
    pub(crate) fn unite(self, other: &Self) -> Self {
        Self { nodes: &self.nodes & &other.nodes, ..self }
    }
}

/// How far a change has come.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Progress {
    /// The ID of the change.
    pub id: String,
    /// No other node needs it any more.
    pub nodes: BTreeSet<String>,
    /// Why they could not apply it.
    pub errors: BTreeMap<String, String>,
}

/// Records a change, if the operation still has the claim on its volume.
pub fn publish(draft: &mut Draft<'_>, operation: &str, change: &Change) -> Result<(), Refusal> {
    change.volume.iter().try_for_each(|volume| operation::check_claim(draft.record, operation, volume))?;
    draft.put(change);
    Ok(())
}

/// Records progress. A late report never makes a change due again.
pub fn advance(draft: &mut Draft<'_>, progress: &Progress) {
    let Some(old) = draft.record.get::<Change>(&progress.id) else { return };
    let new = Change { nodes: &old.nodes & &progress.nodes, errors: progress.errors.clone(), ..old.clone() };
    if new.nodes.is_empty() {
        draft.delete::<Change>(&new.id);
    } else if new != old {
        draft.put(&new);
    }
}
