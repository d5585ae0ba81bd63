//! Detects a directory pool whose file system is not mounted. Its disks would seem deleted, and new ones would be created
//! below the mount point.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use palisade_os::mounts;

/// Fails if `path` is on a file system of `/etc/fstab` that is not mounted.
pub fn check_mounted(path: &Path) -> Result<()> {
    let mounted = mounts::current()?;
    let is_mounted = |point: &PathBuf| {
        let point = fs::canonicalize(point).unwrap_or_else(|_| point.clone());
        mounted.iter().any(|mount| mount.mount_point == point)
    };
    let fstab = fs::read("/etc/fstab").unwrap_or_default();
    match mount_points_above(&fstab, path).find(|point| !is_mounted(point)) {
        Some(point) => bail!("{} is not mounted; mount it, or remove it from /etc/fstab", point.display()),
        None => Ok(()),
    }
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
