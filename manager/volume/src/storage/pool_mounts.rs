//! Detects a directory pool whose file system has shut down or is not mounted. Its disks would seem deleted, and new ones would
//! be created below the mount point.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use palisade_os::{file, mounts};

use crate::config;
use crate::config::layout::{self, Layout};

/// The mount points below which disks were created, one on each line. A unit or an administrator may have mounted them.
const SEEN: &str = "/var/lib/palisade/pool-mounts";
const SEEN_BYTES_MAX: u64 = 1 << 20;

/// Fails if the file system of `path` is not mounted, or has shut down.
pub fn check_usable(path: &Path) -> Result<()> {
    if !path.starts_with("/dev") && mounts::has_shut_down(path) {
        bail!("the file system of {} has shut down; see 'palisade doctor' on that node", path.display());
    }
    let mounted = mounts::current()?;
    let is_mounted = |point: &PathBuf| {
        let point = fs::canonicalize(point).unwrap_or_else(|_| point.clone());
        mounted.iter().any(|mount| mount.mount_point == point)
    };
    let fstab = fs::read("/etc/fstab").unwrap_or_default();
    if let Some(point) = mount_points_above(&fstab, path).find(|point| !is_mounted(point)) {
        bail!("{} is not mounted; mount it, or remove it from /etc/fstab", point.display());
    }
    let has_vanished = |point: &PathBuf| path.starts_with(point) && !is_mounted(point) && lacks_disks(point);
    if let Some(point) = seen().lines().map(PathBuf::from).find(has_vanished) {
        bail!("{} is not mounted; mount it, or remove it from {SEEN}", point.display());
    }
    Ok(())
}

/// Records the mount point of a directory in which a disk is created. If that fails, the next disk does it.
pub fn remember(directory: &Path) {
    let points = mounts::current().unwrap_or_default().into_iter().map(|mount| mount.mount_point);
    let nearest = points.filter(|point| point.parent().is_some() && directory.starts_with(point)).max();
    let (Some(point), seen) = (nearest.as_deref().and_then(Path::to_str), seen()) else { return };
    if !seen.lines().any(|line| line == point) {
        let lines = Vec::from_iter(seen.lines().chain([point]));
        let _ = file::replace(SEEN.as_ref(), lines.join("\n") + "\n", file::PUBLIC);
    }
}

fn seen() -> String {
    file::read_text(SEEN.as_ref(), SEEN_BYTES_MAX).unwrap_or_default()
}

/// Whether a directory is empty although disks are configured below it. Otherwise, its file system was retired on purpose.
fn lacks_disks(point: &Path) -> bool {
    if fs::read_dir(point).is_ok_and(|mut files| files.next().is_some()) {
        return false;
    }
    let Ok(Some(config)) = config::configuration() else { return false };
    let layouts = config.resources().iter().filter_map(|resource| Layout::of(resource).ok());
    layouts.filter_map(|layout| layout::own_path(&layout)).any(|disk| disk.starts_with(point))
}

/// Without the root, which a chroot does not list as mounted.
fn mount_points_above<'a>(fstab: &'a [u8], path: &'a Path) -> impl Iterator<Item = PathBuf> + 'a {
    let entries =
        fstab.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii_start().starts_with(b"#"));
    let second_field =
        |line: &'a [u8]| line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).nth(1);
    let points = entries.filter_map(second_field).map(mounts::unescape);
    points.filter(move |point| point.parent().is_some() && path.starts_with(point))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_above_the_path_count() {
        let fstab = b"UUID=1 / ext4\n  #/dev/a /srv xfs\n/dev/b\t/srv/my\\040pool/  xfs nofail\r\n\n/dev/c /srv/my xfs\n/dev/d none swap";
        let found: Vec<_> = mount_points_above(fstab, Path::new("/srv/my pool/web")).collect();
        assert_eq!(found, [Path::new("/srv/my pool")]);
    }
}
