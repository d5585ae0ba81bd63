//! `ocf:palisade:Filesystem`: mounts the file system of a block device.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use palisade_os::child::Command;
use palisade_os::mounts::{self, Mount};
use palisade_os::{Deadline, file};

use crate::agent::{Agent, Call, Result, boolean, fail, installed};
use crate::description::Description;

pub mod health;
mod namespaces;
mod parameters;
mod unmount;
mod users;

use parameters::{DEVICE, DIRECTORY, FORCE_CLONES, FORCE_UNMOUNT, FSTYPE, OPTIONS, RUN_FSCK};

/// State: the device number and source of the mount. They identify it when the device node is gone.
const MOUNTED: &str = "mounted";

/// udev creates the links of a new device a moment later.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(2);
const DEVICE_POLL: Duration = Duration::from_millis(5);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);

const CLUSTER_TYPES: [&str; 2] = ["gfs2", "ocfs2"];
const TYPES_WITHOUT_JOURNAL: [&str; 4] = ["ext2", "vfat", "exfat", "minix"];

pub struct Filesystem {
    /// A path, or a tag such as `UUID=...`.
    device: String,
    directory: PathBuf,
}

impl Agent for Filesystem {
    const DESCRIPTION: Description<'static> = parameters::DESCRIPTION;
    const UNSUPPORTED: &'static str = parameters::UNSUPPORTED;

    fn new(call: &Call) -> Result<Self> {
        let device = call.text(&DEVICE)?;
        let device = match device.split_at_checked(2) {
            Some(("-U", uuid)) => format!("UUID={}", uuid.trim()),
            Some(("-L", label)) => format!("LABEL={}", label.trim()),
            _ => device.to_owned(),
        };
        let directory = call.real_path(&DIRECTORY)?;
        if directory.parent().is_none() {
            fail!(Configured, "directory must not be the root directory");
        }
        Ok(Self { device, directory })
    }

    fn validate(&self, call: &Call) -> Result {
        let is_path = self.device.starts_with('/') && !self.device.starts_with("//");
        if !(is_path || self.is_tag())
            || options(call).any(|option| matches!(option, "bind" | "rbind" | "loop"))
        {
            fail!(
                Configured,
                "only block devices are supported; use ocf:heartbeat:Filesystem for {}",
                self.device
            );
        }
        if !matches!(call.text(&RUN_FSCK)?, "auto" | "force" | "no") {
            fail!(Configured, "run_fsck must be auto, force or no");
        }
        if call.get(&FORCE_UNMOUNT).is_some_and(|value| value != "safe" && boolean(value).is_none()) {
            fail!(Configured, "force_unmount must be true, safe or false");
        }
        let is_clone = call.env.meta("clone_max").is_some();
        if is_clone && !CLUSTER_TYPES.contains(&call.text(&FSTYPE)?) && !call.flag(&FORCE_CLONES) {
            fail!(
                Configured,
                "only gfs2 and ocfs2 can be cloned; set force_clones if each node has its own device"
            );
        }
        installed("mount").map(drop)
    }

    fn start(&self, call: &Call) -> Result {
        if self.monitor(call)? {
            return Ok(());
        }
        if let Some(other) = self.mounts_at_directory()?.last() {
            fail!(Generic, "{} is already mounted at {}", other.source.display(), self.directory.display());
        }
        let node = self.await_node(call)?;
        fsck(call, &node)?;
        std::fs::create_dir_all(&self.directory).map_err(file::failed("create", &self.directory))?;
        // Without --rw, mount falls back to read-only.
        let mode = if is_writable(call) { "--rw" } else { "--read-only" };
        let flags = [mode, "-t", call.text(&FSTYPE)?, "-o", call.get(&OPTIONS).unwrap_or("defaults")];
        let args = flags.map(Path::new).into_iter().chain([&*node, &self.directory]);
        let output = Command::new("mount", args).in_foreground().run(call.deadline.left())?;
        // The directory has a real path only now. With nofail, mount may succeed without having mounted.
        if !output.success() || Self::new(call)?.find(call)?.is_none() {
            fail!(Generic, "cannot mount {}: {}", self.device, output.reason().trim_start_matches("mount: "));
        }
        Ok(())
    }

