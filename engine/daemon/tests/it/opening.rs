//! `auto-promote`: who opens `/dev/drbdN` decides who is Primary.

use crate::support::{self, Cluster, Setup, until};
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Two nodes that are Secondary and in sync, each with its own device node.
fn cluster(minor: u32) -> Cluster {
    cluster_with(&Setup { device: true, minor, ..Setup::default() }, 20)
}

/// As [`cluster`], for mounts that have to succeed on a busy machine.
fn patient_cluster(minor: u32) -> Cluster {
    cluster_with(&Setup { device: true, minor, ..Setup::default() }, 300)
}

/// Three nodes with the guarantee.
fn three_replicas(minor: u32) -> Cluster {
    let setup =
        Setup { nodes: 3, quorum: "majority", device: true, minor, bytes: 16 << 20, ..Setup::default() };
    let mut cluster = cluster_with(&setup, 50);
    cluster.nodes.iter_mut().for_each(support::Node::await_guarantee);
    cluster
}

fn cluster_with(setup: &Setup, auto_promote_timeout: u16) -> Cluster {
    let minor = setup.minor;
    let mut cluster = Cluster::prepare(setup);
    for (node, number) in cluster.nodes.iter_mut().zip(minor..) {
        (node.auto_promote, node.minor, node.name) = (true, number, format!("auto{number}"));
        node.auto_promote_timeout = auto_promote_timeout;
    }
    (0..cluster.nodes.len()).for_each(|n| cluster.up(n));
    cluster.connected();
    let command =
        palisade_control::Command::NewCurrentUuid { minor, clear_bitmap: true, force_resync: false };
    cluster.nodes[0].ok(command);
    cluster.in_sync();
    for node in &cluster.nodes {
        // Opening it would make the test a reader until the engine has seen the close.
        until("a device on a Secondary", || node.log().contains("device node present").then_some(()));
    }
    cluster
}

fn device(node: &support::Node) -> PathBuf {
    format!("/dev/drbd{}", node.minor).into()
}

fn run(program: &str, arguments: &[&Path]) -> Output {
    Process::new("timeout").arg("60").arg(program).args(arguments).output().unwrap()
}

fn ok<A: AsRef<Path>>(program: &str, arguments: &[A]) {
    let arguments: Vec<&Path> = arguments.iter().map(AsRef::as_ref).collect();
    let output = run(program, &arguments);
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
}

fn first_block(device: &Path) -> std::io::Result<[u8; 4096]> {
    let mut block = [0; 4096];
    File::open(device)?.read_exact(&mut block).map(|()| block)
}

/// Writes through the device, and waits until the node is Secondary again.
fn write_first_block(cluster: &mut Cluster, n: usize, byte: u8) {
    until("a write", || {
        let mut writer = File::options().write(true).open(device(&cluster.nodes[n])).unwrap();
        writer.write_all(&[byte; 4096]).and_then(|()| writer.sync_all()).ok()
    });
    until("the demotion", || (role(cluster, n) == "Secondary").then_some(()));
}

/// Reads a device under another name, as udev and `blkid` do, and returns it still open.
fn probe(device: &Path) -> std::io::Result<File> {
    let directory = tempfile::tempdir_in("/dev").unwrap();
    let alias = directory.path().join("alias");
    ok("cp", &[Path::new("-a"), device, &alias]);
    let file = File::open(&alias)?;
    file.read_exact_at(&mut [0; 4096], 0).map(|()| file)
}

fn role(cluster: &mut Cluster, n: usize) -> String {
    cluster.nodes[n].status().role.as_str().to_owned()
}

/// How often a file system moves; `make hunt` lets it move more often.
fn moves() -> usize {
    std::env::var("PALISADE_MOVES").map_or(12, |moves| moves.parse().unwrap())
}

/// Mounts, compares, writes and unmounts; `$1` is the device, `$2` the mount point, `$3` a folder with the files.
const VISIT: &str = r#"
    set -e
    mount "$1" "$2"
    test ! -e "$2/f$5" || rm "$2/f$5"
    for f in "$2"/f*; do test ! -e "$f" || cmp "$f" "$3/${f##*/}"; done
    cp "$3/f$4" "$2"
    umount "$2"
