//! The files that the processes of a service are writing to a disk. Unlike its settings, this shows what any program really does,
//! but only while the file is open.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use palisade_os::mounts::{self, Mount};

use super::kind::Kind;

/// What is below a directory of such a name can be lost.
const SCRATCH_DIRECTORIES: [&str; 4] = ["tmp", "temp", "cache", ".cache"];
const SCRATCH_EXTENSIONS: [&str; 6] = ["err", "lock", "log", "out", "pid", "tmp"];
/// MariaDB's temporary tables.
const SCRATCH_PREFIX: &str = "#sql";

/// Whether a directory is meant for files that can be lost.
pub fn is_scratch(directory: &Path) -> bool {
    ["/dev", "/run", "/var/run"].iter().any(|top| directory.starts_with(top))
        || directory.iter().any(|name| SCRATCH_DIRECTORIES.iter().any(|scratch| name == *scratch))
}

/// Messages are appended. A database seeks in the logs that it needs for recovery, even if they are in `/var/log`.
fn is_state(path: &Path, flags: OFlag) -> bool {
    let is_message = flags.contains(OFlag::O_APPEND) && path.to_string_lossy().contains("log");
    flags.intersects(OFlag::O_WRONLY | OFlag::O_RDWR)
        && !is_message
        && !path.parent().is_some_and(is_scratch)
        && !path.extension().is_some_and(|found| SCRATCH_EXTENSIONS.iter().any(|scratch| found == *scratch))
        && !path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(SCRATCH_PREFIX))
}

/// Memory holds no state, and the other nodes can mount a network file system too.
fn is_on_disk(mount: &Mount) -> bool {
    mount.source.starts_with("/dev") || matches!(&*mount.fs_type, "overlay" | "fuse.fuse-overlayfs" | "zfs")
}

/// Returns a file, as its process sees it, that is on a disk for which `is_safe` is false. `root` is the mount point of the volume.
pub fn first_unsafe(kind: &Kind, root: &Path, is_safe: &dyn Fn(&Mount) -> bool) -> Option<PathBuf> {
    let inode = |path: PathBuf| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    let read = |process: &Path, name| fs::read_to_string(process.join(name)).unwrap_or_default();
    let belongs: &dyn Fn(&Path) -> bool = match kind {
        Kind::Unit(unit) => &move |process| {
            read(process, "cgroup").split(['/', '\n']).any(|name| name.strip_suffix(".service") == Some(unit))
        },
        Kind::Mariadb => &|process| {
            matches!(read(process, "comm").trim_end(), "mariadbd" | "mysqld")
                && process.join("cwd").read_link().is_ok_and(|at| at.starts_with(root))
        },
        Kind::Container(container) => &move |process| {
            let seen = inode(process.join(format!("root{}", container.data)));
            // If the path is the same on the node, all its processes see it.
            let is_contained = inode(process.join("root")) != inode("/".into());
            is_contained && seen.is_some() && seen == inode(super::container::directory(root))
        },
        // PostgreSQL reaches its data only through its data directory.
        _ => return None,
    };
    let all = fs::read_dir("/proc").ok()?.flatten();
    let processes = all.filter(|entry| entry.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit));
    let mut own = processes.map(|entry| entry.path()).filter(|process| belongs(process));
    own.find_map(|process| of_process(&process, is_safe))
}

fn of_process(process: &Path, is_safe: &dyn Fn(&Mount) -> bool) -> Option<PathBuf> {
    let mounts = mounts::of_process(process).ok()?;
    fs::read_dir(process.join("fd")).ok()?.flatten().find_map(|entry| {
        let path = entry.path().read_link().ok().filter(|path| path.is_absolute())?;
        let info = fs::read_to_string(process.join("fdinfo").join(entry.file_name())).ok()?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let flags = OFlag::from_bits_truncate(i32::from_str_radix(field("flags:")?, 8).ok()?);
        let id: u32 = field("mnt_id:")?.parse().ok()?;
        let mount = mounts.iter().find(|mount| mount.id == id)?;
        // Last, because it would hang on a network file system that is down.
        let is_linked = || entry.path().metadata().is_ok_and(|found| found.is_file() && found.nlink() > 0);
        (is_state(&path, flags) && is_on_disk(mount) && !is_safe(mount) && is_linked()).then_some(path)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_and_temporary_files_are_not_state() {
        let (write, append) = (OFlag::O_WRONLY, OFlag::O_WRONLY | OFlag::O_APPEND);
        for (path, flags, expected) in [
            ("/var/lib/app/orders.db", OFlag::O_RDWR, true),
            ("/var/lib/redis/appendonly.aof", append, true),
            ("/var/log/mysql/mysql-bin.000001", write, true),
            ("/var/log/mysql/ib_logfile0", OFlag::O_RDWR, true),
            ("/var/lib/app/orders.db", OFlag::O_RDONLY, false),
            ("/var/log/httpd/access_log", append, false),
            ("/opt/app/server.log", write, false),
            ("/var/cache/app/index", write, false),
            ("/scratch/#sql-temptable-1.MAD", OFlag::O_RDWR, false),
        ] {
            assert_eq!(is_state(path.as_ref(), flags), expected, "{path}");
        }
    }
}
