//! A main site of two replicas and a tiebreaker, and the asynchronous replica `d`.

use crate::story::Story;
use palisade_sim::node::VOLUME;
use palisade_sim::rng::Rng;
use palisade_sim::world::{MS, SECOND};

const LEARNER: usize = 3;

fn two_sites(options: &str) -> Story {
    let mut story = two_sites_without_oracle(options);
    story.must("guarantee");
    story
}

fn two_sites_without_oracle(options: &str) -> Story {
    let mut story = Story::new();
    story.must(
        "nodes a b c d; size all 1M; diskless c; second-site d; roster all; option all quorum majority",
    );
    story.must(options);
    story.must("up; wait connected; new-current-uuid a clear-bitmap; wait uptodate; run 15s");
    assert!(story.runner.world().all_have_rosters());
    story
}

fn delay(story: &mut Story, time: &str) {
    for node in ["a", "b", "c"] {
        story.must(&format!("slow {node} d {time}; slow d {node} {time}"));
    }
}

fn data(story: &mut Story, n: usize) -> Vec<u64> {
    story.runner.world().nodes[n].drive(VOLUME).data.current.clone()
}

fn within(story: &mut Story, limit: u64, commands: &str) {
    let start = story.runner.world().now;
    story.must(commands);
    let took = story.runner.world().now - start;
    if took > limit {
        story.fail(&format!("'{commands}' took {} ms", took / MS));
    }
}

#[test]
fn the_main_site_never_waits_for_a_round_trip() {
    let mut story = two_sites("option all ping-timeout 50");
    delay(&mut story, "500ms");
    within(&mut story, 400 * MS, "promote a; write a 0 4k; flush a; read a 0 4k");
    // These meet the resync of the same block, and then a link that is silent.
    for step in ["run 20s; reset a d", "wait uptodate; cut d"] {
        story.must(step);
        for _ in 0..100 {
            within(&mut story, 200 * MS, "write a 0 4k; flush a");
            story.must("run 100ms");
        }
    }
    story.must("heal; wait uptodate; cut d; write a 0 4k");
    within(&mut story, 2 * SECOND, "demote a; promote b; write b 0 4k fua");
    story.must("heal; wait uptodate");
    assert_eq!(data(&mut story, 0), data(&mut story, LEARNER));
}

#[test]
fn a_learner_leaves_a_replaced_primary_that_it_still_reaches() {
    for policy in ["io-error", "suspend-io"] {
        for (two_primaries, failover) in [
            ("no", "cut a b; cut a c; run 20s; promote b"),
            ("no", "cut a b; cut a c; write a 64k 8k &; run 20s; promote b"),
            ("yes", "promote b; cut a b; cut a c; write a 64k 8k &; run 20s"),
            ("yes", "promote b; detach a; run 1s; cut a b; run 20s"),
        ] {
            let mut story = two_sites(&format!(
                "option all on-no-quorum {policy}; option all allow-two-primaries {two_primaries}"
            ));
            story.must(&format!("promote a; write a 0 8k fua; {failover}"));
            story.must("write b 0 4k fua; run 20s; write b 8k 4k fua; run 5s");
            if data(&mut story, 1) != data(&mut story, LEARNER) {
                story.fail(&format!("{policy}, {failover}: the learner does not follow"));
            }
        }
    }
}

/// `b` is lost for good, and `a` is Primary if `promote` says so.
fn without_b(promote: bool) -> Story {
    let mut story = two_sites("option all on-no-quorum io-error");
    story.must("promote b; write b 0 64k fua; crash b; run 15s");
    if promote {
        story.must("promote a; write a 0 8k fua; run 15s; write a 8k 8k fua");
    }
    story
}

#[test]
fn the_roster_outlasts_the_replacement_of_a_lost_node() {
    for (order, promote) in [["a", "c", "d"], ["c", "a", "d"], ["d", "c", "a"]]
        .into_iter()
        .flat_map(|order| [(order, true), (order, false)])
    {
        let mut story = without_b(promote);
        for node in order {
            story.must(&format!("disconnect {node} b; del-peer {node} b; run 3s"));
            if promote {
                story.must("write a 16k 4k fua");
            }
            story.must(&format!("new-peer {node} b; connect {node} b one-side; run 1s"));
            if [0, 2, LEARNER]
                .into_iter()
                .any(|n| story.runner.world().core(n).unwrap().roster(VOLUME).is_none())
            {
                story.fail(&format!("the roster has ended at the change on {node}"));
            }
        }
        story.must("restart b; wait connected; wait uptodate; promote a; write a 0 4k fua; run 5s");
        assert_eq!(data(&mut story, 0), data(&mut story, 1));
        assert_eq!(data(&mut story, 0), data(&mut story, LEARNER));
    }
}

