//! The file system on a volume: creates, mounts, freezes and grows it.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use nix::errno::Errno;
use nix::sys::stat::stat;
use nix::sys::statvfs::statvfs;
use palisade_control::{ResourceStatus, Role};
use palisade_os::error::report;
use palisade_os::file::{self, failed};
use palisade_os::mounts::{self, Mount};
use palisade_os::{Deadline, child};

use crate::tool;

/// A file system refuses writes a little before its last block is used.
pub const FULL_BYTES: u64 = 256 << 10;
pub const BLKID_TIMEOUT: Duration = Duration::from_secs(60);

/// The signatures of file systems are within this many bytes from the start.
const PROBED_BYTES: u64 = 1 << 20;

/// So many bytes at the start are zero on a new volume of any pool, and still after an interrupted `mkfs.ext4`.
const BLANK_BYTES: usize = 2048;

/// Exit status of `blkid` if it finds no signature.
pub const BLKID_NOTHING: i32 = 2;

/// `/dev/drbdN` of a volume; `None` if no engine serves it on this node.
fn find_device(name: &str) -> Result<Option<PathBuf>> {
    let minor = tool::state(name)?.and_then(|state| Some(state.devices.first()?.minor));
    Ok(minor.map(|minor| format!("/dev/drbd{minor}").into()))
}

pub fn device(name: &str) -> Result<PathBuf> {
    find_device(name)?.with_context(|| format!("'{name}' is not up"))
}

/// Fails if there is no `mkfs` for the kind, or if a mount would hide something.
pub fn check(name: &str, kind: &str, at: Option<&str>) -> Result<()> {
    palisade_os::program::find(format!("mkfs.{kind}"))?;
    let Some(at) = at.map(Path::new).filter(|at| file::exists(at)) else { return Ok(()) };
    // An interrupted command may have mounted it.
    if let Some(device) = find_device(name)?
        && is_mounted_at(&device, at)?
    {
        return Ok(());
    }
    check_mount_point(at)
}

/// Fails if a mount on an existing directory would hide something.
pub fn check_mount_point(at: &Path) -> Result<()> {
    let is_empty = fs::read_dir(at).map_err(failed("read", at))?.next().is_none();
    if is_mount_point(at) {
        Err(anyhow!("another file system is mounted at {}; choose another mount point", at.display()))
    } else if is_empty {
        Ok(())
    } else {
        Err(anyhow!(
            "{} is not empty, and the mount would hide its files; choose another mount point",
            at.display()
        ))
    }
}

/// Creates a file system on a new volume. An existing one stays. Unless this very command created the volume (`is_new`), it
/// may have been used since, and has to look blank.
pub fn format(name: &str, kind: &str, is_new: bool) -> Result<()> {
    let device = device(name)?.display().to_string();
    // blkid finds nothing on a device that it cannot read, as while another node is Primary. So the device is read first, and
    // stays open until the end: that keeps other nodes from being promoted.
    let unreadable =
        |e: std::io::Error| anyhow!("cannot read {device} ({e}); is '{name}' in use on another node?");
    let open =
        open_promoted(name, || fs::File::options().read(true).write(true).open(&device).map_err(unreadable))?;
    let mut start = Vec::new();
    (&open).take(PROBED_BYTES).read_to_end(&mut start).map_err(unreadable)?;
    let is_blank = start.get(..BLANK_BYTES).is_some_and(|start| start.iter().all(|byte| *byte == 0));
    let found = child::Command::new("blkid", ["-p", "-o", "value", "-s", "TYPE", &device]).run(BLKID_TIMEOUT);
    match found? {
        found if found.success() && found.stdout.trim() == kind => Ok(()),
        found if found.success() => {
            Err(anyhow!("refusing to format {device}: it contains data ({})", found.stdout.trim()))
        }
        found if found.code == BLKID_NOTHING && !is_new && !is_blank => {
            Err(anyhow!("refusing to format {device}: it contains data"))
        }
        found if found.code == BLKID_NOTHING => {
            // mkfs.xfs appends its whole usage to the reason.
            let reason = |why: anyhow::Error| {
                anyhow!("{}", report(&*why).split(" Usage: ").next().unwrap_or_default())
            };
            // A discard would fill the activity log, and the first crash would resync all that it covers.
            let keep = if kind == "xfs" { "-K" } else { "-Enodiscard" };
            tool::run_to_end(&format!("mkfs.{kind}"), &["-q", keep, &device]).map(drop).map_err(reason)
        }
        found => Err(anyhow!("blkid: {}", found.reason())),
    }
}

