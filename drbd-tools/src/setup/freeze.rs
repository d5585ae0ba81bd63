//! `suspend-io --bdev-freeze`: the file systems on a device are frozen before its I/O is, and thawed after it.
//!
//! What is on the disks is then a clean file system. An engine in user space must not freeze its own user: the caller does
//! it, by `fsfreeze`, and leaves a note for whoever resumes the I/O.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use palisade_control::ResourceStatus;
use palisade_os::error::report;
use palisade_os::{child, mounts};
use palisade_ui::Failure;
use palisade_volume::engines::minors;

use super::EXIT_USAGE;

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
    let Ok(device) = std::fs::metadata(format!("/dev/drbd{minor}")) else { return Ok(()) };
    let mounts = mounts::current().map_err(|e| Failure::new(EXIT_USAGE, format!("{e}.")))?;
    // One mount of each file system is enough.
    let Some(mount) = mounts.iter().find(|mount| mount.is_on(device.rdev())) else { return Ok(()) };
    let place = mount.mount_point.display().to_string();
    let frozen =
        |why: &str| Failure::new(EXIT_USAGE, format!("{place}: cannot freeze the file system: {why}."));
    match (suspended, note(minor).exists()) {
        (true, true) => return Ok(()),
        (true, false) => return Err(frozen("I/O on its device is already suspended; run resume-io first")),
        (false, _) => {}
    }
    std::fs::write(note(minor), &place)
        .map_err(|e| Failure::new(EXIT_USAGE, format!("Cannot write {}: {e}.", note(minor).display())))?;
    if let Err(why) = fsfreeze("--freeze", &place) {
        let _ = std::fs::remove_file(note(minor));
        return Err(frozen(&report(&*why)));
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
        fsfreeze("--unfreeze", &place).map_err(|why| stays(&report(&*why)))?;
        let _ = std::fs::remove_file(note(minor));
    }
    Ok(())
}

fn fsfreeze(how: &str, mount_point: &str) -> anyhow::Result<()> {
    let output = child::Command::new("fsfreeze", [how, mount_point]).in_foreground().run(child::NO_TIMEOUT);
    let output = output.context("cannot run fsfreeze (from util-linux)")?;
    ensure!(output.success(), output.reason());
    Ok(())
}
