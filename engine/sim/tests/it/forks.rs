//! A node is promoted by force, or is restored from a snapshot and starts where no peer can tell. It may then serve old data. But
//! no acknowledged write that is still on a disk may be overwritten, and the sides may stay apart only if both have had a
//! Primary, or if nothing can tell.

use crate::story::Story;
use palisade_sim::node::VOLUME;
use palisade_sim::rng::Rng;

const NODES: [&str; 3] = ["a", "b", "c"];

struct Run {
    story: Story,
    rng: Rng,
    replicas: usize,
    /// The next block. Each is written once.
    block: usize,
    acknowledged: Vec<usize>,
    first_lineage: Option<u64>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let replicas = 2 + seed as usize % 2;
        let mut story = Story::with_roster(&NODES, &NODES[replicas..]);
        story.must("unchecked");
        let mut run = Self {
            story,
            rng: Rng::new(seed),
            replicas,
            block: 0,
            acknowledged: Vec::new(),
            first_lineage: None,
        };
        run.first_lineage = run.lineage();
        run
    }

    fn lineage(&mut self) -> Option<u64> {
        Some(self.story.runner.world().core(0)?.roster(VOLUME)?.lineage)
    }

    fn pick(&mut self, count: usize) -> &'static str {
        NODES[self.rng.below(count as u64) as usize]
    }

    /// Writes a block if the node can be promoted, and leaves it Primary.
    fn write(&mut self, node: &str) -> bool {
        let is_up = !self.story.runner.status().contains(&format!("{node} down"));
        let promoted = is_up && self.story.does(&format!("promote {node}"));
        if promoted && self.story.does(&format!("write {node} {}k 4k fua", self.block * 4)) {
            self.acknowledged.push(self.block);
        }
        self.block += 1;
        // A snapshot that lacks less than that may go unnoticed.
        self.story.must("run 6s");
        promoted
    }

    fn demote_all(&mut self) {
        self.story.must("demote a; demote b; demote c");
    }

    fn live(&mut self) {
        for _ in 0..self.rng.range(1, 7) {
            let (node, replica) = (self.pick(3), self.pick(self.replicas));
            match self.rng.below(10) {
                0 | 1 => self.story.must(&format!("crash {node}; run 12s")),
                2 | 3 => self.story.must(&format!("restart {node}; run 12s")),
                4 => self.demote_all(),
                _ => drop(self.write(replica)),
            }
        }
    }

    fn blocks_on(&mut self, n: usize) -> Vec<usize> {
        let data = &self.story.runner.world().nodes[n].drive(VOLUME).data.current;
        self.acknowledged.iter().copied().filter(|block| data[block * 8] != 0).collect()
    }

    fn surviving_blocks(&mut self) -> std::collections::BTreeSet<usize> {
        (0..self.replicas).flat_map(|n| self.blocks_on(n)).collect()
    }

    /// Keeps one side of a split brain, as `palisade volume split-brain resolve` does.
    fn resolve(&mut self) {
        self.demote_all();
        let status = self.story.runner.status();
        let sides: Vec<usize> = (0..self.replicas)
            .filter(|n| status.contains(&format!("{} Secondary UpToDate", NODES[*n])))
            .collect();
        let Some(keep) = sides.get(self.rng.below(sides.len() as u64) as usize).copied() else { return };
        let kept = self.blocks_on(keep);
        for node in NODES[..self.replicas].iter().filter(|node| **node != NODES[keep]) {
            let kept = NODES[keep];
            self.story
                .must(&format!("disconnect {node} {kept} force; connect {node} {kept} discard-my-data"));
        }
        self.story.must("run 60s; connect a b; connect a c; connect b c; wait uptodate; check");
        if (0..self.replicas).any(|n| self.blocks_on(n) != kept) {
            self.story.fail("the replicas lack the data that was chosen");
        }
    }
}

/// Returns whether the run ended in a split brain.
fn restore(seed: u64) -> bool {
    let mut run = Run::new(seed);
    let replicas = run.replicas;
    let (restored, late) = (run.pick(3), run.pick(3));
    run.live();
    run.story.must(&format!("snapshot {restored}"));
    run.live();
    let is_old = seed.is_multiple_of(5);
    for _ in 0..if is_old { 20 } else { 0 } {
        let replica = run.pick(replicas);
        run.write(replica);
        run.demote_all();
    }
    run.live();
    // The node that is cut off may be a Primary that keeps running.
    let spared = Some(late).filter(|late| *late != restored && run.rng.chance(50));
    let crashed: Vec<&str> = NODES.into_iter().filter(|node| Some(*node) != spared).collect();
    run.story
        .must(&format!("cut {late}; crash {}; restore {restored}; restart all; run 15s", crashed.join(" ")));
    let mut promoted = false;
    for _ in 0..run.rng.below(5) {
        let replica = run.pick(replicas);
        promoted |= run.write(replica);
        run.demote_all();
    }

    let before = run.surviving_blocks();
    run.story.must("heal; run 90s; check");
    if run.surviving_blocks() != before {
        run.story.fail(&format!("seed {seed}: an acknowledged write was overwritten"));
    }
    if run.story.runner.status().contains("own-demotion") {
        run.demote_all();
        run.story.must("run 60s");
    }
    let status = run.story.runner.status();
    let is_split = status.contains("StandAlone");
    // Nothing says what a restored node had while it was the only holder.
    let needs_force = !status.contains("UpToDate") && (promoted || !status.contains("Connecting"));
    if is_split && !promoted && !is_old {
        run.story
            .fail(&format!("seed {seed}: a split brain, although nothing was written since the restore"));
    } else if is_split {
        run.resolve();
    } else {
        if needs_force {
            run.story.must(&format!("promote {restored} force"));
        }
        run.story.must("wait uptodate; check");
    }
    is_split
}

