//! Disks with blocks of 4096 bytes, and disks that do not discard. They are loop devices, so this needs root and
//! `/dev/loop-control`.

use crate::support::loop_device::{Loop, run};
use crate::support::{Cluster, Leftovers, Setup, carriers, until};
use palisade_control::{Command, Options};
use std::path::{Path, PathBuf};

fn disks(cluster: &mut Cluster) -> Vec<String> {
    cluster.nodes.iter_mut().map(|n| n.status().devices[0].disk_state.as_str().to_owned()).collect()
}

/// Makes the disks equal without a resync and node 0 Primary.
fn begin(cluster: &mut Cluster, minor: u32) {
    for n in 0..cluster.nodes.len() {
        cluster.up(n);
    }
    cluster.connected();
    cluster.nodes[0].ok(Command::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false });
    cluster.in_sync();
    cluster.nodes[0].ok(Command::Primary { force: false });
}

#[test]
fn what_is_less_than_a_block_is_merged_on_every_disk() {
    // A client that does not ask for block sizes may use 512 bytes.
    for large in [&[0][..], &[1], &[0, 1]] {
        let setup = Setup::default();
        let mut cluster = Cluster::prepare(&setup);
        let _devices: Vec<_> = large.iter().map(|n| Loop::under(&mut cluster.nodes[*n], 4096)).collect();
        begin(&mut cluster, setup.minor);
        let mut nbd = cluster.nodes[0].nbd();
        nbd.write(0, &[1; 16384]).unwrap();
        for part in [1, 3, 7, 8, 15, 20] {
            nbd.write(part * 512, &[part as u8 + 1; 512]).unwrap();
        }
        nbd.write(512 * 9, &[77; 4096]).unwrap();
        let all = nbd.read(0, 16384).unwrap();
        for (part, bytes) in all.chunks(512).enumerate() {
            let want = match part {
                9..17 => 77,
                1 | 3 | 7 | 8 | 20 => part as u8 + 1,
                _ => 1,
            };
            assert_eq!(nbd.read(part as u64 * 512, 512).unwrap(), [want; 512], "{part}");
            assert_eq!(bytes, [want; 512], "{part}");
        }
        // Zeroes, which begin and end within blocks.
        nbd.request(6, 512, 9 * 512, &[]).unwrap();
        assert_eq!(nbd.read(0, 16384).unwrap()[512..10 * 512], [0; 9 * 512]);
        assert_eq!(disks(&mut cluster), ["UpToDate", "UpToDate"]);
        drop(nbd);
        cluster.end_equal(0);
    }
}

#[test]
fn a_file_system_fits_every_disk() {
    let minor = 932;
    for large in [0, 1] {
        let name = format!("blocks{large}-{}", std::process::id());
        let setup = Setup { name, minor, device: true, ..Setup::default() };
        let mut cluster = Cluster::prepare(&setup);
        let disk = Loop::under(&mut cluster.nodes[large], 4096);
        let mount = cluster.nodes[0].dir.join("mnt");
        std::fs::create_dir(&mount).unwrap();
        let device = format!("/dev/drbd{minor}");
        let _end = Leftovers { minor, mount: mount.clone(), paths: vec![device.clone().into()] };
        // Two engines of one machine cannot both have the node: the second has none.
        cluster.nodes[1].no_device();
        begin(&mut cluster, minor);
        assert_eq!(run("blockdev", &["--getss", &device]), "4096");
        run("mkfs.ext4", &["-q", &device]);
        let mount = mount.to_str().unwrap();
        run("mount", &[&device, mount]);
        std::fs::write(Path::new(mount).join("file"), vec![7; 3 << 20]).unwrap();
        run("umount", &[mount]);
        assert_eq!(disks(&mut cluster), ["UpToDate", "UpToDate"]);
        cluster.down_equal();
        drop(disk);
    }
}

#[test]
fn a_peer_with_larger_blocks_changes_an_unused_device_and_is_merged_for_a_used_one() {
    let minor = 933;
    for used in [false, true] {
        let name = format!("later{}-{}", u8::from(used), std::process::id());
        let setup = Setup { name, minor, device: true, ..Setup::default() };
        let mut cluster = Cluster::prepare(&setup);
        let disk = Loop::under(&mut cluster.nodes[1], 4096);
        let device = format!("/dev/drbd{minor}");
        let _end = Leftovers { minor, mount: "/nowhere".into(), paths: vec![device.clone().into()] };
        cluster.nodes[1].no_device();
        cluster.up(0);
        cluster.nodes[0].ok(Command::Primary { force: true });
        assert_eq!(run("blockdev", &["--getss", &device]), "512");
        let user = used.then(|| std::fs::File::open(&device).unwrap());
        cluster.up(1);
        cluster.connected();
        if used {
            until("a word about it", || cluster.nodes[0].log().contains("'block-size 512'").then_some(()));
            assert_eq!(run("blockdev", &["--getss", &device]), "512");
        } else {
            // blockdev would open the device, which is then in use.
            let size =
                format!("cat /sys/dev/block/$(stat -L -c %Hr:%Lr {device})/queue/logical_block_size || true");
            until("larger blocks", || (run("sh", &["-c", &size]) == "4096").then_some(()));
        }
        cluster.in_sync();
        drop(user);
        cluster.down_equal();
        drop(disk);
    }
}

