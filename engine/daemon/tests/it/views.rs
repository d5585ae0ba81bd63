//! Point-in-time views. The tests with mounts, loop devices or block devices need root.

use crate::support::loop_device::{Loop, run};
use crate::support::views::{MIB, Workload, content, request, setup};
use crate::support::{
    self, Cluster, MINOR, Nbd, Node, Setup, map_of, nbd_uri, options, until, view_carriers,
};
use palisade_control::{Command, NewView, ViewVolume};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A file system that only this test and its engines can reach.
struct FileSystem {
    namespace: Child,
    path: PathBuf,
}

impl FileSystem {
    /// `mount` is a command that lacks its last argument, the mount point.
    fn new(node: &Node, mount: &str) -> Self {
        let point = node.dir.join("store");
        fs::create_dir(&point).unwrap();
        let namespace = palisade_testing::mount_namespace(&format!("{mount} {}", point.display()));
        Self { path: format!("/proc/{}/root{}", namespace.id(), point.display()).into(), namespace }
    }

    fn ext4(node: &Node) -> Self {
        let image = node.dir.join("image").display().to_string();
        Self::new(node, &format!("mkfs.ext4 -q {image} 64M >/dev/null && mount -o loop {image}"))
    }

    fn fsfreeze(&self, action: &str) {
        run("fsfreeze", &[action, self.path.to_str().unwrap()]);
    }

    fn view(&self, name: &str) -> NewView {
        NewView { directory: Some(self.path.clone()), ..request(name) }
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        let _ = Process::new("fsfreeze").arg("--unfreeze").arg(&self.path).output();
        let _ = self.namespace.kill();
        let _ = self.namespace.wait();
    }
}

/// Two replicas whose first 8 MiB are ones.
fn filled() -> Cluster {
    let cluster = Cluster::ready(&setup());
    cluster.nodes[0].nbd().write(0, &vec![1; 8 << 20]).unwrap();
    cluster
}

/// Overwrites those 8 MiB. That has to fail the view on node 1, and nothing else.
fn overwrite_and_expect_failure(cluster: &mut Cluster, view: &ViewVolume, why: &str) {
    let mut reader = Nbd::open(&view.socket).unwrap();
    assert_eq!(reader.read(0, 512).unwrap(), [1; 512]);
    cluster.nodes[0].nbd().write(0, &vec![2; 8 << 20]).unwrap();
    let failed = cluster.nodes[1].views().views[0].volumes[0].clone();
    assert!(failed.failure.as_ref().is_some_and(|failure| failure.contains(why)), "{failed:?}");
    for offset in [0, 7 * MIB, 12 * MIB] {
        assert_eq!(reader.read(offset, 512).unwrap_err().raw_os_error(), Some(libc::EIO));
    }
    assert_eq!(cluster.nodes[0].connection(1).peer_devices[0].peer_disk_state.as_str(), "UpToDate");
    assert_eq!(fs::read(&cluster.nodes[1].disk).unwrap()[..8 << 20], vec![2; 8 << 20]);
}

fn refusal(node: &mut Node, command: Command) -> String {
    node.refused(command).info.join(" ")
}

#[test]
fn a_view_stays_as_it_was_through_writes_resyncs_and_a_switchover() {
    for (seed, on_4k_device) in [(1, false), (2, true)] {
        let mut cluster = Cluster::prepare(&setup());
        let _device = on_4k_device.then(|| Loop::under(&mut cluster.nodes[1], 4096));
        cluster.start_prepared();
        let mut workload = Workload::new(seed, &mut cluster.nodes[0]);
        let mut views = Vec::new();
        let mut add_view = |cluster: &mut Cluster, workload: &Workload| {
            let view = cluster.nodes[1].create_view(request(&format!("v{}", views.len())));
            views.push((view, workload.content.clone()));
        };
        workload.run(&cluster.nodes[0], 60);
        add_view(&mut cluster, &workload);
        workload.run(&cluster.nodes[0], 60);
        add_view(&mut cluster, &workload);

        cluster.nodes[1].ok(Command::Disconnect { peer_node_id: 0, force: false });
        workload.run(&cluster.nodes[0], 60);
        cluster.reconnect(1, 0);
        add_view(&mut cluster, &workload);

        cluster.switch_over(0, 1);
        workload.run(&cluster.nodes[1], 60);
        add_view(&mut cluster, &workload);
        workload.run(&cluster.nodes[1], 60);
        for (n, (view, expected)) in views.iter().enumerate() {
            assert!(content(view).unwrap() == *expected, "view {n}, seed {seed}");
            assert!(Nbd::open(&view.socket).unwrap().read(3584, 66_048).unwrap() == expected[3584..69_632]);
        }

        // A client that skips holes gets the same.
        let (view, expected) = &views[0];
        let copy = cluster.nodes[0].dir.join("copy");
        run("nbdcopy", &[&nbd_uri(&view.socket), copy.to_str().unwrap()]);
        assert!(fs::read(copy).unwrap() == *expected);
        assert_eq!(map_of(&view.socket, "base:allocation").iter().any(|run| run[2] == 3), !on_4k_device);
        assert_eq!(
            Nbd::open(&view.socket).unwrap().write(0, &[1; 512]).unwrap_err().raw_os_error(),
            Some(libc::EPERM)
        );
        cluster.end_equal(1);
        assert!(!cluster.nodes[1].dir.join("r0.views").exists());
    }
}

