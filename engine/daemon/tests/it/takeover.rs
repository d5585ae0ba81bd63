//! A device whose engine is killed or replaced while it is in use.
//!
//! `PALISADE_DEVICE` and the kernel select the front end. `PALISADE_KILLS` is how often an engine dies.
//! `PALISADE_OTHER` names the engine of another release, which takes every device over once in a while
//! and leaves it to this one again.

use crate::support::{Cluster, Leftovers, Node, Setup, engine, options, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use palisade_control::{Command, ConnectionState, DiskState, Reply, Role, code};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Bytes of the disks at first, and after they have grown.
const SMALL: u64 = 128 << 20;
const LARGE: u64 = 160 << 20;

const BLOCK: usize = 4096;
const BLOCKS: u64 = 1024;

fn number(variable: &str, otherwise: u64) -> u64 {
    std::env::var(variable).map_or(otherwise, |text| text.parse().unwrap())
}

pub fn device(node: &Node) -> PathBuf {
    PathBuf::from(format!("/dev/drbd{}", node.minor))
}

/// What the kernel shows of the disk behind a node.
pub fn disk(device: &Path) -> PathBuf {
    let number = std::fs::metadata(device).unwrap().rdev();
    std::fs::canonicalize(format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number))).unwrap()
}

/// Whether the device of a node can wait for another engine.
pub fn outlives(node: &Node) -> bool {
    let disk = disk(&device(node));
    let version = palisade_os::kernel::version(&palisade_os::kernel::release());
    let outlives = !disk.file_name().unwrap().to_str().unwrap().starts_with("loop") || version >= [6, 9, 0];
    assert!(outlives || std::env::var("PALISADE_KILLS").is_err(), "{} ends with its engine", disk.display());
    outlives
}

/// The volume and its file system grow while they are in use, unless the engine says that the driver is too old.
fn grow(cluster: &mut Cluster, device: &Path) {
    // A resync beside writers takes an emulated processor minutes.
    let begun = Instant::now();
    while cluster
        .nodes
        .iter_mut()
        .any(|node| !node.client && node.status().devices[0].disk_state.as_str() != "UpToDate")
    {
        assert!(begun.elapsed() < Duration::from_secs(600), "the resync does not end");
        std::thread::sleep(Duration::from_millis(100));
    }
    cluster.nodes.iter().filter(|node| !node.client).for_each(|node| node.grow(LARGE));
    let resize = cluster.nodes[0].resize_command();
    let Reply::Ok { warnings, .. } = cluster.nodes[0].call(resize) else { panic!("not resized") };
    if warnings.iter().any(|warning| warning.contains("before Linux 6.16")) {
        return;
    }
    let sectors: u64 = std::fs::read_to_string(disk(device).join("size")).unwrap().trim().parse().unwrap();
    assert_eq!(sectors / 2, cluster.nodes[0].size_kib(), "{warnings:?}");
    assert!(sectors * 512 > SMALL);
    // Growing a mounted ext4 needs CAP_SYS_RESOURCE, which containers lack.
    if std::thread::spawn(palisade_export::set_io_flusher).join().unwrap().is_ok() {
        run("resize2fs", &[device]);
    }
    println!("grown to {} MiB", sectors >> 11);
}

fn run(program: &str, arguments: &[&Path]) {
    let output = Process::new("timeout").args(["300", program]).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
}

/// Two nodes, each with its own device node; the first is Primary.
fn primary(name: &str, minor: u32, protocol: &str) -> Cluster {
    primary_of(Setup::default(), name, minor, protocol)
}

