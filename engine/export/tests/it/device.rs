//! `/dev/drbdN` with real file systems on it. Needs root, and `/dev/fuse` and `/dev/loop-control`; with
//! `PALISADE_TEST_BACKEND=nbd` a kernel with its NBD client instead, with `ublk` one with that driver and
//! `--test-threads 1`.

use crate::support::{Engine, MemDisk, Mounted, eventually, exists, minor, run, scratch, suite, try_run};
use palisade_export::{BackendKind, BufferPool, DeviceError, DeviceParams, User};
use palisade_export::{DeviceFault, device_faults, open_device, reserve_node, unreserve_node};
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SIZE: usize = 32 << 20;

const BACKENDS: [(&str, BackendKind); 3] =
    [("fuse", BackendKind::FuseLoop), ("nbd", BackendKind::KernelNbd), ("ublk", BackendKind::Ublk)];

fn kind() -> BackendKind {
    let name = std::env::var("PALISADE_TEST_BACKEND").unwrap_or("fuse".into());
    BACKENDS.into_iter().find(|(other, _)| *other == name).unwrap().1
}

fn engine(disk: &Arc<MemDisk>) -> Engine {
    let device = open_device(kind(), BufferPool::new(16 << 20)).unwrap();
    Engine::start(device, Arc::clone(disk))
}

fn params(dir: &Path, test: u32) -> DeviceParams {
    DeviceParams { dev_dir: dir.into(), ..DeviceParams::new(minor(test), SIZE as u64) }
}

/// Kernel devices that serve, or have served, one minor. Those of ublk do not show it: all count.
fn carriers(minor: u32) -> Vec<String> {
    carriers_of(kind(), minor)
}

fn carriers_of(kind: BackendKind, minor: u32) -> Vec<String> {
    let name = format!("palisade-drbd{minor}.");
    let serves = |path: &Path| {
        let read = |file| fs::read_to_string(path.join(file)).unwrap_or_default();
        match kind {
            BackendKind::Ublk => path.file_name().unwrap().to_str().unwrap().starts_with("ublkb"),
            BackendKind::KernelNbd => path.join("pid").exists() && read("backend").starts_with(&name),
            BackendKind::FuseLoop => read("loop/backing_file").starts_with(&format!("/{name}")),
        }
    };
    fs::read_dir("/sys/block")
        .unwrap()
        .map(|entry| entry.unwrap())
        .filter(|entry| serves(&entry.path()))
        .map(|entry| entry.file_name().into_string().unwrap())
        .collect()
}

fn direct(path: &Path) -> File {
    OpenOptions::new().read(true).write(true).custom_flags(libc::O_DIRECT).open(path).unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn the_suite_over_a_device() {
    for block in [512, 4096] {
        let (disk, dir) = (MemDisk::new(SIZE), scratch());
        let link = dir.path().join("by-res/r0/0");
        let params =
            DeviceParams { logical_block: block, links: vec![link.clone()], ..params(dir.path(), block) };
        let node = params.node();
        let engine = engine(&disk);
        engine.attach(&params).unwrap();
        assert_eq!(run("blockdev", &["--getsize64", "--getss", text(&link)]), format!("{SIZE}\n{block}\n"));
        if block == 512 {
            let fio = ["--ioengine=libaio", "--direct=1", "--filename"].map(String::from);
            let mut fio = fio.to_vec();
            fio[2] = format!("--filename={}", node.display());
            suite(&disk, text(&node), &fio);
            assert!(engine.together.load(Ordering::Relaxed) > 4, "many requests are in flight");
        } else {
            run("qemu-io", &["-f", "raw", "--cache=none", "-c", "write -P 7 4k 2M", text(&node)]);
            assert_eq!(disk.bytes(4096, 2 << 20), vec![7; 2 << 20]);
        }
        engine.detach(false).unwrap();
        assert!(!exists(&node) && !exists(&link) && carriers(params.minor).is_empty());
    }
}

#[test]
fn a_reserved_name_is_a_block_device_that_nobody_can_open() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 9);
    let node = params.node();
    reserve_node(&params).unwrap();
    reserve_node(&params).unwrap();
    assert_eq!(fs::metadata(&node).unwrap().rdev(), libc::makedev(147, params.minor));
    assert_eq!(File::open(&node).unwrap_err().raw_os_error(), Some(libc::ENXIO));

    // A device takes its place and keeps it.
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    unreserve_node(&params);
    assert_eq!(run("blockdev", &["--getsize64", text(&node)]), format!("{SIZE}\n"));
    let error = reserve_node(&params).unwrap_err().to_string();
    assert!(error.contains("is served by the engine with PID"), "{error}");
    engine.detach(false).unwrap();
    assert!(!exists(&node));

    reserve_node(&params).unwrap();
    unreserve_node(&params);
    assert!(!exists(&node));
    fs::write(&node, "of somebody").unwrap();
    assert!(matches!(reserve_node(&params), Err(DeviceError::Foreign { .. })));
    unreserve_node(&params);
    assert_eq!(fs::read_to_string(&node).unwrap(), "of somebody");
}

