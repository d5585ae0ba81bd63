//! The roster between real engines: where its records are kept, and what becomes of damaged and restored ones.

use crate::support::{Cluster, Node, Setup, until};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;
use palisade_control::{Command, Guarantee, Reply};
use palisade_metadata::{Kind, image};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const BLOCK: u64 = 4096;

fn setup() -> Setup {
    Setup { nodes: 3, clients: &[2], quorum: "majority", bytes: 16 << 20, ..Setup::default() }
}

fn guaranteed(setup: &Setup) -> Cluster {
    let mut cluster = Cluster::start(setup);
    cluster.skip_initial_sync();
    cluster.nodes.iter_mut().for_each(Node::await_guarantee);
    cluster
}

fn start(cluster: &mut Cluster, n: usize) {
    cluster.nodes[n].apply_al();
    cluster.up(n);
}

fn restart(cluster: &mut Cluster, n: usize, change: impl FnOnce(&mut Node)) {
    cluster.nodes[n].down();
    change(&mut cluster.nodes[n]);
    start(cluster, n);
    cluster.connected();
    cluster.in_sync();
}

fn demote(node: &mut Node) {
    until("the demotion", || {
        matches!(node.call(Command::Secondary { force: false }), Reply::Ok { .. }).then_some(())
    });
}

fn write(node: &mut Node, block: u64, byte: u8) {
    node.promote_when_possible();
    let mut device = node.nbd();
    device.write(block * BLOCK, &[byte; BLOCK as usize]).unwrap();
    device.flush().unwrap();
    drop(device);
    demote(node);
}

fn read(node: &mut Node, block: u64) -> u8 {
    node.promote_when_possible();
    let byte = node.nbd().read(block * BLOCK, BLOCK as u32).unwrap()[0];
    demote(node);
    byte
}

fn await_log(node: &Node, text: &str) {
    until(text, || node.log().contains(text).then_some(()));
}

/// Waits until the record on the node's disk has a decided roster with these voters and holders.
fn await_roster(node: &Node, voters: u64, holders: u64) {
    until(&format!("voters {voters:#b} and holders {holders:#b}"), || {
        let roster = node.superblock().vote?.voter().roster()?;
        (roster.decided && (roster.voters.0, roster.holders.0) == (voters, holders)).then_some(())
    });
}

fn detach(node: &mut Node) {
    let minor = node.minor;
    node.ok(Command::Detach { minor, force: true, diskless: false });
    node.await_disk("Diskless");
}

#[test]
fn it_is_disabled_and_enabled_one_node_at_a_time() {
    let mut cluster = guaranteed(&setup());
    for (n, byte) in [(1, 1), (2, 2), (0, 3)] {
        restart(&mut cluster, n, |node| node.set_roster(false));
        write(&mut cluster.nodes[0], 0, byte);
        until("the dissolution to be forgotten", || {
            cluster.nodes[..2].iter().all(|node| !node.superblock().roster_dissolved).then_some(())
        });
    }
    assert!(!cluster.nodes[2].dir.join("r0.votes").exists());
    assert!(cluster.nodes[..2].iter().all(|node| node.superblock().vote.is_none()));

    restart(&mut cluster, 0, |node| node.set_roster(true));
    assert_eq!(cluster.nodes[0].status().devices[0].guarantee, Some(Guarantee::UnsuitablePeer(1)));
    for (n, byte) in [(1, 4), (2, 5)] {
        restart(&mut cluster, n, |node| node.set_roster(true));
        write(&mut cluster.nodes[0], 0, byte);
    }
    cluster.nodes.iter_mut().for_each(Node::await_guarantee);
    cluster.down_equal();
}