pub fn primary_of(setup: Setup, name: &str, minor: u32, protocol: &str) -> Cluster {
    let setup = Setup { bytes: SMALL, name: name.into(), minor, device: true, ..setup };
    let mut cluster = Cluster::prepare(&setup);
    // An emulated processor answers late.
    cluster.net.set("ping-timeout", "50");
    cluster.net.set("protocol", protocol);
    // The pauses that are printed must not include this.
    cluster.net.set("socket-check-timeout", "10");
    cluster.net.set("timeout", "300");
    for (node, number) in cluster.nodes.iter_mut().zip(minor..) {
        node.environment.push(("PALISADE_DEVICE_WAIT", "120"));
        (node.minor, node.name) = (number, format!("{name}{number}"));
    }
    (0..cluster.nodes.len()).for_each(|n| cluster.up(n));
    cluster.connected();
    let replica = cluster.nodes.iter_mut().find(|node| !node.client).unwrap();
    let minor = replica.minor;
    replica.ok(Command::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false });
    cluster.in_sync();
    patient(&mut cluster.nodes[0]);
    promote(&mut cluster.nodes[0]);
    cluster
}

fn promote(node: &mut Node) {
    until("the promotion", || {
        matches!(node.call(Command::Primary { force: false }), Reply::Ok { .. }).then_some(())
    });
}

/// The first of three nodes is Primary, and one has no disk.
pub fn guaranteed(name: &str, minor: u32, clients: &'static [u8]) -> Cluster {
    let mut cluster =
        primary_of(Setup { nodes: 3, clients, quorum: "majority", ..Setup::default() }, name, minor, "C");
    cluster.nodes[0].await_guarantee();
    cluster
}

/// Opens a device, and writes its first block.
fn user_of(node: &Node) -> File {
    let user = OpenOptions::new().write(true).open(device(node)).unwrap();
    commit(&user, node.id + 1).unwrap();
    user
}

fn commit(user: &File, byte: u8) -> std::io::Result<()> {
    user.write_all_at(&[byte; BLOCK], 0).and_then(|()| user.sync_all())
}

/// An engine that comes back is resynced, and reads from its peer meanwhile. If that does not answer, it waits.
fn patient(node: &mut Node) {
    let options = [("on-no-data-accessible", "suspend-io")].into_iter().collect();
    node.ok(Command::ResourceOptions { options, set_defaults: false });
}

/// Memory aligned to a block, as direct I/O wants it.
#[repr(align(4096))]
pub struct Aligned(pub [u8; BLOCK]);

/// Writes numbered blocks one after the other, and knows what was acknowledged.
struct Writer {
    ending: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    slowest_ms: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(path: &Path) -> Self {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .custom_flags(libc::O_DIRECT)
            .open(path)
            .unwrap();
        file.set_len(BLOCKS * BLOCK as u64).unwrap();
        let (ending, written, slowest_ms): (Arc<AtomicBool>, Arc<AtomicU64>, Arc<AtomicU64>) =
            Default::default();
        let (end, count, slowest) = (Arc::clone(&ending), Arc::clone(&written), Arc::clone(&slowest_ms));
        let thread = std::thread::spawn(move || {
            let mut acknowledged = vec![0_u64; BLOCKS as usize];
            let mut number = 0_u64;
            while !end.load(Ordering::Relaxed) {
                number += 1;
                // Every block in its turn, far from the one before.
                let block = number * 387 % BLOCKS;
                let mut content = Aligned([0; BLOCK]);
                content
                    .0
                    .as_chunks_mut::<8>()
                    .0
                    .iter_mut()
                    .for_each(|word| word.copy_from_slice(&number.to_ne_bytes()));
                let began = Instant::now();
                file.write_all_at(&content.0, block * BLOCK as u64).unwrap();
                slowest.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
                acknowledged[block as usize] = number;
                count.store(number, Ordering::Relaxed);
            }
            for (block, number) in acknowledged.into_iter().enumerate() {
                let mut content = Aligned([0; BLOCK]);
                file.read_exact_at(&mut content.0, (block * BLOCK) as u64).unwrap();
                let same = content.0.as_chunks::<8>().0.iter().all(|word| *word == number.to_ne_bytes());
                assert!(same, "block {block} does not hold write {number}");
            }
        });
        Self { ending, written, slowest_ms, thread }
    }