#[test]
fn it_tells_who_opens_and_who_has_let_go() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 5);
    let node = params.node();
    let engine = engine(&disk);
    let until = |what: &str, is: &dyn Fn(&[User]) -> bool| {
        eventually(what, || engine.users.lock().unwrap().as_deref().is_some_and(is));
    };
    engine.attach(&params).unwrap();
    until("nobody", &|users| users.is_empty());
    // udev probes the kernel's own node, whose close nothing announces.
    let alias = dir.path().join("alias");
    run("cp", &["-a", text(&node), text(&alias)]);
    let mut probe =
        Command::new("cat").stdin(Stdio::piped()).stdout(File::open(&alias).unwrap()).spawn().unwrap();
    let reader = File::open(&node).unwrap();
    until("two readers", &|users| users.len() == 2);
    probe.wait().unwrap();
    until("a reader", &|users| matches!(users, [User::Open { path, writes: false, .. }] if *path == node));
    let writer = File::options().write(true).open(&node).unwrap();
    until("a writer", &|users| users.iter().any(User::writes));
    drop(writer);
    until("only the reader", &|users| !users.is_empty() && !users.iter().any(User::writes));
    drop(reader);
    until("nobody", &|users| users.is_empty());

    run("mkfs.ext4", &["-q", text(&node)]);
    let at = dir.path().join("at");
    fs::create_dir(&at).unwrap();
    let _mounted = Mounted(&at);
    run("mount", &["-o", "ro", text(&node), text(&at)]);
    until("a mount to read", &|users| matches!(users, [User::Mount { writes: false, .. }]));
    run("mount", &["-o", "remount,rw", text(&at)]);
    until("a mount to write", &|users| matches!(users, [User::Mount { writes: true, .. }]));
    // What is still in the cache counts as a use: nobody is named before it is on the disk.
    fs::write(at.join("file"), vec![7; 8 << 20]).unwrap();
    run("umount", &[text(&at)]);
    until("nobody", &|users| users.is_empty());
    let then = disk.bytes(0, SIZE);
    run("sync", &[text(&node)]);
    assert!(disk.bytes(0, SIZE) == then, "something was written after the last user had let go");
    engine.detach(false).unwrap();
}

