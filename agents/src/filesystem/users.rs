//! Finds the processes that use a mount. It asks only `/proc`, since a broken file system fails even `stat`.

use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use palisade_os::mounts::Mount;
use rustix::fs::{Mode, OFlags};

use crate::process::{self, Process, entries, read};

/// The processes that have a file, a directory, a mapping or a socket on one of these mounts.
pub fn find(mounts: &[&Mount], directory: &Path) -> Vec<Process> {
    let is_ours = |id: Option<u32>| mounts.iter().any(|mount| Some(mount.id) == id);
    let sockets = sockets_below(directory);
    process::find(|pid| {
        let proc = process::directory(pid);
        let mut links =
            ["cwd", "root"].map(|name| proc.join(name)).into_iter().chain(mappings(&proc, mounts));
        links.any(|link| is_ours(mount_id(Path::new("/proc/self"), &link)))
            || entries(&proc.join("fdinfo")).any(|info| is_ours(mount_id_in(&info)))
            || (!sockets.is_empty()
                && entries(&proc.join("fd")).any(|fd| fd.read_link().is_ok_and(|target| sockets.contains(&target)))
                // In another namespace, the same path may lead elsewhere.
                && is_ours(mount_id(Path::new("/proc/self"), &proc.join("root").join(directory.strip_prefix("/").unwrap_or(directory)))))
    })
}

/// The mount to which a path leads. `own` is the caller's directory in `/proc`.
pub fn mount_id(own: &Path, path: &Path) -> Option<u32> {
    let fd = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
    mount_id_in(&own.join(format!("fdinfo/{}", fd.as_raw_fd())))
}

fn mount_id_in(fdinfo: &Path) -> Option<u32> {
    read(fdinfo).lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok()
}

/// Links to the mapped files that are on the device of one of the mounts.
fn mappings(proc: &Path, mounts: &[&Mount]) -> Vec<PathBuf> {
    let maps = read(&proc.join("maps"));
    let devices = mounts.iter().map(|mount| {
        format!(" {:02x}:{:02x} ", rustix::fs::major(mount.device), rustix::fs::minor(mount.device))
    });
    let devices: Vec<String> = devices.filter(|device| maps.contains(device)).collect();
    let lines = maps.lines().filter(|line| devices.iter().any(|device| line.contains(device)));
    let ranges = lines.filter_map(|line| line.split(' ').next()?.split_once('-'));
    ranges
        .map(|(start, end)| {
            proc.join(format!("map_files/{}-{}", start.trim_start_matches('0'), end.trim_start_matches('0')))
        })
        .collect()
}

/// The Unix sockets that are bound below a directory, as the links in `/proc/PID/fd` name them.
fn sockets_below(directory: &Path) -> Vec<PathBuf> {
    let socket = |line: &str| {
        let (fields, path) = line.split_at(line.find('/')?);
        let inode = fields.split_whitespace().last()?;
        Path::new(path).starts_with(directory).then(|| format!("socket:[{inode}]").into())
    };
    read(Path::new("/proc/net/unix")).lines().filter_map(socket).collect()
}
