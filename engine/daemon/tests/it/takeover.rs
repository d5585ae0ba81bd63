//! A device whose engine is killed or replaced while it is in use.
//!
//! Through ublk it waits for the next engine; through FUSE and a loop device it ends with its engine. Which of the two
//! is tested depends on the kernel. `PALISADE_KILLS` is how often an engine dies, `PALISADE_PAUSE_MS` how long a write
//! may take at most. `PALISADE_OTHER` names the engine of another release, which takes every device over once in a while
//! and leaves it to this one again.

use crate::support::{Cluster, Leftovers, Node, Setup, engine, until};
use palisade_control::{Command, Reply, Role};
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

fn device(node: &Node) -> PathBuf {
    PathBuf::from(format!("/dev/drbd{}", node.minor))
}

/// What the kernel shows of the disk behind a node.
fn disk(device: &Path) -> PathBuf {
    let number = std::fs::metadata(device).unwrap().rdev();
    std::fs::canonicalize(format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number))).unwrap()
}

/// Whether the device of a node can wait for another engine.
fn outlives(node: &Node) -> bool {
    let disk = disk(&device(node));
    let is_ublk = disk.file_name().unwrap().to_str().unwrap().starts_with("ublkb");
    assert!(is_ublk || std::env::var("PALISADE_KILLS").is_err(), "{} is not carried by ublk", disk.display());
    is_ublk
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
    run("resize2fs", &[device]);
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

fn primary_of(setup: Setup, name: &str, minor: u32, protocol: &str) -> Cluster {
    let setup = Setup { bytes: SMALL, name: name.into(), minor, device: true, ..setup };
    let mut cluster = Cluster::prepare(&setup);
    // An emulated processor answers late.
    cluster.net.set("ping-timeout", "50");
    cluster.net.set("protocol", protocol);
    cluster.net.set("timeout", "300");
    for (node, number) in cluster.nodes.iter_mut().zip(minor..) {
        (node.minor, node.name) = (number, format!("{name}{number}"));
    }
    (0..cluster.nodes.len()).for_each(|n| cluster.up(n));
    cluster.connected();
    cluster.nodes[0].ok(Command::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false });
    cluster.in_sync();
    patient(&mut cluster.nodes[0]);
    cluster.nodes[0].ok(Command::Primary { force: false });
    cluster
}

/// An engine that comes back is resynced, and reads from its peer meanwhile. If that does not answer, it waits.
fn patient(node: &mut Node) {
    let options = [("on-no-data-accessible", "suspend-io")].into_iter().collect();
    node.ok(Command::ResourceOptions { options, set_defaults: false });
}

/// Memory aligned to a block, as direct I/O wants it.
#[repr(align(4096))]
struct Aligned([u8; BLOCK]);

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
                content.0.chunks_exact_mut(8).for_each(|word| word.copy_from_slice(&number.to_ne_bytes()));
                let began = Instant::now();
                file.write_all_at(&content.0, block * BLOCK as u64).unwrap();
                slowest.fetch_max(began.elapsed().as_millis() as u64, Ordering::Relaxed);
                acknowledged[block as usize] = number;
                count.store(number, Ordering::Relaxed);
            }
            for (block, number) in acknowledged.into_iter().enumerate() {
                let mut content = Aligned([0; BLOCK]);
                file.read_exact_at(&mut content.0, (block * BLOCK) as u64).unwrap();
                let same = content.0.chunks_exact(8).all(|word| word == number.to_ne_bytes());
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
        fio --name=v --filename="$1/fio" --size=8m --rw=randwrite --bsrange=4k-64k --blockalign=4k --verify=crc32c \
            --verify_fatal=1 --verify_state_save=0 --ioengine=libaio --direct=1 --iodepth=16 || exit 1
        cp "$1/fio" "$1/copy" && sync -f "$1/copy" && cmp "$1/fio" "$1/copy" || exit 1
    done"#;
    let arguments = ["-c", script, "verifier"].map(Path::new);
    Process::new("sh").args(arguments).args([at, stop]).stdout(Stdio::null()).spawn().unwrap()
}

#[test]
fn who_writes_does_not_notice_that_engines_die_and_are_replaced() {
    let cluster = primary("takeover", 961, "C");
    if outlives(&cluster.nodes[0]) {
        goes_on(cluster, number("PALISADE_KILLS", 5));
    } else {
        fails_with_its_engine(cluster);
    }
}