#[test]
fn a_view_under_load_has_a_prefix_of_the_writes() {
    const SLOTS: u64 = 7;
    const LEN: usize = 512 << 10;
    let mut cluster = Cluster::ready(&setup());
    let (mut nbd, acknowledged, stop) = (cluster.nodes[0].nbd(), AtomicU64::new(0), AtomicBool::new(false));
    let written = || acknowledged.load(Ordering::SeqCst);
    let await_writes = |count| {
        let goal = written() + count;
        until("more writes", || (written() >= goal).then_some(()));
    };
    let images = std::thread::scope(|scope| {
        scope.spawn(|| {
            // Bounded, so that a failure of the other thread ends the test.
            for n in (1..20_000_u64).take_while(|_| !stop.load(Ordering::SeqCst)) {
                nbd.write(n % SLOTS * LEN as u64, &n.to_le_bytes().repeat(LEN / 8)).unwrap();
                acknowledged.store(n, Ordering::SeqCst);
            }
        });
        await_writes(SLOTS);
        let take_image = |round: usize| {
            let (node, before) = (&mut cluster.nodes[round % 2], written());
            let view = node.create_view(request("v"));
            let after = written();
            let read = || Nbd::open(&view.socket).unwrap().read(0, SLOTS as u32 * LEN as u32).unwrap();
            let image = read();
            await_writes(SLOTS);
            let is_stable = image == read();
            node.delete_view("v");
            (before..=after + 1, image, is_stable)
        };
        let images: Vec<_> = (0..16).map(take_image).collect();
        stop.store(true, Ordering::SeqCst);
        images
    });
    for (possible, image, is_stable) in images {
        assert!(is_stable, "the view has changed");
        let number = |slot: &[u8]| u64::from_le_bytes(slot[..8].try_into().unwrap());
        assert!(image.chunks(LEN).all(|slot| slot[8..] == slot[..LEN - 8]), "a write is torn");
        let mut numbers: Vec<u64> = image.chunks(LEN).map(number).collect();
        numbers.sort_unstable();
        let last = numbers[numbers.len() - 1];
        assert!(possible.contains(&last), "{last} is not in {possible:?}");
        assert_eq!(numbers, Vec::from_iter(last + 1 - SLOTS..=last));
    }
}

#[test]
fn a_view_is_not_created_while_a_write_is_in_flight() {
    let mut cluster = Cluster::prepare(&setup());
    let below = FileSystem::ext4(&cluster.nodes[1]);
    let node = &mut cluster.nodes[1];
    fs::copy(&node.disk, below.path.join("disk")).unwrap();
    // Some kernels block io_uring's caller on a frozen file system.
    (node.disk, node.no_uring) = (below.path.join("disk"), true);
    cluster.start_prepared();
    let mut nbd = cluster.nodes[0].nbd();
    nbd.write(0, &[1; 4096]).unwrap();
    below.fsfreeze("--freeze");
    nbd.begin_write(0, &[2; 4096]).unwrap();
    let node = &mut cluster.nodes[1];
    until("the write to arrive", || (node.status().devices[0].statistics?.written == 8).then_some(()));
    assert!(refusal(node, Command::CreateView(request("v"))).contains("timed out waiting for the disk"));
    below.fsfreeze("--unfreeze");
    nbd.end().unwrap();
    let view = node.create_view(request("v"));
    assert_eq!(content(&view).unwrap()[..4096], [2; 4096]);
}