/// A replica is promoted by force while some nodes are away. Returns whether the run ended in a split brain.
fn force(seed: u64) -> bool {
    let mut run = Run::new(seed);
    let forced = run.pick(run.replicas);
    let index = |name| NODES.iter().position(|node| *node == name).unwrap();
    run.story.must(&format!("snapshot {forced}"));
    run.live();
    run.live();
    run.demote_all();
    run.story.must(&format!("restart {forced}; run 15s"));
    let picked = run.pick(3);
    let companion = run.rng.chance(40).then_some(picked);
    let away: Vec<&str> =
        NODES.into_iter().filter(|node| *node != forced && Some(*node) != companion).collect();
    let was_current = run.story.runner.world().all_up_to_date();
    run.story.must(&format!("crash {}; run 12s", away.join(" ")));
    let is_restored = seed.is_multiple_of(7);
    if is_restored {
        run.story.must(&format!("crash {forced}; restore {forced}; restart {forced}; run 15s"));
    }
    run.story.must(&format!("promote {forced} force"));
    let count = run.acknowledged.len();
    if !run.write(forced) || run.acknowledged.len() == count {
        run.story.fail(&format!("seed {seed}: the forced Primary cannot write"));
    }
    let mut kept = run.blocks_on(index(forced));
    for n in away.into_iter().map(index).filter(|n| *n < run.replicas).collect::<Vec<_>>() {
        kept.extend(run.blocks_on(n));
    }

    run.story.must("restart all; run 90s; check");
    if !run.surviving_blocks().is_superset(&kept.into_iter().collect()) {
        run.story
            .fail(&format!("seed {seed}: a write on the forced disk or on an absent one was overwritten"));
    }
    let is_split = run.story.runner.status().contains("StandAlone");
    if is_split && was_current && !is_restored {
        run.story.fail(&format!("seed {seed}: a split brain, although the forced replica had every write"));
    } else if is_split {
        run.resolve();
    }
    run.story.must("wait uptodate; check");
    if run.lineage() != run.first_lineage {
        run.story.fail(&format!("seed {seed}: the roster was dissolved"));
    }
    is_split
}

fn check(run: fn(u64) -> bool, seeds: std::ops::Range<u64>) {
    let results: Vec<_> = seeds.map(|seed| std::panic::catch_unwind(|| run(seed)).ok()).collect();
    let count = |result| results.iter().filter(|found| **found == result).count();
    println!("{} runs, {} split brains", results.len(), count(Some(true)));
    assert_eq!(count(None), 0, "runs have failed");
    assert_ne!(count(Some(true)), 0, "no run has forked");
}

#[test]
fn a_restored_node_costs_no_write_on_another_disk() {
    check(restore, 0..200);
}

#[test]
#[ignore = "takes minutes; see ocf-tests/tiers.toml"]
fn a_restored_node_costs_no_write_in_many_more_runs() {
    check(restore, 200..5000);
}

#[test]
fn a_forced_promotion_keeps_the_lineage_and_the_absent_disks() {
    check(force, 0..200);
}

#[test]
#[ignore = "takes minutes; see ocf-tests/tiers.toml"]
fn a_forced_promotion_keeps_them_in_many_more_runs() {
    check(force, 200..5000);
}

/// `b` has missed a write and is forced, while `a` is down and loses its record.
fn force_beside_damaged_record() -> Story {
    let mut story = Story::with_roster(&NODES, &["c"]);
    story.must(
        "unchecked; promote a; write a 8k 4k fua; crash b; run 20s; write a 0 4k fua; crash a; lose-record a",
    );
    story.must("restart b; run 20s; promote b force; write b 4k 4k fua; demote b");
    story
}

fn first_blocks_written(story: &mut Story) -> [[bool; 2]; 2] {
    let nodes = &story.runner.world().nodes;
    [0, 1].map(|n| [0, 8].map(|sector| nodes[n].drive(VOLUME).data.current[sector] != 0))
}

#[test]
fn a_holder_that_misses_a_force_and_loses_its_record_keeps_its_data() {
    for meeting in ["restart a", "promote b; restart a", "promote c; cut a b; restart a; run 30s; heal"] {
        for (victim, survivor, kept) in [("a", "b", [false, true]), ("b", "a", [true, false])] {
            let mut story = force_beside_damaged_record();
            story.must(&format!("{meeting}; run 60s"));
            if first_blocks_written(&mut story) != [[true, false], [false, true]] {
                story.fail("a disk was overwritten");
            }
            story.must(&format!(
                "demote b; demote c; connect {victim} {survivor} discard-my-data; connect {survivor} {victim}; run 30s"
            ));
            story.must(&format!("promote {survivor} force; wait uptodate; check"));
            assert_eq!(first_blocks_written(&mut story), [kept; 2]);
        }
    }
}