#[test]
fn a_device_with_the_guarantee_outlives_its_engines() {
    let setup = Setup { nodes: 3, clients: &[2], quorum: "majority", ..Setup::default() };
    let mut cluster = primary_of(setup, "guaranteed", 967, "C");
    cluster.nodes[0].await_guarantee();
    if outlives(&cluster.nodes[0]) {
        goes_on(cluster, number("PALISADE_KILLS", 5));
    } else {
        fails_with_its_engine(cluster);
    }
}

/// The peer may lack writes that were acknowledged: it must not be what the node is resynced from.
#[test]
fn a_peer_that_was_behind_takes_no_write_away() {
    let cluster = primary("behind", 965, "A");
    if outlives(&cluster.nodes[0]) {
        goes_on(cluster, number("PALISADE_KILLS", 5).div_ceil(10) + 2);
    } else {
        fails_with_its_engine(cluster);
    }
}

/// The device of the first node is in use all the time, while its engines die.
fn goes_on(mut cluster: Cluster, kills: u64) {
    let (device, home) = (device(&cluster.nodes[0]), cluster.nodes[0].dir.clone());
    let (at, stop) = (home.join("at"), home.join("stop"));
    let minor = cluster.nodes[0].minor;
    let _leftovers = Leftovers { minor, mount: at.clone(), paths: Vec::new() };
    std::fs::create_dir(&at).unwrap();
    run("mkfs.ext4", &[Path::new("-q"), &device]);
    run("mount", &[&device, &at]);
    let writer = Writer::start(&at.join("blocks"));
    let mut fio = verifier(&at, &stop);
    let mut slowest = Vec::new();
    for kill in 1..=kills {
        writer.goes_on();
        writer.slowest_ms.store(0, Ordering::Relaxed);
        let node = &mut cluster.nodes[0];
        if kill % 11 == 5 {
            let program = std::env::var("PALISADE_OTHER");
            let program = program.unwrap_or_else(|_| engine().to_str().unwrap().to_owned());
            node.ok(Command::ReplaceEngine { program });
            node.reach();
        } else if kill % 11 == 3 {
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
        if kill == kills.div_ceil(2) {
            grow(&mut cluster, &device);
        }
        slowest.push(writer.slowest_ms.load(Ordering::Relaxed));
        if kill % 10 == 0 {
            println!("{kill} engines, {} writes", writer.written.load(Ordering::Relaxed));
        }
    }
    File::create(&stop).unwrap();
    assert!(fio.wait().unwrap().success());
    writer.end();
    run("umount", &[&at]);
    run("fsck.ext4", &[Path::new("-fn"), &device]);
    slowest.sort_unstable();
    let (median, most) = (slowest[slowest.len() / 2], slowest[slowest.len() - 1]);
    println!("{kills} engines: the slowest write took {most} ms, half of the time less than {median} ms");
    assert!(Duration::from_millis(most) < Duration::from_millis(number("PALISADE_PAUSE_MS", 2000)));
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
    user.write_all_at(&[1; BLOCK], 0).and_then(|()| user.sync_all()).unwrap_err();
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
    let mut cluster = primary("rival", 963, "C");
    let waits = outlives(&cluster.nodes[0]);
    let user = OpenOptions::new().write(true).open(device(&cluster.nodes[0])).unwrap();
    user.write_all_at(&[1; BLOCK], 0).unwrap();
    user.sync_all().unwrap();
    cluster.nodes[0].kill();
    // The peer goes on without this node, writes and leaves again.
    let rival = &mut cluster.nodes[1];
    until("promotion of the peer", || {
        matches!(rival.call(Command::Primary { force: false }), Reply::Ok { .. }).then_some(())
    });
    let other = OpenOptions::new().write(true).open(device(rival)).unwrap_or_else(|e| panic!("{e}"));
    other.write_all_at(&[2; BLOCK], 0).unwrap();
    other.sync_all().unwrap();
    drop(other);
    until("demotion of the peer", || {
        matches!(rival.call(Command::Secondary { force: false }), Reply::Ok { .. }).then_some(())
    });
    cluster.nodes[0].spawn_resuming();
    user.write_all_at(&[3; BLOCK], 0).and_then(|()| user.sync_all()).unwrap_err();
    assert_eq!(cluster.nodes[0].log().contains("has newer data. Its I/O will fail"), waits);
    drop(user);
    cluster.connected();
    cluster.in_sync();
    cluster.down_equal();
}
