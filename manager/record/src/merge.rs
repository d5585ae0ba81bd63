//! Unites two records that were changed apart: those of two epochs, or of two groups.
//!
//! An object that one side lacks was deleted there if that side has seen its creation, and is new otherwise. So no tombstone
//! is needed, and merging an old copy changes nothing.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;

use crate::change::Change;
use crate::deletion::Deletion;
use crate::job::Job;
use crate::node::{Node, Settings};
use crate::record::{Object, Version, key};
use crate::volume::{self, Volume};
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
                if key.starts_with(Volume::PREFIX)
                    && let Some(volume) = unite_volumes((own, ours), (other, theirs))
                {
                    draft.put(&volume);
                    continue;
                }
                let united = unite(key, &own.value, &other.value, Node::unite)
                    .or_else(|| unite(key, &own.value, &other.value, Settings::unite))
                    .or_else(|| unite(key, &own.value, &other.value, Change::unite))
                    .or_else(|| unite(key, &own.value, &other.value, Job::unite));
                draft.put_value(key.clone(), united.unwrap_or_else(|| own.value.clone()), false);
            }
            _ => drop(draft.transaction.writes.insert(key.clone(), Some(other.clone()))),
        }
    }
    for (deletion, volume) in survivors(ours, theirs).into_iter().chain(survivors(theirs, ours)) {
        draft.transaction.writes.insert(key::<Deletion>(&deletion.id()), None);
        draft.put(&volume);
    }
    draft.transaction.merged = theirs.position.seen.clone();
}