#[test]
fn a_view_fails_at_its_limit() {
    let mut cluster = filled();
    let view = cluster.nodes[1].create_view(NewView { max_size: MIB, ..request("v") });
    // Old zeroes need no space.
    cluster.nodes[0].nbd().write(9 * MIB, &vec![3; 4 << 20]).unwrap();
    overwrite_and_expect_failure(&mut cluster, &view, "exceed the limit of 1 MiB");
    cluster.end_equal(0);
}

#[test]
fn a_view_fails_before_its_file_system_is_full_and_frees_it() {
    let mut cluster = filled();
    let store = FileSystem::new(&cluster.nodes[1], "mount -t tmpfs -o size=4m none");
    let view = cluster.nodes[1].create_view(store.view("v"));
    overwrite_and_expect_failure(&mut cluster, &view, "except for a reserve");
    until("the space to be free", || fs::write(store.path.join("other"), vec![1; 4000 << 10]).ok());
    assert!(refusal(&mut cluster.nodes[1], Command::CreateView(store.view("w"))).contains("is full"));
    cluster.end_equal(0);
}

#[test]
fn a_view_whose_file_hangs_fails_before_any_timeout_of_the_replication() {
    let short_ko = |cluster: &mut Cluster| {
        for (n, peer_node_id) in [(0, 1), (1, 0)] {
            let options = options(&[("timeout", "20"), ("ko-count", "1")]);
            cluster.nodes[n].ok(Command::NetOptions { peer_node_id, options, set_defaults: false });
        }
    };
    let short_disk_timeout = |cluster: &mut Cluster| {
        let options = options(&[("disk-timeout", "25")]);
        cluster.nodes[1].ok(Command::DiskOptions { minor: MINOR, options, set_defaults: false });
    };
    let configurations: [fn(&mut Cluster); 3] = [|_| {}, short_ko, short_disk_timeout];
    for configure in configurations {
        let mut cluster = filled();
        configure(&mut cluster);
        let store = FileSystem::ext4(&cluster.nodes[1]);
        let view = cluster.nodes[1].create_view(store.view("v"));
        store.fsfreeze("--freeze");
        overwrite_and_expect_failure(&mut cluster, &view, "timed out saving old blocks");
        assert!(!cluster.nodes[1].log().contains("Connected -> "), "the connection was lost");

        // The threads that still hang keep nothing else busy.
        cluster.nodes[1].delete_view("v");
        cluster.nodes[1].reattach();
        let view = cluster.nodes[1].create_view(request("v"));
        assert_eq!(content(&view).unwrap()[..512], [2; 512]);
        drop(store);
        cluster.end_equal(0);
    }
}

#[test]
fn a_view_needs_an_up_to_date_disk_and_fails_without_its_disk() {
    let mut cluster = Cluster::start(&setup());
    let create = || Command::CreateView(request("v"));
    assert!(refusal(&mut cluster.nodes[1], create()).contains("volume 0 is Inconsistent"));
    cluster.skip_initial_sync();
    let node = &mut cluster.nodes[1];
    let view = node.create_view(request("old"));
    node.ok(Command::Disconnect { peer_node_id: 0, force: false });
    node.ok(Command::Outdate { minor: MINOR });
    assert!(refusal(node, create()).contains("volume 0 is Outdated"));
    content(&view).unwrap();
    node.ok(Command::Detach { minor: MINOR, force: false, diskless: false });
    assert!(refusal(node, create()).contains("volume 0 is Diskless"));
    node.apply_al();
    node.attach();
    assert_eq!(content(&view).unwrap_err().raw_os_error(), Some(libc::EIO));
}

#[test]
fn a_view_survives_growth_and_fails_when_the_volume_shrinks() {
    let mut cluster = filled();
    let view = cluster.nodes[1].create_view(request("v"));
    let before = content(&view).unwrap();
    cluster.grow(24 * MIB);
    cluster.nodes[0].nbd().write(4 * MIB, &vec![2; 16 << 20]).unwrap();
    assert!(content(&view).unwrap() == before);
    let mut shrink = cluster.nodes[0].resize_command();
    if let Command::Resize { size_sectors, .. } = &mut shrink {
        *size_sectors = Some(8 * MIB / 512);
    }
    until("openers gone", || (cluster.nodes[0].status().devices[0].open == Some(false)).then_some(()));
    cluster.nodes[0].ok(shrink);
    until("the view to fail", || content(&view).err());
}

