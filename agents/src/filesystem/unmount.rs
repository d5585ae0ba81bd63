//! Unmounts a file system in all mount namespaces.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::mount::{MntFlags, umount2};
use palisade_os::mounts::{self, Mount};
use palisade_os::{Deadline, file};
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::process::Signal;

use super::namespaces::{self, Namespace};
use super::parameters::{FORCE_UNMOUNT, SIGNAL_DELAY};
use super::users;
use crate::agent::{Call, Result, boolean, fail};
use crate::process::{self, Process};

/// Pauses between attempts; they double. No event reports that a mount is no longer busy.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Unmounts the file system with this device number from `directory`.
pub fn everywhere(call: &Call, directory: &Path, device: u64) -> Result {
    let mut pause = PAUSE_MIN;
    loop {
        match attempt(call, directory, device) {
            Ok(()) => return Ok(()),
            Err(error) if call.deadline.left() <= pause => {
                fail!(Generic, "cannot unmount {}: {error:#}", directory.display())
            }
            Err(_) => call.deadline.sleep(pause),
        }
        pause = PAUSE_MAX.min(pause * 2);
    }
}

fn attempt(call: &Call, directory: &Path, device: u64) -> anyhow::Result<()> {
    let table = mounts::current()?;
    let mut own = tree(&table, directory, device);
    if let Some(other) = own.iter().find(|mount| mount.mount_point == directory && mount.device != device) {
        bail!("{} is mounted on top of it", other.source.display());
    }
    let unmounted = unmount(&mut own);

    // If the administrator has mounted the device elsewhere too, that mount stays, and so do its copies.
    let elsewhere =
        table.iter().find(|mount| mount.device == device && !mount.mount_point.starts_with(directory));
    // Btrfs has an anonymous device number, which the next tmpfs may get as soon as it is free.
    let is_same = |mount: &Mount| {
        mount.device == device && (rustix::fs::major(device) != 0 || mount.fs_type == "btrfs")
    };
    let is_copy = |mount: &&Mount| is_same(mount) && (elsewhere.is_none() || mount.mount_point == directory);
    let others = namespaces::others(&table);
    own.extend(others.iter().flat_map(|namespace| &namespace.mounts).filter(is_copy));
    if !own.is_empty() {
        evict(call, &users::find(&own, directory))?;
    }
    unmounted?;
    for namespace in &others {
        for copy in namespace.mounts.iter().rev().filter(is_copy) {
            let place =
                format!("{} in the mount namespace of {}", copy.mount_point.display(), namespace.owner);
            if let Err(error) = namespace.detach(copy) {
                if error.downcast_ref() == Some(&nix::Error::EINVAL) {
                    recreate_mount_point(directory, device, &others).context(place.clone())?;
                }
                return Err(error.context(place));
            }
            tracing::info!("unmounted {place}");
        }
    }
    // A service that systemd has given a new root keeps the old one below it, with a copy that no mount table shows.
    let copy = others.iter().flat_map(|namespace| &namespace.mounts).find(is_copy);
    if elsewhere.is_none() && copy.is_some_and(|copy| is_claimed(&copy.source)) {
        let recreated = recreate_mount_point(directory, device, &others);
        recreated.unwrap_or_else(|error| tracing::warn!("the device is still in use: {error:#}"));
    }
    if let Some(mount) = elsewhere {
        tracing::warn!("{} is still mounted at {}", mount.source.display(), mount.mount_point.display());
    }
    Ok(())
}

/// The mount and all that are mounted on it, parents first.
fn tree<'a>(table: &'a [Mount], directory: &Path, device: u64) -> Vec<&'a Mount> {
    let mut tree =
        Vec::from_iter(table.iter().find(|mount| mount.device == device && mount.mount_point == directory));
    let mut next = 0;
    while let Some(parent) = tree.get(next).map(|mount| mount.id) {
        tree.extend(table.iter().filter(|mount| mount.parent == parent && mount.id != parent));
        next += 1;
    }
    tree
}

/// Unmounts from the end of the list, and leaves in it what is still mounted.
fn unmount(mounts: &mut Vec<&Mount>) -> anyhow::Result<()> {
    while let Some(mount) = mounts.last() {
        if users::mount_id(Path::new("/proc/self"), &mount.mount_point).is_some_and(|id| id != mount.id) {
            bail!("another mount covers {}", mount.mount_point.display());
        }
        umount2(&mount.mount_point, MntFlags::UMOUNT_NOFOLLOW).map_err(std::io::Error::from)?;
        mounts.pop();
    }
    Ok(())
}

/// Terminates the users, if that is allowed. It fails if there were any, because they may have forked meanwhile.
fn evict(call: &Call, users: &[Process]) -> anyhow::Result<()> {
    if users.is_empty() {
        return Ok(());
    }
    let names = users.iter().map(Process::to_string).collect::<Vec<_>>().join(", ");
    if call.get(&FORCE_UNMOUNT).and_then(boolean) != Some(false) && users.iter().all(|user| user.pid != 1) {
        tracing::warn!("terminating the users of the file system: {names}");
        for user in users {
            user.signal(Signal::TERM);
            user.signal(Signal::CONT);
        }
        let grace = Deadline::after(
            Duration::from_secs(call.number(&SIGNAL_DELAY).into()).min(call.deadline.left() / 2),
        );
        if !users.iter().all(|user| user.wait(grace.left())) {
            process::kill(users, call.deadline)?;
        }
    }
    bail!("in use by {names}")
}

/// Whether a file system still has the device.
fn is_claimed(device: &Path) -> bool {
    open(device, OFlags::RDONLY | OFlags::EXCL | OFlags::CLOEXEC, Mode::empty())
        .is_err_and(|why| why == Errno::BUSY)
}

/// Even root cannot unmount a hidden copy, or one that a user namespace has inherited. The kernel does detach it when its
/// mount point is removed, which succeeds only for an empty directory.
fn recreate_mount_point(directory: &Path, device: u64, others: &[Namespace]) -> anyhow::Result<()> {
    let mut mounts = others.iter().flat_map(|namespace| &namespace.mounts);
    if let Some(other) = mounts.find(|mount| mount.mount_point == directory && mount.device != device) {
        bail!("it is locked, and shares its mount point with {}", other.source.display());
    }
    let old = directory.metadata()?;
    fs::remove_dir(directory).map_err(file::failed("recreate", directory))?;
    fs::create_dir(directory)?;
    std::os::unix::fs::chown(directory, Some(old.uid()), Some(old.gid()))?;
    Ok(fs::set_permissions(directory, old.permissions())?)
}