/// `b` is stale, and learns from the tiebreaker which serial `a` has had.
#[test]
fn a_forced_copy_is_not_deposed_for_its_old_serial() {
    let mut story = Story::with_roster(&NODES, &["c"]);
    story.must("unchecked; snapshot a; crash b; run 12s; promote a");
    (0..8).for_each(|_| story.must("write a 0 4k fua; run 6s"));
    story.must("crash a; restart b; run 12s; crash b c; restore a; restart a; run 15s");
    story.must("promote a force; write a 4k 4k fua; restart b; run 15s; write a 8k 4k fua");
    story.must("restart c; wait uptodate; check; write a 8k 4k fua");
}

#[test]
fn a_record_that_is_lost_long_after_a_force_is_replaced() {
    let mut story = Story::with_roster(&NODES, &["c"]);
    story.must("crash a c; run 20s; promote b force; restart all; wait uptodate; run 5s; guarantee");
    story.must("crash a; lose-record a; run 20s; write b 0 4k fua; restart a; wait uptodate; check");
}

/// `restored` crashes `delay` after a write to a new extent, and is restored to just before that write.
fn restore_to_last_moment(clients: &[&str], restored: &str, delay: &str) -> Story {
    let mut story = Story::with_roster_and_size(&NODES, clients, "12M");
    story.must(&format!("promote a; write a 0 4k fua; run 1s; snapshot {restored}; write a 9M 4k fua"));
    story.must(&format!("run {delay}; crash {restored}; restore {restored}"));
    story
}

#[test]
fn a_survivor_resyncs_a_copy_that_no_serial_reveals() {
    for restored in ["a", "b"] {
        restore_to_last_moment(&["c"], restored, "150ms")
            .must("run 20s; restart all; wait uptodate; check; promote a; read a 9M 4k");
    }
}

#[test]
fn the_replicas_are_equal_even_if_such_a_copy_has_taken_over() {
    restore_to_last_moment(&["c"], "a", "150ms")
        .must("unchecked; cut a b; restart a; run 15s; promote a; run 1s; heal; wait uptodate; check");
}

#[test]
fn a_copy_that_lacks_a_new_extent_is_soon_recognisable() {
    let mut story = restore_to_last_moment(&["c"], "a", "400ms");
    story.must("cut a b; restart a; run 15s");
    assert!(!story.does("promote a"));
    story.must("heal; wait uptodate; check; promote a; read a 9M 4k");
    restore_to_last_moment(&[], "b", "400ms").must(
        "run 20s; demote a; run 1s; crash a; restart all; wait uptodate; check; promote b; read b 9M 4k",
    );
}

/// `a` is down, and has a copy in which it is the only holder.
fn restored_only_holder() -> Story {
    let mut story = Story::with_roster(&NODES, &["c"]);
    story.must("unchecked; crash b; run 20s; promote a; write a 0 4k fua; demote a; run 1s; snapshot a");
    story.must("restart b; wait uptodate; promote b; write b 0 4k fua; demote b; run 6s");
    story.must("crash a; run 20s; restore a");
    story
}

#[test]
fn a_restored_only_holder_waits_for_its_peers() {
    let mut story = restored_only_holder();
    story.must("restart a");
    if story.does("promote a") {
        story.must("write a 4k 4k fua");
    }
    story.must("wait uptodate; check");
}

#[test]
fn a_restored_only_holder_does_not_trust_a_tiebreaker_that_was_down() {
    let mut story = Story::with_roster(&NODES, &["c"]);
    story.must("unchecked; crash b; run 20s; promote a; write a 0 4k fua; demote a; run 1s");
    story.must("crash c; run 20s; snapshot a");
    story.must("restart b; run 30s; promote b; write b 0 4k fua; demote b; run 6s");
    story.must("crash all; restore a; restart c; restart a; run 1s; restart b");
    story.must("promote a; write a 4k 4k fua; wait uptodate; check");
}

/// With a second holder, it would no longer count as alone.
#[test]
fn a_restored_only_holder_does_not_refill_a_replica_that_was_down() {
    let mut story = Story::with_roster(&NODES, &[]);
    story.must("unchecked; promote a; crash c; run 20s; write a 0 4k fua; detach b; run 20s");
    story.must(
        "restart c; detach c; run 20s; write a 0 4k fua; demote a; run 1s; crash c; run 20s; snapshot a",
    );
    story.must("attach b; run 30s; promote b; write b 0 4k fua; demote b; run 6s");
    story.must("crash a; run 20s; restore a; crash b; restart c; restart a; run 1s; restart b");
    story.must("promote a; write a 4k 4k fua; wait uptodate; run 1s; check");
}

#[test]
fn an_only_holder_is_promoted_without_its_peers() {
    restored_only_holder().must("crash b; crash c; restart a; promote a; write a 0 4k fua");
}
