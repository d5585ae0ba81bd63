//! `/dev/drbdN` through the kernel's ublk driver.
//!
//! The engine's own io_uring fetches requests and answers them ([`queue`]): no thread and no socket is in between.
//! Whole devices are made and removed by commands that wait ([`control`]), on threads as with the other backends.

mod buffer;
mod control;
pub(crate) mod guard;
mod kernels;
mod memory;
mod proto;
mod queue;

use crate::bypass::Reader;
use crate::carried::{self, Carrier, Work};
use crate::node::{Node, system, warn_of_users};
use crate::owner;
use crate::sys::{self, DevNumber};
use crate::{
    BackendKind, BlockRequest, BufferPool, DeviceError, DeviceParams, NodeOwner, Orphan, Pages, Reply,
    RingCommand,
};
use control::ControlHandle;
use palisade_os::Deadline;
pub(crate) use proto::F_UPDATE_SIZE;
use proto::{
    ATTR_FUA, ATTR_READ_ONLY, ATTR_VOLATILE_CACHE, F_CMD_IOCTL_ENCODE, F_USER_COPY, F_USER_RECOVERY,
    F_USER_RECOVERY_REISSUE, F_ZERO_COPY, Info, PARAM_BASIC, PARAM_DISCARD, Params, STATE_DEAD, STATE_LIVE,
    STATE_QUIESCED,
};
use queue::Queue;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

pub use buffer::UblkBuffer;

/// Requests at a time.
const DEPTH: u16 = 128;
/// Bytes of the largest read or write: what the engine handles in one piece.
const IO_BYTES_MAX: u32 = 1 << 20;
/// Sectors of the largest discard, as with the other backends.
const RANGE_SECTORS_MAX: u32 = u32::MAX >> 9;
/// How long the end of a device is waited for. One that is still open goes with its last user.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the kernel may take to put the requests of a dead engine aside.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// What can be done where the driver refuses.
const HINT: &str = "see the kernel log, or set PALISADE_DEVICE=nbd";

/// What the driver must be able to do.
pub(crate) const NEEDED: u64 = F_USER_COPY | F_CMD_IOCTL_ENCODE;

/// Why ublk is not used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unavailable {
    #[error("ublk needs io_uring, which is not available to this process")]
    NoIoUring,
    #[error("{0}")]
    Kernel(String),
    #[error("the kernel module ublk_drv is missing or cannot be loaded")]
    NoModule,
    #[error("the kernel has ublk, but this process cannot access /dev/ublk-control ({0})")]
    Access(#[source] io::Error),
    #[error("the kernel's ublk driver is not responding; see the kernel log")]
    TimedOut,
    #[error("the kernel's ublk driver is too old (Linux 6.6 has the required features)")]
    TooOld,
    #[error("growing a ublk device online requires Linux 6.16 or later")]
    CannotGrow,
}

/// What the driver can do.
///
/// # Errors
/// It is not there, must not or cannot be used by this process, or is too old.
pub(crate) fn probe() -> Result<u64, Unavailable> {
    if let Some(why) = kernels::refusal() {
        return Err(Unavailable::Kernel(why));
    }
    if !Path::new("/sys/module/ublk_drv").exists() && !sys::load_module("ublk_drv") {
        return Err(Unavailable::NoModule);
    }
    match ControlHandle::open().map_err(Unavailable::Access)?.features() {
        Ok(features) if features & NEEDED == NEEDED => Ok(features),
        Err(error) if error.kind() == io::ErrorKind::TimedOut => Err(Unavailable::TimedOut),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(Unavailable::Access(error)),
        // The oldest ones do not know the question.
        _ => Err(Unavailable::TooOld),
    }
}

/// Whether a driver with these features can change the size of a device in use.
pub(crate) fn resizes(features: u64) -> bool {
    features & F_UPDATE_SIZE != 0
}

/// A device of the driver and its queue.
#[derive(Debug)]
pub(crate) struct Ublk {
    device: u32,
    queue: Queue,
    /// The end of a pipe for the guard, until it has one, and the other end, which tells it of the engine's end.
    guard_end: Option<OwnedFd>,
    engine_end: Option<OwnedFd>,
}

impl Ublk {
    fn open(
        device: u32,
        line: &mut ControlHandle,
        params: &DeviceParams,
        pool: &BufferPool,
    ) -> io::Result<Self> {
        let numbers = line.params(device)?;
        let number = DevNumber { major: numbers.char_major, minor: numbers.char_minor };
        let usual = PathBuf::from(format!("/dev/ublkc{device}"));
        let file = sys::open_char(number, &usual, &params.dev_dir)?;
        let info = line.info(device)?;
        let queue = Queue::new(file, info.depth, info.flags & F_ZERO_COPY != 0, pool.clone())?;
        let ends = (info.flags & F_USER_RECOVERY != 0).then(sys::pipe).transpose()?;
        let (guard_end, engine_end) = ends.unzip();
        Ok(Self { device, queue, guard_end, engine_end })
    }
}