    fn stop(&self, call: &Call) -> Result {
        let mount = self.find(call)?;
        if mount.is_some() && call.state.helper(health::HELPER).is_some() {
            // The check is blocked, perhaps by a freeze. A frozen file system keeps its device even when unmounted.
            let _ = Command::new("fsfreeze", [Path::new("--unfreeze"), &self.directory])
                .run(call.deadline.left());
        }
        // Other namespaces may still have copies of a mount that is gone here.
        let former = || self.recorded(call).and_then(|_| self.node(call)).map(|(_, device)| device);
        if let Some(device) = mount.map(|mount| mount.device).or_else(former) {
            unmount::everywhere(call, &self.directory, device)?;
        }
        call.state.remove(MOUNTED);
        Ok(())
    }

    fn monitor(&self, call: &Call) -> Result<bool> {
        if self.find(call)?.is_none() {
            return Ok(false);
        }
        match health::error(
            &call.state,
            &self.directory,
            is_writable(call),
            call.deadline.step(HEALTH_TIMEOUT),
        ) {
            Some(error) => {
                fail!(Generic, "the file system at {} has failed: {error}", self.directory.display())
            }
            None => Ok(true),
        }
    }
}

impl Filesystem {
    fn is_tag(&self) -> bool {
        matches!(self.device.split_once('='), Some(("UUID" | "LABEL" | "PARTUUID" | "PARTLABEL", _)))
    }

    /// The device's node and number.
    fn node(&self, call: &Call) -> Option<(PathBuf, u64)> {
        let path = if self.is_tag() {
            PathBuf::from(
                Command::new("findfs", [&self.device]).run(call.deadline.left()).ok()?.stdout.trim_end(),
            )
        } else {
            PathBuf::from(&self.device)
        };
        let node = path.metadata().ok().filter(|node| node.file_type().is_block_device())?;
        Some((path, node.rdev()))
    }

    fn await_node(&self, call: &Call) -> Result<PathBuf> {
        let deadline = Deadline::after(call.deadline.step(DEVICE_TIMEOUT));
        loop {
            match self.node(call) {
                Some((path, _)) => return Ok(path),
                None if deadline.is_over() => {
                    fail!(Installed, "{} does not exist, or is not a block device", self.device)
                }
                None => deadline.sleep(DEVICE_POLL),
            }
        }
    }

    fn mounts_at_directory(&self) -> Result<Vec<Mount>> {
        Ok(mounts::current()?.into_iter().filter(|mount| mount.mount_point == self.directory).collect())
    }

    fn recorded(&self, call: &Call) -> Option<String> {
        call.state.get_for(MOUNTED, &self.device)
    }

    /// Finds the mount of the device at the directory, and records it.
    fn find(&self, call: &Call) -> Result<Option<Mount>> {
        let identity = |mount: &Mount| format!("{} {}", mount.device, mount.source.display());
        let mount = self.mounts_at_directory()?.into_iter().find(|mount| {
            mount.source == Path::new(&self.device)
                || self.recorded(call) == Some(identity(mount))
                || self.node(call).is_some_and(|(_, device)| mount.is_on(device))
        });
        Ok(mount.inspect(|mount| call.state.cache_for(MOUNTED, &self.device, &identity(mount))))
    }
}

fn options(call: &Call) -> impl Iterator<Item = &str> {
    call.get(&OPTIONS).unwrap_or_default().split(',')
}

fn is_writable(call: &Call) -> bool {
    options(call).filter(|option| matches!(*option, "ro" | "rw")).last() != Some("ro")
}

fn fsck(call: &Call, node: &Path) -> Result {
    let (when, fstype) = (call.text(&RUN_FSCK)?, call.text(&FSTYPE)?);
    if when == "force" || (when == "auto" && TYPES_WITHOUT_JOURNAL.contains(&fstype)) {
        let output = Command::new(installed("fsck")?, [Path::new("-T"), Path::new("-a"), node])
            .run(call.deadline.left())?;
        // 1 means that it has corrected errors.
        if output.code > 1 {
            fail!(Generic, "fsck of {} failed: {}", node.display(), output.reason());
        }
    }
    Ok(())
}
