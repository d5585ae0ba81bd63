//! Reads the mount table (`proc_pid_mountinfo(5)`).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::makedev;
use nix::sys::statvfs::{FsFlags, statvfs};
use rustix::fs::getxattr;
use rustix::io::Errno;

use crate::file::{FileError, failed};

/// An extended attribute that no file has, so that reading or removing it only tests the file system.
pub const PROBE_ATTRIBUTE: &str = "user.palisade.never-set";

/// One line of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// Where it is mounted.
    pub mount_point: PathBuf,
    /// The directory or file of the file system that is mounted. It is `/` except for a bind mount or a subvolume.
    pub root: PathBuf,
    /// The type of file system.
    pub fs_type: String,
    /// What was mounted, usually a device node.
    pub source: PathBuf,
    /// Whether the file system, not just this mount of it, is read-write.
    pub writable: bool,
    /// Whether the table shows that an error has stopped the file system. XFS, and ext4 in some kernels, show nothing.
    pub has_stopped: bool,
    /// The device number of the file system.
    pub device: u64,
    /// The ID of the mount, which is unique across namespaces.
    pub id: u32,
    /// The ID of the mount that it is mounted on.
    pub parent: u32,
}

impl Mount {
    /// Whether the file system is on this block device. Btrfs shows an anonymous device number, so the source counts too.
    #[must_use]
    pub fn is_on(&self, device: u64) -> bool {
        let is_device = |node: std::fs::Metadata| node.file_type().is_block_device() && node.rdev() == device;
        // Any other source may be a path on a network file system that hangs.
        self.device == device
            || (self.source.starts_with("/dev") && self.source.metadata().is_ok_and(is_device))
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let mut fields = line.split(|byte| *byte == b' ');
        let mut number = || str::from_utf8(fields.next()?).ok()?.parse().ok();
        let (id, parent) = (number()?, number()?);
        let (major, minor) = str::from_utf8(fields.next()?).ok()?.split_once(':')?;
        let (root, mount_point) = (unescape(fields.next()?), unescape(fields.next()?));
        let own_options = fields.next()?;
        fields.find(|field| *field == b"-")?;
        let (fs_type, source, options) = (fields.next()?, fields.next()?, fields.next()?);
        let has = |list: &[u8], name: &[u8]| list.split(|byte| *byte == b',').any(|option| option == name);
        let writable = has(options, b"rw");
        // `mount -o remount,ro` changes both lists, and an error only that of the file system. A recent ext4 keeps `rw` there too.
        let has_stopped = (has(own_options, b"rw") && !writable)
            || has(options, b"emergency_ro")
            || has(options, b"shutdown");
        Some(Self {
            id,
            parent,
            mount_point,
            root,
            fs_type: String::from_utf8_lossy(fs_type).into_owned(),
            source: unescape(source),
            writable,
            has_stopped,
            device: makedev(major.parse().ok()?, minor.parse().ok()?),
        })
    }
}

/// The mounts that this process sees.
///
/// # Errors
/// `/proc` is not mounted.
pub fn current() -> Result<Vec<Mount>, FileError> {
    of_process(Path::new("/proc/self"))
}

/// The mount that has an existing file or directory.
#[must_use]
pub fn containing(path: &Path) -> Option<Mount> {
    let path = path.canonicalize().ok()?;
    let above = current().ok()?.into_iter().filter(|mount| path.starts_with(&mount.mount_point));
    above.max_by_key(|mount| mount.mount_point.as_os_str().len())
}

/// Whether a file or directory is on a read-only mount, or on a file system that [has shut down](has_shut_down).
#[must_use]
pub fn is_read_only(path: &Path) -> bool {
    statvfs(path).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY)) || has_shut_down(path)
}

/// Whether an error has stopped the file system of a file or directory. It stays mounted, and the table may not show it.
#[must_use]
pub fn has_shut_down(path: &Path) -> bool {
    fails_io(path) || containing(path).is_some_and(|mount| mount.has_stopped)
}

/// Probes a file system. `stat` would not do, because a stopped ext4 still answers it. This can read the disk, and so hangs
/// while I/O is suspended.
#[must_use]
pub fn fails_io(path: &Path) -> bool {
    getxattr(path, PROBE_ATTRIBUTE, &mut [0_u8; 1]) == Err(Errno::IO)
}

/// The mounts that the process with this directory in `/proc` sees.
///
/// # Errors
/// The process has exited.
pub fn of_process(directory: &Path) -> Result<Vec<Mount>, FileError> {
    let path = directory.join("mountinfo");
    let table = std::fs::read(&path).map_err(failed("read", &path))?;
    Ok(table.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect())
}

/// Decodes the octal escapes of a path in `mountinfo` or `/proc/swaps`.
#[must_use]
pub fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    while let Some((&first, rest)) = field.split_first() {
        let escaped = rest.split_at_checked(3).filter(|_| first == b'\\').and_then(|(digits, rest)| {
            Some((u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?, rest))
        });
        let (byte, rest) = escaped.unwrap_or((first, rest));
        path.push(byte);
        field = rest;
    }
    OsString::from_vec(path).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_parsed_and_unescaped() {
        let line =
            br"36 35 7:5 / /srv/my\040d\134ata ro,noatime master:1 - ext4 /dev/drbd100 rw,errors=continue";
        let mount = Mount::parse(line).unwrap();
        assert_eq!(mount.mount_point, Path::new(r"/srv/my d\ata"));
        assert_eq!((&*mount.fs_type, &*mount.source), ("ext4", Path::new("/dev/drbd100")));
        assert!(mount.writable);
        assert!(mount.is_on(makedev(7, 5)) && !mount.is_on(makedev(4000, 4)));
        assert_eq!(Mount::parse(b"36 35"), None);
    }

    #[test]
    fn an_error_is_told_from_a_read_only_mount() {
        let has_stopped = |own: &str, shared: &str| {
            let line = format!("36 35 7:5 / /srv {own},relatime - ext4 /dev/drbd100 {shared}");
            Mount::parse(line.as_bytes()).unwrap().has_stopped
        };
        assert!(has_stopped("rw", "ro,errors=remount-ro"));
        assert!(has_stopped("rw", "rw,errors=remount-ro,emergency_ro") && has_stopped("ro", "rw,shutdown"));
        assert!(!has_stopped("rw", "rw,errors=remount-ro"));
        assert!(!has_stopped("ro", "ro") && !has_stopped("ro", "rw"));
    }

    #[test]
    fn a_backslash_without_three_digits_is_kept() {
        assert_eq!(unescape(br"/a\011b\9xyz\04"), Path::new("/a\tb\\9xyz\\04"));
    }

    #[test]
    fn btrfs_is_found_by_its_source() {
        let nodes = std::fs::read_dir("/dev").unwrap().flatten();
        let node = nodes.into_iter().find(|node| node.file_type().unwrap().is_block_device()).unwrap();
        let line = format!("40 22 0:51 /@ /srv rw shared:1 - btrfs {} ro,subvol=/@", node.path().display());
        let mount = Mount::parse(line.as_bytes()).unwrap();
        assert!(mount.is_on(node.metadata().unwrap().rdev()) && !mount.writable);
        assert_eq!(mount.root, Path::new("/@"));
    }
}
