//! A Primary may end at any step of its preparation for an upgrade.

use crate::story::Story;

#[test]
fn an_end_while_quiescing_loses_nothing() {
    let ends = [
        "kill a; restart a",
        "crash a; restart a",
        "crash a b; restart a b",
        "crash a; restore a; restart a",
    ];
    for (clients, end) in [&["c"][..], &[]].into_iter().flat_map(|clients| ends.map(|end| (clients, end))) {
        for micros in (0..20).map(|step| step * step * 50) {
            let mut story = Story::with_roster_and_size(&["a", "b", "c"], clients, "16M");
            story.must("promote a; write a 0 4k fua; run 6s; snapshot a; write a 9M 4k fua; write a 13M 4k");
            story.must(&format!("write a 5M 64k &; quiesce a &; write a 1M 4k &; run {micros}us; {end}"));
            story.must("wait uptodate; check; promote a; read a 9M 4k");
        }
    }
}

#[test]
fn the_next_engine_stays_up_to_date() {
    for before in ["run 1s", "crash c; run 15s"] {
        let mut story = Story::with_roster_and_size(&["a", "b", "c"], &[], "16M");
        story.must(&format!("promote a; write a 0 4k fua; {before}; write a 9M 4k fua; write a 5M 4k"));
        story.must("quiesce a; kill a; restart a; expect-takeover a; run 2s; promote a");
        for _ in 0..1000 {
            if story.runner.status().contains("Inconsistent") {
                story.fail("a disk is being resynced");
            }
            story.must("run 100us");
        }
    }
}