impl Carrier for Ublk {
    const KIND: BackendKind = BackendKind::Ublk;
    type Attachment = Attachment;

    fn start(params: &DeviceParams, pool: &BufferPool, _: Reader<Attachment>) -> Result<Self, DeviceError> {
        let fail = |error| system("creating a ublk device", HINT)(error);
        let mut line = ControlHandle::open().map_err(fail)?;
        if let Some(orphan) = &params.orphan {
            return Self::open(orphan.number, &mut line, params, pool).map_err(fail);
        }
        let recovery = if params.waits() { F_USER_RECOVERY | F_USER_RECOVERY_REISSUE } else { 0 };
        let info = Info {
            queues: 1,
            depth: DEPTH,
            io_bytes_max: IO_BYTES_MAX,
            // Drivers that cannot do it leave the flag out.
            flags: NEEDED | F_ZERO_COPY | recovery,
            server_pid: std::process::id() as i32,
            server_data: owner::device_mark(params.minor).map_err(fail)?,
            ..Info::default()
        };
        let device = line.add(info).map_err(fail)?.device;
        line.set_params(device, look(params, sys::page_size()))
            .and_then(|()| Self::open(device, &mut line, params, pool))
            .map_err(|error| {
                remove(device);
                fail(error)
            })
    }

    fn reclaim(orphan: &Orphan) -> Result<(), DeviceError> {
        let deadline = Deadline::after(SETTLE_TIMEOUT);
        let fail = |error| system("taking over the ublk device of a previous engine", HINT)(error);
        let mut line = ControlHandle::open().map_err(fail)?;
        loop {
            match line.begin_recovery(orphan.number) {
                // The kernel still puts the requests of the dead engine aside.
                Err(error) if error.raw_os_error() == Some(libc::EBUSY) && !deadline.is_over() => {
                    std::thread::sleep(Duration::from_millis(5));
                }
                // Somebody has begun that before, and died.
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => return Ok(()),
                result => return result.map_err(fail),
            }
        }
    }

    fn clean_up(params: &DeviceParams) {
        clean_up(params.minor, None);
    }

    fn attach(&self, params: &DeviceParams) -> Work<Attachment> {
        let (device, params) = (self.device, params.clone());
        let guard_end = self.guard_end.as_ref().map(AsRawFd::as_raw_fd);
        let guard = move || match guard_end {
            Some(end) => {
                sys::duplicate(end).and_then(|end| crate::guard::spawn(&[device.to_string().as_ref()], end))
            }
            None => Ok(()),
        };
        let run = move || {
            if params.orphan.is_some() {
                // Its users wait. The guard of the dead engine is there until it has seen this one.
                let attachment = Attachment::create(device, &params)?;
                if let Err(error) = guard() {
                    tracing::error!(device, %error,
                        "Cannot start the guard process; if this engine also dies, I/O on its device may \
                         hang indefinitely.");
                }
                return Ok(attachment);
            }
            guard().map_err(|error| {
                remove(device);
                system("starting the guard process for a ublk device", HINT)(error)
            })?;
            Attachment::create(device, &params)
        };
        Work { keep: guard_end.into_iter().collect(), run: Box::new(run) }
    }

    fn outlives(&self) -> bool {
        self.engine_end.is_some()
    }

    fn attached(&mut self, _: &Attachment) {
        self.guard_end = None;
    }

    fn resize(&self, attachment: &Attachment, size: u64) -> Work<()> {
        let attachment = attachment.clone();
        let run = move || {
            let fail = |error| system("resizing the device", HINT)(error);
            let mut line = ControlHandle::open().map_err(fail)?;
            if !resizes(line.features().map_err(fail)?) {
                return Err(DeviceError::Fixed { node: attachment.node.path, what: "size" });
            }
            line.resize(attachment.device, size / 512).map_err(fail)
        };
        Work { keep: Vec::new(), run: Box::new(run) }
    }

    fn set_block(&self, attachment: &Attachment, _size: u64, _block: u32) -> Work<()> {
        let error = DeviceError::Fixed { node: attachment.node.path.clone(), what: "block size" };
        Work { keep: Vec::new(), run: Box::new(move || Err(error)) }
    }