/// The previous writer and the newest processes are checked first.
#[test]
fn an_old_process_is_found_when_the_known_writer_has_closed() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 21);
    let node = params.node();
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    let wait_for_writer = |wanted: u32| {
        let is_it =
            |users: &[User]| matches!(users, [User::Open { pid, writes: true, .. }] if *pid == wanted);
        eventually("the writer", || engine.users.lock().unwrap().as_deref().is_some_and(is_it));
    };
    // Each thread takes an ID, which makes this process old.
    (0..2000).for_each(|_| std::thread::spawn(|| ()).join().unwrap());
    let mut new = Command::new("sh");
    let mut new = new.args(["-c", r#"read end 3<>"$0""#]).arg(&node).stdin(Stdio::piped()).spawn().unwrap();
    wait_for_writer(new.id());
    let old = direct(&node);
    new.wait().unwrap();
    wait_for_writer(std::process::id());
    drop(old);
    engine.detach(false).unwrap();
}

/// A container may end without unmounting. Whoever follows its mounts must not keep them.
#[test]
fn a_mount_ends_with_the_namespace_that_has_it() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 10);
    let node = params.node();
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    run("mkfs.ext4", &["-q", text(&node)]);
    let at = dir.path().join("at");
    fs::create_dir(&at).unwrap();
    let mut container = Command::new("unshare");
    container.args(["--mount", "sh", "-c", r#"mount "$1" "$2" && read end"#, "container"]);
    let mut container = container.args([&node, &at]).stdin(Stdio::piped()).spawn().unwrap();
    let told = |wanted: fn(&[User]) -> bool| engine.users.lock().unwrap().as_deref().is_some_and(wanted);
    eventually("the mount is seen", || told(|users| matches!(users, [User::Mount { .. }])));
    drop(container.stdin.take());
    container.wait().unwrap();
    eventually("nobody uses it", || told(<[User]>::is_empty));
    engine.detach(false).unwrap();
}

#[test]
fn a_mounted_device_stays_and_names_its_users() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 1);
    let node = params.node();
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    eventually("the end of udev's look at it", || engine.in_use().is_empty());
    run("mkfs.ext4", &["-q", text(&node)]);
    let at = dir.path().join("mount point");
    fs::create_dir(&at).unwrap();
    let _mounted = Mounted(&at);
    run("mount", &[text(&node), text(&at)]);
    fs::write(at.join("file"), vec![9; 3 << 20]).unwrap();
    run("sync", &["-f", text(&at)]);

    let is_mount = |user: &User| matches!(user, User::Mount { path, .. } if *path == at);
    let users = engine.in_use();
    assert!(users.iter().any(is_mount), "{users:?}");
    let error = engine.detach(false).unwrap_err();
    assert!(matches!(&error, DeviceError::InUse { users, .. } if users.iter().any(is_mount)));
    assert!(error.to_string().contains("mount point"), "{error}");
    run("umount", &[text(&at)]);

    // Attached all the time: the file is still there.
    run("mount", &[text(&node), text(&at)]);
    assert_eq!(fs::read(at.join("file")).unwrap(), vec![9; 3 << 20]);
    run("umount", &[text(&at)]);

    // A process that only has it open counts too, by name.
    let mut sleeper = Command::new("sleep").arg("60").stdin(File::open(&node).unwrap()).spawn().unwrap();
    let error = engine.detach(false).unwrap_err().to_string();
    assert!(error.contains(&format!("held open by sleep (PID {})", sleeper.id())), "{error}");
    sleeper.kill().unwrap();
    sleeper.wait().unwrap();

    // What was written through the page cache and left there reaches the engine.
    let write = format!("printf tail | dd of={} bs=4096 seek=1000 conv=notrunc status=none", node.display());
    // A mount namespace that was made meanwhile has a copy of the mount for a moment, and some kernels refuse to write to a
    // device that is mounted.
    eventually("the end of all mounts", || try_run("sh", &["-c", &write]).0);
    engine.detach(false).unwrap();
    assert_eq!(disk.bytes(4096 * 1000, 4), b"tail");
    assert!(!exists(&node) && carriers(params.minor).is_empty());

    // And it can come back.
    engine.attach(&params).unwrap();
    run("e2fsck", &["-fn", text(&node)]);
    engine.detach(false).unwrap();
}

/// Nothing tells the engine of somebody who opens the device by another node and does not read.
#[test]
fn a_user_whom_nobody_has_noticed_keeps_the_device() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 13);
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    eventually("nobody uses it", || engine.users.lock().unwrap().as_ref().is_some_and(Vec::is_empty));
    let number = fs::metadata(params.node()).unwrap().rdev();
    let (major, minor) = (libc::major(number).to_string(), libc::minor(number).to_string());
    let other = dir.path().join("other");
    run("mknod", &[text(&other), "b", &major, &minor]);
    let mut sleeper = Command::new("sleep").arg("60").stdin(File::open(&other).unwrap()).spawn().unwrap();
    let error = engine.detach(false).unwrap_err().to_string();
    assert!(error.contains(&format!("held open by sleep (PID {})", sleeper.id())), "{error}");
    sleeper.kill().unwrap();
    sleeper.wait().unwrap();
    // It has not gone with its last user.
    run("qemu-io", &["-f", "raw", "-c", "write -P 3 0 64k", text(&params.node())]);
    assert_eq!(disk.bytes(0, 1), [3]);
    engine.detach(false).unwrap();
    assert!(carriers(params.minor).is_empty());
}

