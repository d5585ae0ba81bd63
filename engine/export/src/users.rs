//! Who uses a block device: mounts, swap, stacked devices, storage targets and open descriptors, as `/proc` and
//! `/sys` show them. The device itself is never opened: closing it again could wait for the engine.

use crate::User;
use crate::sys::{DevNumber, block_device_of};
use crate::targets::target_of;
use palisade_os::mounts;
use rustix::fs::Dir;
use std::collections::{BTreeSet, HashSet};
use std::fs::{self, File};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Most users that are listed; more would not help anybody.
const USERS_MAX: usize = 64;

/// How many of the last process and thread IDs are searched before the others are listed.
const RECENT_IDS: u64 = 512;
/// Name of an engine's process.
const ENGINE: &str = "palisaded";
/// The process name of mount(8).
const MOUNT: &str = "mount";
/// The process name of an engine's launcher, which never opens a device.
pub const LAUNCHER_NAME: &str = "palisade-launch";
/// The process name of a device's guard, which never opens it either.
pub const GUARD_NAME: &str = "palisade-guard";

/// All users of a device, in a stable order.
pub(crate) fn users_of(dev: DevNumber) -> io::Result<Vec<User>> {
    let mut users = BTreeSet::new();
    let mut namespaces = HashSet::new();
    for pid in processes()? {
        if users.len() >= USERS_MAX {
            break;
        }
        users.extend(of_process(pid, dev, &mut namespaces));
    }
    users.extend(holders(dev));
    users.extend(target_of(dev, &[]));
    if is_swap(dev) {
        users.insert(User::Swap);
    }
    Ok(users.into_iter().collect())
}

/// As many users as tell whether a device is in use, and whether somebody may write to it. None only if nobody uses it.
///
/// A node can have hundreds of volumes, and an engine for each. What one engine looks at must not grow with all that the
/// others have open. So the newest processes come first, because they open devices, and engines last: one that uses a
/// device has locked it ([`engines_at`]). If a writer among the `previous` users still writes, processes are not even listed.
pub(crate) fn some_users_of(dev: DevNumber, node: &Path, previous: &[User]) -> io::Result<Vec<User>> {
    // No other user may hide it, because its writes must be durable.
    if let Some(target) = target_of(dev, previous) {
        return Ok(vec![target]);
    }
    if let Some(User::Open { pid, .. } | User::Mount { pid, .. }) = previous.iter().find(|user| user.writes())
    {
        let users = BTreeSet::from_iter(of_process(*pid, dev, &mut HashSet::new()));
        if users.iter().any(User::writes) {
            return Ok(users.into_iter().collect());
        }
    }
    let (mut users, mut engines) = (BTreeSet::new(), Vec::new());
    let mut namespaces = HashSet::new();
    let mut seen = HashSet::new();
    for offset in [offset_of_recent().unwrap_or(0), 0] {
        for pid in processes_from(offset)?.into_iter().rev().filter(|pid| seen.insert(*pid)) {
            if pid != std::process::id() && is_engine(pid) {
                engines.push(pid);
                continue;
            }
            users.extend(of_process(pid, dev, &mut namespaces));
            if users.iter().any(User::writes) {
                return Ok(users.into_iter().collect());
            }
        }
    }
    for pid in engines_at(&[node.to_owned(), kernel_node(dev)], engines) {
        users.extend(of_process(pid, dev, &mut namespaces));
    }
    if users.is_empty() {
        users.extend(holders(dev));
    }
    if users.is_empty() && is_swap(dev) {
        users.insert(User::Swap);
    }
    Ok(users.into_iter().collect())
}

/// Whether a process that had a device open still has.
pub(crate) fn has_open(user: &User, dev: DevNumber) -> bool {
    matches!(user, User::Open { pid, .. } if opened(Path::new(&format!("/proc/{pid}")), dev).is_some())
}

/// The user of a device that the kernel has open although no process, mount or other device shows it.
pub(crate) fn unlisted_user() -> io::Result<User> {
    let is_mount = |pid: &u32| process_name(Path::new(&format!("/proc/{pid}"))) == MOUNT;
    Ok(processes()?.into_iter().rev().find(is_mount).map_or(User::Unknown, |pid| User::Mounting { pid }))
}

/// The processes that run, the oldest first unless their numbers have begun anew.
fn processes() -> io::Result<Vec<u32>> {
    processes_from(0)
}

/// The processes that `/proc` lists from an offset on.
fn processes_from(offset: u64) -> io::Result<Vec<u32>> {
    let mut directory = File::open("/proc")?;
    directory.seek(SeekFrom::Start(offset))?;
    // Processes come and go while we look: what cannot be read is gone.
    let entries = Dir::new(directory)?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str().ok()?.parse().ok()).collect())
}

/// Where the newest processes are likely to be in `/proc`: Linux derives the offsets from the IDs. Only speed depends on that.
fn offset_of_recent() -> Option<u64> {
    let last: u64 = fs::read_to_string("/proc/loadavg").ok()?.split_whitespace().nth(4)?.parse().ok()?;
    last.checked_sub(RECENT_IDS)
}