#[test]
fn a_holder_starts_with_the_diskless_node_after_all_were_killed() {
    let mut cluster = guaranteed(&setup());
    cluster.nodes[0].promote_when_possible();
    cluster.nodes[0].nbd().write(0, &[1; 4096]).unwrap();
    // The Primary first, or it could remove the other server from the holders.
    cluster.nodes.iter_mut().for_each(Node::kill);
    start(&mut cluster, 1);
    cluster.up(2);
    assert_eq!(read(&mut cluster.nodes[1], 0), 1);
}

#[test]
fn a_node_whose_disk_fails_votes_from_its_state_file() {
    let mut cluster = guaranteed(&setup());
    cluster.nodes[2].kill();
    cluster.nodes[0].promote_when_possible();
    let mut device = cluster.nodes[0].nbd();
    device.write(0, &[1; 4096]).unwrap();
    detach(&mut cluster.nodes[1]);
    device.write(0, &[2; 4096]).unwrap();
    let file = cluster.nodes[1].dir.join("r0.votes");
    assert!(file.exists());
    await_roster(&cluster.nodes[0], 0b111, 0b001);

    cluster.nodes[1].apply_al();
    cluster.nodes[1].attach();
    await_roster(&cluster.nodes[0], 0b111, 0b011);
    assert!(!file.exists());
    assert!(cluster.images_equal());
}

#[test]
fn a_node_that_cannot_write_its_state_file_does_not_vote_until_it_can() {
    let mut cluster = guaranteed(&setup());
    let obstacle = cluster.nodes[2].dir.join(".r0.votes.new");
    until("the last write", || std::fs::create_dir(&obstacle).ok());
    // A file with a second link is replaced, not overwritten.
    std::fs::hard_link(obstacle.with_file_name("r0.votes"), obstacle.with_file_name("backup")).unwrap();
    write(&mut cluster.nodes[0], 0, 1);
    await_log(&cluster.nodes[2], "will not vote until the write succeeds");
    await_log(&cluster.nodes[2], "r0.votes: File exists");
    cluster.nodes[0].kill();
    until("the loss of quorum", || (!cluster.nodes[1].status().devices[0].quorum).then_some(()));

    std::fs::remove_dir(&obstacle).unwrap();
    assert_eq!(read(&mut cluster.nodes[1], 0), 1);
}

/// A plain power switch also succeeds on a node that was itself fenced and has restarted.
#[test]
fn nodes_that_have_fenced_each_other_report_a_split_brain() {
    let mut setup = Setup::default();
    setup.net.push(("fencing", "resource-and-stonith"));
    let mut cluster = guaranteed(&setup);
    let write_alone = |node: &mut Node, n: u8| {
        node.handlers(&[("fence-peer", "exit 7".to_owned())]);
        write(node, n.into(), n + 1);
        await_roster(node, 0b11, 1 << n);
    };
    cluster.nodes[1].kill();
    write_alone(&mut cluster.nodes[0], 0);
    cluster.nodes[0].kill();
    start(&mut cluster, 1);
    write_alone(&mut cluster.nodes[1], 1);

    start(&mut cluster, 0);
    until("the report", || cluster.nodes.iter().any(|node| node.log().contains("Split-Brain")).then_some(()));
    for n in 0..2 {
        let mut byte = [0];
        File::open(&cluster.nodes[n].disk).unwrap().read_exact_at(&mut byte, n as u64 * BLOCK).unwrap();
        assert_eq!(usize::from(byte[0]), n + 1);
    }
}

#[test]
fn a_second_primary_writes_through_the_first_and_outlives_it() {
    let mut setup = setup();
    setup.net.push(("allow-two-primaries", "yes"));
    let mut cluster = guaranteed(&setup);
    cluster.nodes[0].promote_when_possible();
    let mut source = cluster.nodes[0].nbd();
    source.write(0, &vec![1; 1 << 20]).unwrap();
    cluster.nodes[1].promote_when_possible();
    let mut target = cluster.nodes[1].nbd();
    assert_eq!(target.read(0, 1 << 20).unwrap(), vec![1; 1 << 20]);
    target.write(0, &vec![2; 1 << 20]).unwrap();
    assert_eq!(source.read(0, 1 << 20).unwrap(), vec![2; 1 << 20]);

    cluster.nodes[0].kill();
    target.write(BLOCK, &[3; BLOCK as usize]).unwrap();
    assert_eq!(target.read(0, 1 << 12).unwrap(), [2; BLOCK as usize]);
    await_roster(&cluster.nodes[1], 0b111, 0b010);
}

