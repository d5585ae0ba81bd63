//! The file system on a volume: creates, mounts, freezes and grows it.

use std::fs;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child;

use super::tool;
use crate::manage::durable::{self, with_path};

const BLKID_TIMEOUT: Duration = Duration::from_secs(60);

/// The signatures of file systems are within this many bytes from the start.
const PROBED_BYTES: u64 = 1 << 20;

/// So many bytes at the start are zero on a new volume of any pool, and still after an interrupted `mkfs.ext4`.
const BLANK_BYTES: usize = 2048;

/// Exit status of `blkid` if it finds no signature.
const BLKID_NOTHING: i32 = 2;

/// `/dev/drbdN` of a volume; `None` if no engine serves it on this node.
fn find_device(name: &str) -> Result<Option<PathBuf>, String> {
    let minor = tool::state(name)?.and_then(|state| Some(state.devices.first()?.minor));
    Ok(minor.map(|minor| format!("/dev/drbd{minor}").into()))
}

fn device(name: &str) -> Result<PathBuf, String> {
    find_device(name)?.ok_or_else(|| format!("'{name}' is not up"))
}

/// Fails if there is no `mkfs` for the kind, or if a mount would hide something.
pub fn check(name: &str, kind: &str, at: Option<&str>) -> Result<(), String> {
    palisade_os::program::find(format!("mkfs.{kind}")).map_err(|e| e.to_string())?;
    let Some(at) = at.map(Path::new).filter(|at| durable::exists(at)) else { return Ok(()) };
    // An interrupted command may have mounted it.
    if let Some(device) = find_device(name)?
        && is_mounted_at(&device, at)?
    {
        return Ok(());
    }
    let is_empty = fs::read_dir(at).map_err(with_path(at))?.next().is_none();
    if is_mount_point(at) {
        Err(format!("another file system is mounted at {}; choose another mount point", at.display()))
    } else if is_empty {
        Ok(())
    } else {
        Err(format!(
            "{} is not empty, and the mount would hide its files; choose another mount point",
            at.display()
        ))
    }
}

/// Creates a file system on a new volume. An existing one stays. Unless this very command created the volume (`is_new`), it
/// may have been used since, and has to look blank.
pub fn format(name: &str, kind: &str, is_new: bool) -> Result<(), String> {
    let device = device(name)?.display().to_string();
    // blkid finds nothing on a device that it cannot read, as while another node is Primary. So the device is read first, and
    // stays open until the end: that keeps other nodes from being promoted.
    let unreadable =
        |e: std::io::Error| format!("cannot read {device} ({e}); is '{name}' in use on another node?");
    let open = fs::File::options().read(true).write(true).open(&device).map_err(unreadable)?;
    let mut start = Vec::new();
    (&open).take(PROBED_BYTES).read_to_end(&mut start).map_err(unreadable)?;
    let is_blank = start.get(..BLANK_BYTES).is_some_and(|start| start.iter().all(|byte| *byte == 0));
    let blkid = palisade_os::program::find("blkid").map_err(|e| e.to_string())?;
    let found = child::Command::new(&blkid, ["-p", "-o", "value", "-s", "TYPE", &device]).run(BLKID_TIMEOUT);
    match found.map_err(|e| e.to_string())? {
        found if found.success() && found.stdout.trim() == kind => Ok(()),
        found if found.success() => {
            Err(format!("refusing to format {device}: it contains data ({})", found.stdout.trim()))
        }
        found if found.code == BLKID_NOTHING && !is_new && !is_blank => {
            Err(format!("refusing to format {device}: it contains data"))
        }
        found if found.code == BLKID_NOTHING => {
            // mkfs.xfs appends its whole usage to the reason.
            let reason = |why: String| why.split(" Usage: ").next().unwrap_or_default().to_owned();
            tool::run_to_end(&format!("mkfs.{kind}"), &["-q", &device]).map(drop).map_err(reason)
        }
        found => Err(format!("blkid: {}", found.reason())),
    }
}

pub fn mount(name: &str, at: &str) -> Result<(), String> {
    let device = device(name)?;
    if is_mounted_at(&device, Path::new(at))? {
        return Ok(());
    }
    fs::create_dir_all(at).map_err(with_path(Path::new(at)))?;
    tool::run("mount", &["--", &device.to_string_lossy(), at]).map(drop)
}

fn is_mounted_at(device: &Path, at: &Path) -> Result<bool, String> {
    let Ok(at) = fs::canonicalize(at) else { return Ok(false) };
    Ok(mounts(device)?.iter().any(|mount| Path::new(&mount.at) == at))
}

