//! Backing devices that grow under running engines, and what their users see of it.

use crate::support::{Cluster, Leftovers, Nbd, Setup, until};
use palisade_control::{Command, code};
use palisade_metadata::note::LocationHint;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const SMALL: u64 = 32 << 20;
const LARGE: u64 = 80 << 20;

fn block(n: u64) -> Vec<u8> {
    n.to_le_bytes().repeat(512)
}

/// Writes numbered blocks round and round the old part until its engine is killed; gives the last number of each.
/// `killed` is set before the kill: an earlier error is a fault.
fn writer(path: &Path, written: &AtomicU64, killed: &AtomicBool) -> Vec<u64> {
    const PLACES: usize = 700;
    let mut nbd = Nbd::open(path).unwrap();
    let mut last = vec![0; PLACES];
    for n in 1.. {
        let place = n as usize * 37 % PLACES;
        if let Err(e) = nbd.write(place as u64 * 40_960, &block(n)) {
            assert!(killed.load(Ordering::SeqCst), "write {n}: {e}");
            break;
        }
        last[place] = n;
        written.store(n, Ordering::SeqCst);
    }
    last
}

#[test]
fn files_grow_under_a_writer_and_a_crash_loses_nothing() {
    let mut cluster = Cluster::ready(&Setup { bytes: SMALL, ..Setup::default() });
    let (written, killed) = (AtomicU64::new(0), AtomicBool::new(false));
    let path = cluster.nodes[0].nbd_path();
    let last = std::thread::scope(|s| {
        let writing = s.spawn(|| writer(&path, &written, &killed));
        for bytes in [SMALL + (64 << 10), 48 << 20, LARGE] {
            let before = cluster.nodes[0].size_kib();
            // One disk alone makes no room, but its metadata is at its end from then on.
            cluster.nodes[0].grow(bytes);
            let resize = cluster.nodes[0].resize_command();
            cluster.nodes[0].ok(resize.clone());
            assert_eq!(cluster.nodes[0].size_kib(), before);
            cluster.nodes[1].grow(bytes);
            cluster.nodes[0].ok(resize);
            assert!(cluster.nodes[0].size_kib() > before);
            until("the resync of what was added", || {
                let done = |c: &mut Cluster, n: usize| {
                    let pd = c.nodes[n].connection(1 - n).peer_devices[0].clone();
                    pd.replication_state.as_str() == "Established" && pd.out_of_sync == 0
                };
                (done(&mut cluster, 0) && done(&mut cluster, 1)).then_some(())
            });
            let resized = written.load(Ordering::SeqCst);
            until("the writer goes on", || (written.load(Ordering::SeqCst) > resized + 100).then_some(()));
        }
        // What was added is there for new clients, and the Primary dies under both.
        let mut nbd = cluster.nodes[0].nbd();
        for n in 0..64_u64 {
            nbd.write((64 << 20) + n * 65_536, &block(n + 1)).unwrap();
        }
        killed.store(true, Ordering::SeqCst);
        cluster.nodes[0].kill();
        writing.join().unwrap()
    });
    let kib = cluster.nodes[1].size_kib();
    assert!(kib > (LARGE - (1 << 20)) / 1024 && kib < LARGE / 1024, "{kib}");
    until("loss noticed", || {
        (cluster.nodes[1].connection(0).connection_state.as_str() != "Connected").then_some(())
    });
    cluster.nodes[1].ok(Command::Primary { force: true });
    let mut survivor = cluster.nodes[1].nbd();
    for (place, n) in last.iter().enumerate().filter(|(_, n)| **n > 0) {
        let data = survivor.read(place as u64 * 40_960, 4096).unwrap();
        // A write that was not answered may have arrived.
        let found = u64::from_le_bytes(data[..8].try_into().unwrap());
        assert!(found >= *n && data == block(found), "place {place}: {found}, written {n}");
    }
    for n in 0..64_u64 {
        assert_eq!(survivor.read((64 << 20) + n * 65_536, 4096).unwrap(), block(n + 1));
    }
    cluster.nodes[0].apply_al();
    cluster.up(0);
    cluster.connected();
    cluster.in_sync();
    drop(survivor);
    cluster.end_equal(1);
    for node in &cluster.nodes {
        let note = LocationHint::of(node.dir.to_str(), Some(node.minor)).read().unwrap();
        assert_eq!(note.bytes, LARGE, "where the metadata is");
    }
}