#[test]
fn stacked_devices_count_as_users() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 2);
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    run("mkswap", &[text(&params.node())]);
    // Enough that the table is read rightly even where swap cannot be switched on.
    if try_run("swapon", &[text(&params.node())]).0 {
        let error = engine.detach(false).unwrap_err().to_string();
        run("swapoff", &[text(&params.node())]);
        assert!(error.contains("swap"), "{error}");
    }
    engine.detach(false).unwrap();
}

#[test]
fn it_grows_while_open() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 3);
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    let open = direct(&params.node());
    disk.grow(2 * SIZE);
    match engine.resize(2 * SIZE as u64) {
        // The driver has no command for that before Linux 6.16.
        Err(DeviceError::Fixed { .. }) if kind() == BackendKind::Ublk => {
            drop(open);
            return engine.detach(false).unwrap();
        }
        result => result.unwrap(),
    }
    let size = run("blockdev", &["--getsize64", text(&params.node())]);
    assert_eq!(size.trim(), (2 * SIZE).to_string());
    drop(open);
    run("qemu-io", &["-f", "raw", "-c", &format!("write -P 5 {} 4k", 2 * SIZE - 4096), text(&params.node())]);
    assert_eq!(disk.bytes(2 * SIZE - 4096, 1), [5]);
    let error = engine.resize(1000).unwrap_err();
    assert!(matches!(error, DeviceError::Invalid { .. }), "{error}");
    engine.detach(false).unwrap();
}

#[test]
fn force_fails_what_waits() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 4);
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    let reader = direct(&params.node());
    engine.frozen.store(true, Ordering::Relaxed);
    engine.together.store(0, Ordering::Relaxed);
    let dd = Command::new("dd")
        .args(["if=/dev/zero", "bs=64k", "count=8", "oflag=direct", "status=none"])
        .stdout(reader.try_clone().unwrap())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    eventually("a write", || engine.together.load(Ordering::Relaxed) > 0);
    engine.detach(true).unwrap();
    let output = dd.wait_with_output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && message.contains("Input/output error"), "{message}");
    assert!(!exists(&params.node()));
    // A disk that the kernel has removed has no size.
    assert!(!matches!(reader.read_at(&mut [0; 4096], 0), Ok(1..)), "later requests fail too");
    drop(reader);
    eventually("the release of the device", || carriers(params.minor).is_empty());

    // An unforced detach that waits for an engine that never answers can be overtaken.
    engine.frozen.store(false, Ordering::Relaxed);
    engine.attach(&params).unwrap();
    run("sh", &["-c", &format!("printf x | dd of={} conv=notrunc status=none", params.node().display())]);
    engine.frozen.store(true, Ordering::Relaxed);
    engine.together.store(0, Ordering::Relaxed);
    engine.begin_detach(false);
    std::thread::sleep(std::time::Duration::from_millis(300));
    engine.detach(true).unwrap();
    eventually("the release of the device", || carriers(params.minor).is_empty());
}

/// The kernel gives the number of a dead engine's device to the next one: the dead one's node leads there.
#[test]
fn a_node_that_leads_to_another_minor_is_replaced() {
    let (disks, dir) = ([MemDisk::new(SIZE), MemDisk::new(SIZE)], scratch());
    let engines = disks.each_ref().map(engine);
    let params = [6, 7].map(|minor| params(dir.path(), minor));
    engines[0].attach(&params[0]).unwrap();
    run("cp", &["-a", text(&params[0].node()), text(&params[1].node())]);
    engines[1].attach(&params[1]).unwrap();
    run("qemu-io", &["-f", "raw", "-c", "write -P 5 0 4k", text(&params[1].node())]);
    engines[1].detach(false).unwrap();
    assert_eq!((disks[0].bytes(0, 1), disks[1].bytes(0, 1)), (vec![0], vec![5]));
    engines[0].detach(false).unwrap();
}