/// Launchers and guards count too, because each engine has its own.
fn is_engine(pid: u32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm"))
        .is_ok_and(|name| [ENGINE, LAUNCHER_NAME, GUARD_NAME].contains(&name.trim_end()))
}

/// The engines among some that may have a device open under one of these names. An engine locks each device below it, and
/// the kernel lists all locks in one file.
fn engines_at(names: &[PathBuf], engines: Vec<u32>) -> Vec<u32> {
    let Ok(locks) = fs::read_to_string("/proc/locks") else { return engines };
    let inodes: Vec<String> = names.iter().filter_map(|name| locked_inode(name)).collect();
    // 1: FLOCK  ADVISORY  WRITE 4711 00:05:712 0 EOF
    let holders: Vec<&str> = locks
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|fields| fields.iter().any(|field| inodes.iter().any(|inode| inode == field)))
        .filter_map(|fields| fields.get(fields.len().checked_sub(4)?).copied())
        .collect();
    let known = |pid: &u32| holders.contains(&pid.to_string().as_str());
    // Locks of open files, which several processes can share, are listed without a process.
    if holders.contains(&"-1") { engines } else { engines.into_iter().filter(known).collect() }
}

/// How the kernel's list of locks names a file.
fn locked_inode(name: &Path) -> Option<String> {
    let found = fs::metadata(name).ok()?;
    Some(format!("{:02x}:{:02x}:{}", libc::major(found.dev()), libc::minor(found.dev()), found.ino()))
}

/// The node that the kernel or udev makes for a device.
fn kernel_node(dev: DevNumber) -> PathBuf {
    let device = fs::read_link(format!("/sys/dev/block/{dev}")).unwrap_or_default();
    Path::new("/dev").join(device.file_name().unwrap_or_default())
}

/// What uses a device in one process, and in its mount namespace unless that is among those that were looked at.
fn of_process(pid: u32, dev: DevNumber, namespaces: &mut HashSet<PathBuf>) -> Vec<User> {
    let dir = PathBuf::from(format!("/proc/{pid}"));
    let mut users = Vec::new();
    // Threads of the kernel share a namespace with the first process, and some kernels show them none of its mounts.
    if let Ok(namespace) = fs::read_link(dir.join("ns/mnt"))
        && !namespaces.contains(&namespace)
        && let Ok(table) = mounts::of_process(&dir)
        && !table.is_empty()
    {
        namespaces.insert(namespace);
        for mount in table.into_iter().filter(|mount| mount.is_on(libc::makedev(dev.major, dev.minor))) {
            let (path, writes) = (mount.mount_point, mount.writable);
            users.push(User::Mount { path, pid, process: process_name(&dir), writes });
        }
    }
    if let Some((path, writes)) = opened(&dir, dev) {
        users.push(User::Open { pid, process: process_name(&dir), path, writes });
    }
    users
}

/// The name under which a process has a device open, and whether it may write.
fn opened(dir: &Path, dev: DevNumber) -> Option<(PathBuf, bool)> {
    let fds = fs::read_dir(dir.join("fd")).ok()?.flatten();
    let mut read_only = None;
    for fd in fds.filter(|fd| block_device_of(&fd.path()) == Some(dev)) {
        let path = fs::read_link(fd.path()).unwrap_or_default();
        // A descriptor for writing says more than one for reading.
        if may_write(&dir.join("fdinfo").join(fd.file_name())) {
            return Some((path, true));
        }
        read_only = read_only.max(Some(path));
    }
    read_only.map(|path| (path, false))
}

fn may_write(info: &Path) -> bool {
    let text = fs::read_to_string(info).unwrap_or_default();
    let flags =
        text.lines().find_map(|line| i32::from_str_radix(line.strip_prefix("flags:")?.trim(), 8).ok());
    flags.is_some_and(|flags| flags & libc::O_ACCMODE != libc::O_RDONLY)
}

fn process_name(dir: &Path) -> String {
    fs::read_to_string(dir.join("comm")).map_or_else(|_| "?".into(), |name| name.trim_end().into())
}

/// Devices stacked on this one: device mapper, md and the like, and loop devices over its node.
fn holders(dev: DevNumber) -> Vec<User> {
    let mut devices: Vec<String> = fs::read_dir(format!("/sys/dev/block/{dev}/holders"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    for entry in fs::read_dir("/sys/block").into_iter().flatten().flatten() {
        if !entry.file_name().to_string_lossy().starts_with("loop") {
            continue;
        }
        let Ok(file) = fs::read_to_string(entry.path().join("loop/backing_file")) else { continue };
        if file.starts_with("/dev/") && block_device_of(Path::new(file.trim_end())) == Some(dev) {
            devices.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    devices.into_iter().map(|device| User::Holder { device }).collect()
}

fn is_swap(dev: DevNumber) -> bool {
    let Ok(table) = fs::read_to_string("/proc/swaps") else { return false };
    table
        .lines()
        .skip(1)
        .filter_map(|line| line.split_whitespace().next())
        .any(|path| block_device_of(&mounts::unescape(path.as_bytes())) == Some(dev))
}