    /// Waits until it has gone on from where it is now.
    fn goes_on(&self) {
        let from = self.written.load(Ordering::Relaxed);
        until("progress of the writer", || {
            assert!(!self.thread.is_finished(), "a write has failed");
            (self.written.load(Ordering::Relaxed) > from + 20).then_some(())
        });
    }

    /// Reads everything back.
    fn end(self) {
        self.ending.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

/// fio writes files and verifies them, again and again, until `stop` is there.
fn verifier(at: &Path, stop: &Path) -> Child {
    let script = r#"while [ ! -e "$2" ]; do
        fio --name=v --filename="$1/fio" --size=8m --rw=randwrite --bsrange=4k-256k --blockalign=4k --verify=crc32c \
            --verify_fatal=1 --verify_state_save=0 --ioengine=libaio --direct=1 --iodepth=16 || exit 1
        cp "$1/fio" "$1/copy" && sync -f "$1/copy" && cmp "$1/fio" "$1/copy" || exit 1
    done"#;
    let arguments = ["-c", script, "verifier"].map(Path::new);
    Process::new("sh").args(arguments).args([at, stop]).stdout(Stdio::null()).spawn().unwrap()
}

#[test]
fn who_writes_does_not_notice_that_engines_die_and_are_replaced() {
    goes_on(primary("takeover", 961, "C"), number("PALISADE_KILLS", 5));
}

#[test]
fn a_device_with_the_guarantee_outlives_its_engines() {
    goes_on(guaranteed("guaranteed", 967, &[2]), number("PALISADE_KILLS", 5));
}

#[test]
fn the_device_of_a_diskless_primary_outlives_its_engines() {
    goes_on(guaranteed("client", 1960, &[0]), number("PALISADE_KILLS", 5));
}

/// The peer may lack writes that were acknowledged: it must not be what the node is resynced from.
#[test]
fn a_peer_that_was_behind_takes_no_write_away() {
    goes_on(primary("behind", 965, "A"), number("PALISADE_KILLS", 5).div_ceil(10) + 4);
}

/// The device of the first node is in use all the time, while its engines die.
fn goes_on(mut cluster: Cluster, kills: u64) {
    if !outlives(&cluster.nodes[0]) {
        return fails_with_its_engine(cluster);
    }
    let (device, home) = (device(&cluster.nodes[0]), cluster.nodes[0].dir.clone());
    let (at, stop) = (home.join("at"), home.join("stop"));
    let minor = cluster.nodes[0].minor;
    let _leftovers = Leftovers { minor, mount: at.clone(), paths: Vec::new() };
    std::fs::create_dir(&at).unwrap();
    run("mkfs.ext4", &[Path::new("-q"), &device]);
    run("mount", &[&device, &at]);
    let writer = Writer::start(&at.join("blocks"));
    let mut fio = verifier(&at, &stop);
    let mut pauses = [("kills", Vec::new()), ("upgrades", Vec::new())];
    for kill in 1..=kills {
        writer.goes_on();
        writer.slowest_ms.store(0, Ordering::Relaxed);
        let node = &mut cluster.nodes[0];
        let is_upgrade = (1..=3).contains(&(kill % 6));
        if is_upgrade {
            let program = std::env::var("PALISADE_OTHER");
            let program = program.unwrap_or_else(|_| engine().to_str().unwrap().to_owned());
            node.ok(Command::ReplaceEngine { program });
            node.reach();
        } else if kill % 6 == 4 {
            // As an administrator brings it up.
            node.kill();
            node.apply_al();
            cluster.up(0);
            patient(&mut cluster.nodes[0]);
        } else {
            node.kill();
            node.spawn_resuming();
        }
        writer.goes_on();
        assert_eq!(fio.try_wait().unwrap(), None, "fio has ended");
        until("the role", || (cluster.nodes[0].status().role == Role::Primary).then_some(()));
        if kill == kills.div_ceil(2) && !cluster.nodes[0].client {
            grow(&mut cluster, &device);
        }
        pauses[usize::from(is_upgrade)].1.push(writer.slowest_ms.load(Ordering::Relaxed));
        if kill % 10 == 0 {
            println!("{kill} engines, {} writes", writer.written.load(Ordering::Relaxed));
        }
    }
    File::create(&stop).unwrap();
    assert!(fio.wait().unwrap().success());
    writer.end();
    assert!(!cluster.nodes[0].log().contains("resync stalled"));
    run("umount", &[&at]);
    run("fsck.ext4", &[Path::new("-fn"), &device]);
    for (what, mut all) in pauses {
        all.sort_unstable();
        println!(
            "{} {what}: median pause {} ms, longest {} ms",
            all.len(),
            all[all.len() / 2],
            all[all.len() - 1]
        );
    }
    cluster.in_sync();
    cluster.down_equal();
}

/// The other way: an engine that cannot leave its device to another one says so, and a kill fails its I/O.
fn fails_with_its_engine(mut cluster: Cluster) {
    let user = OpenOptions::new().write(true).open(device(&cluster.nodes[0])).unwrap();
    let program = engine().to_str().unwrap().to_owned();
    let refused = cluster.nodes[0].refused(Command::ReplaceEngine { program });
    assert!(refused.info.concat().contains("FUSE and a loop device"), "{refused:?}");
    cluster.nodes[0].kill();
    commit(&user, 1).unwrap_err();
    cluster.nodes[0].spawn_resuming();
    let status = cluster.nodes[0].status();
    assert_eq!(
        (status.role, status.devices.len(), status.connections.len()),
        (Role::Secondary, 1, cluster.nodes.len() - 1)
    );
    drop(user);
    cluster.connected();
    cluster.in_sync();
    cluster.down_equal();
}

#[test]
fn a_device_fails_when_another_node_was_primary_meanwhile() {
    fails_after(primary("rival", 963, "C"), "has newer data", write_on_the_peer);
    fails_after(guaranteed("rival", 1963, &[0]), "another node was Primary", write_on_the_peer);
    fails_after(guaranteed("rival", 1990, &[2]), "has taken over the volume", write_on_the_peer);
}

/// A power cut would look the same, and take writes that no flush has covered yet.
#[test]
fn a_diskless_device_fails_when_the_replicas_have_restarted_meanwhile() {
    fails_after(guaranteed("restarted", 1966, &[0]), "a replica has restarted", |cluster| {
        cluster.nodes[1..].iter_mut().for_each(Node::kill);
        cluster.nodes[1..].iter_mut().for_each(Node::spawn_resuming);
    });
}

pub fn write_on_the_peer(cluster: &mut Cluster) {
    let rival = &mut cluster.nodes[1];
    promote(rival);
    drop(user_of(rival));
    until("demotion of the peer", || {
        matches!(rival.call(Command::Secondary { force: false }), Reply::Ok { .. }).then_some(())
    });
}

fn fails_after(mut cluster: Cluster, why: &str, meanwhile: fn(&mut Cluster)) {
    let (waits, user) = (outlives(&cluster.nodes[0]), user_of(&cluster.nodes[0]));
    cluster.nodes[0].kill();
    meanwhile(&mut cluster);
    cluster.nodes[0].spawn_resuming();
    commit(&user, 9).unwrap_err();
    assert_eq!(cluster.nodes[0].log().contains(why), waits);
    drop(user);
    cluster.connected();
    cluster.in_sync();
    until("the role", || (cluster.nodes[0].status().role == Role::Secondary).then_some(()));
    cluster.down_equal();
}

/// Without quorum, the new engine would wait for that peer.
#[test]
fn an_upgrade_first_notices_that_the_peer_has_died() {
    let mut cluster = primary("unnoticed", 1996, "C");
    let (waits, user) = (outlives(&cluster.nodes[0]), user_of(&cluster.nodes[0]));
    let peer = Pid::from_raw(cluster.nodes[1].pid() as i32);
    kill(peer, Signal::SIGSTOP).unwrap();
    let node = &mut cluster.nodes[0];
    let upgrade = || Command::ReplaceEngine { program: engine().display().to_string() };
    assert!(node.refused(upgrade()).info.concat().contains("stopped responding"));
    commit(&user, 2).unwrap();
    if waits {
        node.ok(upgrade());
        node.reach();
        commit(&user, 3).unwrap();
    }
    drop(user);
    kill(peer, Signal::SIGCONT).unwrap();
    cluster.connected();
    cluster.in_sync();
    cluster.down_equal();
}

#[test]
fn the_upgrade_of_a_primary_needs_no_resync() {
    for mut cluster in [primary("settled", 1920, "C"), guaranteed("quiesced", 1922, &[2])] {
        let (waits, user) = (outlives(&cluster.nodes[0]), user_of(&cluster.nodes[0]));
        if waits {
            let node = &mut cluster.nodes[0];
            node.ok(Command::ReplaceEngine { program: engine().display().to_string() });
            node.reach();
            until("the role", || (node.status().role == Role::Primary).then_some(()));
            cluster.connected();
            cluster.in_sync();
            let log = cluster.nodes[0].log();
            let mut resyncs = log.lines().filter(|line| line.contains("Began resync"));
            assert!(resyncs.all(|line| line.contains("will sync 0 KB")), "{log}");
            let (_, resumed) = log.rsplit_once("resuming from").unwrap();
            let (before, _) = resumed.split_once("role( Secondary -> Primary )").unwrap();
            assert_eq!(
                before.matches("conn( Connecting -> Connected )").count(),
                cluster.nodes.len() - 1,
                "{log}"
            );
            commit(&user, 2).unwrap();
        }
        drop(user);
        cluster.down_equal();
    }
}

#[test]
fn a_primary_that_is_resynced_after_a_takeover_waits_for_its_peer() {
    let mut cluster = primary("behind-peer", 1952, "C");
    let (waits, user) = (outlives(&cluster.nodes[0]), user_of(&cluster.nodes[0]));
    let [node, peer] = &mut cluster.nodes[..] else { unreachable!() };
    let (peer_node_id, volume) = (1, 0);
    let options = options(&[("on-no-data-accessible", "io-error")]);
    node.ok(Command::ResourceOptions { options, set_defaults: false });
    node.ok(Command::PauseSync { peer_node_id, volume });
    node.environment.push(("PALISADE_DEVICE_WAIT", "15"));
    node.kill();
    node.spawn_resuming();
    assert_eq!(commit(&user, 2).is_ok(), waits);
    for returns in [true, false].into_iter().filter(|_| waits) {
        assert_eq!(node.status().devices[0].disk_state, DiskState::Inconsistent);
        peer.kill();
        until("the suspension", || node.status().suspended_no_data.then_some(()));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| commit(&user, 3));
            if returns {
                peer.spawn_resuming();
            }
            assert_eq!(writer.join().unwrap().is_ok(), returns);
        });
        if !returns {
            peer.spawn_resuming();
        }
    }
    drop(user);
    node.ok(Command::ResumeSync { peer_node_id, volume });
    cluster.connected();
    cluster.in_sync();
    cluster.down_equal();
}