#[test]
fn what_is_not_ours_stays() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 12);
    let engine = engine(&disk);
    fs::write(params.node(), "precious").unwrap();
    let error = engine.attach(&params).unwrap_err();
    assert!(matches!(error, DeviceError::Foreign { .. }), "{error}");
    assert_eq!(fs::read_to_string(params.node()).unwrap(), "precious");
    eventually("the release of the device", || carriers(params.minor).is_empty());
    fs::remove_file(params.node()).unwrap();
    run("mknod", &[text(&params.node()), "b", "147", "5"]);
    let error = engine.attach(&params).unwrap_err().to_string();
    assert!(error.contains("DRBD kernel module"), "{error}");
    eventually("the release of the device", || carriers(params.minor).is_empty());
    fs::remove_file(params.node()).unwrap();

    // A second engine for a minor that lives.
    engine.attach(&params).unwrap();
    let second = self::engine(&disk);
    let error = second.attach(&params).unwrap_err().to_string();
    assert!(error.contains(&format!("engine with PID {}", std::process::id())), "{error}");
    eventually("the release of the second device", || carriers(params.minor).len() == 1);
    run("qemu-io", &["-f", "raw", "-c", "write -P 5 0 4k", text(&params.node())]);

    // Released behind our back.
    let device = format!("/dev/{}", carriers(params.minor)[0]);
    match kind() {
        BackendKind::FuseLoop => run("losetup", &["-d", &device]),
        BackendKind::KernelNbd => run("nbd-client", &["-d", &device]),
        // No tool for it is installed everywhere.
        BackendKind::Ublk => return engine.detach(false).unwrap(),
    };
    assert!(!engine.lost().is_empty());
    assert!(!exists(&params.node()));
    engine.attach(&params).unwrap();
    engine.detach(false).unwrap();
}

/// Shuts down every socket of this process, as the kernel does with that of an nbd device after a protocol error.
fn shut_down_sockets() {
    for entry in fs::read_dir("/proc/self/fd").unwrap() {
        let fd = entry.unwrap().file_name().to_str().unwrap().parse().unwrap();
        #[allow(unsafe_code)]
        // SAFETY: no pointers; the call fails for a descriptor that is not a socket.
        unsafe {
            libc::shutdown(fd, libc::SHUT_RDWR)
        };
    }
}

#[test]
#[ignore = "needs the kernel's nbd and --test-threads 1: part of ocf-tests/vmlab/test-front-ends"]
fn nbd_has_no_scheduler_and_fails_its_requests_when_it_is_lost() {
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let params = params(dir.path(), 40);
    let faults = || device_faults(std::slice::from_ref(&params));
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    eventually("the scheduler none", || faults().is_empty());
    let in_sys = Path::new("/sys/block").join(&carriers(params.minor)[0]);
    fs::write(in_sys.join("queue/scheduler"), "mq-deadline").unwrap();
    assert!(matches!(faults()[..], [(_, DeviceFault::Scheduler { .. })]));

    let mut user = Command::new("sleep").arg("600").stdin(direct(&params.node())).spawn().unwrap();
    engine.frozen.store(true, Ordering::Relaxed);
    let output = format!("of={}", text(&params.node()));
    let mut writer =
        Command::new("dd").args(["if=/dev/zero", &output, "count=1", "oflag=direct"]).spawn().unwrap();
    eventually("the write", || fs::read_to_string(in_sys.join("inflight")).unwrap().ends_with(" 1\n"));
    shut_down_sockets();
    engine.lost();
    eventually("the exit of the writer", || writer.try_wait().unwrap().is_some());
    assert!(!writer.wait().unwrap().success());

    engine.frozen.store(false, Ordering::Relaxed);
    engine.attach(&params).unwrap();
    assert!(matches!(faults()[..], [(_, DeviceFault::Lost { .. })]), "{:?}", faults());
    user.kill().unwrap();
    user.wait().unwrap();
    eventually("the release of the lost device", || faults().is_empty());
    // udev may still be probing the new device.
    engine.detach(true).unwrap();
}

/// The engine that other tests kill, once they have seen its device. Asked by a file, it takes its device away and tells how
/// often it has read something for that.
#[test]
#[ignore = "the child process of the tests that call engine_command"]
fn engine_process() {
    let dir = std::env::var("PALISADE_TEST_ENGINE_DIR").unwrap();
    let number = std::env::var("PALISADE_TEST_MINOR").unwrap().parse().unwrap();
    let disk = MemDisk::new(SIZE);
    let engine = engine(&disk);
    let params = DeviceParams { dev_dir: dir.into(), ..DeviceParams::new(number, SIZE as u64) };
    if std::env::var("PALISADE_TEST_FROZEN").is_ok() {
        // The kernel flushes while it attaches, and gets no answer.
        engine.frozen.store(true, Ordering::Relaxed);
        engine.begin_attach(&params);
        eventually("a request", || engine.together.load(Ordering::Relaxed) > 0);
        fs::write(params.dev_dir.join("waiting"), "").unwrap();
    } else {
        engine.attach(&params).unwrap();
    }
    while !exists(&params.dev_dir.join("leave")) {
        std::thread::sleep(Duration::from_millis(5));
    }
    eventually("the end of udev's look at it", || {
        engine.users.lock().unwrap().as_ref().is_some_and(Vec::is_empty)
    });
    let before = reads_so_far();
    engine.detach(false).unwrap();
    fs::write(params.dev_dir.join("reads"), (reads_so_far() - before).to_string()).unwrap();
}