#[test]
fn a_restored_holder_that_writes_alone_overwrites_nothing() {
    let mut cluster = guaranteed(&setup());
    cluster.nodes[1].down();
    write(&mut cluster.nodes[0], 0, 1);
    await_roster(&cluster.nodes[0], 0b111, 0b001);
    cluster.nodes[0].down();
    let copy = std::fs::read(&cluster.nodes[0].disk).unwrap();
    (0..2).for_each(|n| start(&mut cluster, n));
    await_roster(&cluster.nodes[0], 0b111, 0b011);
    cluster.in_sync();
    cluster.nodes[0].down();
    write(&mut cluster.nodes[1], 0, 2);
    cluster.nodes[1..].iter_mut().for_each(Node::down);

    std::fs::write(&cluster.nodes[0].disk, copy).unwrap();
    start(&mut cluster, 0);
    // Its terms and its serial overtake those that the others remember.
    (0..8).for_each(|_| write(&mut cluster.nodes[0], 0, 3));
    start(&mut cluster, 1);
    cluster.up(2);
    await_log(&cluster.nodes[1], "Split-Brain detected");
    assert_eq!([0, 1].map(|n| read(&mut cluster.nodes[n], 0)), [3, 2]);
}

#[test]
fn a_pause_does_not_shorten_the_only_holders_wait_for_its_peers() {
    const PAUSE: Duration = Duration::from_secs(3);
    let mut cluster = guaranteed(&setup());
    cluster.nodes[1].down();
    write(&mut cluster.nodes[0], 0, 1);
    await_roster(&cluster.nodes[0], 0b111, 0b001);
    for n in [0, 2] {
        cluster.nodes[n].down();
    }

    let began = Instant::now();
    start(&mut cluster, 0);
    let engine = Pid::from_raw(cluster.nodes[0].pid().try_into().unwrap());
    kill(engine, Signal::SIGSTOP).unwrap();
    std::thread::sleep(PAUSE);
    kill(engine, Signal::SIGCONT).unwrap();
    cluster.nodes[0].ok(Command::Primary { force: false });
    assert!(began.elapsed() > PAUSE + Duration::from_millis(2500));
}

#[test]
fn a_primary_in_a_virtual_machine_reads_nothing_that_the_voters_have_not_confirmed() {
    let mut cluster = Cluster::prepare(&Setup { net: vec![("ping-int", "1")], ..setup() });
    if !std::fs::read_to_string("/proc/cpuinfo").unwrap().contains(" hypervisor") {
        std::fs::write(cluster.nodes[0].dir.join("palisade.toml"), "read-leases = false").unwrap();
    }
    cluster.start_prepared();
    cluster.nodes.iter_mut().for_each(Node::await_guarantee);
    let mut device = cluster.nodes[0].nbd();
    // These would leave a fresh lease.
    (0..3).for_each(|_| drop(device.read(0, BLOCK as u32).unwrap()));
    for voter in &cluster.nodes[1..] {
        let pid = Pid::from_raw(voter.pid().try_into().unwrap());
        kill(pid, Signal::SIGSTOP).unwrap();
        waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
    }
    let reader = std::thread::spawn(move || device.read(0, BLOCK as u32));
    until("the loss of quorum", || (!cluster.nodes[0].status().devices[0].quorum).then_some(()));
    cluster.nodes.iter_mut().for_each(Node::kill);
    assert!(reader.join().unwrap().is_err());
}