#[test]
fn a_device_outlives_its_engine_after_the_disks_have_grown() {
    let mut cluster = guaranteed("grown", 1948, &[2]);
    let (waits, user) = (outlives(&cluster.nodes[0]), user_of(&cluster.nodes[0]));
    cluster.nodes[..2].iter().for_each(|node| node.grow(LARGE));
    let node = &mut cluster.nodes[0];
    node.kill();
    node.spawn_resuming();
    assert_eq!(commit(&user, 2).is_ok(), waits);
    drop(user);
    cluster.connected();
    cluster.in_sync();
    let resize = cluster.nodes[0].resize_command();
    cluster.nodes[0].ok(resize);
    cluster.in_sync();
    assert!(cluster.nodes[0].size_kib() << 10 > SMALL);
    cluster.down_equal();
}

#[test]
fn an_upgrade_is_refused_if_another_file_has_the_name_of_the_disk() {
    let mut cluster = single("renamed", 1955, "120");
    let node = &mut cluster.nodes[0];
    let aside = node.dir.join("aside");
    std::fs::rename(&node.disk, &aside).unwrap();
    std::fs::write(&node.disk, "mine").unwrap();
    let refusal = node.refused(Command::ReplaceEngine { program: engine().display().to_string() });
    assert!(refusal.info.concat().contains("The disk is no longer at"), "{refusal:?}");
    node.down();
}

