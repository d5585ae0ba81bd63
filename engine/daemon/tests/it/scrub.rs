//! Scrubs between real engines whose disks are damaged behind their backs. The test with loop devices needs root.

use crate::support::loop_device::Loop;
use crate::support::views::{MIB, Workload};
use crate::support::{Cluster, MINOR, Node, Setup, until};
use palisade_control::{Command, MetaIndex, Options, Reply, ScrubAction, ScrubProgress};
use palisade_metadata::image::create_md;
use palisade_metadata::{Geometry, Kind, Layout, Superblock, Version};
use std::fs::{self, File};
use std::sync::mpsc::{TryRecvError, channel};

const LEN: usize = 6 << 20;

fn setup(nodes: u8) -> Setup {
    Setup { nodes, bytes: 8 * MIB, ..Setup::default() }
}

fn content() -> Vec<u8> {
    (0..LEN / 4096).flat_map(|block| [(block % 251 + 1) as u8; 4096]).collect()
}

fn filled(setup: &Setup) -> Cluster {
    let cluster = Cluster::ready(setup);
    cluster.fill(&content());
    cluster
}

/// Its digests are recorded on all nodes.
fn scrubbed(setup: &Setup) -> Cluster {
    let mut cluster = filled(setup);
    // The last node sees the end only after it has recorded the last chunk.
    assert_eq!(found(&cluster.nodes.last_mut().unwrap().scrub()), (vec![], vec![]));
    cluster
}

/// The repairs by node, and the MiB that are undecided.
fn found(progress: &ScrubProgress) -> (Vec<(u8, u64)>, Vec<u64>) {
    let repaired = progress.repaired.iter().map(|(node, repairs)| (*node, repairs.count));
    (repaired.collect(), progress.undecided.iter().map(|position| position / MIB).collect())
}

fn all_have(cluster: &Cluster, content: &[u8]) -> bool {
    cluster.nodes.iter().filter(|node| !node.client).all(|node| node.stored(content.len()) == content)
}

fn demote(node: &mut Node) {
    until("the demotion", || {
        matches!(node.call(Command::Secondary { force: false }), Reply::Ok { .. }).then_some(())
    });
}

/// Stops both nodes, and starts them as Secondaries.
fn restart(cluster: &mut Cluster, between: impl FnOnce(&mut Cluster)) {
    demote(&mut cluster.nodes[0]);
    cluster.nodes.iter_mut().for_each(Node::down);
    between(cluster);
    start(cluster, &[0, 1]);
}

fn start(cluster: &mut Cluster, nodes: &[usize]) {
    for n in nodes {
        cluster.nodes[*n].apply_al();
        cluster.up(*n);
    }
    cluster.await_equal(0, 1);
}

fn digest_file(node: &Node) -> std::path::PathBuf {
    node.dir.join(format!("drbd-minor-{MINOR}.digests"))
}

#[test]
fn a_majority_repairs_any_of_three_disks() {
    let mut cluster = filled(&Setup { quorum: "majority", ..setup(3) });
    (0..).zip(&cluster.nodes).for_each(|(n, node)| node.flip(n * MIB + 77));
    // Two disks are bad in one chunk, in different places.
    cluster.nodes[0].flip(4 * MIB);
    cluster.nodes[1].flip(4 * MIB + 1);
    assert_eq!(found(&cluster.nodes[2].scrub()), (vec![(0, 1), (1, 1), (2, 1)], vec![4]));
    assert!(all_have(&cluster, &content()[..4 << 20]));

    cluster.nodes[1].order_scrub(ScrubAction::Resolve(2));
    assert!(cluster.nodes[1].await_scrub().undecided.is_empty() && all_have(&cluster, &content()));
    // Now the records decide the same damage.
    cluster.nodes[0].flip(4 * MIB);
    cluster.nodes[2].flip(4 * MIB + 1);
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![(0, 1), (2, 1)], vec![]));
    assert!(all_have(&cluster, &content()));
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![], vec![]));
}

