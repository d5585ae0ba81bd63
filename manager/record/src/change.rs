//! Changes that were agreed on, and that some nodes have not applied yet.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use palisade_conf::hostnames_equal;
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
    /// Those of `nodes` that are not expected to return. The change removes them, and stays in case they do.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub forgotten: BTreeSet<String>,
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
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// The ID of the change.
    pub id: String,
    /// No other node needs it any more.
    pub nodes: BTreeSet<String>,
    /// See [`Change::forgotten`].
    #[serde(default)]
    pub forgotten: BTreeSet<String>,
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
    let (nodes, errors) = (&old.nodes & &progress.nodes, progress.errors.clone());
    // A node that reports an error has returned.
    let mut forgotten = &old.forgotten | &progress.forgotten;
    forgotten.retain(|node| nodes.contains(node) && !errors.contains_key(node));
    let new = Change { nodes, forgotten, errors, ..old.clone() };
    if new.nodes.is_empty() {
        draft.delete::<Change>(&new.id);
    } else if new != old {
        draft.put(&new);
    }
}

/// Has the members deliver the changes of a forgotten node again, because it has returned.
pub fn recall(draft: &mut Draft<'_>, node: &str) {
    for mut change in draft.record.list::<Change>() {
        if change.forgotten.extract_if(.., |one| hostnames_equal(one, node)).count() > 0 {
            draft.put(&change);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Record;
    use crate::record::Version;

    #[test]
    fn a_change_for_a_forgotten_node_stays_until_that_returns() {
        let (mut record, bob) = (Record::default(), BTreeSet::from(["bob".to_owned()]));
        let waits = Progress { nodes: bob.clone(), ..Progress::default() };
        let forgets = Progress { forgotten: bob.clone(), ..waits.clone() };
        let fails = Progress { errors: [("bob".to_owned(), "in use".to_owned())].into(), ..forgets.clone() };
        let mut counter = 0;
        let mut is_forgotten_after = |step: &dyn Fn(&mut Draft<'_>)| {
            counter += 1;
            record.update(Version { writer: 1, counter }, step);
            let change = record.get::<Change>("").unwrap();
            assert_eq!(change.nodes, bob);
            change.forgotten == bob
        };
        assert!(!is_forgotten_after(&|draft| draft.put(&Change { nodes: bob.clone(), ..Change::default() })));
        assert!(is_forgotten_after(&|draft| advance(draft, &forgets)));
        assert!(is_forgotten_after(&|draft| advance(draft, &waits)), "a late report");
        assert!(!is_forgotten_after(&|draft| recall(draft, "bob")));
        assert!(!is_forgotten_after(&|draft| advance(draft, &fails)));
    }
}