/// Opens a device for writing, and waits until that has promoted this node: a write would fail before a slow peer's udev has
/// finished with its new device. If the node stays Secondary, the caller's first request fails with the reason.
fn open_promoted(name: &str, open: impl Fn() -> Result<fs::File>) -> Result<fs::File> {
    let deadline = Deadline::after(tool::NEW_DEVICE_TIMEOUT);
    let has_no_primary = |state: ResourceStatus| {
        state.role != Role::Primary && state.connections.iter().all(|peer| peer.peer_role != Role::Primary)
    };
    let mut file = open()?;
    while tool::state(name)?.is_some_and(has_no_primary) && !deadline.is_over() {
        deadline.sleep(tool::POLL_INTERVAL);
        // Each open starts another attempt, if the last one has failed.
        file = open()?;
    }
    Ok(file)
}

pub fn mount(name: &str, at: &str) -> Result<()> {
    let device = device(name)?;
    if is_mounted_at(&device, Path::new(at))? {
        return Ok(());
    }
    fs::create_dir_all(at).map_err(failed("create", Path::new(at)))?;
    tool::run("mount", &["--", &device.to_string_lossy(), at]).map(drop)
}

pub fn check_mounted(name: &str, at: &str) -> Result<()> {
    let device = device(name)?;
    if !is_mounted_at(&device, Path::new(at))? {
        bail!("{} is not mounted at {at}; mount it, or omit --mount", device.display());
    }
    Ok(())
}

/// The type of the file system on a backing disk, or on a snapshot of one.
pub fn type_on(disk: &Path) -> Option<String> {
    // Without this choice, blkid reports the metadata at the end of the disk.
    let args = ["-p", "-u", "filesystem", "-o", "value", "-s", "TYPE", "--", &disk.to_string_lossy()];
    Some(tool::run("blkid", &args).ok()?.trim().to_owned()).filter(|kind| !kind.is_empty())
}

fn is_mounted_at(device: &Path, at: &Path) -> Result<bool> {
    let Ok(at) = fs::canonicalize(at) else { return Ok(false) };
    Ok(mounts(device)?.iter().any(|mount| mount.mount_point == at))
}

/// Whether something is mounted at a directory.
pub fn is_mount_point(at: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    device(at).is_some_and(|own| device(&at.join("..")) != Some(own))
}

pub fn unmount(at: &Path) -> Result<()> {
    if is_mount_point(at) { tool::run("umount", &["--", &at.to_string_lossy()]).map(drop) } else { Ok(()) }
}

/// Where a device is mounted. Mounts that another one hides are left out: their path leads to another file system.
pub fn mounts(device: &Path) -> Result<Vec<Mount>> {
    let Ok(rdev) = fs::metadata(device).map(|node| node.rdev()) else { return Ok(Vec::new()) };
    // Subvolumes of btrfs each have their own number, which mountinfo does not show.
    let is_visible = |mount: &Mount| {
        mount.fs_type == "btrfs" || fs::metadata(&mount.mount_point).is_ok_and(|root| root.dev() == rdev)
    };
    Ok(mounts::current()?.into_iter().filter(|mount| mount.is_on(rdev)).filter(is_visible).collect())
}