#[test]
fn damage_that_was_copied_does_not_outvote_the_good_copy() {
    let mut cluster = filled(&Setup { quorum: "majority", ..setup(3) });
    // A resync copies the damage, from whichever source.
    cluster.nodes[..2].iter().for_each(|node| node.flip(MIB));
    cluster.nodes[2].down();
    cluster.nodes[2].replace_disk();
    cluster.up(2);
    (0..2).for_each(|n| cluster.await_equal(2, n));
    cluster.nodes[1].flip(MIB);
    // Two disks get the same damage in a chunk that is already undecided.
    cluster.nodes[0].flip(3 * MIB);
    cluster.nodes[2].flip(3 * MIB + 1);
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![], vec![1, 3]));
    assert!(cluster.nodes[0].log().contains("copied by a resync"));
    cluster.nodes[2].flip(3 * MIB + 1);
    cluster.nodes[2].flip(3 * MIB);
    // This drops the records, and with them the knowledge of the resync.
    cluster.nodes[2].kill();
    start(&mut cluster, &[2]);
    (0..2).for_each(|n| cluster.await_equal(2, n));
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![], vec![1, 3]));

    cluster.nodes[0].order_scrub(ScrubAction::Resolve(1));
    assert!(cluster.nodes[0].await_scrub().undecided.is_empty() && all_have(&cluster, &content()));
}

#[test]
fn what_a_verify_found_survives_restarts_until_a_scrub_repairs_it() {
    let net = vec![("verify-alg", "crc32c"), ("socket-check-timeout", "1")];
    let mut cluster = filled(&Setup { quorum: "majority", net, ..setup(3) });
    cluster.nodes.iter_mut().for_each(Node::await_guarantee);
    cluster.nodes[0].flip(MIB);
    let await_marks = |cluster: &mut Cluster, kib: u64| {
        for (n, peer) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            until("the marks", || {
                let pd = cluster.nodes[n].connection(peer).peer_devices.remove(0);
                let states = (pd.replication_state.as_str(), pd.peer_disk_state.as_str());
                (states == ("Established", "UpToDate") && pd.out_of_sync == kib).then_some(())
            });
        }
    };
    for peer_node_id in [1, 2] {
        cluster.nodes[0].ok(Command::Verify {
            peer_node_id,
            volume: 0,
            start_sector: None,
            stop_sector: None,
        });
    }
    await_marks(&mut cluster, 4);
    demote(&mut cluster.nodes[0]);

    for n in [0, 1] {
        cluster.nodes[n].down();
        assert_eq!(cluster.nodes[2].status().obstacles.verify_differences, [0]);
        cluster.nodes[n].apply_al();
        cluster.up(n);
        await_marks(&mut cluster, 4);
    }
    assert_eq!(found(&cluster.nodes[2].scrub()), (vec![(0, 1)], vec![]));
    await_marks(&mut cluster, 0);
    assert!(cluster.nodes.iter_mut().all(|node| node.status().obstacles.verify_differences.is_empty()));
    assert!(all_have(&cluster, &content()));
}

#[test]
fn the_records_repair_either_of_two_disks() {
    let net = vec![("data-integrity-alg", "crc32c"), ("socket-check-timeout", "1")];
    let mut cluster = filled(&Setup { clients: &[2], quorum: "majority", net, ..setup(3) });
    cluster.nodes[1].scrub();
    let size = cluster.nodes[0].size_kib() * 1024;
    cluster.nodes[0].flip(MIB);
    cluster.nodes[1].flip(3 * MIB - 1);
    cluster.nodes[1].flip(size - 1);
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![(0, 1), (1, 2)], vec![]));
    assert!(all_have(&cluster, &content()) && cluster.nodes[1].stored(size as usize).last() == Some(&0));

    // A diskless Primary coordinates, too.
    cluster.switch_over(0, 2);
    cluster.nodes[0].flip(0);
    assert_eq!(found(&cluster.nodes[2].scrub()), (vec![(0, 1)], vec![]));
    assert!(all_have(&cluster, &content()));
}

#[test]
fn what_was_written_since_or_is_bad_on_both_disks_is_left_alone() {
    let mut cluster = scrubbed(&setup(2));
    cluster.nodes[0].nbd().write(MIB, &[9; 512]).unwrap();
    cluster.nodes[0].flip(MIB + 8192);
    // Node 1 loses this write, and so has the recorded content again.
    let mut block = content()[2 << 20..][..512].to_vec();
    block[0] ^= 0xff;
    cluster.nodes[0].nbd().write(2 * MIB, &block).unwrap();
    cluster.nodes[1].flip(2 * MIB);
    cluster.nodes.iter().for_each(|node| node.flip(3 * MIB));
    let before = [0, 1].map(|n| cluster.nodes[n].stored(LEN));
    assert_eq!(found(&cluster.nodes[1].scrub()), (vec![], vec![1, 2, 3]));
    assert!(before == [0, 1].map(|n| cluster.nodes[n].stored(LEN)));

    let command = cluster.nodes[0].scrub_command(ScrubAction::Resolve(5));
    assert!(cluster.nodes[0].refused(command).info[0].contains("no replica"));
    cluster.nodes[0].order_scrub(ScrubAction::Resolve(1));
    assert_eq!(found(&cluster.nodes[0].await_scrub()), (vec![(0, 2)], vec![]));
    assert!(all_have(&cluster, &before[1]));
}