#[test]
fn an_upgrade_is_refused_while_the_engine_waits_to_stop() {
    let mut cluster = single("stopping", 1925, "120");
    let node = &mut cluster.nodes[0];
    node.ok(Command::Primary { force: true });
    let user = user_of(node);
    kill(Pid::from_raw(node.pid() as i32), Signal::SIGTERM).unwrap();
    until("the signal", || node.status().obstacles.is_stopping.then_some(()));
    let refusal = node.refused(Command::ReplaceEngine { program: engine().display().to_string() });
    assert!(refusal.info.concat().contains("asked to stop"), "{refusal:?}");
    drop(user);
    until("the end of the device", || (!device(node).exists()).then_some(()));
}

#[test]
fn a_demotion_during_an_upgrade_is_refused_while_the_device_is_in_use() {
    let mut cluster = primary("defended", 1926, "C");
    let (waits, user) = (outlives(&cluster.nodes[0]), user_of(&cluster.nodes[0]));
    for demotion in [Command::Secondary { force: false }, Command::Down].into_iter().filter(|_| waits) {
        let node = &mut cluster.nodes[0];
        node.ok(Command::ReplaceEngine { program: engine().display().to_string() });
        node.reach();
        assert_eq!(node.refused(demotion).code, code::DEVICE_IN_USE);
        commit(&user, 2).unwrap();
        cluster.in_sync();
    }
    drop(user);
    cluster.down_equal();
}