#[test]
fn bad_requests_are_refused_and_other_files_stay() {
    let mut cluster = Cluster::ready(&setup());
    let node = &mut cluster.nodes[1];
    let view = node.create_view(request("v"));
    let sockets = view.socket.parent().unwrap();
    assert_eq!([sockets, &view.socket].map(|path| path.metadata().unwrap().mode() & 0o777), [0o700, 0o600]);
    let foreign = sockets.join("taken.0.nbd");
    fs::write(&foreign, "foreign").unwrap();
    let in_dir = |path: &Path| NewView { directory: Some(path.into()), ..request("w") };
    for (bad, why) in [
        (request("v"), "already exists"),
        (request(""), "invalid view name"),
        (request("../w"), "invalid view name"),
        (request(&"w".repeat(65)), "invalid view name"),
        (NewView { since: Some("a b".into()), ..request("w") }, "invalid checkpoint name"),
        (NewView { checkpoint: Some("c".into()), ..request("taken") }, "a file with that name exists"),
        (in_dir(Path::new("relative")), "absolute path"),
        (in_dir(&node.dir.join("missing")), "No such file or directory"),
        (in_dir(&foreign), "Not a directory"),
    ] {
        let refusal = refusal(node, Command::CreateView(bad));
        assert!(refusal.contains(why), "{refusal}");
    }
    let list = node.views();
    assert_eq!((list.views.len(), list.checkpoints.len()), (1, 0));
    let program = support::engine().display().to_string();
    assert!(refusal(node, Command::ReplaceEngine { program }).contains("has a view"));
    assert!(refusal(node, Command::RenameResource { new_name: "r1".into() }).contains("has a view"));

    let delete = |force| Command::DeleteView { name: "v".into(), force };
    let mut client = Nbd::open(&view.socket).unwrap();
    assert!(refusal(node, delete(false)).contains("1 NBD connection"));
    client.read(0, 512).unwrap();
    node.ok(delete(true));
    client.read(0, 512).unwrap_err();
    assert!(refusal(node, delete(true)).contains("no view 'v'"));

    node.create_view(request("v"));
    node.kill();
    node.spawn();
    assert!(!view.socket.exists());
    assert_eq!(fs::read_to_string(foreign).unwrap(), "foreign");
}

#[test]
fn the_device_is_read_only_and_goes_with_its_view_or_its_engine() {
    let minor = 950_000 + std::process::id() % 90_000;
    let mut cluster =
        Cluster::prepare(&Setup { name: format!("view-{minor}"), minor, device: true, ..setup() });
    cluster.nodes[0].no_device();
    cluster.start_prepared();
    let mut workload = Workload::new(3, &mut cluster.nodes[0]);
    workload.run(&cluster.nodes[0], 50);
    let (device, expected) =
        (cluster.nodes[1].create_view(request("v")).device.unwrap(), workload.content.clone());
    workload.run(&cluster.nodes[0], 50);
    assert!(fs::read(&device).unwrap() == expected);
    assert_eq!(device.metadata().unwrap().mode() & 0o777, 0o600);
    assert_eq!(run("blockdev", &["--getro", device.to_str().unwrap()]), "1");

    let node = &mut cluster.nodes[1];
    let foreign = device.with_file_name("taken");
    fs::write(&foreign, "foreign").unwrap();
    let taken = NewView { checkpoint: Some("c".into()), ..request("taken") };
    assert!(refusal(node, Command::CreateView(taken)).contains("is not a block device"));
    let list = node.views();
    assert_eq!((list.views.len(), list.checkpoints.len()), (1, 0));

    let open = fs::File::open(&device).unwrap();
    assert!(refusal(node, Command::DeleteView { name: "v".into(), force: false }).contains("held open by"));
    drop(open);
    node.delete_view("v");
    assert!(!device.exists());

    node.create_view(request("v"));
    until("only the new device to remain", || (view_carriers(minor).len() == 1).then_some(()));
    node.kill();
    node.apply_al();
    cluster.up(1);
    until("the stale device to go", || (!device.exists() && view_carriers(minor).is_empty()).then_some(()));
    assert_eq!(fs::read_to_string(&foreign).unwrap(), "foreign");
    fs::remove_file(foreign).unwrap();

    cluster.await_equal(1, 0);
    cluster.nodes[1].create_view(request("v"));
    let _open = fs::File::open(&device).unwrap();
    cluster.nodes[1].down();
    assert!(!device.parent().unwrap().exists());
}