#[test]
fn a_resync_counts_as_a_write() {
    let mut cluster = scrubbed(&setup(2));
    cluster.nodes[1].down();
    let mut written = content();
    written[1 << 20] ^= 0xff;
    cluster.nodes[0].nbd().write(MIB, &written[1 << 20..][..4096]).unwrap();
    start(&mut cluster, &[1]);
    // Only node 1 is left to know of that write.
    cluster.switch_over(0, 1);
    cluster.nodes[0].down();
    fs::remove_file(digest_file(&cluster.nodes[0])).unwrap();
    start(&mut cluster, &[0]);
    cluster.nodes[1].flip(MIB);
    cluster.nodes[0].flip(0);
    assert_eq!(found(&cluster.nodes[1].scrub()), (vec![(0, 1)], vec![1]));
    assert!(cluster.nodes[0].stored(LEN) == written);
}

#[test]
fn repairs_among_writes_lose_none_of_them() {
    for protocol in ["C", "A"] {
        let net = vec![("protocol", protocol), ("socket-check-timeout", "1")];
        let mut cluster = Cluster::ready(&Setup { net, ..setup(3) });
        let mut workload = Workload::new(7, &mut cluster.nodes[0]);
        // The workload stays in the first 4 MiB, and a writer in the first block of the fifth, whose other blocks rot.
        workload.content.truncate(4 << 20);
        let (primary, others) = cluster.nodes.split_first_mut().unwrap();
        let last = std::thread::scope(|scope| {
            // A panic drops the sender too, and so stops the writer.
            let (scrubbing, stop) = channel::<()>();
            let (primary, workload) = (&*primary, &mut workload);
            let writer = scope.spawn(move || {
                let (mut nbd, mut count) = (primary.nbd(), 0_u64);
                while stop.try_recv() == Err(TryRecvError::Empty) {
                    count += 1;
                    nbd.write(4 * MIB, &count.to_be_bytes().repeat(512)).unwrap();
                    workload.run(primary, 1 + count as usize % 8);
                    assert_eq!(nbd.read(4 * MIB, 512).unwrap()[..8], count.to_be_bytes());
                }
                nbd.flush().unwrap();
                count
            });
            for round in 0..2 {
                let bad = if round == 0 { primary } else { &others[0] };
                [4 * MIB + 8192 + round, 5 * MIB].into_iter().for_each(|position| bad.flip(position));
                let progress = others[1].scrub();
                assert!(progress.repaired.contains_key(&(round as u8)), "{progress:?}");
                assert!(progress.undecided.iter().all(|position| *position == 4 * MIB), "{progress:?}");
                assert!(!progress.repaired.contains_key(&2), "{progress:?}");
            }
            drop(scrubbing);
            writer.join().unwrap()
        });
        cluster.nodes[0].scrub();
        if !cluster.nodes[0].scrub_status().progress.undecided.is_empty() {
            cluster.nodes[0].order_scrub(ScrubAction::Resolve(2));
            cluster.nodes[0].await_scrub();
        }
        workload.content.extend(last.to_be_bytes().repeat(512));
        workload.content.resize(LEN, 0);
        assert!(all_have(&cluster, &workload.content), "protocol {protocol}");
    }
}

#[test]
fn one_intact_digest_file_is_enough_and_none_decides_nothing() {
    let mut cluster = scrubbed(&setup(2));
    let damage = |node: &Node| {
        let mut bytes = fs::read(digest_file(node)).unwrap();
        *bytes.iter_mut().rev().nth(10).unwrap() ^= 1;
        fs::write(digest_file(node), bytes).unwrap();
    };
    restart(&mut cluster, |cluster| damage(&cluster.nodes[0]));
    assert!(cluster.nodes[0].log().contains("digests is damaged"));
    cluster.nodes[1].flip(0);
    cluster.nodes[0].flip(MIB);
    assert_eq!(found(&cluster.nodes[1].scrub()), (vec![(0, 1), (1, 1)], vec![]));

    restart(&mut cluster, |cluster| {
        damage(&cluster.nodes[0]);
        fs::remove_file(digest_file(&cluster.nodes[1])).unwrap();
    });
    cluster.nodes[1].flip(0);
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![], vec![0]));
    assert!(cluster.nodes[0].stored(LEN) == content() && cluster.nodes[1].stored(LEN) != content());
}