    fn complete(&mut self, id: u64, reply: Reply) {
        self.queue.complete(id, reply);
    }

    fn pages(&mut self, id: u64) -> Option<Arc<Pages>> {
        self.queue.pages(id)
    }

    fn next_command(&mut self) -> Option<RingCommand> {
        self.queue.next_command()
    }

    fn command_ended(&mut self, tag: u16, result: i32) -> Option<BlockRequest> {
        self.queue.ended(tag, result)
    }

    fn is_gone(&self) -> bool {
        self.queue.is_gone()
    }

    fn stop(mut self) -> Option<Self> {
        self.queue.fail();
        (!self.queue.is_gone()).then_some(self)
    }
}

/// How the kernel is to show a device, on a machine whose pages have `page` bytes.
fn look(params: &DeviceParams, page: u32) -> Params {
    let block_log2 = params.logical_block.trailing_zeros() as u8;
    let request_max = match params.request_max {
        0 => IO_BYTES_MAX,
        // The kernel takes nothing below a page.
        max => (max / page * page).max(page).min(IO_BYTES_MAX),
    };
    let read_only = if params.read_only { ATTR_READ_ONLY } else { 0 };
    Params {
        kinds: PARAM_BASIC | PARAM_DISCARD,
        attributes: ATTR_VOLATILE_CACHE | ATTR_FUA | read_only,
        logical_block_log2: block_log2,
        physical_block_log2: block_log2,
        io_opt_log2: block_log2,
        io_min_log2: block_log2,
        sectors_max: request_max / 512,
        sectors: params.size / 512,
        discard_granularity: params.discard_granularity.max(params.logical_block),
        discard_sectors_max: if params.discard { RANGE_SECTORS_MAX } else { 0 },
        zeroes_sectors_max: RANGE_SECTORS_MAX,
        discard_segments_max: 1,
        ..Params::default()
    }
}

/// The disk of a device, with our node on it.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    device: u32,
    /// Where a node for a moment may be made.
    scratch: PathBuf,
    node: Node,
}

impl Attachment {
    fn create(device: u32, params: &DeviceParams) -> Result<Self, DeviceError> {
        if !params.cleaned {
            clean_up(params.minor, Some(device));
        }
        let started = ControlHandle::open().and_then(|mut line| {
            match params.orphan {
                Some(_) => line.end_recovery(device),
                None => line.start(device),
            }?;
            line.params(device)
        });
        let made = started.map_err(system("starting a ublk device", HINT)).and_then(|numbers| {
            Node::create(params, DevNumber { major: numbers.disk_major, minor: numbers.disk_minor })
        });
        match made {
            Ok(node) => {
                announce(&node, params.minor);
                // The disk below has a scheduler of its own, and one more takes time.
                if let Err(error) = sys::disable_scheduler(node.dev) {
                    tracing::debug!(%error, "Cannot disable the device's I/O scheduler.");
                }
                Ok(Self { device, scratch: params.dev_dir.clone(), node })
            }
            Err(error) => {
                remove(device);
                Err(error)
            }
        }
    }

    fn open(&self) -> io::Result<File> {
        let usual = PathBuf::from(format!("/dev/ublkb{}", self.device));
        sys::open_block(self.node.dev, &usual, &self.scratch, sys::Access { write: true, exclusive: true })
    }
}

impl carried::Attachment for Attachment {
    fn node(&self) -> &Node {
        &self.node
    }

    fn is_bound(&self) -> bool {
        let info = ControlHandle::open().and_then(|mut line| line.info(self.device));
        info.is_ok_and(|info| info.state == STATE_LIVE && info.server_pid == std::process::id() as i32)
    }

    fn take_away(&self) -> Result<(), DeviceError> {
        // The kernel removes the disk at once, whoever looks on, as with nbd.
        self.node.take_away(
            || self.open(),
            |device| {
                drop(device);
                ControlHandle::open()?.stop(self.device)
            },
            || !self.is_bound(),
            || Err(io::Error::from_raw_os_error(libc::EBUSY)),
        )?;
        remove(self.device);
        Ok(())
    }

    fn abandon(&self) -> Result<(), DeviceError> {
        self.node.remove();
        remove(self.device);
        Ok(())
    }
}

/// Tells udev which node belongs to a disk: nothing in `/sys` shows it. A rule for that gives systemd the name of the
/// node, for which an entry in `/etc/fstab` waits.
fn announce(node: &Node, minor: u32) {
    const ANY_UUID: &str = "00000000-0000-4000-8000-000000000000";
    let event = format!("change {ANY_UUID} PALISADE=drbd{minor}");
    if let Err(error) = fs::write(format!("/sys/dev/block/{}/uevent", node.dev), event) {
        tracing::debug!(%error, "Cannot send a uevent for the device.");
    }
}