#[test]
fn a_size_by_name_is_shown_and_stays() {
    let mut cluster = Cluster::ready(&Setup { bytes: SMALL, ..Setup::default() });
    let Command::Resize { minor, .. } = cluster.nodes[0].resize_command() else { unreachable!() };
    let sized = |size_sectors, al_stripe_size_kib| Command::Resize {
        minor,
        size_sectors: Some(size_sectors),
        assume_peer_has_space: false,
        assume_clean: false,
        al_stripes: None,
        al_stripe_size_kib,
    };
    assert_eq!(cluster.nodes[0].refused(sized(SMALL / 512, None)).code, code::DISK_TOO_SMALL);
    assert_eq!(cluster.nodes[0].refused(sized(0, Some(33))).code, code::INVALID_REQUEST);
    let nbd = cluster.nodes[0].nbd();
    until("the client counts", || (cluster.nodes[0].status().devices[0].open == Some(true)).then_some(()));
    assert_eq!(cluster.nodes[0].refused(sized(20_480, None)).code, code::DEVICE_IN_USE);
    drop(nbd);
    until("openers gone", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
    cluster.nodes[1].ok(sized(20_480, None));
    for node in &mut cluster.nodes {
        assert_eq!(node.size_kib(), 10_240);
        let backing = node.running().volumes[0].backing.clone().unwrap();
        assert_eq!(backing.options.get("size"), Some("20480"));
    }
    cluster.end_equal(0);
}

/// Whoever has a file system mounted from the device node sees the new size without doing anything.
#[test]
fn a_mounted_device_grows() {
    let (name, minor) = (format!("grow-{}", std::process::id()), 400_000 + std::process::id() % 100_000);
    let setup = Setup { bytes: SMALL, name: name.clone(), minor, device: true, nodes: 1, ..Setup::default() };
    let mut cluster = Cluster::ready(&setup);
    let node = PathBuf::from(format!("/dev/drbd{minor}"));
    let at = cluster.nodes[0].dir.join("mnt");
    std::fs::create_dir(&at).unwrap();
    let link = PathBuf::from(format!("/dev/drbd/by-res/{name}/0"));
    let paths = vec![node.clone(), link.clone(), link.parent().unwrap().into()];
    let _leftovers = Leftovers { minor, mount: at.clone(), paths };
    let run = |program: &str, args: &[&Path]| {
        let out = std::process::Command::new(program).args(args).output().unwrap();
        assert!(out.status.success(), "{program} {args:?}: {out:?}");
        String::from_utf8(out.stdout).unwrap()
    };
    run("mkfs.ext4", &[Path::new("-q"), &node]);
    run("mount", &[&node, &at]);
    std::fs::write(at.join("file"), block(5)).unwrap();
    cluster.nodes[0].grow(LARGE);
    let resize = cluster.nodes[0].resize_command();
    cluster.nodes[0].ok(resize);
    let kib = cluster.nodes[0].size_kib();
    until("the node's new size", || {
        let bytes = run("blockdev", &[Path::new("--getsize64"), &node]);
        (bytes.trim().parse() == Ok(kib * 1024)).then_some(())
    });
    assert_eq!(std::fs::read(at.join("file")).unwrap(), block(5));
    // Not every machine that runs tests lets a mounted file system grow.
    run("umount", &[&at]);
    run("e2fsck", &[Path::new("-fp"), &node]);
    run("resize2fs", &[&node]);
    run("mount", &[&node, &at]);
    std::fs::write(at.join("large"), vec![7; 40 << 20]).unwrap();
    run("sync", &[Path::new("-f"), &at]);
    run("umount", &[&at]);
    until("openers gone", || (cluster.nodes[0].status().devices[0].open != Some(true)).then_some(()));
    cluster.nodes[0].down();
}
