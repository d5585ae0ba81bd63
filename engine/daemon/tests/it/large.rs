//! Large disks: attaching one and taking it down must not hold up anything else. `PALISADE_TEST_TIB` gives the size;
//! the disk is a sparse file.

use crate::support::{self, Cluster, Setup, until};
use palisade_control::{Command, MetaIndex, Options};
use palisade_metadata::image::create_md;
use palisade_metadata::{Geometry, Kind, Layout, Superblock, Version};
use std::fs::File;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Writes until `end`, and counts. `begun` is for whoever waits until it writes.
fn writer(path: &std::path::Path, end: &AtomicBool, begun: &Barrier, written: &AtomicU64) {
    let mut nbd = support::Nbd::open(path).unwrap();
    nbd.write(0, &[1; 4096]).unwrap();
    begun.wait();
    while !end.load(Ordering::Relaxed) {
        let n = written.load(Ordering::Relaxed);
        nbd.write(n % 64 * 4096, &[n as u8; 4096]).unwrap();
        written.store(n + 1, Ordering::Relaxed);
    }
}

/// Whether a process has exited, and the CPU time of all its threads. Both are there until it is reaped.
fn usage(pid: u32) -> (bool, Duration) {
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
    let ticks: u32 = fields[11..13].iter().map(|field| field.parse::<u32>().unwrap()).sum();
    (fields[0] == "Z", TICK * ticks)
}

#[test]
fn a_large_disk_comes_and_goes_beside_a_writer() {
    let tib = std::env::var("PALISADE_TEST_TIB").map_or(0.25, |text| text.parse::<f64>().unwrap());
    let bytes = (tib * (1_u64 << 40) as f64) as u64 / 4096 * 4096;
    let setup = Setup::default();
    let mut cluster = Cluster::ready(&setup);
    let node = &mut cluster.nodes[0];
    let path = node.dir.join("large");
    let file = File::options().read(true).write(true).create_new(true).open(&path).unwrap();
    file.set_len(bytes).unwrap();
    let layout = Layout::compute(Kind::Internal, bytes, None, Geometry::new(3)).unwrap();
    create_md(&file, &layout, &Superblock::fresh(Version::V09, &layout)).unwrap();
    drop(file);
    let minor = setup.minor + 1;
    node.ok(Command::NewMinor { minor, volume: 1, options: Options::new() });
    let disk = path.to_str().unwrap().to_owned();
    let attach = Command::Attach {
        minor,
        backing_device: disk.clone(),
        meta_device: disk,
        meta_index: MetaIndex::Internal,
        options: Options::new(),
    };
    let (end, writes, nbd) = (AtomicBool::new(false), Barrier::new(2), node.nbd_path());
    let written = AtomicU64::new(0);
    let (during, attached) = std::thread::scope(|scope| {
        scope.spawn(|| writer(&nbd, &end, &writes, &written));
        writes.wait();
        let (before, begun) = (written.load(Ordering::Relaxed), Instant::now());
        node.ok(attach);
        let (after, attached) = (written.load(Ordering::Relaxed), begun.elapsed());
        end.store(true, Ordering::Relaxed);
        (after - before, attached)
    });
    until("no client", || (node.status().devices[0].open == Some(false)).then_some(()));
    // Unlike the elapsed time, the CPU time does not depend on what else the machine does.
    let (_, before) = usage(node.pid());
    node.ok(Command::Down);
    let (_, after) =
        until("the engine to exit", || Some(usage(node.pid())).filter(|(has_exited, _)| *has_exited));
    node.await_exit();
    let down = after - before;
    eprintln!("{tib} TiB: {during} writes during an attach of {attached:?}; down in {down:?} of CPU time");
    // If writes waited for the attach, only those on their way before it would end: one or two.
    assert!(during > 4, "{during} writes during an attach of {attached:?}");
    let rounds = (tib * 4.0).ceil() as u32;
    assert!(down < Duration::from_secs(5) * rounds, "{down:?}");
}