#[test]
fn data_for_small_blocks_and_an_option_win_over_the_disk() {
    let minor = 934;
    for given in [None, Some("1024")] {
        let name = format!("small{}-{}", u8::from(given.is_some()), std::process::id());
        let setup = Setup { nodes: 1, name, minor, device: true, ..Setup::default() };
        let mut cluster = Cluster::prepare(&setup);
        // As it was made on a disk with blocks of 512 bytes.
        run("mkfs.ext4", &["-q", "-b", "1024", cluster.nodes[0].disk.to_str().unwrap(), "32M"]);
        let disk = Loop::under(&mut cluster.nodes[0], 4096);
        let mount = cluster.nodes[0].dir.join("mnt");
        std::fs::create_dir(&mount).unwrap();
        let device = format!("/dev/drbd{minor}");
        let _end = Leftovers { minor, mount: mount.clone(), paths: vec![device.clone().into()] };
        let node = &mut cluster.nodes[0];
        node.options = given.into_iter().map(|size| ("block-size", size)).collect::<Options>();
        node.spawn();
        node.configure();
        node.attach();
        node.ok(Command::Primary { force: true });
        assert_eq!(run("blockdev", &["--getss", &device]), "1024");
        assert_eq!(node.log().contains("formatted for 1024-byte blocks"), given.is_none());
        run("mount", &[&device, mount.to_str().unwrap()]);
        std::fs::write(mount.join("file"), vec![7; 300_000]).unwrap();
        run("umount", &[mount.to_str().unwrap()]);
        assert_eq!(disks(&mut cluster), ["UpToDate"]);
        cluster.nodes[0].down();
        drop(disk);
    }
}

#[test]
fn what_is_discarded_is_given_back_on_every_disk() {
    use std::os::unix::fs::MetadataExt;
    let setup = Setup::default();
    let mut cluster = Cluster::prepare(&setup);
    let files: Vec<PathBuf> = cluster.nodes.iter().map(|n| n.disk.clone()).collect();
    let disk = Loop::under(&mut cluster.nodes[1], 4096);
    begin(&mut cluster, setup.minor);
    let mut nbd = cluster.nodes[0].nbd();
    let taken = || files.iter().map(|f| f.metadata().unwrap().blocks() * 512).collect::<Vec<_>>();
    for n in 0..32 {
        nbd.write(n << 20, &vec![7; 1 << 20]).unwrap();
    }
    nbd.flush().unwrap();
    assert!(taken().iter().all(|bytes| *bytes >= 32 << 20), "{:?}", taken());
    // It begins and ends within a block of the larger disk.
    nbd.request(4, 512, (32 << 20) - 1024, &[]).unwrap();
    assert!(taken().iter().all(|bytes| *bytes < 4 << 20), "{:?}", taken());
    assert_eq!(nbd.read(0, 1024).unwrap(), [[7; 512], [0; 512]].concat());
    drop(nbd);
    cluster.end_equal(0);
    drop(disk);
}

#[test]
fn less_than_the_configured_area_is_not_discarded() {
    let mut cluster = Cluster::prepare(&Setup { nodes: 1, ..Setup::default() });
    let node = &mut cluster.nodes[0];
    node.options = [("discard-granularity", "65536")].into_iter().collect::<Options>();
    node.spawn();
    node.configure();
    node.attach();
    node.ok(Command::Primary { force: true });
    let mut nbd = node.nbd();
    nbd.write(0, &[7; 1 << 18]).unwrap();
    let trim = 4;
    nbd.request(trim, 4096, 65536, &[]).unwrap();
    assert_eq!(nbd.read(0, 1 << 18).unwrap(), [7; 1 << 18]);
    nbd.request(trim, 4096, 129_024, &[]).unwrap();
    assert_eq!(nbd.read(61440, 73728).unwrap(), [vec![7; 4096], vec![0; 65536], vec![7; 4096]].concat());
    drop(nbd);
    until("the client gone", || (node.status().devices[0].open != Some(true)).then_some(()));
    node.down();
}

#[test]
fn a_disk_that_does_not_discard_is_not_written_by_mkfs() {
    let minor = 935;
    let name = format!("rotating-{}", std::process::id());
    let setup = Setup { name, minor, device: true, bytes: 256 << 20, ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    let disk = Loop::under(&mut cluster.nodes[1], 512);
    std::fs::write(disk.queue("discard_max_bytes"), "0").expect("this test needs a writable /sys");
    let device = format!("/dev/drbd{minor}");
    let _end = Leftovers { minor, mount: "/nowhere".into(), paths: vec![device.clone().into()] };
    cluster.nodes[1].no_device();
    begin(&mut cluster, minor);
    let before = disk.written();
    run("mkfs.ext4", &["-q", &device]);
    assert!(disk.written() - before < 64 << 20, "{} bytes", disk.written() - before);
    // A client that discards all the same changes no replica.
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(100 << 20, &[5; 8192]).unwrap();
    let refused = nbd.request(4, 100 << 20, 8192, &[]).unwrap_err();
    assert_eq!(refused.raw_os_error(), Some(22));
    assert_eq!(nbd.read(100 << 20, 8192).unwrap(), [5; 8192]);
    drop(nbd);
    until("the client gone", || (cluster.nodes[0].status().devices[0].open != Some(true)).then_some(()));
    cluster.down_equal();
    assert!(carriers(minor).is_empty());
    drop(disk);
}
