//! Rules that a test of this folder shows to be needed: it fails when the nodes leave the rule out. The others have a proof in
//! the simulator (`engine/sim/tests/it/rules.rs`).

use crate::harness::LEFT_OUT;
use crate::regressions::order;
use palisade_core::{Rule, RuleSet};

#[test]
fn the_tests_fail_without_their_rules() {
    let tests: &[(Rule, fn())] = &[
        (
            Rule::InSyncNotBesideOwnBits,
            crate::regressions::apart::a_teller_that_is_behind_itself_declares_nothing_in_sync,
        ),
        (
            Rule::InSyncNotForUnseenPrimary,
            crate::regressions::apart::bits_for_a_primary_that_only_the_teller_sees_stay,
        ),
        (Rule::VerifiedStaysMarked, crate::verify::what_was_found_is_not_cleared_by_hearsay),
        (
            Rule::NoWayBackToLeftGeneration,
            crate::regressions::apart::nobody_follows_a_primary_back_into_an_earlier_generation,
        ),
        (
            Rule::FailedTargetHasSeenSource,
            crate::regressions::apart::who_loses_its_disk_in_a_resync_does_not_go_on_with_older_data,
        ),
        (
            Rule::ConsistentSurvivorsCompare,
            crate::regressions::apart::of_survivors_that_were_apart_the_one_that_got_further_is_the_source,
        ),
        (
            Rule::CrashEndsWithheldWrites,
            crate::regressions::apart::a_write_withheld_for_quorum_ends_with_the_crash_of_its_primary,
        ),
        (Rule::CopyMustStillBeThere, crate::epochs::a_write_is_not_done_if_nobody_is_left_who_has_it),
        (Rule::RepeatAnswer, crate::cluster::an_answer_that_was_lost_is_given_again),
        (
            Rule::AgreedToBeOutdated,
            crate::regressions::apart::who_agreed_to_be_outdated_is_so_if_the_verdict_is_lost,
        ),
        (Rule::PrimaryMarkUntilFlushed, order::the_primary_mark_stays_until_the_last_flush_is_done),
        (Rule::FlushBeforePosition, order::a_survivor_flushes_before_it_reports_its_position),
        (Rule::AskWhoOwesVerdict, order::a_node_that_waits_for_a_verdict_pings_the_neighbour_that_owes_it),
        (Rule::WritesWaitForAttachedDisk, order::a_write_waits_while_the_attached_disk_is_compared),
        (Rule::LateWriteMarksOthers, order::a_write_that_outlives_its_primary_is_marked_when_it_completes),
        (
            Rule::GenerationBeforeWhoLacksWrites,
            order::a_replica_that_lacks_a_write_in_flight_does_not_join_the_generation,
        ),
    ];
    let holds_without = |(rule, test): &&(Rule, fn())| {
        LEFT_OUT.set((*rule).into());
        let holds = std::panic::catch_unwind(test).is_ok();
        LEFT_OUT.set(RuleSet::empty());
        holds
    };
    let needless: Vec<Rule> = tests.iter().filter(holds_without).map(|(rule, _)| *rule).collect();
    assert!(needless.is_empty(), "not needed for their tests: {needless:?}");
}
