//! The rules of the core are needed: something goes wrong without each of them.

use palisade_core::{Rule, RuleSet};
use palisade_sim::proof::Proofs;
use std::path::Path;

/// A test of the core shows these (`engine/core/tests/it/rules.rs`, `engine/core/src/tables/split_brain/tests.rs`).
const SHOWN_BY_CORE: &[Rule] = &[
    Rule::NoSplitBrainDuringResync,
    Rule::InSyncNotBesideOwnBits,
    Rule::InSyncNotForUnseenPrimary,
    Rule::VerifiedStaysMarked,
    Rule::NoWayBackToLeftGeneration,
    Rule::FailedTargetHasSeenSource,
    Rule::ConsistentSurvivorsCompare,
    Rule::CrashEndsWithheldWrites,
    Rule::CopyMustStillBeThere,
    Rule::RepeatAnswer,
    Rule::AgreedToBeOutdated,
    Rule::PrimaryMarkUntilFlushed,
    Rule::FlushBeforePosition,
    Rule::AskWhoOwesVerdict,
    Rule::WritesWaitForAttachedDisk,
    Rule::LateWriteMarksOthers,
    Rule::GenerationBeforeWhoLacksWrites,
];

#[test]
fn each_rule_is_needed() {
    let proofs = Proofs::read(Path::new(env!("CARGO_MANIFEST_DIR"))).unwrap();
    assert_eq!(proofs.strangers(), Vec::<&str>::new(), "no such rules");
    let rules: Vec<Rule> = RuleSet::all().iter().filter(|rule| !SHOWN_BY_CORE.contains(rule)).collect();
    let wrong = |rule: &Rule| proofs.objection(*rule);
    let (one, other) = rules.split_at(rules.len() / 2);
    let wrong = std::thread::scope(|s| {
        let one = s.spawn(|| one.iter().filter_map(wrong).collect::<Vec<_>>());
        [other.iter().filter_map(wrong).collect(), one.join().unwrap()].concat()
    });
    assert!(wrong.is_empty(), "{} rules:\n{}", wrong.len(), wrong.join("\n"));
}