/// Where a device has a file system that has shut down after an error. It stays mounted, but [`mounts`] may not see it.
///
/// While the device `is_suspended`, the probe would hang. `stat` and the mount table then miss the ext4 of some kernels.
pub fn dead_mount(device: &Path, is_suspended: impl Fn() -> bool) -> Option<PathBuf> {
    let rdev = fs::metadata(device).ok()?.rdev();
    let own = Vec::from_iter(mounts::current().ok()?.into_iter().filter(|mount| mount.is_on(rdev)));
    let fails = |mount: &&Mount| match is_suspended() {
        true => stat(&mount.mount_point).is_err_and(|why| why == Errno::EIO),
        false => mounts::fails_io(&mount.mount_point),
    };
    // Only the first, because a bind mount keeps its `rw` when another one is made read-only on purpose.
    let stopped = own.first().filter(|mount| mount.has_stopped);
    stopped.or_else(|| own.iter().find(fails)).map(|mount| mount.mount_point.clone())
}

/// Flushes and freezes the file system of a volume. Returns the mount point to [`thaw`], if there is one.
pub fn freeze(name: &str) -> Result<Option<String>> {
    let Some(device) = find_device(name)? else { return Ok(None) };
    let mounts = mounts(&device)?;
    // A container may have a single file of it mounted.
    let Some(mount) = mounts.into_iter().find(|mount| mount.mount_point.is_dir()) else { return Ok(None) };
    let at = mount.mount_point.display().to_string();
    match tool::run_to_end("fsfreeze", &["--freeze", &at]) {
        Ok(_) => Ok(Some(at)),
        // The administrator has frozen it, and will thaw it.
        Err(why) if report(&*why).ends_with("Device or resource busy") => Ok(None),
        Err(why) if report(&*why).ends_with("Operation not supported") => {
            tool::run_to_end("sync", &["-f", &at]).map(|_| None)
        }
        Err(why) => Err(why),
    }
}

pub fn thaw(at: &str) -> Result<()> {
    tool::run_to_end("fsfreeze", &["--unfreeze", at]).map(drop)
}

/// Grows a mounted file system to the size of its volume, and returns its mount point.
pub fn grow(name: &str) -> Result<Option<String>> {
    let Some(device) = find_device(name)? else { return Ok(None) };
    let Some(mount) = mounts(&device)?.into_iter().next() else { return Ok(None) };
    let at = mount.mount_point.display().to_string();
    match mount.fs_type.as_str() {
        "ext2" | "ext3" | "ext4" => tool::run_to_end("resize2fs", &[&device.to_string_lossy()])
            .map_err(|why| anyhow!("{}", without_version(&report(&*why)))),
        "xfs" => tool::run_to_end("xfs_growfs", &[&at]),
        "btrfs" => tool::run_to_end("btrfs", &["filesystem", "resize", "max", &at]),
        other => bail!("cannot grow the {other} file system at {at}; resize it manually"),
    }?;
    Ok(Some(at))
}

/// resize2fs prints its version and date before the reason.
fn without_version(error: &str) -> &str {
    let rest = error.strip_prefix("resize2fs: resize2fs ").and_then(|rest| rest.split_once(") "));
    rest.map_or(error, |(_, reason)| reason)
}

/// What users other than root can still use, in bytes, and how full the blocks or the inodes are, in percent.
pub fn usage(path: &Path) -> Option<(u64, u64)> {
    let found = statvfs(path).ok()?;
    let percent =
        |used: u64, free: u64| used.saturating_mul(100).checked_div(used.saturating_add(free)).unwrap_or(0);
    let blocks = percent(found.blocks().saturating_sub(found.blocks_free()), found.blocks_available());
    let inodes = percent(found.files().saturating_sub(found.files_free()), found.files_available());
    let free = if inodes == 100 { 0 } else { found.blocks_available().saturating_mul(found.fragment_size()) };
    Some((free, blocks.max(inodes)))
}