"#;

/// The mounts have a namespace of their own: a container that starts meanwhile would copy them, and hold them.
#[test]
fn a_file_system_moves_with_who_mounts_it() {
    let mut cluster = patient_cluster(911);
    let home = cluster.nodes[0].dir.clone();
    let (at, files) = (home.join("at"), home.join("files"));
    std::fs::create_dir(&at).unwrap();
    std::fs::create_dir(&files).unwrap();
    ok("mkfs.ext4", &[Path::new("-q"), &device(&cluster.nodes[0])]);
    for round in 0..moves() {
        std::fs::write(files.join(format!("f{round}")), vec![round as u8; 300_000 + round]).unwrap();
        let device = device(&cluster.nodes[round % 2]);
        let (new, oldest) = (round.to_string(), round.saturating_sub(8).to_string());
        let call = ["--mount", "sh", "-c", VISIT, "visit"].map(Path::new);
        ok("unshare", &[&call[..], &[&device, &at, &files, new.as_ref(), oldest.as_ref()]].concat());
    }
    until("all let go", || (0..2).all(|n| role(&mut cluster, n) == "Secondary").then_some(()));
    ok("fsck.ext4", &[Path::new("-fn"), &device(&cluster.nodes[0])]);
    cluster.down_equal();
}

/// Scripts that were written for the kernel's DRBD ask at once.
#[test]
fn the_status_after_the_last_close_shows_the_demotion() {
    let mut cluster = patient_cluster(853);
    let (path, at) = (device(&cluster.nodes[0]), cluster.nodes[0].dir.join("at"));
    std::fs::create_dir(&at).unwrap();
    ok("mkfs.ext4", &[Path::new("-q"), &path]);
    assert_eq!(role(&mut cluster, 0), "Secondary");
    for _ in 0..5 {
        let script = ["--mount", "sh", "-ec", r#"mount "$0" "$1"; umount "$1""#].map(Path::new);
        ok("unshare", &[&script[..], &[&path, &at]].concat());
        assert_eq!(role(&mut cluster, 0), "Secondary");
    }
    cluster.down_equal();
}

#[test]
fn programs_need_no_command_before_them() {
    let mut cluster = patient_cluster(915);
    let [first, second] = [0, 1].map(|n| device(&cluster.nodes[n]).display().to_string());
    let job = |device: &str, rest: &[&str]| {
        let file = format!("--filename={device}");
        let common =
            ["--name=t", &file, "--rw=randwrite", "--bs=4k", "--size=8m", "--direct=1", "--verify=crc32c"];
        ok("fio", &[&common[..], &["--verify_state_save=0"], rest].concat());
    };
    job(&first, &["--do_verify=0", "--iodepth=16", "--ioengine=libaio"]);
    // On the other node, which was never told to become Primary either.
    job(&second, &["--verify_only=1"]);
    let io = |device: &str, command: &str| ok("qemu-io", &["-f", "raw", "-t", "none", "-c", command, device]);
    io(&second, "write -P 77 16M 1M");
    io(&first, "read -P 77 16M 1M");
    ok("dd", &["if=/dev/zero", &format!("of={first}"), "bs=1M", "count=2", "seek=16", "status=none"]);
    io(&second, "read -P 0 16M 2M");

    // LVM without the device mapper: a group is made on one node and found on the other.
    let lvm = |device: &str, words: &str| {
        let config = format!(
            r#"devices {{ use_devicesfile=0 filter=["a|^{device}$|","r|.*|"] }} global {{ use_lvmlockd=0 }} backup {{ backup=0 archive=0 }}"#
        );
        let words = words.split(' ').chain(["--driverloaded", "n", "--config", &config]);
        let ran = Process::new("lvm").args(words).output().unwrap();
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
        String::from_utf8(ran.stdout).unwrap()
    };
    lvm(&first, &format!("pvcreate -qq --yes {first}"));
    lvm(&first, &format!("vgcreate -qq data {first}"));
    let made = |device: &str| lvm(device, "vgs --noheadings -o vg_name").trim().to_owned();
    until("the other node finds the volume group", || (made(&second) == "data").then_some(()));
    until("all let go", || (0..2).all(|n| role(&mut cluster, n) == "Secondary").then_some(()));
    cluster.down_equal();
}

#[test]
fn a_reader_keeps_others_from_writing_and_a_writer_from_reading() {
    let mut cluster = cluster(913);
    let (first, second) = (device(&cluster.nodes[0]), device(&cluster.nodes[1]));
    let read =
        |path: &Path| File::open(path).and_then(|mut file| file.read_exact(&mut [0; 4096]).map(|()| file));
    let reader = read(&first).unwrap();
    assert_eq!(role(&mut cluster, 0), "Secondary");
    let write = |path: &Path| {
        File::options().write(true).open(path).and_then(|mut file| {
            file.write_all(&[7; 8192])?;
            file.sync_all()
        })
    };
    write(&second).unwrap_err();
    assert!(cluster.nodes[1].log().contains("cannot become Primary"), "{}", cluster.nodes[1].log());
    drop(reader);

    // Opened to write is enough; nothing needs to be written.
    until("nobody reads", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
    let writer = File::options().write(true).open(&second).unwrap();
    until("the writer makes a Primary", || (role(&mut cluster, 1) == "Primary").then_some(()));
    assert_eq!(cluster.nodes[1].status().devices[0].open, Some(true));
    read(&first).unwrap_err();
    assert!(cluster.nodes[0].log().contains("Multiple primaries not allowed"), "{}", cluster.nodes[0].log());
    drop(writer);
    until("the last one lets go", || (role(&mut cluster, 1) == "Secondary").then_some(()));
    read(&first).unwrap();

    // A command holds until a command ends it.
    cluster.nodes[0].ok(palisade_control::Command::Primary { force: false });
    drop(File::options().write(true).open(&first).unwrap());
    until("the close is seen", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
    assert_eq!(role(&mut cluster, 0), "Primary");
    cluster.down_equal();
}

/// A script that tries to mount again and again is heard when the other node lets go.
#[test]
fn who_was_refused_and_tries_again_is_heard() {
    let mut cluster = cluster(877);
    let second = device(&cluster.nodes[1]);
    let writer = File::options().write(true).open(device(&cluster.nodes[0])).unwrap();
    until("the writer makes a Primary", || (role(&mut cluster, 0) == "Primary").then_some(()));
    let read = || File::open(&second).and_then(|mut file| file.read_exact(&mut [0; 4096]));
    read().unwrap_err();
    read().unwrap_err();
    drop(writer);
    until("a read after many that were refused", || read().ok());
}

/// udev or `blkid` may scan the device just before a service takes over.
#[test]
fn a_read_that_follows_a_probe_waits_for_the_primary_to_go() {
    let mut cluster = patient_cluster(885);
    let second = device(&cluster.nodes[1]);
    let writer = File::options().write(true).open(device(&cluster.nodes[0])).unwrap();
    until("the writer makes a Primary", || (role(&mut cluster, 0) == "Primary").then_some(()));
    probe(&second).unwrap_err();
    drop(writer);
    first_block(&second).unwrap();
}

#[test]
fn a_promotion_waits_for_a_probe_beyond_the_auto_promote_timeout() {
    let mut cluster = cluster_with(&Setup { device: true, minor: 887, ..Setup::default() }, 0);
    let probed = until("a probe", || probe(&device(&cluster.nodes[1])).ok());
    let (log, node) = (cluster.nodes[0].dir.join("log"), &mut cluster.nodes[0]);
    std::thread::scope(|scope| {
        let promotion = scope.spawn(|| node.ok(palisade_control::Command::Primary { force: false }));
        let attempts = || std::fs::read_to_string(&log).unwrap().matches(" Promote {").count();
        until("some attempts", || (promotion.is_finished() || attempts() > 3).then_some(()));
        assert!(!promotion.is_finished());
        drop(probed);
    });
    assert_eq!(role(&mut cluster, 0), "Primary");
}

/// A node with a higher ID gives way early to one that mounts at the same moment, but not to udev.
#[test]
fn a_writer_waits_for_a_probe_on_a_node_with_a_lower_id() {
    let cluster = cluster_with(&Setup { device: true, minor: 857, ..Setup::default() }, 0);
    let probed = until("a probe", || probe(&device(&cluster.nodes[0])).ok());
    let mut writer = File::options().write(true).open(device(&cluster.nodes[1])).unwrap();
    let write = std::thread::spawn(move || writer.write_all(&[1; 4096]).and_then(|()| writer.sync_all()));
    let attempts = || cluster.nodes[1].log().matches(" Promote {").count();
    until("some attempts", || (write.is_finished() || attempts() > 3).then_some(()));
    drop(probed);
    write.join().unwrap().unwrap();
}

#[test]
fn a_reader_removes_an_absent_holder_and_a_probe_does_not() {
    let mut cluster = three_replicas(863);
    write_first_block(&mut cluster, 0, 7);
    cluster.nodes[0].kill();
    until("the loss", || (cluster.nodes[2].connection(0).peer_role.as_str() == "Unknown").then_some(()));

    let survivor = &cluster.nodes[2];
    let is_removed = || survivor.log().contains("voters=0x7 holders=0x6");
    probe(&device(survivor)).unwrap_err();
    assert!(!is_removed());
    let began = Instant::now();
    assert_eq!(first_block(&device(survivor)).unwrap(), [7; 4096]);
    assert!(began.elapsed() >= Duration::from_secs(3), "a stalled Primary would have had no time to return");
    until("the new roster", || is_removed().then_some(()));
    until("a probe that succeeds", || probe(&device(survivor)).ok());
}

#[test]
fn a_reader_that_missed_a_primary_gets_errors_until_it_closes() {
    let mut cluster = three_replicas(867);
    let path = device(&cluster.nodes[2]);
    let mut reader = File::open(&path).unwrap();
    reader.read_exact(&mut [0; 4096]).unwrap();
    for peer_node_id in [0, 1] {
        cluster.nodes[2].ok(palisade_control::Command::Disconnect { peer_node_id, force: true });
    }
    write_first_block(&mut cluster, 0, 7);
    [0, 1].into_iter().for_each(|peer| cluster.nodes[2].connect(peer));
    cluster.connected();
    cluster.in_sync();

    // Beyond what the kernel has read ahead.
    reader.read_exact_at(&mut [0; 4096], 12 << 20).unwrap_err();
    assert!(cluster.nodes[2].log().contains("close it and open it again"));
    drop(reader);
    until("the close", || (!cluster.nodes[2].status().force_io_failures).then_some(()));
    assert_eq!(until("a read", || first_block(&path).ok()), [7; 4096]);
}

/// One wins, and the other logs why. The winner stays mounted until the other has given up: a mount that starts
/// slightly later waits for the Primary to go, and would succeed after it.
#[test]
fn of_two_nodes_that_mount_at_once_one_wins() {
    let mut cluster = patient_cluster(921);
    ok("mkfs.ext4", &[Path::new("-q"), &device(&cluster.nodes[0])]);
    let mut wins = 0;
    for round in 0..4 {
        until("nobody is Primary", || (0..2).all(|n| role(&mut cluster, n) == "Secondary").then_some(()));
        let mounts = cluster.nodes.iter().map(|node| {
            let at = node.dir.join("at");
            std::fs::create_dir_all(&at).unwrap();
            let script = r#"mount "$1" "$2" && echo && cat && umount "$2""#;
            let mut mount = Process::new("unshare");
            mount.args(["--mount", "sh", "-c", script, "visit"]).args([&device(node), &at]);
            mount.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
        });
        let mut mounts: Vec<_> = mounts.collect();
        let outputs = mounts.iter_mut().map(|mount| mount.stdout.as_mut().unwrap());
        let mounted: Vec<_> = outputs.map(|output| output.read_exact(&mut [0]).is_ok()).collect();
        // `wait` closes the standard input, which ends `cat`.
        let unmounted: Vec<_> = mounts.iter_mut().map(|mount| mount.wait().unwrap().success()).collect();
        assert_eq!(unmounted, mounted, "round {round}");
        let won = mounted.iter().filter(|mounted| **mounted).count();
        assert!(won <= 1, "round {round}");
        wins += won;
        let why = "another node has the device open";
        assert!(
            cluster.nodes.iter().any(|n| n.log().contains(why) || n.log().contains("Multiple primaries"))
        );
    }
    // On a busy machine the one that lost may still have the device open when the other one asks again.
    assert!(wins >= 2, "{wins} of 4 rounds had a winner");
}

/// With and without a type, because mount(8) probes the device first if it has none.
#[test]
fn a_mount_or_a_writer_fences_a_lost_peer_and_a_reader_does_not() {
    for (minor, script) in [
        (871, r#"mount "$1" "$2""#),
        (873, r#"mount -t ext4 -o ro "$1" "$2""#),
        (881, r#"fsck -p "$1""#),
        (883, r#"dd if=/dev/zero of="$1" bs=4k count=1 oflag=direct"#),
    ] {
        let mut setup = Setup { device: true, minor, ..Setup::default() };
        setup.net.push(("fencing", "resource-and-stonith"));
        let mut cluster = cluster_with(&setup, 50);
        let (survivor, home) = (device(&cluster.nodes[0]), cluster.nodes[0].dir.clone());
        let (at, fenced) = (home.join("at"), home.join("fenced"));
        std::fs::create_dir(&at).unwrap();
        // Longer than a read waits if it does not cause the promotion.
        let seconds = if script.starts_with("fsck") { 12 } else { 0 };
        cluster.nodes[0]
            .handlers(&[("fence-peer", format!("touch {}; sleep {seconds}; exit 7", fenced.display()))]);
        cluster.nodes.iter_mut().for_each(support::Node::await_guarantee);
        ok("mkfs.ext4", &[Path::new("-q"), &survivor]);
        until("mkfs has let go", || (role(&mut cluster, 0) == "Secondary").then_some(()));
        cluster.nodes[1].kill();
        until("the loss", || (cluster.nodes[0].connection(1).peer_role.as_str() == "Unknown").then_some(()));

        // mount(8) reads every device to find a label. This dd has its name, and leaves the machine's devices alone.
        let searcher = home.join("mount");
        std::os::unix::fs::symlink("/bin/dd", &searcher).unwrap();
        let input = format!("if={}", survivor.display());
        for reader in [searcher.to_str().unwrap(), "dd"] {
            let read =
                run(reader, &[&input, "of=/dev/null", "bs=4k", "count=1", "iflag=direct"].map(Path::new));
            assert!(!read.status.success() && !fenced.exists(), "{read:?}");
        }
        assert!(cluster.nodes[0].log().contains("the disconnected peer may have newer data"));

        let call = ["--mount", "sh", "-c", script, "visit"].map(Path::new);
        let used = run("unshare", &[&call[..], &[&survivor, &at]].concat());
        assert!(used.status.success() && fenced.exists(), "{script}: {used:?}");
    }
}

/// What was written without quorum goes nowhere, and keeps nobody from being demoted.
#[test]
fn the_last_close_demotes_a_node_without_quorum() {
    let mut cluster =
        cluster_with(&Setup { device: true, minor: 917, quorum: "majority", ..Setup::default() }, 20);
    let mut writer = File::options().write(true).open(device(&cluster.nodes[0])).unwrap();
    until("the writer makes a Primary", || (role(&mut cluster, 0) == "Primary").then_some(()));
    cluster.nodes[1].kill();
    until("quorum is lost", || (!cluster.nodes[0].status().devices[0].quorum).then_some(()));
    writer.write_all(&[7; 1 << 20]).unwrap();
    writer.sync_all().unwrap_err();
    drop(writer);
    until("the last one lets go", || (role(&mut cluster, 0) == "Secondary").then_some(()));
}

#[test]
fn a_writer_waits_for_quorum() {
    let mut cluster =
        cluster_with(&Setup { device: true, minor: 1905, quorum: "majority", ..Setup::default() }, 300);
    let node = &mut cluster.nodes[0];
    node.ok(palisade_control::Command::Disconnect { peer_node_id: 1, force: false });
    let mut writer = File::options().write(true).open(device(node)).unwrap();
    std::thread::scope(|scope| {
        let write = scope.spawn(move || writer.write_all(&[7; 4096]).and_then(|()| writer.sync_all()));
        until("a refused promotion", || node.log().contains("No quorum").then_some(()));
        node.connect(1);
        write.join().unwrap().unwrap();
    });
}

#[test]
fn a_device_goes_with_its_volume_and_comes_with_the_next() {
    use palisade_control::{Command, Options};
    let mut cluster = cluster(919);
    let node = &mut cluster.nodes[0];
    let (old, by_res) = (device(node), PathBuf::from(format!("/dev/drbd/by-res/{}/0", node.name)));
    assert_eq!(std::fs::read_link(&by_res).unwrap(), old);
    let group = std::os::unix::fs::MetadataExt::gid(&std::fs::metadata(&old).unwrap());
    assert_ne!(group, 0, "the group disk may use it");
    node.ok(Command::Detach { minor: 919, force: false, diskless: false });
    node.ok(Command::DelMinor { minor: 919 });
    assert!(!old.exists());
    node.minor = 929;
    node.ok(Command::NewMinor { minor: 929, volume: 0, options: Options::new() });
    node.apply_al();
    node.attach();
    let new = device(node);
    until("the new device", || File::open(&new).ok());
    assert!(!old.exists());
    until("its link", || (std::fs::read_link(&by_res).ok()? == new).then_some(()));
    node.down();
    assert!(!new.exists() && support::carriers(929).is_empty());
}

/// The device that the old program carried ends with it, unless it waits: the new one must not take it for foreign.
#[test]
fn a_replaced_engine_makes_the_device_of_a_secondary_anew() {
    let mut cluster = cluster(925);
    let path = device(&cluster.nodes[0]);
    let program = support::engine().to_str().unwrap().to_owned();
    // The kernel and udev read a new device more than once, which makes a Primary for a moment.
    until("nobody reads, and the engine is replaced", || {
        let command = palisade_control::Command::ReplaceEngine { program: program.clone() };
        matches!(cluster.nodes[0].call(command), palisade_control::Reply::Ok { .. }).then_some(())
    });
    cluster.nodes[0].reach();
    let mut writer = until("the device of the new program", || {
        let mut file = File::options().read(true).write(true).open(&path).ok()?;
        file.read_exact(&mut [0; 4096]).ok()?;
        Some(file)
    });
    until("the writer makes a Primary", || (role(&mut cluster, 0) == "Primary").then_some(()));
    writer.write_all(&[7; 4096]).and_then(|()| writer.sync_all()).unwrap();
    drop(writer);
    // The peer may not have been back for that write.
    cluster.connected();
    cluster.in_sync();
    cluster.down_equal();
}

/// `losetup -D` detaches all loop devices that nobody uses, and a demotion makes a new one.
#[test]
fn a_device_comes_back() {
    let mut cluster = cluster(961);
    for made in 1..=2 {
        let [carrier] = &support::carriers(cluster.nodes[0].minor)[..] else { panic!("one device") };
        if !carrier.to_string_lossy().starts_with("/dev/loop") {
            break;
        }
        ok("losetup", &[Path::new("-d"), carrier]);
        // The path still opens until the engine hears of it, and the next device may have the same number.
        until("another device", || {
            (cluster.nodes[0].log().matches("device node present").count() > made).then_some(())
        });
    }
    for _ in 0..10 {
        cluster.nodes[0].ok(palisade_control::Command::Primary { force: false });
        cluster.nodes[0].ok(palisade_control::Command::Secondary { force: false });
        File::open(device(&cluster.nodes[0])).unwrap();
    }
}

/// LINSTOR asks udev about the device of a tiebreaker before it starts the nodes with disks, and a pod mounts it while the
/// first of them connects.
#[test]
fn without_auto_promote_only_a_primary_has_a_device() {
    let setup = Setup { nodes: 1, device: true, minor: 937, name: "auto937".into(), ..Setup::default() };
    let mut cluster = Cluster::start(&setup);
    let path = device(&cluster.nodes[0]);
    File::open(&path).unwrap_err();
    cluster.nodes[0].ok(palisade_control::Command::Primary { force: true });
    until("the device of a Primary", || File::open(&path).ok());
}

#[test]
fn a_device_is_there_before_its_data() {
    /// Whether the kernel has a device of that number, as udev looks it up.
    fn sectors(node: &support::Node) -> u64 {
        let number = std::os::unix::fs::MetadataExt::rdev(&std::fs::metadata(device(node)).unwrap());
        let number = format!("{}:{}", libc::major(number), libc::minor(number));
        let size = std::fs::read_to_string(format!("/sys/dev/block/{number}/size")).unwrap();
        size.trim().parse().unwrap()
    }
    let setup = Setup { device: true, minor: 875, clients: &[1], ..Setup::default() };
    let mut cluster = Cluster::prepare(&setup);
    for (node, number) in cluster.nodes.iter_mut().zip(875..) {
        (node.auto_promote, node.minor, node.name) = (true, number, format!("auto{number}"));
    }
    cluster.up(0);
    let size = sectors(&cluster.nodes[0]);
    assert_eq!(size, cluster.nodes[0].size_kib() * 2);
    cluster.nodes[0].ok(palisade_control::Command::NewCurrentUuid {
        minor: 875,
        clear_bitmap: true,
        force_resync: false,
    });
    let first = device(&cluster.nodes[0]);
    std::fs::write(&first, [7; 8192]).unwrap();

    cluster.nodes[1].spawn();
    cluster.nodes[1].configure();
    assert!(sectors(&cluster.nodes[1]) < size);
    let path = device(&cluster.nodes[1]);
    let read = || {
        let mut block = [0; 4096];
        File::open(&path).unwrap().read_exact(&mut block).map(|()| block)
    };
    read().unwrap_err();
    let reader = std::thread::spawn({
        let path = path.clone();
        move || {
            until("a read that was served", || {
                let (mut file, mut block) = (File::open(&path).unwrap(), [0; 4096]);
                file.read_exact(&mut block)
                    .ok()
                    .map(|()| (block, std::io::Seek::seek(&mut file, std::io::SeekFrom::End(0)).unwrap()))
            })
        }
    });
    cluster.nodes[1].peer(0, cluster.net.clone());
    cluster.nodes[1].connect(0);
    assert_eq!(reader.join().unwrap(), ([7; 4096], size * 512));
    assert_eq!(sectors(&cluster.nodes[1]), size);
}

/// A file system answers an I/O error with more writes, as ext4 does when it aborts its journal.
#[test]
fn no_write_outlives_a_forced_demotion() {
    let mut cluster = three_replicas(2871);
    let options = support::options(&[
        ("on-no-quorum", "suspend-io"),
        ("on-suspended-primary-outdated", "force-secondary"),
    ]);
    cluster.nodes[0].ok(palisade_control::Command::ResourceOptions { options, set_defaults: false });
    for round in 1..=4 {
        let (path, has_ended) = (device(&cluster.nodes[0]), std::sync::Arc::new(AtomicBool::new(false)));
        let writers = [1, 2, 3, 4].map(|n: u64| {
            let (file, has_ended) = (File::options().write(true).open(&path).unwrap(), has_ended.clone());
            let write = move || file.write_all_at(&[1; 4096], n << 16).and_then(|()| file.sync_data());
            until("a write", || write().ok());
            std::thread::spawn(move || {
                while !has_ended.load(Relaxed) {
                    let _ = write();
                }
            })
        });
        let count = |cluster: &Cluster, text: &str| cluster.nodes[0].log().matches(text).count();
        let [devices, promotions] =
            ["device node present", "role( Secondary -> Primary )"].map(|text| (text, count(&cluster, text)));
        for peer in 1..3 {
            cluster.nodes[peer].ok(palisade_control::Command::Disconnect { peer_node_id: 0, force: true });
        }
        write_first_block(&mut cluster, 1, round);
        (1..3).for_each(|peer| cluster.nodes[peer].connect(0));
        until("a new device", || (count(&cluster, devices.0) > devices.1).then_some(()));
        has_ended.store(true, Relaxed);
        for writer in writers {
            writer.join().unwrap();
        }
        cluster.in_sync();
        write_first_block(&mut cluster, 1, round);
        assert_eq!(
            count(&cluster, promotions.0),
            promotions.1,
            "a write of the old device has promoted the node"
        );
    }
}