/// How often this process has asked the kernel to read.
fn reads_so_far() -> u64 {
    let counts = fs::read_to_string("/proc/self/io").unwrap();
    counts.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse().unwrap()
}

fn engine_command(dir: &Path, minor: u32) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", "device::engine_process", "--ignored"])
        .env("PALISADE_TEST_ENGINE_DIR", dir)
        .env("PALISADE_TEST_MINOR", minor.to_string())
        .stdout(Stdio::null());
    command
}

/// When a node is shut down, all its engines take their devices away.
#[test]
fn a_device_that_nobody_uses_goes_without_a_look_at_all_others() {
    const OTHERS: u32 = 50;
    if kind() != BackendKind::FuseLoop {
        // Other drivers do not refuse to remove a device that is in use: there a look at the processes has to do.
        return;
    }
    let dir = scratch();
    let params = params(dir.path(), 12);
    let mut process = engine_command(dir.path(), params.minor).spawn().unwrap();
    eventually("the node", || exists(&params.node()));
    // Another test has the same minors, in another directory.
    let (disk, first) = (MemDisk::new(SIZE), minor(20));
    let others: Vec<_> = (first..first + OTHERS)
        .map(|minor| (engine(&disk), DeviceParams { minor, cleaned: true, ..params.clone() }))
        .collect();
    others.iter().for_each(|(engine, params)| engine.begin_attach(params));
    others.iter().for_each(|(engine, _)| engine.attached().unwrap());
    fs::write(dir.path().join("leave"), "").unwrap();
    assert!(process.wait().unwrap().success());
    let reads: u32 = fs::read_to_string(dir.path().join("reads")).unwrap().parse().unwrap();
    assert!(reads < OTHERS, "{reads} reads beside {OTHERS} other devices");
    assert!(!exists(&params.node()) && carriers(params.minor).is_empty());
    others.iter().for_each(|(engine, _)| engine.detach(false).unwrap());
}

#[test]
fn a_kill_ends_an_engine_whose_thread_waits_for_it() {
    if kind() != BackendKind::FuseLoop {
        // Only a loop device waits for the engine while it attaches.
        return;
    }
    let dir = scratch();
    let params = params(dir.path(), 7);
    let mut process =
        engine_command(dir.path(), params.minor).env("PALISADE_TEST_FROZEN", "1").spawn().unwrap();
    eventually("a thread that waits in the kernel", || exists(&dir.path().join("waiting")));
    process.kill().unwrap();
    eventually("the end of the process", || process.try_wait().unwrap().is_some());
    let engine = engine(&MemDisk::new(SIZE));
    engine.attach(&params).unwrap();
    engine.detach(false).unwrap();
    assert!(carriers(params.minor).is_empty());
}

/// The kernel gives the number of a device that is free to whoever asks next.
#[test]
fn another_program_has_the_number_of_a_dead_device() {
    if kind() != BackendKind::FuseLoop {
        return;
    }
    let dir = scratch();
    let params = params(dir.path(), 11);
    let (node, image) = (params.node(), dir.path().join("image"));
    let mut process = engine_command(dir.path(), params.minor).spawn().unwrap();
    eventually("the node", || exists(&node));
    process.kill().unwrap();
    process.wait().unwrap();
    File::create(&image).unwrap().set_len(1 << 20).unwrap();
    run("losetup", &["-d", text(&node)]);
    eventually("the release of the dead device", || try_run("losetup", &[text(&node), text(&image)]).0);
    let another = dir.path().join("another");
    fs::hard_link(&node, &another).unwrap();

    let disk = MemDisk::new(SIZE);
    let engine = engine(&disk);
    engine.attach(&params).unwrap();
    run("qemu-io", &["-f", "raw", "-c", "write -P 3 0 64k", text(&node)]);
    engine.detach(false).unwrap();
    assert_eq!(disk.bytes(0, 1), [3]);
    assert_eq!(fs::read(&image).unwrap(), vec![0; 1 << 20], "nobody wrote there");
    run("losetup", &["-d", text(&another)]);
}