#[test]
fn digests_from_before_a_crash_are_not_used() {
    let mut cluster = scrubbed(&setup(2));
    let mut old = Vec::new();
    restart(&mut cluster, |cluster| {
        old.extend(cluster.nodes.iter().map(|node| fs::read(digest_file(node)).unwrap()));
    });
    cluster.nodes[0].promote_when_possible();
    let mut written = content();
    written[0] ^= 0xff;
    cluster.fill(&written[..4096]);
    demote(&mut cluster.nodes[0]);
    for (node, old) in cluster.nodes.iter_mut().zip(old) {
        node.kill();
        fs::write(digest_file(node), old).unwrap();
    }
    start(&mut cluster, &[0, 1]);
    // This copy matches the old digests again.
    cluster.nodes[1].flip(0);
    assert_eq!(found(&cluster.nodes[0].scrub()), (vec![], vec![0]));
    assert!(cluster.nodes[0].stored(LEN) == written);
}

/// A new loop device has new counters, as every block device has after a reboot.
#[test]
fn digests_outlast_a_reboot_but_not_a_write_that_the_kernel_has_counted() {
    let mut cluster = Cluster::prepare(&setup(2));
    let file = cluster.nodes[1].disk.clone();
    let mut device = Some(Loop::under(&mut cluster.nodes[1], 512));
    cluster.start_prepared();
    cluster.fill(&content());
    cluster.nodes[1].scrub();
    restart(&mut cluster, |cluster| {
        fs::remove_file(digest_file(&cluster.nodes[0])).unwrap();
        drop(device.take());
        cluster.nodes[1].disk = file;
        cluster.nodes[1].flip(0);
        device = Some(Loop::under(&mut cluster.nodes[1], 512));
    });
    assert_eq!(found(&cluster.nodes[1].scrub()), (vec![(1, 1)], vec![]));
    restart(&mut cluster, |cluster| {
        fs::remove_file(digest_file(&cluster.nodes[0])).unwrap();
        cluster.nodes[1].flip(0);
    });
    assert_eq!(found(&cluster.nodes[1].scrub()), (vec![], vec![0]));
    cluster.nodes[1].down();
}

#[test]
fn a_scrub_resumes_after_a_restart_and_on_the_next_primary() {
    let mut cluster = Cluster::ready(&Setup { bytes: 256 * MIB, ..Setup::default() });
    cluster.nodes[0].order_scrub(ScrubAction::Start);
    let running = |node: &mut Node| node.scrub_status().progress.running;
    until("progress", || running(&mut cluster.nodes[0]).filter(|pass| pass.position > MIB));
    cluster.nodes[1].down();
    let paused = running(&mut cluster.nodes[0]).unwrap();
    assert!(cluster.nodes[0].scrub_status().obstacle.unwrap().contains("n1"));
    cluster.nodes[0].down();
    for position in [0, 250 * MIB] {
        cluster.nodes[1].flip(position);
    }
    start(&mut cluster, &[0, 1]);
    cluster.nodes[1].promote_when_possible();
    let progress = cluster.nodes[0].await_scrub();
    assert_eq!(found(&progress), (vec![], vec![250]), "the first chunk was not compared again");
    assert_eq!(progress.last.unwrap().started, paused.started);
}

#[test]
fn the_primary_reports_a_pause_whose_cause_it_cannot_see() {
    let mut cluster = filled(&setup(3));
    cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 2, force: false });
    cluster.nodes[0].order_scrub(ScrubAction::Start);
    let obstacle = until("the pause", || cluster.nodes[0].scrub_status().obstacle);
    assert!(obstacle.contains("not all connected to each other"), "{obstacle}");

    for (n, peer) in [(1, 2), (2, 1)] {
        cluster.nodes[n].call(Command::Disconnect { peer_node_id: peer, force: true });
        cluster.nodes[n].connect(peer);
    }
    assert!(cluster.nodes[0].await_scrub().last.is_some_and(|pass| !pass.declined && pass.skipped == 0));
}