#[test]
fn a_lost_bit_costs_a_comparison_and_no_data() {
    let mut cluster = guaranteed(&setup());
    cluster.nodes[1].down();
    write(&mut cluster.nodes[0], 100, 1);
    cluster.nodes[0].down();
    let disk = File::options().read(true).write(true).open(&cluster.nodes[0].disk).unwrap();
    let (_, layout, _) = image::read_superblock(&disk, Kind::Internal, None).unwrap();
    disk.write_all_at(&[0; BLOCK as usize], layout.bitmap_pos()).unwrap();

    (0..2).for_each(|n| start(&mut cluster, n));
    await_log(&cluster.nodes[1], "eliminated: 192K; transferred 64K");
    assert!(cluster.nodes[0].log().contains("256 KiB will be compared"));
    cluster.in_sync();
    assert!(cluster.images_equal());
}

#[test]
fn a_restored_disk_does_not_serve_until_it_is_compared() {
    let mut cluster = guaranteed(&setup());
    write(&mut cluster.nodes[0], 0, 1);
    let copy = std::fs::read(&cluster.nodes[1].disk).unwrap();
    // Another Primary needs a new term, which makes the copy older at once. Writes alone take seconds to do that.
    write(&mut cluster.nodes[1], 100, 2);
    cluster.nodes[..2].iter_mut().for_each(Node::down);
    std::fs::write(&cluster.nodes[1].disk, copy).unwrap();

    start(&mut cluster, 1);
    await_log(&cluster.nodes[1], "older than the version its peers last saw");
    cluster.nodes[1].refused(Command::Primary { force: false });
    start(&mut cluster, 0);
    cluster.in_sync();
    assert_eq!(read(&mut cluster.nodes[1], 100), 2);
    cluster.down_equal();
}

#[test]
fn a_rollback_of_every_replica_is_accepted() {
    let mut cluster = guaranteed(&setup());
    write(&mut cluster.nodes[0], 0, 1);
    let copies = [0, 1].map(|n| std::fs::read(&cluster.nodes[n].disk).unwrap());
    write(&mut cluster.nodes[1], 0, 2);
    cluster.nodes[..2].iter_mut().for_each(Node::down);
    for (n, copy) in copies.iter().enumerate() {
        std::fs::write(&cluster.nodes[n].disk, copy).unwrap();
        start(&mut cluster, n);
    }
    // The first replica to accept the rollback may readmit the other.
    let accepts = |node: &Node| node.log().contains("every replica was restored");
    until("the rollback to be accepted", || cluster.nodes.iter().any(accepts).then_some(()));
    assert_eq!(read(&mut cluster.nodes[1], 0), 1);
    cluster.in_sync();
    assert!(cluster.images_equal());
}

#[test]
fn a_voter_is_removed_and_a_new_one_takes_its_place() {
    let mut cluster = guaranteed(&Setup { clients: &[], ..setup() });
    cluster.nodes[0].promote_when_possible();
    let mut device = cluster.nodes[0].nbd();
    device.write(0, &[1; 4096]).unwrap();
    cluster.nodes[2].kill();
    for node in &mut cluster.nodes[..2] {
        node.ok(Command::DelPeer { peer_node_id: 2, force: true });
        node.ok(Command::ForgetPeer { peer_node_id: 2 });
    }
    await_roster(&cluster.nodes[0], 0b011, 0b011);

    cluster.nodes[2].replace_disk();
    cluster.up(2);
    for node in &mut cluster.nodes[..2] {
        node.peer(2, cluster.net.clone());
        node.connect(2);
    }
    await_roster(&cluster.nodes[2], 0b111, 0b111);
    cluster.nodes[1].kill();
    device.write(BLOCK, &[2; 4096]).unwrap();
    drop(device);
    demote(&mut cluster.nodes[0]);
    assert_eq!([0, 1].map(|block| read(&mut cluster.nodes[2], block)), [1, 2]);
    assert!(!cluster.nodes[0].log().contains("not in force"));
}

