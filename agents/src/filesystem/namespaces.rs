//! Other mount namespaces. A private one keeps its copy of a mount, and so the device, after the original is unmounted.

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, ensure};
use nix::mount::{MntFlags, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use palisade_os::mounts::{self, Mount};

use super::users::mount_id;
use crate::process;

pub struct Namespace {
    file: File,
    /// What keeps it alive, for messages.
    pub owner: String,
    pub mounts: Vec<Mount>,
}

/// Those of all processes, and those that a mount in `table` keeps alive.
pub fn others(table: &[Mount]) -> Vec<Namespace> {
    let link = |pid| process::directory(pid).join("ns/mnt");
    let mut seen: HashSet<PathBuf> = link(std::process::id()).read_link().into_iter().collect();
    let of_processes = process::pids()
        .filter(|pid| link(*pid).read_link().is_ok_and(|name| seen.insert(name)))
        .map(|pid| (link(pid), format!("{} (PID {pid})", process::name(pid))));
    let pinned = table.iter().filter(|mount| mount.fs_type == "nsfs");
    let pinned = pinned.map(|mount| (mount.mount_point.clone(), mount.mount_point.display().to_string()));
    let open = |(path, owner)| {
        let file = File::open(path).ok()?;
        // The table of the process itself lacks what is outside its root directory.
        let mounts = inside(&file, |own| Ok(mounts::of_process(own)?)).ok()?;
        Some(Namespace { file, owner, mounts })
    };
    of_processes.chain(pinned).filter_map(open).collect()
}

impl Namespace {
    /// Unmounts a mount that no process uses, with those below it.
    pub fn detach(&self, mount: &Mount) -> Result<()> {
        inside(&self.file, |own| {
            ensure!(mount_id(own, &mount.mount_point) == Some(mount.id), "another mount covers it");
            Ok(umount2(&mount.mount_point, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?)
        })
    }
}

/// Runs `work` in a thread that has entered the namespace. It gets the path of the thread's directory in our `/proc`.
fn inside<T: Send>(namespace: &File, work: impl FnOnce(&Path) -> Result<T> + Send) -> Result<T> {
    let enter = || {
        let own = File::open("/proc/thread-self")?;
        unshare(CloneFlags::CLONE_FS)?;
        setns(namespace, CloneFlags::CLONE_NEWNS)?;
        rustix::process::fchdir(own)?;
        work(Path::new("."))
    };
    std::thread::scope(|scope| {
        std::thread::Builder::new()
            .spawn_scoped(scope, enter)?
            .join()
            .map_err(|_| anyhow!("a thread has panicked"))?
    })
}
