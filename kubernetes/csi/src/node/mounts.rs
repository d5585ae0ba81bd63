//! Finds, creates and removes the mounts of a volume. Finding one does not touch its file system, which may have failed.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use palisade_os::child::{Command, NO_TIMEOUT};
use palisade_os::mounts::{self, Mount};
use tonic::Status;

use crate::calls::internal;
use crate::catalog::Owned;
use crate::proto::VolumeCapability;
use crate::proto::volume_capability::AccessType;
use crate::{Result, engine};

/// The topmost mount at a path.
pub fn at(path: &Path) -> Result<Option<Mount>> {
    let resolve = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    let Some(path) = resolve() else { return Ok(None) };
    Ok(mounts::current().map_err(internal)?.into_iter().rfind(|mount| mount.mount_point == path))
}

/// The mounts of the volume, oldest first. So that of a staged file system precedes those of its pods.
pub fn of(volume: &Owned) -> Result<Vec<Mount>> {
    let mut all = mounts::current().map_err(internal)?;
    all.retain(|mount| is_of(mount, volume));
    Ok(all)
}

/// The volume's mount at a path. Fails if something else is mounted there.
pub fn own_at(volume: &Owned, path: &Path) -> Result<Option<Mount>> {
    match at(path)? {
        Some(mount) if !is_of(&mount, volume) => {
            Err(Status::already_exists(format!("something else is mounted at {}", path.display())))
        }
        found => Ok(found),
    }
}

pub fn is_of(mount: &Mount, volume: &Owned) -> bool {
    minor(mount) == Some(volume.entry.minor)
}

/// The N of a file system on `/dev/drbdN`, or of a bind mount of that node.
fn minor(mount: &Mount) -> Option<u32> {
    let name = if is_node(mount) {
        mount.root.iter().nth(1)?
    } else {
        mount.source.strip_prefix("/dev").ok()?.as_os_str()
    };
    name.to_str()?.strip_prefix("drbd")?.parse().ok()
}

fn is_node(mount: &Mount) -> bool {
    matches!(mount.fs_type.as_str(), "devtmpfs" | "tmpfs")
}

/// Whether it still leads to the volume. An engine that was restarted or demoted by force serves a new device, and
/// fails all I/O on the old one.
pub fn is_live(mount: &Mount) -> bool {
    let mounted = if is_node(mount) { device_number(&mount.mount_point) } else { Some(mount.device) };
    mounted.is_some() && mounted == minor(mount).and_then(|minor| device_number(device(minor).as_ref()))
}

pub fn device(minor: u32) -> String {
    format!("/dev/drbd{minor}")
}

fn device_number(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().filter(|found| found.file_type().is_block_device()).map(|found| found.rdev())
}

/// Unmounts the volume from a path, and leaves any mount that could be of use to others. Returns whether the path is free.
///
/// It does not need the record, because a volume can be deleted while this node is cut off.
pub fn release(id: &str, path: &Path) -> Result<bool> {
    let Some(mount) = at(path)? else { return Ok(true) };
    let Some(minor) = minor(&mount) else { return Ok(false) };
    let is_own =
        !is_live(&mount) || device_number(&engine::device(id)) == device_number(device(minor).as_ref());
    if is_own {
        unmount(path)?;
    }
    Ok(is_own)
}

/// Fails if a mount would hide something, or follow a link.
pub fn check_empty(path: &Path) -> Result<()> {
    let is_empty = fs::symlink_metadata(path).is_ok_and(|found| {
        found.is_file() && found.len() == 0
            || found.is_dir() && path.read_dir().is_ok_and(|mut files| files.next().is_none())
    });
    is_empty
        .then_some(())
        .ok_or_else(|| Status::failed_precondition(format!("{} is missing or not empty", path.display())))
}

pub fn flags(capability: &VolumeCapability) -> Vec<&str> {
    match &capability.access_type {
        Some(AccessType::Mount(mount)) => {
            mount.mount_flags.iter().flat_map(|flags| flags.split(',')).collect()
        }
        _ => Vec::new(),
    }
}

pub fn mount(kind: &str, flags: &[&str], source: &Path, path: &Path) -> Result<()> {
    let flags = flags.join(",");
    let options = ["-t", kind, "-o", &flags, "--"].map(OsStr::new);
    run("mount", options.into_iter().chain([source.as_os_str(), path.as_os_str()]))
}

pub fn unmount(path: &Path) -> Result<()> {
    run("umount", [Path::new("--"), path])
}

/// These tools must not be killed halfway.
pub fn run(program: &str, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<()> {
    Command::new(program, args)
        .run(NO_TIMEOUT)
        .and_then(|output| output.checked(program))
        .map(drop)
        .map_err(internal)
}