#[test]
fn a_client_votes_until_the_new_replica_does() {
    let mut cluster = guaranteed(&Setup { nodes: 4, ..setup() });
    cluster.nodes[0].promote_when_possible();
    let mut device = cluster.nodes[0].nbd();
    cluster.nodes[3].kill();
    for node in &mut cluster.nodes[..3] {
        node.ok(Command::DelPeer { peer_node_id: 3, force: true });
    }
    await_roster(&cluster.nodes[1], 0b0111, 0b0011);
    for node in &mut cluster.nodes[..2] {
        node.ok(Command::ForgetPeer { peer_node_id: 3 });
    }

    for node in &mut cluster.nodes[..3] {
        node.peer(3, cluster.net.clone());
        node.connect(3);
    }
    device.write(0, &[1; 4096]).unwrap();
    cluster.nodes[1].kill();
    device.write(BLOCK, &[2; 4096]).unwrap();
    await_roster(&cluster.nodes[0], 0b0111, 0b0001);

    cluster.nodes[3].replace_disk();
    cluster.up(3);
    await_roster(&cluster.nodes[3], 0b1011, 0b1001);
}

/// Runs `change` while the Primary writes and flushes one block after another, and checks each block's last content.
fn under_load(cluster: &mut Cluster, primary: usize, change: impl FnOnce(&mut Cluster)) {
    const BLOCKS: u64 = 1000;
    let content = |n: u64| n.to_be_bytes().repeat(BLOCK as usize / 8);
    cluster.nodes[primary].promote_when_possible();
    let (mut device, done) = (cluster.nodes[primary].nbd(), std::sync::Arc::new(AtomicBool::new(false)));
    let stop = done.clone();
    let writer = std::thread::spawn(move || {
        let mut count = 0;
        while count == 0 || !stop.load(Ordering::Relaxed) {
            device.write(count % BLOCKS * BLOCK, &content(count)).unwrap();
            device.flush().unwrap();
            count += 1;
        }
        count
    });
    change(cluster);
    done.store(true, Ordering::Relaxed);
    let count = writer.join().unwrap();
    demote(&mut cluster.nodes[primary]);
    for node in cluster.nodes.iter().filter(|node| !node.client) {
        let data = std::fs::read(&node.disk).unwrap();
        for n in count.saturating_sub(BLOCKS)..count {
            assert!(
                data[(n % BLOCKS * BLOCK) as usize..].starts_with(&content(n)),
                "node {}, write {n}",
                node.id
            );
        }
    }
}

#[test]
#[ignore = "needs the engine of a release in PALISADED_RELEASED; see ocf-tests/tiers.toml"]
fn a_rolling_upgrade_and_downgrade_under_load() {
    let released = std::path::PathBuf::from(std::env::var_os("PALISADED_RELEASED").unwrap());
    let release_has_roster = std::env::var("PALISADE_RELEASE").as_deref() != Ok("13b817ad");
    for clients in [&[2_u8][..], &[]] {
        let mut cluster = Cluster::prepare(&Setup { clients, ..setup() });
        for n in 0..3 {
            cluster.nodes[n].program = Some(released.clone());
            cluster.up(n);
        }
        cluster.skip_initial_sync();
        for program in [None, Some(released.clone()), None] {
            let has_roster = program.is_none() || release_has_roster;
            let install =
                |cluster: &mut Cluster, n| restart(cluster, n, |node| node.program.clone_from(&program));
            under_load(&mut cluster, 0, |cluster| [2, 1].into_iter().for_each(|n| install(cluster, n)));
            under_load(&mut cluster, 1, |cluster| {
                install(cluster, 0);
                if has_roster {
                    cluster.nodes.iter_mut().for_each(Node::await_guarantee);
                }
            });
            assert!(cluster.nodes[..2].iter().all(|node| node.superblock().vote.is_some() == has_roster));
        }
        cluster.down_equal();
    }
}