#[test]
fn after_a_kill_the_minor_is_free_again() {
    let dir = scratch();
    let params = params(dir.path(), 6);
    let node = params.node();
    let at = dir.path().join("mnt");
    fs::create_dir(&at).unwrap();
    let start = || engine_command(dir.path(), params.minor).spawn().unwrap();
    // Idle, then in use, with writes under way.
    for mounted in [false, true] {
        let mut process = start();
        eventually("the node", || exists(&node));
        if mounted {
            run("mkfs.ext4", &["-q", text(&node)]);
            run("mount", &[text(&node), text(&at)]);
            fs::write(at.join("file"), vec![1; 1 << 20]).unwrap();
        } else {
            run("sh", &["-c", &format!("head -c 8M /dev/zero | dd of={} status=none", node.display())]);
        }
        process.kill().unwrap();
        process.wait().unwrap();
        assert!(exists(&node), "nobody cleaned up");
        // The driver removes the disk of a dead server itself.
        let left = usize::from(kind() != BackendKind::Ublk);
        eventually("what the kernel keeps", || carriers(params.minor).len() == left);

        let disk = MemDisk::new(SIZE);
        let engine = engine(&disk);
        engine.attach(&params).unwrap();
        run("qemu-io", &["-f", "raw", "-c", "write -P 3 0 64k", text(&node)]);
        assert_eq!(disk.bytes(0, 1), [3]);
        if mounted {
            // The dead device goes with its last user; it is not a user of the new one.
            assert_eq!(carriers(params.minor).len(), 1 + left);
            run("umount", &["-l", text(&at)]);
            eventually("the release of the dead device", || carriers(params.minor).len() == 1);
        }
        engine.detach(false).unwrap();
        assert!(carriers(params.minor).is_empty());
    }
}

/// The backend that engines take may change between two of them.
#[test]
fn what_another_backend_left_goes_too() {
    // Only a machine that is made for these tests has all of them.
    let others =
        BACKENDS.into_iter().filter(|(_, other)| kind() != BackendKind::FuseLoop && *other != kind());
    for (name, other) in others {
        let dir = scratch();
        let params = params(dir.path(), 8);
        let node = params.node();
        let mut process =
            engine_command(dir.path(), params.minor).env("PALISADE_TEST_BACKEND", name).spawn().unwrap();
        eventually("the node", || exists(&node));
        let engine = engine(&MemDisk::new(SIZE));
        let error = engine.attach(&params).unwrap_err().to_string();
        assert!(error.contains(&format!("engine with PID {}", process.id())), "{error}");
        let user = File::options().write(true).open(&node).unwrap();
        process.kill().unwrap();
        process.wait().unwrap();

        engine.clean_up(&params).unwrap();
        assert!(!exists(&node), "{name}");
        engine.attach(&params).unwrap();
        run("qemu-io", &["-f", "raw", "-c", "write -P 3 0 64k", text(&node)]);
        user.write_all_at(&[0; 4096], 0).and_then(|()| user.sync_all()).unwrap_err();
        drop(user);
        eventually("the release of the dead device", || carriers_of(other, params.minor).is_empty());
        engine.detach(false).unwrap();
    }
}

/// At boot hundreds of engines want a device, and the kernel shows the same free one to all of them.
#[test]
fn many_devices_are_made_at_the_same_moment() {
    const COUNT: u32 = 80;
    let (disk, dir) = (MemDisk::new(SIZE), scratch());
    let first = minor(20);
    let made: Vec<_> = (first..first + COUNT)
        .map(|minor| (engine(&disk), DeviceParams { minor, cleaned: true, ..params(dir.path(), 0) }))
        .collect();
    made.iter().for_each(|(engine, params)| engine.begin_attach(params));
    for (engine, params) in &made {
        engine.attached().unwrap();
        assert!(exists(&params.node()));
    }
    made.iter().for_each(|(engine, _)| engine.begin_detach(false));
    made.iter().for_each(|(engine, _)| engine.detached().unwrap());
}
