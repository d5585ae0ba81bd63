//! A roster is in force from the initial sync on, and a disk of another volume does not end it.

use crate::story::Story;
use palisade_sim::node::VOLUME;

#[test]
fn the_initial_sync_has_the_guarantee() {
    for layout in ["diskless c", "roster c"] {
        let mut story = Story::new();
        story.must(&format!("nodes a b c; size all 4M; {layout}; roster all; option all quorum majority"));
        story.must("option all resync-rate 250; up; wait connected; promote a force; run 2s");
        if !story.runner.world().all_have_rosters()
            || !story.runner.status().contains("b Secondary Inconsistent")
        {
            story.fail("there is no roster during the initial sync");
        }
        story.must("guarantee; write a 0 64k fua; crash a b c; restart all; wait uptodate; check; promote b; read b 0 64k");
    }
}

#[test]
fn a_disk_of_another_volume_changes_nothing() {
    let mut other = Story::with_roster(&["a", "b", "c", "d"], &["c"]);
    other.must("promote b; write b 0 8k fua; demote b; run 2s; crash b");
    let foreign = other.runner.world().nodes[1].drive(VOLUME).clone();
    for is_running in [false, true] {
        let mut story = Story::with_roster(&["a", "b", "c"], &["c"]);
        story.must("promote a; write a 0 4k fua");
        story.must(if is_running { "detach b; run 2s" } else { "crash b; run 20s" });
        let roster = story.runner.world().core(0).unwrap().roster(VOLUME);
        let drive = story.runner.world().nodes[1].drive_mut(VOLUME);
        (drive.data, drive.meta) = (foreign.data.clone(), foreign.meta.clone());
        assert_eq!(story.does(if is_running { "attach b" } else { "restart b" }), !is_running);
        story.must("run 60s; write a 4k 4k fua");
        if [0, 2].map(|n| story.runner.world().core(n).unwrap().roster(VOLUME)) != [roster; 2] {
            story.fail("the roster has changed");
        }
        assert_eq!(story.runner.world().nodes[1].drive(VOLUME).data.current, foreign.data.current);
    }
}

#[test]
fn a_node_that_is_cut_off_from_the_primary_cannot_override_it_through_the_tiebreaker() {
    let mut story = Story::with_roster(&["a", "b", "c"], &["c"]);
    story.must("promote a; cut a b; run 20s; write a 0 4k fua");
    let roster = story.runner.world().core(0).unwrap().roster(VOLUME);
    assert!(!story.does("promote b force"));
    story.must("run 5s; write a 4k 4k fua");
    assert_eq!(story.runner.world().core(0).unwrap().roster(VOLUME), roster);
}

#[test]
fn a_forced_survivor_keeps_the_guarantee() {
    let mut story = Story::with_roster(&["a", "b", "c"], &["c"]);
    story.must(
        "promote a; write a 0 4k fua; crash b c; run 20s; demote a; promote a force; write a 4k 4k fua",
    );
    assert!(story.runner.world().core(0).unwrap().roster(VOLUME).is_some());
    story.must("restart all; wait uptodate; run 5s; guarantee; crash a; run 20s; promote b; read b 0 8k");
}

#[test]
fn a_replica_that_has_missed_a_resize_does_not_shrink_a_diskless_primary() {
    let mut story = Story::with_roster(&["a", "b", "c"], &["c"]);
    story.must("promote c; crash b; run 20s; grow a b 2M; resize a assume-peer-has-space; run 1s");
    story.must("cut a b; restart b; run 20s; write c 1536k 4k fua; heal; wait uptodate; check");
}
