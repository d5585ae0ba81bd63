//! A snapshot as a read-only block device.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use palisade_os::file::{self, failed};
use palisade_volume::storage::Disk;

use super::contents;
use crate::{snapshot as local, tool};

const LINKS: &str = "/dev/drbd/snapshots";

pub fn link_of(name: &str, label: &str) -> PathBuf {
    Path::new(LINKS).join(name).join(label)
}

pub fn attach_here(name: &str, label: &str) -> Result<()> {
    let (disk, snapshot) = local::find_valid(name, label)?;
    // Programs use this, and would take the data for the volume's.
    anyhow::ensure!(
        !snapshot.is_of_earlier_disk,
        "snapshot '{label}' is of an earlier disk, perhaps of a deleted volume; mount it to see what it contains"
    );
    if device(&disk, name, label).is_some() {
        return Ok(());
    }
    let (link, bytes) = (link_of(name, label), contents::probe(name, label)?.bytes.to_string());
    let attached = disk.open_snapshot(label).and_then(|path| {
        let options =
            ["--find", "--show", "--read-only", "--sizelimit", &bytes, "--", &path.to_string_lossy()];
        let device = tool::run("losetup", &options)?;
        create_link(device.trim(), &link).inspect_err(|_| drop(tool::run("losetup", &["-d", device.trim()])))
    });
    attached.inspect_err(|_| drop(disk.close_snapshot(label)))
}

fn create_link(device: &str, link: &Path) -> Result<()> {
    link.parent().map(file::create_dirs).transpose()?;
    file::remove(link)?;
    Ok(std::os::unix::fs::symlink(device, link).map_err(failed("create", link))?)
}

/// The loop device of an attached snapshot. The link may be stale, and its device another program's by now.
fn device(disk: &Disk, name: &str, label: &str) -> Option<PathBuf> {
    fs::read_link(link_of(name, label)).ok().filter(|device| disk.snapshot_loops(label).contains(device))
}

pub fn detach_here(name: &str, label: &str) -> Result<()> {
    let (disk, snapshot) = local::find(name, label)?;
    ensure!(snapshot.mounts.is_empty(), "snapshot '{label}' is mounted; unmount it first");
    release(&disk, name, label)?;
    disk.close_snapshot(label)
}

/// Removes the device of a snapshot, if it is attached. A device that is open disappears when its last user closes it.
pub fn release(disk: &Disk, name: &str, label: &str) -> Result<()> {
    let link = link_of(name, label);
    if let Some(device) = device(disk, name, label) {
        tool::run("losetup", &["--detach", &device.to_string_lossy()])?;
        // udev may be probing it, and LVM and ZFS refuse to remove a snapshot until that is over.
        let _ = tool::run("udevadm", &["settle", "--timeout=10"]);
    } else if !link.is_symlink()
        || link.read_link().is_ok_and(|to| !to.to_string_lossy().starts_with("/dev/loop"))
    {
        return Ok(());
    }
    file::remove(&link)?;
    let _ = link.parent().map(fs::remove_dir);
    Ok(())
}

/// Detaches all snapshots of a volume that leaves this node. Afterwards no command could.
pub fn detach_all(disk: &Disk, name: &str) -> Result<()> {
    for link in fs::read_dir(Path::new(LINKS).join(name)).into_iter().flatten().flatten() {
        let label = link.file_name().to_string_lossy().into_owned();
        release(disk, name, &label).and_then(|()| disk.close_snapshot(&label))?;
    }
    Ok(())
}
