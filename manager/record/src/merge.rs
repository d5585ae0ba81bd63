//! Unites two records that were changed apart: those of two epochs, or of two groups.
//!
//! An object that one side lacks was deleted there if that side has seen its creation, and is new otherwise. So no tombstone
//! is needed, and merging an old copy changes nothing.

use serde_json::Value;

use crate::change::Change;
use crate::job::Job;
use crate::node::Node;
use crate::record::Version;
use crate::volume::Volume;
use crate::{Draft, Kind, Record};

/// Adds to a transaction what `theirs` has changed.
pub fn merge(draft: &mut Draft<'_>, theirs: &Record) {
    let ours = draft.record;
    for (key, own) in &ours.objects {
        if !theirs.objects.contains_key(key) && theirs.position.seen.has(own.created) {
            draft.transaction.writes.insert(key.clone(), None);
        }
    }
    for (key, other) in theirs.objects.iter().filter(|(_, other)| !ours.position.seen.has(other.modified)) {
        match ours.objects.get(key) {
            None if ours.position.seen.has(other.created) => {}
            Some(own) if !theirs.position.seen.has(own.modified) => {
                let united = unite(key, &own.value, &other.value, Node::unite)
                    .or_else(|| unite(key, &own.value, &other.value, Change::unite))
                    .or_else(|| unite(key, &own.value, &other.value, Job::unite))
                    .or_else(|| unite(key, &own.value, &other.value, Volume::unite));
                draft.put_value(key.clone(), united.unwrap_or_else(|| own.value.clone()));
            }
            _ => drop(draft.transaction.writes.insert(key.clone(), Some(other.clone()))),
        }
    }
    draft.transaction.merged = theirs.position.seen.clone();
}

/// Returns what several copies know together. It needs no majority, and is only for reading.
pub fn union<'r>(copies: impl IntoIterator<Item = &'r Record>) -> Record {
    let mut all = Record::default();
    for (copy, counter) in copies.into_iter().zip(1..) {
        all.update(Version { writer: 0, counter }, |draft| merge(draft, copy));
    }
    all
}

fn unite<K: Kind>(key: &str, ours: &Value, theirs: &Value, rule: fn(K, &K) -> K) -> Option<Value> {
    key.strip_prefix(K::PREFIX)?;
    serde_json::to_value(rule(K::deserialize(ours).ok()?, &K::deserialize(theirs).ok()?)).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::change::{self, Progress};
    use crate::volume::{self, Edit, Policy, Update};

    /// A record, and the events that have reached it by any path.
    #[derive(Clone, Default)]
    struct Side {
        record: Record,
        writer: u64,
        due: BTreeSet<(String, String)>,
        delivered: BTreeSet<(String, String)>,
    }

    fn waiting(record: &Record) -> BTreeSet<(String, String)> {
        let of = |change: Change| change.nodes.into_iter().map(move |node| (change.id.clone(), node));
        record.list().flat_map(of).collect()
    }

    #[test]
    fn a_dropped_policy_is_a_conflict_until_one_is_set() {
        let edit = |record: &mut Record, writer, counter, edit| {
            let update = Update { name: "web".into(), among: ["a".into()].into(), edit };
            record.update(Version { writer, counter }, |draft| volume::update(draft, &update)).unwrap();
        };
        let policy = |replicas| Edit::Policy(Some(Policy { replicas, ..Policy::default() }));
        let has_conflict = |record: &Record| volume::named(record, "web")[0].policy_conflict;
        let web = Volume { name: "web".into(), nodes: ["a".into()].into(), ..Volume::default() };
        for (replicas, expected) in [(2, false), (3, true)] {
            let mut ours = Record::default();
            edit(&mut ours, 1, 1, Edit::Create(web.clone()));
            let mut theirs = ours.clone();
            edit(&mut ours, 1, 2, policy(2));
            edit(&mut theirs, 2, 2, policy(replicas));
            ours.update(Version { writer: 1, counter: 3 }, |draft| merge(draft, &theirs));
            assert_eq!(has_conflict(&ours), expected);
            edit(&mut ours, 1, 4, policy(2));
            assert!(!has_conflict(&ours));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn no_change_is_lost_and_none_returns(steps in prop::collection::vec((0..8, 0..4_usize, 0..64_usize), 1..60)) {
            let mut sides: Vec<Side> = (1..5).map(|writer| Side { writer, ..Side::default() }).collect();
            let mut past = sides.clone();
            for ((what, at, pick), counter) in steps.into_iter().zip(10..) {
                let (other, old) = (sides[pick % 4].clone(), past[pick % past.len()].clone());
                let side = &mut sides[at];
                let version = Version { writer: side.writer, counter };
                match what {
                    0 => {
                        let nodes = ["a", "b", "c"].map(str::to_owned).into();
                        let change = Change { id: counter.to_string(), nodes, ..Change::default() };
                        side.due.extend(change.nodes.iter().map(|node| (change.id.clone(), node.clone())));
                        side.record.update(version, |draft| draft.put(&change));
                    }
                    1..4 => if let Some((id, node)) = waiting(&side.record).iter().cycle().nth(pick).cloned() {
                        side.delivered.insert((id.clone(), node.clone()));
                        let mut nodes = side.record.get::<Change>(&id).unwrap().nodes;
                        nodes.remove(&node);
                        side.record.update(version, |draft| change::advance(draft, &Progress { id, nodes, errors: BTreeMap::new() }));
                    },
                    4 => *side = Side { writer: counter, ..old },
                    _ => {
                        let other = if what == 5 { old } else { other };
                        side.record.update(version, |draft| merge(draft, &other.record));
                        side.due.extend(other.due);
                        side.delivered.extend(other.delivered);
                    }
                }
                prop_assert_eq!(waiting(&side.record), &side.due - &side.delivered);
                past.push(side.clone());
            }
            let due: BTreeSet<_> = sides.iter().flat_map(|side| side.due.clone()).collect();
            let delivered = sides.iter().flat_map(|side| side.delivered.clone()).collect();
            prop_assert_eq!(waiting(&union(sides.iter().map(|side| &side.record))), &due - &delivered);
        }
    }
}