/// Removes a device. Its requests fail from now on.
fn remove(device: u32) {
    let (ended, end) = mpsc::channel();
    let removal = std::thread::Builder::new().name("ublk-end".into()).spawn(move || {
        let removed = ControlHandle::open().and_then(|mut line| {
            // Its state may be that of a device without a disk already.
            let _ = line.stop(device);
            line.delete(device)
        });
        if let Err(error) = removed
            && error.raw_os_error() != Some(libc::ENODEV)
        {
            tracing::warn!(device, %error, "Cannot remove the ublk device.");
        }
        // Nobody may wait any more.
        let _ = ended.send(());
    });
    match removal {
        Ok(_) => drop(end.recv_timeout(REMOVE_TIMEOUT)),
        Err(error) => tracing::warn!(device, %error, "Cannot start a thread to remove the ublk device."),
    }
}

/// What the kernel knows of the devices that engines in our sight have made for a minor.
fn of_minor(line: &mut ControlHandle, minor: u32) -> Vec<Info> {
    let Ok(mark) = owner::device_mark(minor) else { return Vec::new() };
    let entries = fs::read_dir("/sys/class/ublk-char").into_iter().flatten().flatten();
    let numbers = entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("ublkc")?.parse().ok());
    numbers.filter_map(|device| line.info(device).ok()).filter(|info| info.server_data == mark).collect()
}

/// The process that serves a device, if it lives.
fn server(info: &Info) -> Option<u32> {
    let pid = u32::try_from(info.server_pid).ok()?;
    (info.state != STATE_QUIESCED && owner::is_alive(pid)).then_some(pid)
}

/// The device that a dead engine left for a minor, if it waits for another one.
pub(crate) fn orphan(minor: u32) -> Option<Orphan> {
    let mut line = ControlHandle::open().ok()?;
    let waits = |info: &Info| {
        let ours = server(info).is_none_or(|pid| pid == std::process::id());
        info.flags & F_USER_RECOVERY_REISSUE != 0 && info.state != STATE_DEAD && ours
    };
    let device = of_minor(&mut line, minor).into_iter().find(waits)?.device;
    let numbers = line.params(device).ok()?;
    let disk = DevNumber { major: numbers.disk_major, minor: numbers.disk_minor };
    Orphan::of_disk(BackendKind::Ublk, device, disk, None)
}

/// Removes what a dead engine left for a minor, but for one device. Who still has it open gets I/O errors.
fn clean_up(minor: u32, kept: Option<u32>) {
    let Ok(mut line) = ControlHandle::open() else { return };
    let dead = |info: &Info| server(info).is_none() && Some(info.device) != kept;
    for info in of_minor(&mut line, minor).into_iter().filter(dead) {
        let disk = line.params(info.device).map(|p| DevNumber { major: p.disk_major, minor: p.disk_minor });
        remove(info.device);
        tracing::info!(device = info.device, minor, "Removed a stale ublk device of a previous engine.");
        if let Ok(disk) = disk
            && disk.major != 0
        {
            warn_of_users(minor, disk);
        }
    }
}

/// Whether the disk `ublkbN` may lose its name to an engine for this minor; if not, why.
pub(crate) fn may_replace(device: u32, minor: u32) -> Result<(), NodeOwner> {
    let info = ControlHandle::open().and_then(|mut line| line.info(device));
    let Ok(info) = info else { return Ok(()) };
    match (owner::minor_of(info.server_data), server(&info)) {
        (Some(served), Some(pid)) if served == minor => Err(NodeOwner::Engine(pid)),
        // The kernel has used the number of a dead engine's device again, perhaps for another program.
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_shown_as_the_kernel_takes_them() {
        let shown = |request_max, discard_granularity| {
            let params = DeviceParams { request_max, discard_granularity, ..DeviceParams::new(0, 1 << 20) };
            let look = look(&params, 4096);
            (look.sectors_max * 512, look.discard_granularity)
        };
        assert_eq!(shown(0, 0), (IO_BYTES_MAX, 512));
        assert_eq!(shown(512, 65536), (4096, 65536));
        assert_eq!(shown(70_000, 0), (69_632, 512));
        assert_eq!(shown(u32::MAX, 0), (IO_BYTES_MAX, 512));
        let small = DeviceParams { request_max: 4096, ..DeviceParams::new(0, 1 << 20) };
        assert_eq!(look(&small, 65_536).sectors_max * 512, 65_536);
    }
}