#[test]
fn a_crash_undoes_no_command() {
    let mut cluster = primary("commands", 1998, "C");
    let crash = |node: &mut Node, command| {
        node.ok(command);
        node.kill();
        node.spawn_resuming();
        node.status()
    };
    let node = &mut cluster.nodes[0];
    let (waits, user, minor) = (outlives(node), user_of(node), node.minor);
    assert!(crash(node, Command::SuspendIo { minor }).suspended_user);
    let writer = std::thread::spawn(move || commit(&user, 9));
    if waits {
        until("the role", || (node.status().role == Role::Primary).then_some(()));
        assert!(!writer.is_finished());
    }
    node.ok(Command::ResumeIo { minor });
    assert_eq!(writer.join().unwrap().is_ok(), waits);
    cluster.connected();
    cluster.in_sync();

    let (node, peer_node_id, volume) = (&mut cluster.nodes[1], 0, 0);
    let status = crash(node, Command::PauseSync { peer_node_id, volume });
    assert!(status.connections[0].peer_devices[0].resync_suspended.user);
    node.ok(Command::ResumeSync { peer_node_id, volume });
    cluster.connected();
    let node = &mut cluster.nodes[1];
    let status = crash(node, Command::Disconnect { peer_node_id, force: false });
    assert_eq!(status.connections[0].connection_state, ConnectionState::StandAlone);
    let status = crash(node, Command::Detach { minor: node.minor, force: true, diskless: false });
    assert_eq!(status.devices[0].disk_state, DiskState::Diskless);
    node.apply_al();
    node.attach();
    node.connect(peer_node_id);
    cluster.connected();
    cluster.in_sync();
    cluster.down_equal();
}

#[test]
fn a_device_stays_suspended_when_the_administrator_starts_the_next_engine() {
    let mut cluster = single("suspended", 1946, "120");
    let node = &mut cluster.nodes[0];
    node.ok(Command::Primary { force: true });
    let (waits, user, minor) = (outlives(node), user_of(node), node.minor);
    node.ok(Command::SuspendIo { minor });
    node.kill();
    node.apply_al();
    cluster.up(0);
    let node = &mut cluster.nodes[0];
    if waits {
        until("the role", || (node.status().role == Role::Primary).then_some(()));
        assert!(node.status().suspended_user);
        node.ok(Command::ResumeIo { minor });
    }
    assert_eq!(commit(&user, 2).is_ok(), waits);
    drop(user);
    node.down();
}

