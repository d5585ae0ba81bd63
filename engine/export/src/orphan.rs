//! Kernel devices that outlive their engine, and wait for another one to go on with them.

use crate::sys::{self, Access, DevNumber};
use crate::{BackendKind, DeviceParams, guard, ublk, users};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

/// How long a device waits for another engine before its I/O fails, counted from the death of its engine: ten seconds,
/// or as many as `PALISADE_DEVICE_WAIT` says, up to an hour.
#[must_use]
pub fn takeover_timeout() -> Duration {
    static SECONDS: LazyLock<u64> =
        LazyLock::new(|| palisade_os::environment::number("PALISADE_DEVICE_WAIT", 10, 3600));
    Duration::from_secs(*SECONDS)
}

/// A device whose engine is dead. Its requests wait, those in flight then included: whoever takes it over gets them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Orphan {
    pub(crate) kind: BackendKind,
    /// The number that the driver gave it.
    pub(crate) number: u32,
    /// Of an nbd or loop device.
    pub(crate) tag: Option<String>,
    disk: DevNumber,
    /// Size in bytes.
    pub size: u64,
    /// Logical block size in bytes.
    pub logical_block: u32,
}

impl Orphan {
    /// The device that a dead engine of this PID namespace left for a minor, if it waits. The driver is asked for that:
    /// call it on a thread.
    #[must_use]
    pub fn find(minor: u32) -> Option<Self> {
        ublk::orphan(minor).or_else(|| {
            let (kind, number, tag) = guard::waiting(&DeviceParams::new(minor, 0))?;
            let driver = if kind == BackendKind::KernelNbd { "nbd" } else { "loop" };
            Self::of_disk(kind, number, DevNumber::of_disk(driver, number).ok()?, Some(tag))
        })
    }

    /// Ends the wait of such a device: its I/O fails.
    pub fn remove(minor: u32) {
        let params = DeviceParams::new(minor, 0);
        crate::node::remove_dead(&params);
        BackendKind::clean_up(&params);
    }

    /// Whether somebody uses it. That may take as long as it waits: call it on a thread.
    ///
    /// A file system that is being unmounted, or a process that closes the device, is not to be seen in `/proc`. The
    /// first keeps others from claiming the device, the second keeps this call.
    #[must_use]
    pub fn is_used(&self) -> bool {
        let claim = || {
            let (usual, access) = (Path::new("/dev"), Access { write: false, exclusive: true });
            sys::open_block(self.disk, usual, usual, access)
        };
        users::users_of(self.disk).map_or(true, |users| !users.is_empty()) || claim().is_err()
    }

    /// What carries it.
    #[must_use]
    pub fn kind(&self) -> BackendKind {
        self.kind
    }

    /// An orphan whose looks are those of its disk.
    pub(crate) fn of_disk(
        kind: BackendKind,
        number: u32,
        disk: DevNumber,
        tag: Option<String>,
    ) -> Option<Self> {
        let read = |name: &str| -> Option<u64> {
            fs::read_to_string(format!("/sys/dev/block/{disk}/{name}")).ok()?.trim().parse().ok()
        };
        let logical_block = u32::try_from(read("queue/logical_block_size")?).ok()?;
        Some(Self { kind, number, tag, disk, size: read("size")? * 512, logical_block })
    }
}