#[test]
fn a_main_site_that_stays_too_small_ends_the_roster_without_a_split_brain() {
    for order in [["a", "c", "d"], ["c", "a", "d"], ["d", "c", "a"]] {
        let mut story = without_b(true);
        for node in order {
            story.must(&format!("disconnect {node} b; del-peer {node} b; run 1s"));
        }
        // To the oracle, any option is an administrator's override.
        story.must("option a quorum majority; run 120s");
        assert!(story.runner.world().core(0).unwrap().roster(VOLUME).is_none());
        story.must("write a 0 4k fua; run 5s");
        assert_eq!(data(&mut story, 0), data(&mut story, LEARNER));
    }
}

#[test]
fn a_switch_of_sites_leaves_no_split_brain_for_the_end_of_the_roster() {
    let there = "promote d; write d 0 4k fua; run 3s";
    let back = "demote d; run 2s; promote a; write a 0 4k fua; run 10s";
    let absent = "cut d; run 15s; write a 4k 4k fua";
    for (steps, source) in [(vec![there], LEARNER), (vec![there, back], 0), (vec![there, back, absent], 0)] {
        let mut story = two_sites("option all on-no-quorum io-error");
        steps.into_iter().for_each(|step| story.must(step));
        let newest = data(&mut story, source);
        story.must("option all quorum-minimum-redundancy 1; run 5s; heal; wait connected; wait uptodate");
        assert!(story.runner.world().core(0).unwrap().roster(VOLUME).is_none());
        assert!([0, 1, LEARNER].into_iter().all(|n| data(&mut story, n) == newest));
    }
}

#[test]
fn the_lag_is_known_on_both_sides() {
    let mut story = two_sites("option all ping-timeout 50");
    story.must("promote a; run 2s; stall a d Da 10s; write a 0 64k; run 5s");
    let lag = |story: &mut Story, n| {
        let lag = story.runner.world().core(n).unwrap().status().devices[0].lags[0];
        (lag.bytes, lag.age.map(|age| age.as_secs().min(3)))
    };
    assert_eq!([lag(&mut story, 0), lag(&mut story, LEARNER)], [(Some(64 << 10), Some(3)); 2]);
    story.must("run 8s");
    assert_eq!([lag(&mut story, 0), lag(&mut story, LEARNER)], [(Some(0), Some(0)); 2]);
    story.must("cut d; run 20s; write a 0 8k");
    assert_eq!([lag(&mut story, 0), lag(&mut story, LEARNER)], [(Some(8 << 10), None), (None, None)]);
}

#[test]
fn a_learner_says_that_it_was_restored_until_it_is_current() {
    let mut story = two_sites("unchecked");
    let is_restored =
        |story: &mut Story| story.runner.world().core(LEARNER).unwrap().status().devices[0].lags[0].restored;
    story.must("promote a; snapshot d; write a 0 4k fua; run 11s; crash d; restore d");
    story.must("cut a d; cut b d; restart d; run 20s");
    assert!(is_restored(&mut story));
    story.must("heal; wait uptodate; run 1s; cut d; run 20s");
    assert!(!is_restored(&mut story));
}

#[test]
fn a_planned_switch_loses_nothing_and_needs_no_main_site_afterwards() {
    let mut story = two_sites("option all ping-timeout 20");
    delay(&mut story, "40ms");
    story.must("promote a; write a 0 64k fua");
    assert!(!story.does("promote d force"), "the main site is in use");
    story.must("demote a; run 1s; promote d; read d 0 64k; run 2s; crash a b c; run 20s");
    story.must("write d 64k 8k fua; cut d; restart a b c; run 20s");
    assert!(!story.does("promote a"), "the main site has handed over");
    story.must("heal; wait uptodate; demote d; run 1s; promote a; read a 0 72k; run 10s");
    story.must("crash d a; run 20s; promote b; read b 0 72k; restart all; wait uptodate");
    assert_eq!(data(&mut story, 0), data(&mut story, LEARNER));
}