/// Whether something is mounted at a directory.
pub fn is_mount_point(at: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    device(at).is_some_and(|own| device(&at.join("..")) != Some(own))
}

pub fn unmount(at: &Path) -> Result<(), String> {
    if is_mount_point(at) { tool::run("umount", &["--", &at.to_string_lossy()]).map(drop) } else { Ok(()) }
}

/// A line of `/proc/self/mountinfo`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// The mount point.
    pub at: String,
    /// The type of file system.
    kind: String,
    /// `major:minor` of its files.
    number: String,
    source: String,
}

impl Mount {
    fn parse(line: &str) -> Option<Self> {
        let (mount, system) = line.split_once(" - ")?;
        let (mut mount, mut system) = (mount.split(' ').skip(2), system.split(' '));
        let (number, at) = (mount.next()?.to_owned(), unescape(mount.nth(1)?));
        Some(Self { at, number, kind: system.next()?.to_owned(), source: unescape(system.next()?) })
    }
}

fn unescape(field: &str) -> String {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", "\\")
}

/// Where a device is mounted. Mounts that another one hides are left out: their path leads to another file system.
pub fn mounts(device: &Path) -> Result<Vec<Mount>, String> {
    let Ok(rdev) = fs::metadata(device).map(|node| node.rdev()) else { return Ok(Vec::new()) };
    let number = |dev| format!("{}:{}", nix::sys::stat::major(dev), nix::sys::stat::minor(dev));
    let table =
        fs::read("/proc/self/mountinfo").map_err(|e| format!("cannot read /proc/self/mountinfo: {e}"))?;
    let is_on_device = |mount: &Mount| match &*mount.kind {
        // Its files have an anonymous device number.
        "btrfs" => fs::metadata(&mount.source).is_ok_and(|source| source.rdev() == rdev),
        _ => mount.number == number(rdev),
    };
    // Subvolumes of btrfs each have their own number, which mountinfo does not show.
    let is_visible =
        |mount: &Mount| mount.kind == "btrfs" || fs::metadata(&mount.at).is_ok_and(|root| root.dev() == rdev);
    let all = String::from_utf8_lossy(&table);
    Ok(all.lines().filter_map(Mount::parse).filter(is_on_device).filter(is_visible).collect())
}

/// Flushes and freezes the file system of a volume. Returns the mount point to [`thaw`], if there is one.
pub fn freeze(name: &str) -> Result<Option<String>, String> {
    let Some(device) = find_device(name)? else { return Ok(None) };
    let mounts = mounts(&device)?;
    // A container may have a single file of it mounted.
    let Some(Mount { at, .. }) = mounts.into_iter().find(|mount| Path::new(&mount.at).is_dir()) else {
        return Ok(None);
    };
    match tool::run_to_end("fsfreeze", &["--freeze", &at]) {
        Ok(_) => Ok(Some(at)),
        // The administrator has frozen it, and will thaw it.
        Err(why) if why.ends_with("Device or resource busy") => Ok(None),
        Err(why) if why.ends_with("Operation not supported") => {
            tool::run_to_end("sync", &["-f", &at]).map(|_| None)
        }
        Err(why) => Err(why),
    }
}

pub fn thaw(at: &str) -> Result<(), String> {
    tool::run_to_end("fsfreeze", &["--unfreeze", at]).map(drop)
}

/// Grows a mounted file system to the size of its volume, and returns its mount point.
pub fn grow(name: &str) -> Result<Option<String>, String> {
    let Some(device) = find_device(name)? else { return Ok(None) };
    let Some(Mount { at, kind, .. }) = mounts(&device)?.into_iter().next() else { return Ok(None) };
    match kind.as_str() {
        "ext2" | "ext3" | "ext4" => tool::run_to_end("resize2fs", &[&device.to_string_lossy()]),
        "xfs" => tool::run_to_end("xfs_growfs", &[&at]),
        "btrfs" => tool::run_to_end("btrfs", &["filesystem", "resize", "max", &at]),
        other => return Err(format!("cannot grow the {other} file system at {at}; resize it manually")),
    }?;
    Ok(Some(at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_mountinfo_is_unescaped() {
        let line =
            r"36 35 7:5 / /srv/my\040d\134ata rw,noatime master:1 - ext4 /dev/drbd100 rw,errors=continue";
        let Mount { at, kind, number, source } = Mount::parse(line).unwrap();
        assert_eq!([at, kind, number, source], [r"/srv/my d\ata", "ext4", "7:5", "/dev/drbd100"]);
        assert_eq!(Mount::parse("36 35"), None);
    }
}
