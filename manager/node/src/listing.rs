//! The pending changes that one node knows, and how the lists of several combine.

use std::collections::{BTreeMap, BTreeSet};

use palisade_conf::hostnames_equal;
use palisade_record::Record;
use palisade_record::change::Change;
use palisade_record::merge::union;
use serde::{Deserialize, Serialize};

use crate::action::Pending;

/// What one node knows.
#[derive(Default, Serialize, Deserialize)]
pub struct Listing {
    /// The changes in its copy of the record.
    pub record: Record,
    /// Those of them that it has applied.
    pub applied: BTreeSet<String>,
    /// The changes that release 0.2.0 has stored in files.
    pub files: Vec<Pending>,
}

pub fn combine(listings: &[(String, Listing)]) -> Vec<Pending> {
    let mut changes: BTreeMap<String, Pending> = BTreeMap::new();
    for copy in listings.iter().flat_map(|(_, listing)| &listing.files) {
        let known = changes.entry(copy.id.clone()).or_insert_with(|| copy.clone());
        known.is_out_of_step |= known.nodes != copy.nodes;
        known.nodes.retain(|node| copy.nodes.contains(node));
        known.participants = &copy.nodes | &copy.holders;
    }
    for mut change in union(listings.iter().map(|(_, listing)| &listing.record)).list().map(Pending::of) {
        let count = change.nodes.len();
        for (name, listing) in
            listings.iter().filter(|(_, listing)| listing.record.version::<Change>(&change.id).is_some())
        {
            change.recorded_on.insert(name.clone());
            change
                .nodes
                .retain(|node| !(hostnames_equal(node, name) && listing.applied.contains(&change.id)));
        }
        change.is_out_of_step = change.nodes.len() < count;
        changes.insert(change.id.clone(), change);
    }
    for id in Vec::from_iter(changes.values().filter_map(|change| change.reverts.clone())) {
        changes
            .entry(id)
            .and_modify(|change| (change.nodes, change.is_out_of_step) = (BTreeSet::new(), true));
    }
    let rival =
        |change: &Pending| changes.values().find(|other| are_rivals(change, other)).map(Pending::describe);
    let mut all: Vec<Pending> =
        changes.values().map(|change| Pending { rival: rival(change), ..change.clone() }).collect();
    all.sort_by_key(|change| change.stamp);
    all
}

/// Whether two commands have changed the same settings without knowing of each other, in different epochs.
fn are_rivals(one: &Pending, other: &Pending) -> bool {
    let is_unaware = |a: &Pending, b: &Pending| {
        !a.nodes.is_empty() && !a.recorded_on.is_empty() && !a.follows.contains(&b.id)
    };
    one.id != other.id
        && one.action.overlaps(&other.action)
        && !one.participants.is_disjoint(&other.participants)
        && is_unaware(one, other)
        && is_unaware(other, one)
}
