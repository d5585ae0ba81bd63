//! `suspend-io --bdev-freeze`: the file systems on a device are frozen before its I/O is, and thawed after it.
//!
//! What is on the disks is then a clean file system. An engine in user space must not freeze its own user: the caller does
//! it, by `fsfreeze`, and leaves a note for whoever resumes the I/O.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};

use nix::libc::dev_t;
use nix::sys::stat::{major, minor};
use palisade_control::ResourceStatus;

use super::EXIT_USAGE;
use crate::minors;
use crate::output::Failure;

fn note(minor: u32) -> PathBuf {
    palisade_control::runtime_dir().join(format!("minor-{minor}.frozen"))
}

/// Freezes the file systems on all volumes of the resource that has this minor, because its I/O is suspended as a whole.
/// Freezing writes out what is cached. A volume that is not mounted is passed over.
pub fn freeze(minor: u32) -> Result<(), Failure> {
    let Some(resource) = minors::holder(minor)? else { return Ok(()) };
    for device in &resource.devices {
        freeze_volume(device.minor, resource.suspended())?;
    }
    Ok(())
}

fn freeze_volume(minor: u32, suspended: bool) -> Result<(), Failure> {
    let number = |path: &str| std::fs::metadata(path).ok().map(|found| found.rdev());
    let Some(device) = number(&format!("/dev/drbd{minor}")) else { return Ok(()) };
    let mounts = std::fs::read("/proc/self/mountinfo")
        .map_err(|e| Failure::new(EXIT_USAGE, format!("Cannot read /proc/self/mountinfo: {e}.")))?;
    let is_source = |path: &str| path.starts_with("/dev/") && number(path) == Some(device);
    // One mount of each file system is enough.
    let Some(place) = mounted_at(&String::from_utf8_lossy(&mounts), device, is_source) else {
        return Ok(());
    };
    let frozen =
        |why: &str| Failure::new(EXIT_USAGE, format!("{place}: cannot freeze the file system: {why}."));
    match (suspended, note(minor).exists()) {
        (true, true) => return Ok(()),
        (true, false) => return Err(frozen("I/O on its device is already suspended; run resume-io first")),
        (false, _) => {}
    }
    std::fs::write(note(minor), &place)
        .map_err(|e| Failure::new(EXIT_USAGE, format!("Cannot write {}: {e}.", note(minor).display())))?;
    if let Err(why) = fsfreeze("--freeze", Path::new(&place)) {
        let _ = std::fs::remove_file(note(minor));
        return Err(frozen(&why));
    }
    Ok(())
}

/// Thaws what [`freeze`] froze. Thawing waits for I/O: while that is suspended for another reason, it is left to the next
/// `resume-io`.
pub fn thaw(minor: u32) -> Result<(), Failure> {
    let resource = minors::holder(minor)?;
    let suspended = resource.as_ref().filter(|r| r.suspended()).map(ResourceStatus::suspended_text);
    let volumes = resource.map_or(vec![minor], |r| r.devices.iter().map(|d| d.minor).collect());
    for minor in volumes {
        let Ok(place) = std::fs::read_to_string(note(minor)) else { continue };
        let stays =
            |why: &str| Failure::new(EXIT_USAGE, format!("{place}: the file system is still frozen: {why}."));
        if let Some(reasons) = &suspended {
            return Err(stays(&format!(
                "I/O is still suspended ({reasons}); run resume-io again once that is resolved"
            )));
        }
        fsfreeze("--unfreeze", Path::new(&place)).map_err(|why| stays(&why))?;
        let _ = std::fs::remove_file(note(minor));
    }
    Ok(())
}

/// Where a device is mounted, out of `/proc/PID/mountinfo` (`proc_pid_mountinfo(5)`). A btrfs has a number of its own
/// there: only its source tells the device.
fn mounted_at(mounts: &str, device: dev_t, is_source: impl Fn(&str) -> bool) -> Option<String> {
    let number = format!("{}:{}", major(device), minor(device));
    let place = mounts.lines().find_map(|line| {
        let (mount, file_system) = line.split_once(" - ")?;
        let mut words = mount.split(' ').skip(2);
        let found = words.next()? == number || is_source(file_system.split(' ').nth(1)?);
        found.then(|| words.nth(1))?
    })?;
    // Blanks and the like are octal there.
    Some(place.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\"))
}

fn fsfreeze(how: &str, place: &Path) -> Result<(), String> {
    let output = Process::new("fsfreeze").arg(how).arg(place).stdin(Stdio::null()).output();
    match output {
        Ok(o) if o.status.success() => Ok(()),
        Ok(o) => Err(String::from_utf8_lossy(&o.stderr).trim().to_owned()),
        Err(e) => Err(format!("cannot run fsfreeze (from util-linux): {e}")),
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::makedev;

    use super::mounted_at;

    #[test]
    fn a_mount_is_found_by_the_number_of_its_device() {
        let mounts =
            "22 1 8:1 / / rw - ext4 /dev/sda1 rw\n40 22 7:3 / /srv/my\\040data rw - ext4 /dev/drbd1 rw\n";
        assert_eq!(mounted_at(mounts, makedev(7, 3), |_| false).as_deref(), Some("/srv/my data"));
        assert_eq!(mounted_at(mounts, makedev(7, 4), |_| false), None);
    }

    #[test]
    fn a_btrfs_is_found_by_its_source() {
        let mounts = "40 22 0:51 /@ /srv rw shared:1 - btrfs /dev/drbd1 rw,subvol=/@\n";
        let found = mounted_at(mounts, makedev(7, 3), |source| source == "/dev/drbd1");
        assert_eq!(found.as_deref(), Some("/srv"));
    }
}