#[test]
fn a_device_outlives_its_engine_although_the_settings_have_become_invalid() {
    let mut cluster = single("settings", 1947, "120");
    let node = &mut cluster.nodes[0];
    node.ok(Command::Primary { force: true });
    let (waits, user) = (outlives(node), user_of(node));
    node.environment.push(("PALISADE_CONFIG", "/proc/version"));
    node.kill();
    node.spawn_resuming();
    assert_eq!(commit(&user, 2).is_ok(), waits);
    assert!(node.log().contains("using the previous engine's settings"));
    drop(user);
    node.down();
}

#[test]
fn secondaries_that_are_upgraded_at_once_take_turns() {
    let mut cluster = guaranteed("turns", 1943, &[2]);
    let (node, secondaries) = cluster.nodes.split_first_mut().unwrap();
    let options = options(&[("on-no-quorum", "io-error"), ("on-no-data-accessible", "io-error")]);
    node.ok(Command::ResourceOptions { options, set_defaults: false });
    let (user, barrier) = (user_of(node), std::sync::Barrier::new(secondaries.len()));
    for _ in 0..6 {
        std::thread::scope(|scope| {
            let upgrade = |node: &mut Node| {
                barrier.wait();
                let command = || Command::ReplaceEngine { program: engine().display().to_string() };
                until("its turn", || matches!(node.call(command()), Reply::Ok { .. }).then_some(()));
                node.reach();
            };
            let upgrades: Vec<_> =
                secondaries.iter_mut().map(|node| scope.spawn(move || upgrade(node))).collect();
            while !upgrades.iter().all(std::thread::ScopedJoinHandle::is_finished) {
                commit(&user, 2).unwrap();
            }
        });
    }
    drop(user);
    cluster.connected();
    cluster.in_sync();
    let peers = cluster.nodes[0].status().history.unwrap().peers;
    assert!(peers.values().all(|peer| peer.failures.is_empty()), "{peers:?}");
    cluster.down_equal();
}

#[test]
fn an_invalid_wait_is_logged() {
    let mut cluster = single("typo", 1959, "30s");
    let node = &mut cluster.nodes[0];
    node.ok(Command::Primary { force: true });
    assert!(
        node.log().contains("invalid PALISADE_DEVICE_WAIT '30s': expected a number from 0 to 3600; using 10")
    );
    node.down();
}

/// One node whose device waits for so many seconds.
fn single(name: &str, minor: u32, wait: &'static str) -> Cluster {
    let mut cluster =
        Cluster::prepare(&Setup { nodes: 1, name: name.into(), minor, device: true, ..Setup::default() });
    cluster.nodes[0].environment.push(("PALISADE_DEVICE_WAIT", wait));
    cluster.up(0);
    cluster
}

/// A new engine has touched none of its buffers, and the kernel refuses the page faults of a process that is being killed.
#[test]
fn no_request_fails_if_the_engine_dies_while_it_is_copied() {
    let mut cluster = single("copied", 1994, "120");
    let node = &mut cluster.nodes[0];
    node.ok(Command::Primary { force: true });
    if !outlives(node) {
        return node.down();
    }
    let user =
        OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(device(node)).unwrap();
    let mut buffers = [(); 8].map(|()| palisade_export::BufferPool::new(0).copy_from(&vec![1; 1 << 20]));
    for round in 0..number("PALISADE_KILLS", 20) {
        std::thread::scope(|scope| {
            for (index, buffer) in (0..).zip(&mut buffers) {
                let user = &user;
                scope.spawn(move || match index % 4 {
                    3 => user.read_exact_at(buffer, index << 20).unwrap(),
                    _ => user.write_all_at(buffer, index << 20).unwrap(),
                });
            }
            std::thread::sleep(Duration::from_micros(round % 20 * 100));
            node.kill();
            node.spawn_resuming();
        });
        user.write_all_at(&Aligned([2; BLOCK]).0, 0).unwrap();
    }
    drop(user);
    node.down();
}

