//! The volumes that were deleted. A node that is restored from a backup may have one again, and it must not count as a volume.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::change::Change;
use crate::{Draft, Kind, Record};

/// Older deletions are forgotten.
pub const DELETIONS_MAX: usize = 1000;

/// A deleted volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// Never reused.
    pub id: String,
    /// Orders the deletions.
    pub number: u64,
    /// The name that the volume had.
    pub name: String,
    /// The nodes that it had.
    pub nodes: BTreeSet<String>,
    /// They tell its copies from those of any other volume of that name.
    pub identities: BTreeSet<String>,
    /// The ID of the change that carries it out, if there is one.
    pub change: Option<String>,
    /// The nodes that have not applied that change yet. Only [`list`] sets it.
    pub awaited: BTreeSet<String>,
}

impl Kind for Deletion {
    const PREFIX: &'static str = "deletion/";

    fn id(&self) -> Cow<'_, str> {
        format!("{}/{}", self.name, self.id).into()
    }
}

impl Deletion {
    /// Whether a node has this volume again after it was deleted there.
    #[must_use]
    pub fn has_returned(&self, node: &str, identity: &str) -> bool {
        self.identities.contains(identity) && !self.awaited.contains(node)
    }
}

/// Returns the deletions of one name, or all.
#[must_use]
pub fn list(record: &Record, name: Option<&str>) -> Vec<Deletion> {
    let with_progress = |deletion: Deletion| {
        let change = deletion.change.as_ref().and_then(|id| record.get::<Change>(id));
        Deletion { awaited: change.map_or_default(|change| change.nodes), ..deletion }
    };
    record.list_from(&name.map_or_default(|name| format!("{name}/"))).map(with_progress).collect()
}

/// Records a deletion. One of the same volume is extended, as when a command is repeated.
pub(crate) fn add(draft: &mut Draft<'_>, new: Deletion) {
    if new.identities.is_empty() {
        return;
    }
    let mut all: Vec<Deletion> = draft.record.list().collect();
    if let Some(old) =
        all.iter().find(|old| old.name == new.name && !old.identities.is_disjoint(&new.identities))
    {
        return draft.put(&Deletion {
            nodes: &old.nodes | &new.nodes,
            identities: &old.identities | &new.identities,
            change: new.change.or_else(|| old.change.clone()),
            ..old.clone()
        });
    }
    all.sort_by_key(|old| old.number);
    all.iter().rev().skip(DELETIONS_MAX - 1).for_each(|old| draft.delete::<Deletion>(&old.id()));
    let number = all.last().map_or(0, |last| last.number.saturating_add(1));
    draft.put(&Deletion { id: draft.new_id(), number, ..new });
}

/// Forgets the deletion that a change was to carry out, because the administrator keeps the volume.
pub fn revoke(draft: &mut Draft<'_>, change: &str) {
    for old in draft.record.list::<Deletion>().filter(|old| old.change.as_deref() == Some(change)) {
        draft.delete::<Deletion>(&old.id());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{self, Progress};
    use crate::record::Version;

    fn update(record: &mut Record, change: impl FnOnce(&mut Draft<'_>)) {
        let counter = record.position.last.map_or(1, |last| last.counter + 1);
        record.update(Version { writer: 1, counter }, change);
    }

    fn web(identity: &str, change: Option<&str>) -> Deletion {
        Deletion {
            name: "web".into(),
            identities: [identity.into()].into(),
            change: change.map(Into::into),
            ..Deletion::default()
        }
    }

    fn has_returned(record: &Record, node: &str, identity: &str) -> bool {
        list(record, Some("web")).iter().any(|deletion| deletion.has_returned(node, identity))
    }

    #[test]
    fn a_copy_has_returned_only_where_it_was_deleted() {
        let mut record = Record::default();
        update(&mut record, |draft| {
            draft.put(&Change { id: "1".into(), nodes: ["bob".into()].into(), ..Change::default() });
            add(draft, web("old", Some("1")));
        });
        update(&mut record, |draft| add(draft, web("old", None)));
        assert!(has_returned(&record, "alice", "old"));
        assert!(!has_returned(&record, "alice", "new"));
        assert!(!has_returned(&record, "bob", "old"));

        let done = Progress { id: "1".into(), ..Progress::default() };
        update(&mut record, |draft| change::advance(draft, &done));
        assert!(has_returned(&record, "bob", "old"));
        update(&mut record, |draft| revoke(draft, "1"));
        assert!(!has_returned(&record, "bob", "old"));
    }

    #[test]
    fn the_oldest_deletion_is_forgotten() {
        let mut record = Record::default();
        update(&mut record, |draft| {
            for number in 0..DELETIONS_MAX as u64 {
                draft.put(&Deletion { id: number.to_string(), number, ..web(&number.to_string(), None) });
            }
        });
        update(&mut record, |draft| add(draft, web("new", None)));
        assert_eq!(["0", "1", "new"].map(|id| has_returned(&record, "bob", id)), [false, true, true]);
    }
}
