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

/// The mounts of the volume's file system, oldest first. So the first is the staged one.
pub fn of(volume: &Owned) -> Result<Vec<Mount>> {
    let mut all = mounts::current().map_err(internal)?;
    all.retain(|mount| has_source(mount, volume));
    Ok(all)
}

/// Whether the volume is mounted at a path. Fails if something else is.
pub fn is_at(volume: &Owned, path: &Path) -> Result<bool> {
    match at(path)? {
        Some(mount) if !is_of(&mount, volume) => Err(occupied(path)),
        found => Ok(found.is_some()),
    }
}

pub fn is_of(mount: &Mount, volume: &Owned) -> bool {
    if volume.access.has_filesystem() {
        return has_source(mount, volume);
    }
    device_number(&mount.mount_point)
        .is_some_and(|number| Some(number) == device_number(&engine::device(volume.id())))
}

/// The name of the device stays the same when an engine is restarted, but its number may not.
fn has_source(mount: &Mount, volume: &Owned) -> bool {
    mount.source == Path::new(&source(volume))
}

pub fn source(volume: &Owned) -> String {
    format!("/dev/drbd{}", volume.entry.minor)
}

pub fn device_number(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().filter(|found| found.file_type().is_block_device()).map(|found| found.rdev())
}

/// Unmounts the volume from a path, and leaves any other mount. Returns whether the path is free.
///
/// A volume can be deleted while this node is cut off. The kubelet must still get rid of its mounts.
pub fn release(id: &str, path: &Path) -> Result<bool> {
    let Some(mount) = at(path)? else { return Ok(true) };
    let is_volume = mount.source.to_string_lossy().starts_with("/dev/drbd");
    let is_own = match engine::device(id).canonicalize() {
        Ok(device) if is_volume => device == mount.source,
        Err(_) if is_volume => device_number(&mount.source) != Some(mount.device),
        // The node of a device that a restarted engine has replaced cannot be told from any other.
        _ => device_number(path).is_some(),
    };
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

fn occupied(path: &Path) -> Status {
    Status::already_exists(format!("something else is mounted at {}", path.display()))
}