/// The main site is lost at a random moment. Returns whether the learner was being resynced.
fn disaster(seed: u64) -> bool {
    let mut rng = Rng::new(seed);
    let mut story = two_sites(
        "option all resync-rate 100; option all on-congestion pull-ahead; option all congestion-fill 6",
    );
    delay(&mut story, "30ms");
    story.must("promote a");
    let mut images = vec![data(&mut story, 0)];
    for _ in 0..rng.range(5, 80) {
        story.must(&format!("write a {} 512 fua", rng.below(2048) * 512));
        images.push(data(&mut story, 0));
        match rng.below(40) {
            0 => story.must("reset a d"),
            1 => story.must("crash d; restart d"),
            2..=12 => story.must(&format!("run {}ms", rng.below(500))),
            _ => {}
        }
    }
    story.must("unchecked; crash a b c");
    story.must(if rng.chance(50) { "crash d; restart d; run 1s" } else { "run 20s" });
    let was_resynced = story.runner.status().contains("d Secondary Inconsistent");
    assert!(!story.does("promote d"));
    story.must("promote d force");
    if !images.contains(&data(&mut story, LEARNER)) {
        story.fail(&format!("seed {seed}: the volume never had this content"));
    }
    story.must("write d 0 4k fua");
    let sides = [0, LEARNER].map(|n| data(&mut story, n));
    story.must("restart all; run 60s");
    assert_eq!([0, LEARNER].map(|n| data(&mut story, n)), sides, "seed {seed}: a side was overwritten");

    let keeps_learner = rng.chance(70);
    // The first replica meets the second, which still has the data of the main site.
    let pause = format!("run {}ms", rng.below(4) * rng.below(8000));
    story.must(&match keeps_learner {
        true => {
            format!("connect a d discard-my-data; {pause}; connect b d discard-my-data; run 60s; connect a b")
        }
        false => format!("demote d; connect d a discard-my-data; {pause}; connect d b discard-my-data"),
    });
    story.must("wait uptodate; demote d; run 1s; promote a; wait uptodate");
    assert_eq!(data(&mut story, 0), data(&mut story, LEARNER));
    assert_eq!(data(&mut story, 1), sides[usize::from(keeps_learner)], "seed {seed}");
    assert!(story.runner.world().all_have_rosters());
    was_resynced
}

#[test]
fn a_forced_learner_has_an_earlier_state_and_overwrites_nothing() {
    assert!((0..30).filter(|seed| disaster(*seed)).count() > 2, "too few runs have met a resync");
}

#[test]
#[ignore = "takes minutes; see ocf-tests/tiers.toml"]
fn a_forced_learner_has_an_earlier_state_in_many_more_runs() {
    assert!((30..1000).filter(|seed| disaster(*seed)).count() > 50, "too few runs have met a resync");
}

#[test]
fn a_forced_learner_does_not_overwrite_a_newer_one_at_its_site() {
    let mut story = two_sites("option all ping-timeout 20");
    story.must(
        "promote d; run 5s; cut b; run 20s; write d 0 64k fua; run 2s; unchecked; crash d; heal; run 20s",
    );
    let newer = data(&mut story, 0);
    story.must("promote b force; write b 64k 4k fua; run 60s");
    assert_eq!(data(&mut story, 0), newer);
    story.must("connect a b discard-my-data; run 60s");
    assert_eq!(data(&mut story, 0), data(&mut story, 1));
    story.must("crash b; run 20s; promote a; write a 0 4k fua");
}

#[test]
fn the_volume_returns_to_a_main_site_whose_last_holder_stays_down() {
    let mut story = two_sites("unchecked");
    story.must("crash a; run 20s; promote b; write b 0 4k fua; crash b c; run 20s");
    story.must("promote d force; write d 4k 4k fua; demote d; restart a c; run 20s");
    story.must("disconnect a d force; disconnect c d force; connect a d discard-my-data; connect c d discard-my-data");
    within(&mut story, 20 * SECOND, "run 15s; promote a; write a 8k 4k fua");
}

/// The source clears its marks as the resync proceeds, and only a holder's vote changes at its end.
#[test]
fn a_disk_restored_around_a_resync_is_completed() {
    for node in ["b", "d"] {
        for (copied, crashed) in
            (0..8).flat_map(|copied| (0..8).map(move |crashed| (copied * 15, crashed * 20)))
        {
            let mut story = two_sites("option all ping-timeout 5");
            story.must(&format!("promote a; write a 0 4k fua; run 15s; crash {node}; run 15s"));
            story
                .must(&format!("write a 0 1M fua; run 15s; restart {node}; run {copied}ms; snapshot {node}"));
            story.must(&format!("run {crashed}ms; crash {node}; restore {node}; restart {node}"));
            story.must("wait uptodate; run 5s; check");
        }
    }
}

