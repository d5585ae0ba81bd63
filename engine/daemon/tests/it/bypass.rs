//! Reads that bypass the core obey what happens to the volume.

use crate::support::loop_device::run;
use crate::support::{Cluster, Leftovers, Node, Setup, until};
use palisade_control::Command;
use palisade_export::BufferPool;
use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

const BLOCK: usize = 4096;

/// How often the event loop has slept.
fn sleeps(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let count = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

/// Reads the first block of a file, past the page cache.
fn direct_reader(path: &Path) -> impl FnMut() -> Vec<u8> + use<> {
    let file = File::options().read(true).custom_flags(libc::O_DIRECT).open(path).unwrap();
    let mut block = BufferPool::new(0).alloc(BLOCK);
    move || file.read_exact_at(&mut block, 0).map(|()| block.to_vec()).unwrap()
}

fn await_bypass(node: &Node, read: &mut impl FnMut() -> Vec<u8>) {
    until("100 reads that hardly wake the loop", || {
        let before = sleeps(node);
        (0..100).for_each(|_| drop(read()));
        (sleeps(node) - before < 20).then_some(())
    });
}

fn kib_read(node: &mut Node) -> u64 {
    node.status().devices[0].statistics.as_ref().unwrap().read
}

/// Detaches the Primary's disk while a grant is fresh, and changes the block on the peer only.
fn check_revocation(cluster: &mut Cluster, mut read: impl FnMut() -> Vec<u8>) {
    let node = &mut cluster.nodes[0];
    let mut writer = node.nbd();
    for round in 1..=5 {
        writer.write(0, &[round; BLOCK]).unwrap();
        (0..3).for_each(|_| assert_eq!(read(), [round; BLOCK]));
        node.ok(Command::Detach { minor: node.minor, force: false, diskless: false });
        writer.write(0, &[!round; BLOCK]).unwrap();
        assert_eq!(read(), [!round; BLOCK]);
        node.apply_al();
        node.attach();
        node.await_disk("UpToDate");
    }
}

#[test]
fn an_nbd_client_reads_from_the_peer_after_a_detach_and_every_read_is_counted() {
    let mut cluster = Cluster::ready(&Setup::default());
    let (mut reader, before) = (cluster.nodes[0].nbd(), kib_read(&mut cluster.nodes[0]));
    (0..100).for_each(|_| drop(reader.read(0, BLOCK as u32).unwrap()));
    assert_eq!(kib_read(&mut cluster.nodes[0]) - before, 400);
    check_revocation(&mut cluster, || reader.read(0, BLOCK as u32).unwrap());
}

#[test]
fn the_thread_of_a_device_reads_without_the_loop_until_the_disk_is_detached() {
    let (name, minor) = (format!("bypass-{}", std::process::id()), 300_000 + std::process::id() % 100_000);
    let (path, link) =
        (PathBuf::from(format!("/dev/drbd{minor}")), Path::new("/dev/drbd/by-res").join(&name));
    let _leftovers = Leftovers { minor, mount: PathBuf::new(), paths: vec![link.join("0"), link] };
    let mut cluster = Cluster::prepare(&Setup { name, minor, device: true, ..Setup::default() });
    cluster.nodes[1].no_device();
    // ublk has no thread.
    cluster.nodes[0].environment.push(("PALISADE_DEVICE", "fuse"));
    cluster.start_prepared();
    let mut read = direct_reader(&path);
    await_bypass(&cluster.nodes[0], &mut read);
    check_revocation(&mut cluster, read);
}

#[test]
fn a_mounted_volume_reads_under_leases_on_any_machine() {
    let (name, minor) = (format!("mounted-{}", std::process::id()), 300_000 + std::process::id() % 100_000);
    let (path, link) = (format!("/dev/drbd{minor}"), Path::new("/dev/drbd/by-res").join(&name));
    let setup = Setup { name, minor, device: true, nodes: 3, quorum: "majority", ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    let mount = cluster.nodes[0].dir.join("mount");
    let _leftovers = Leftovers { minor, mount: mount.clone(), paths: vec![link.join("0"), link] };
    cluster.nodes[1..].iter_mut().for_each(Node::no_device);
    cluster.nodes[0].environment.push(("PALISADE_DEVICE", "fuse"));
    cluster.start_prepared();
    cluster.nodes.iter_mut().for_each(Node::await_guarantee);
    std::fs::create_dir(&mount).unwrap();
    run("mkfs.ext4", &["-q", &path]);
    run("mount", &[&path, mount.to_str().unwrap()]);
    std::fs::write(mount.join("file"), [1; BLOCK]).unwrap();
    await_bypass(&cluster.nodes[0], &mut direct_reader(&mount.join("file")));
    run("umount", &[mount.to_str().unwrap()]);
}