/// The volumes that have got new nodes in `kept` while `other` deleted them. Only the old copies are gone then, as when lost
/// servers have returned, and the deletion must not make leftovers of the others.
fn survivors(kept: &Record, other: &Record) -> Vec<(Deletion, Volume)> {
    fn is_news<K: Kind>(object: &K, from: &Record, to: &Record) -> bool {
        from.objects.get(&key::<K>(&object.id())).is_some_and(|one| !to.position.seen.has(one.modified))
    }
    let survivor = |deletion: Deletion| {
        let found = volume::named(kept, &deletion.name).into_iter().find(|volume| {
            volume.identity.as_ref().is_none_or(|identity| deletion.identities.contains(identity))
                && !volume.nodes.is_subset(&deletion.nodes)
                && is_news(volume, kept, other)
        })?;
        Some((deletion, found))
    };
    other.list().filter(|deletion| is_news(deletion, other, kept)).filter_map(survivor).collect()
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

/// Takes each field from the side that has changed it. [`Volume::resolve`] decides about those that both have changed.
fn unite_volumes((own, ours): (&Object, &Record), (other, theirs): (&Object, &Record)) -> Option<Volume> {
    let is_news = |object: &Object, field: &str, to: &Record| {
        object.fields.get(field).is_some_and(|version| !to.position.seen.has(*version))
    };
    let (mut value, mut contested) = (own.value.as_object()?.clone(), BTreeSet::new());
    for (field, new) in
        other.value.as_object()?.iter().filter(|(field, new)| own.value.get(field) != Some(new))
    {
        match (is_news(own, field, theirs), is_news(other, field, ours)) {
            (true, false) => {}
            (false, true) => drop(value.insert(field.clone(), new.clone())),
            _ => drop(contested.insert(field.as_str())),
        }
    }
    let united = Volume::deserialize(Value::Object(value)).ok()?;
    Some(united.resolve(&Volume::deserialize(&other.value).ok()?, &contested))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::change::{self, Progress};
    use crate::volume::{Edit, Policy, Update};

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

    fn edit(record: &mut Record, writer: u64, change: impl FnOnce(&mut Volume)) {
        let mut volume = volume::named(record, "web").pop().unwrap_or_default();
        volume.name = "web".into();
        change(&mut volume);
        let counter = record.position.last.map_or(1, |last| last.counter + 1);
        record.update(Version { writer, counter }, |draft| draft.put(&volume));
    }

    fn merged(here: impl FnOnce(&mut Volume), there: impl FnOnce(&mut Volume)) -> Record {
        let mut ours = Record::default();
        edit(&mut ours, 1, |web| web.nodes = ["a".into()].into());
        let mut theirs = ours.clone();
        edit(&mut ours, 1, here);
        edit(&mut theirs, 2, there);
        ours.update(Version { writer: 1, counter: 3 }, |draft| merge(draft, &theirs));
        ours
    }

    fn policy(replicas: usize) -> impl FnOnce(&mut Volume) {
        move |web| web.policy = Some(Policy { replicas, ..Policy::default() })
    }

    fn tag(text: &'static str) -> impl FnOnce(&mut Volume) {
        |web| web.tags = [text.to_owned()].into()
    }

    #[test]
    fn changes_to_different_fields_of_a_volume_are_combined() {
        for record in [merged(policy(2), tag("x")), merged(tag("x"), policy(2))] {
            let web = volume::named(&record, "web").remove(0);
            assert_eq!((web.policy.map(|policy| policy.replicas), web.tags.len()), (Some(2), 1));
            assert!(!web.policy_conflict && !web.tags_conflict);
        }
    }

    #[test]
    fn a_dropped_policy_is_a_conflict_until_one_is_set() {
        let has_conflict = |record: &Record| volume::named(record, "web")[0].policy_conflict;
        assert!(!has_conflict(&merged(policy(2), policy(2))));
        let mut record = merged(policy(2), policy(3));
        assert!(has_conflict(&record));
        let update = Update { name: "web".into(), among: ["a".into()].into(), edit: Edit::Policy(None) };
        record.update(Version { writer: 1, counter: 4 }, |draft| volume::update(draft, &update)).unwrap();
        assert!(!has_conflict(&record));
    }

    #[test]
    fn dropped_tags_are_a_conflict_until_they_are_set() {
        let mut record = merged(tag("x"), tag("y"));
        let web = volume::named(&record, "web").remove(0);
        assert!(web.tags_conflict);
        let set = |draft: &mut Draft<'_>| volume::set_tags(draft, "web", &web.id, &web.tags, &web.tags);
        assert!(!record.update(Version { writer: 1, counter: 4 }, set).unwrap().unwrap().tags_conflict);
    }

    #[test]
    fn a_deletion_spares_a_volume_that_has_continued_on_new_nodes() {
        let mut old = Record::default();
        edit(&mut old, 1, |web| {
            (web.identity, web.nodes) = (Some("same".into()), ["a".into(), "b".into()].into());
        });
        let deleted = |mut record: Record| {
            let edit = Edit::Destroy { identities: ["same".into()].into(), change: None };
            let update = Update { name: "web".into(), among: ["b".into()].into(), edit };
            record.update(Version { writer: 2, counter: 9 }, |draft| volume::update(draft, &update)).unwrap();
            record
        };
        let changed = |change: fn(&mut Volume)| {
            let mut record = old.clone();
            edit(&mut record, 1, change);
            record
        };
        let continued = changed(|web| web.nodes = ["a".into(), "c".into()].into());
        let moved = changed(|web| web.nodes = ["b".into(), "c".into()].into());
        for (one, other, survives) in [
            (&continued, deleted(old.clone()), true),
            // The removed servers have discarded their record.
            (&continued, deleted(Record::default()), true),
            (&changed(|web| web.protected = true), deleted(old.clone()), false),
            // A node was restored from before the move.
            (&old, deleted(moved), false),
        ] {
            for sides in [[one, &other], [&other, one]] {
                let united = union(sides);
                assert_eq!(united.list::<Deletion>().count(), usize::from(!survives));
                assert_eq!(volume::named(&united, "web").len(), usize::from(survives));
            }
        }
    }

    #[test]
    fn different_settings_of_a_node_are_combined() {
        let side = |writer, settings: Settings| {
            let mut record = Record::default();
            record.update(Version { writer, counter: 1 }, |draft| draft.put(&settings));
            record
        };
        let racked = side(1, Settings { domain: Some("rack".into()), ..Settings::default() });
        let excluded = side(2, Settings { is_excluded: true, ..Settings::default() });
        for sides in [[&racked, &excluded], [&excluded, &racked]] {
            let united: Settings = union(sides).get("").unwrap();
            assert!(united.domain.is_some() && united.is_excluded);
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
                        side.record.update(version, |draft| change::advance(draft, &Progress { id, nodes, ..Progress::default() }));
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
