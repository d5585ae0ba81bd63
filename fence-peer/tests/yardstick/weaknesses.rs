//! The defects of drbd-utils' scripts, numbered, with one test each by cases of the yardstick. Those that need more
//! than one call are in `tests/it/handler.rs` (11, 12b, 13, 14). Those of options and of other handlers are beside their
//! code (15, 17, 18, 19). All tests have such names.

use crate::{all, measure, ours};

/// Every case whose name begins with one of these comes out as specified.
fn right(beginnings: &[&str]) {
    let mut cases = all();
    cases.retain(|case| beginnings.iter().any(|beginning| case.name.starts_with(beginning)));
    assert!(cases.len() >= beginnings.len(), "no case for one of {beginnings:?}");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let wrong = measure(&ours(dir.path()), &cases);
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The scripts take a failed `cibadmin` for an empty CIB, and `--dc-timeout` has no effect.
#[test]
fn weakness_1_01_a_cluster_without_a_controller_is_noticed() {
    right(&["weakness 1:"]);
}

/// Without `UP_TO_DATE_NODES` the scripts write an empty document, and the constraint stays.
#[test]
fn weakness_1_02_unfencing_without_a_mask() {
    right(&["weakness 2:"]);
}

/// The scripts resume I/O after a timeout although the peer may still run, and no option forbids it.
#[test]
fn weakness_1_03_resuming_needs_a_confirmed_peer_if_asked_for() {
    right(&["weakness 3:"]);
}

/// For the scripts a constraint that means the same and is spelled otherwise is an error.
#[test]
fn weakness_1_03b_constraints_are_compared_by_meaning() {
    right(&["weakness 3b:"]);
}

/// The scripts have one exit code for "fenced" and "nothing done". The words that tell them apart are tested in
/// `crm/tests.rs`.
#[test]
fn weakness_1_04_only_consistent_data_place_nothing() {
    right(&["weakness 4:"]);
}

/// The newer script never comes to the place where it reads the state of 8.4.
#[test]
fn weakness_1_05_the_newer_name_reads_the_state_of_84() {
    right(&["weakness 5:"]);
}

/// The scripts do not find parameters in templates, and take the first of two clones.
#[test]
fn weakness_1_06_templates_are_resolved_and_ambiguity_is_an_error() {
    right(&["weakness 6:"]);
}

/// The scripts know only the role `Master`, which newer schemas do not have.
#[test]
fn weakness_1_07_the_role_is_spelled_as_the_schema_wants_it() {
    right(&["weakness 7:"]);
}

/// The scripts edit XML line by line, and take names for patterns.
#[test]
fn weakness_1_08_a_name_is_no_pattern() {
    right(&["weakness 8:"]);
}

/// The scripts read texts that change with nearly every release of Pacemaker.
#[test]
fn weakness_1_09_the_shapes_of_all_releases() {
    right(&["weakness 9:", "Pacemaker 1.1", "Pacemaker 2."]);
}

/// For the scripts a peer that is banned from joining the cluster is reachable.
#[test]
fn weakness_1_10_banned_from_joining_is_not_reachable() {
    right(&["weakness 10:"]);
}

/// The scripts wait for tools that hang.
#[test]
fn weakness_1_12_every_child_is_bounded() {
    right(&[
        "weakness 12:",
        "unfence: cibadmin hangs",
        "the membership tool hangs",
        "the engine's tool hangs",
    ]);
}

/// A script does nothing if the other generation calls it.
#[test]
fn weakness_1_16_every_name_serves_both_generations() {
    right(&["weakness 16:"]);
}