#[test]
fn the_schedule_is_shared_and_kept_and_starts_scrubs() {
    let mut cluster = filled(&setup(2));
    let first = cluster.nodes[0].scrub_status();
    assert_eq!((first.interval, first.progress), (7 * 86_400, ScrubProgress::default()));
    assert!(first.due.unwrap() > palisade_os::clock::unix_seconds() + 3000);
    let threads = |node: &Node| {
        let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
        tasks
            .filter(|task| {
                fs::read(task.as_ref().unwrap().path().join("comm")).is_ok_and(|name| name == b"digests\n")
            })
            .count()
    };
    cluster.nodes[1].order_scrub(ScrubAction::Schedule(1));
    let last = until("a scheduled scrub", || cluster.nodes[1].scrub_status().progress.last);
    assert!(last.scheduled && threads(&cluster.nodes[0]) == 0);

    cluster.nodes[1].order_scrub(ScrubAction::Schedule(0));
    until("the new schedule", || (cluster.nodes[0].scrub_status().interval == 0).then_some(()));
    cluster.nodes[0].order_scrub(ScrubAction::Start);
    cluster.nodes[0].order_scrub(ScrubAction::Stop);
    restart(&mut cluster, |cluster| {
        fs::write(cluster.nodes[0].dir.join(format!("drbd-minor-{MINOR}.scrub")), "{ damaged").unwrap();
    });
    let kept =
        until("the peer's state", || Some(cluster.nodes[0].scrub_status()).filter(|s| s.interval == 0));
    assert!(kept.due.is_none() && kept.progress.running.is_none() && kept.progress.last.is_some());
}

/// Node 0 has external metadata, so its data file can be cut short: reads beyond the end fail until it is written there.
#[test]
fn an_unreadable_block_is_rewritten_until_the_disk_has_failed_too_often() {
    let mut cluster = Cluster::prepare(&setup(2));
    let (data, meta) = (cluster.nodes[0].dir.join("data"), cluster.nodes[0].dir.join("meta"));
    let (data_file, meta_file) = (File::create_new(&data).unwrap(), File::create_new(&meta).unwrap());
    data_file.set_len(LEN as u64).unwrap();
    meta_file.set_len(MIB).unwrap();
    let layout = Layout::compute(Kind::FlexExternal, MIB, Some(LEN as u64 / 512), Geometry::new(4)).unwrap();
    create_md(&meta_file, &layout, &Superblock::fresh(Version::V09, &layout)).unwrap();
    let node = &mut cluster.nodes[0];
    node.spawn();
    node.configure();
    node.peer(1, cluster.net.clone());
    node.ok(Command::Attach {
        minor: MINOR,
        backing_device: data.to_str().unwrap().into(),
        meta_device: meta.to_str().unwrap().into(),
        meta_index: MetaIndex::FlexExternal,
        options: Options::new(),
    });
    node.disk = data;
    node.connect(1);
    cluster.up(1);
    cluster.skip_initial_sync();
    cluster.nodes[0].promote_when_possible();
    cluster.fill(&content());

    let (last, node) = (LEN - 4096, &mut cluster.nodes[0]);
    data_file.set_len(last as u64).unwrap();
    assert_eq!(found(&node.scrub()), (vec![(0, 1)], vec![]));
    let (mut nbd, expected) = (node.nbd(), content().split_off(last));
    for errors in 2..=17 {
        assert_eq!(node.status().devices[0].disk_state.as_str(), "UpToDate");
        assert!(node.stored(LEN).ends_with(&expected));
        data_file.set_len(last as u64).unwrap();
        assert_eq!(nbd.read(last as u64, 4096).unwrap(), expected);
        if errors <= 16 {
            until("the rewrite", || {
                (node.scrub_status().progress.repaired[&0].count == errors).then_some(())
            });
        }
    }
    node.await_disk("Diskless");
    assert_eq!(nbd.read(last as u64, 4096).unwrap(), expected);
}

#[test]
#[ignore = "needs the engine of release 0.1.0 in PALISADED_RELEASED; see ocf-tests/tiers.toml"]
fn a_released_engine_gets_no_scrub_packets() {
    let mut cluster = Cluster::prepare(&setup(2));
    cluster.nodes[1].program = Some(std::env::var_os("PALISADED_RELEASED").unwrap().into());
    cluster.start_prepared();
    let node = &mut cluster.nodes[0];
    node.ok(node.scrub_command(ScrubAction::Schedule(1)));
    let command = node.scrub_command(ScrubAction::Start);
    assert!(node.refused(command).info[0].contains("n1 runs kernel DRBD or an older engine"));
    assert_eq!(node.scrub_status().due, None);
    cluster.fill(&content());
    assert!(all_have(&cluster, &content()) && !cluster.nodes[1].log().contains("ProtocolError"));
}
