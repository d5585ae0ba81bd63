//! Mounts a snapshot on this node.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use palisade_os::file::{self, failed};
use palisade_os::mounts;

use crate::{filesystem, snapshot as local, tool};

pub fn mount_here(name: &str, label: &str, at: &Path) -> Result<()> {
    let (disk, snapshot) = local::find_valid(name, label)?;
    match snapshot.mounts.first() {
        Some(mounted) if at.canonicalize().is_ok_and(|at| at == *mounted) => return Ok(()),
        Some(mounted) => bail!("snapshot '{label}' is already mounted at {}", mounted.display()),
        None if file::exists(at) => filesystem::check_mount_point(at)?,
        None => {}
    }
    let mounted = disk.open_snapshot(label).and_then(|device| {
        let kind = filesystem::type_on(&device).with_context(|| {
            format!("snapshot '{label}' has no file system; to read it, restore it as a new volume with --as")
        })?;
        std::fs::create_dir_all(at).map_err(failed("create", at))?;
        let (device, at) = (device.to_string_lossy(), at.to_string_lossy());
        tool::run("mount", &["-t", &kind, "-o", &options(&kind), "--", &device, &at])
    });
    mounted.map(drop).inspect_err(|_| drop(disk.close_snapshot(label)))
}

fn options(kind: &str) -> String {
    let own = match kind {
        "ext3" | "ext4" => ",noload",
        // The volume itself has the same UUID.
        "xfs" => ",norecovery,nouuid",
        "btrfs" => ",rescue=nologreplay",
        _ => "",
    };
    // An old snapshot has the setuid programs of its time, with their flaws.
    format!("loop,ro,nosuid,nodev{own}")
}

/// Also removes the clone that a restart has left behind.
pub fn unmount_here(name: &str, label: &str) -> Result<Vec<PathBuf>> {
    let (disk, snapshot) = local::find(name, label)?;
    let table = mounts::current()?;
    for at in &snapshot.mounts {
        // umount would remove the one on top.
        if table.iter().filter(|mount| mount.mount_point == *at).count() > 1 {
            bail!("another file system is mounted at {} too; unmount that first", at.display());
        }
        filesystem::unmount(at)?;
    }
    disk.close_snapshot(label)?;
    Ok(snapshot.mounts)
}