/// The sites are switched back and forth, while nodes are restored from any earlier time. Returns the number of restores.
fn switches_and_restores(seed: u64) -> usize {
    const NODES: [&str; 4] = ["a", "b", "c", "d"];
    const REPLICAS: [usize; 3] = [0, 1, LEARNER];
    let mut rng = Rng::new(seed);
    let mut story = two_sites("option all on-no-quorum io-error");
    NODES.iter().for_each(|node| story.must(&format!("snapshot {node}")));
    let (mut primary, mut restores) = (0, 0);
    let mut expected = data(&mut story, primary);
    story.must("promote a");
    for _ in 0..25 {
        let n = rng.below(4) as usize;
        let node = NODES[n];
        match rng.below(5) {
            0 => story.must(&format!("snapshot {node}")),
            1 if n != primary => {
                // Otherwise the node could be the last holder.
                story.must(&format!("wait uptodate; run {}ms", rng.below(3) * rng.below(3000)));
                story.must(&format!("{} {node}", ["crash", "kill", "down"][rng.below(3) as usize]));
                story.must(&format!(
                    "crash {node}; restore {node}; snapshot {node}; run {}s",
                    rng.below(3) * 10
                ));
                story.must(&format!("restart {node}; run {}ms", rng.below(3) * rng.below(3000)));
                restores += 1;
            }
            2 if node != "c" => {
                story.must(&format!("demote {}", NODES[primary]));
                if !story.does(&format!("promote {node}")) {
                    story.must(&format!("wait uptodate; run 5s; promote {node}"));
                }
                primary = n;
                story.must(&format!("read {node} 0 1M"));
            }
            _ => {
                let sector = rng.below(2048) as usize;
                story.must(&format!("wait connected; write {} {} 512 fua", NODES[primary], sector * 512));
                // A Primary that is being resynced may leave the write to its peer. Stamps only grow.
                expected[sector] = REPLICAS.map(|n| data(&mut story, n)[sector]).into_iter().max().unwrap();
            }
        }
    }
    story.must("wait uptodate; run 5s");
    if REPLICAS.into_iter().any(|n| data(&mut story, n) != expected) {
        story.fail(&format!("seed {seed}: a replica lacks a write"));
    }
    restores
}

#[test]
fn a_planned_switch_to_a_restored_replica_loses_nothing() {
    assert!((0..30).map(switches_and_restores).sum::<usize>() > 60, "too few nodes were restored");
}

/// `split-brain merge` takes whatever only one side has marked.
#[test]
fn each_replica_marks_what_a_restored_site_has_lost() {
    for (first, forced, promotions) in
        [("a", false, 1), ("c", false, 1), ("a", false, 9), ("c", true, 1), ("b", true, 1), ("a", true, 1)]
    {
        let mut story = two_sites_without_oracle("unchecked");
        story.must("promote d; write d 0 4k fua; run 6s; snapshot d; write d 4k 4k fua; run 6s");
        story.must("demote d; run 1s; promote d; write d 4k 4k fua; run 11s");
        story.must("crash d; restore d; cut d; restart d; run 15s");
        if forced {
            story.must("promote a force; run 20s; connect b a discard-my-data; run 20s");
        }
        // Its serial grows with each promotion, until it no longer reveals the restore.
        (0..promotions).for_each(|_| story.must("promote d; write d 8k 4k fua; run 6s; demote d"));
        story.must(&format!("heal {first} d; run 30s; heal; run 30s"));
        let status = story.runner.status();
        let marked = |line: &&str| line.starts_with("  d StandAlone") && line.contains("oos:1024");
        if status.lines().filter(marked).count() != 2 {
            story.fail("the marks lack a write");
        }
    }
}

/// The only holder decides several rosters by itself, while the others are still told to record the first.
#[test]
fn an_order_that_overtakes_reports_is_no_fork() {
    for delay in 125..140 {
        let mut story = two_sites("option all on-no-quorum io-error");
        story.must("snapshot b; promote a; write a 0 4k fua; demote a; run 1s; down b; crash b; restore b");
        story.must("slow-metadata a 15ms; slow-metadata b 10ms; stall a d AnnexedReport 100ms");
        story.must(&format!("promote d &; run {delay}ms; restart b; run 16ms"));
        story.does("promote d");
        story.must("run 20s; promote d");
    }
}