#[test]
fn a_request_in_flight_fails_if_no_engine_returns() {
    for wait in ["0", "1", "3600"] {
        let mut cluster = single("forsaken", 1969, wait);
        let node = &mut cluster.nodes[0];
        node.ok(Command::Primary { force: true });
        let (user, counts) = (user_of(node), disk(&device(node)).join("inflight"));
        node.ok(Command::SuspendIo { minor: node.minor });
        let writer = std::thread::spawn(move || commit(&user, 9));
        until("the write", || (!std::fs::read_to_string(&counts).unwrap().ends_with(" 0\n")).then_some(()));
        let abandon = |node: &Node| node.process(&["--abandon"]).status().unwrap().success();
        assert!(!abandon(node), "the engine is running");
        node.kill();
        if wait == "3600" {
            until("the lock", || abandon(node).then_some(()));
        }
        until("its end", || writer.is_finished().then_some(()));
        writer.join().unwrap().unwrap_err();
        node.spawn_resuming();
        node.down();
    }
}

/// The name of the device in the kernel is still that of a dead engine.
#[test]
fn another_resource_with_the_same_minor_leaves_an_inherited_device_alone() {
    let mut owner = single("owner", 1970, "120");
    let node = &mut owner.nodes[0];
    node.ok(Command::Primary { force: true });
    let user = user_of(node);
    if outlives(node) {
        node.kill();
        node.spawn_resuming();
        commit(&user, 2).unwrap();
    }
    let mut other = single("other", 1970, "120");
    let refused = other.nodes[0].refused(Command::Primary { force: true });
    assert!(refused.info.concat().contains("served by the engine"), "{refused:?}");
    other.nodes[0].down();
    commit(&user, 3).unwrap();
    drop(user);
    owner.down_equal();
}

#[test]
fn an_automatic_promotion_still_ends_with_the_last_user() {
    let mut cluster = single("automatic", 1971, "120");
    cluster.skip_initial_sync();
    let node = &mut cluster.nodes[0];
    node.ok(Command::ResourceOptions {
        options: [("auto-promote", "yes")].into_iter().collect(),
        set_defaults: false,
    });
    until("the device", || File::open(device(node)).ok());
    let (waits, user) = (outlives(node), user_of(node));
    node.kill();
    node.spawn_resuming();
    assert_eq!(commit(&user, 2).is_ok(), waits);
    drop(user);
    until("the demotion", || (node.status().role == Role::Secondary).then_some(()));
    node.down();
}

/// The disk is marked as that of a crashed Primary until it is resynced, so the next engine takes the device over.
#[test]
fn a_takeover_does_not_leave_a_secondary_primary() {
    let mut cluster = primary_of(Setup::default(), "was-secondary", 1932, "C");
    cluster.nodes[0].ok(Command::ResourceOptions {
        options: [("auto-promote", "yes")].into_iter().collect(),
        set_defaults: false,
    });
    drop(user_of(&cluster.nodes[0]));
    cluster.nodes[1].down();
    let node = &mut cluster.nodes[0];
    let waits = outlives(node);
    node.kill();
    let devices = |node: &Node| node.log().matches("device node present").count();
    let before = devices(node);
    node.spawn_resuming();
    until("a new device", || (devices(node) > before).then_some(()));
    let reads = |user: &File| user.read_exact_at(&mut Aligned([0; BLOCK]).0, 0).is_ok();
    let open = || OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(device(node)).ok();
    let user = until("the device", || open().filter(reads));
    assert_eq!(node.status().role, Role::Secondary);
    node.kill();
    node.spawn_resuming();
    assert_eq!(reads(&user), waits);
    drop(user);
    until("the demotion", || (node.status().role == Role::Secondary).then_some(()));
    node.down();
}
