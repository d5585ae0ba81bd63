//! `/dev/drbdN` through the kernel's NBD client: our own NBD session at one end of a socket pair,
//! the kernel at the other.
//!
//! The kernel never times out a request: a replicated device may have to wait for a quorum. When the engine
//! dies the socket goes with it, and the kernel fails all I/O. It could be told to wait for another socket
//! (`dead_conn_timeout`, `NBD_CMD_RECONFIGURE`); that is not done, see [`DeviceExport::clean_up`].

mod health;
mod netlink;
mod pump;

use crate::bypass::Reader;
use crate::carried::{self, Carrier, Work};
use crate::nbd::{self, Export, Limits, Session};
use crate::node::{Node, system, warn_of_users};
use crate::owner::{Label, Owner, owner_of, tag};
use crate::sys::{self, DevNumber};
use crate::{BackendKind, BufferPool, DeviceError, DeviceParams, Reply};
pub use health::{NbdFault, nbd_faults};
use netlink::{Connect, NbdControl};
use pump::Pump;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

/// Whether this kernel has an NBD client that we may command.
pub(crate) fn is_available() -> bool {
    (is_loaded() || sys::load_module("nbd")) && NbdControl::open().is_ok()
}

fn is_loaded() -> bool {
    Path::new("/sys/module/nbd").exists()
}

/// The NBD session and the thread that runs it.
#[derive(Debug)]
pub(crate) struct Nbd {
    pump: Pump,
    /// The kernel's end, until the kernel has taken it.
    kernel_end: Option<OwnedFd>,
    export: Export,
    tag: String,
}

impl Carrier for Nbd {
    const KIND: BackendKind = BackendKind::KernelNbd;
    const HANGS_WHEN_LOST: bool = true;
    type Attachment = Attachment;

    fn start(
        params: &DeviceParams,
        pool: &BufferPool,
        reader: Reader<Attachment>,
    ) -> Result<Self, DeviceError> {
        let owner = Owner::current().map_err(system("reading /proc/self", "mount /proc"))?;
        let hint = "raise the process's resource limits";
        let (ours, kernel_end) = sys::socket_pair().map_err(system("creating a socket pair", hint))?;
        let tag = tag(params.label(), owner);
        let export = Export {
            name: tag.clone(),
            description: String::new(),
            size: params.size,
            block_min: params.logical_block,
            block_preferred: 4096,
            read_only: params.read_only,
            discard: params.discard,
            rotational: false,
            bitmap: None,
        };
        let session = Session::transmission(export.clone(), Limits::default(), pool.clone());
        let pump = Pump::start(ours, session, reader).map_err(system("starting the NBD thread", hint))?;
        Ok(Self { pump, kernel_end: Some(kernel_end), export, tag })
    }

    fn clean_up(params: &DeviceParams) {
        if !is_loaded() {
            return;
        }
        match NbdControl::open() {
            Ok(mut control) => clean_up(&mut control, params.label()),
            Err(error) => tracing::warn!(%error, "Cannot query the kernel's NBD client for stale devices."),
        }
    }

    fn attach(&self, params: &DeviceParams) -> Work<Attachment> {
        let socket = self.kernel_end.as_ref().map_or(-1, AsRawFd::as_raw_fd);
        let (export, tag, params) = (self.export.clone(), self.tag.clone(), params.clone());
        let run = move || Attachment::create(socket, &export, tag, &params);
        Work { keep: vec![socket], run: Box::new(run) }
    }

    fn attached(&mut self) {
        // From now on the kernel's going is seen as the end of our stream.
        self.kernel_end = None;
    }

    fn resize(&self, attachment: &Attachment, size: u64) -> Work<()> {
        self.pump.set_size(size);
        let (number, tag) = (attachment.number, self.tag.clone());
        let run = move || {
            let result = NbdControl::open().and_then(|mut control| control.resize(number, &tag, size, None));
            result.map_err(system("resizing the device", "see the kernel log"))
        };
        Work { keep: Vec::new(), run: Box::new(run) }
    }

    fn set_block(&self, attachment: &Attachment, size: u64, block: u32) -> Work<()> {
        let (attachment, tag) = (attachment.clone(), self.tag.clone());
        let run = move || {
            let _claimed = attachment.node.claim(|| attachment.open())?;
            let number = attachment.number;
            let result =
                NbdControl::open().and_then(|mut control| control.resize(number, &tag, size, Some(block)));
            result.map_err(system("changing the block size of the device", "see the kernel log"))
        };
        Work { keep: Vec::new(), run: Box::new(run) }
    }

    fn complete(&mut self, id: u64, reply: Reply) {
        self.pump.complete(id, reply);
    }

    fn stop(self) -> Option<Self> {
        self.pump.stop();
        None
    }
}

/// The kernel's NBD device with our node on it.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    number: u32,
    tag: String,
    /// Where a node for a moment may be made.
    scratch: PathBuf,
    node: Node,
}

impl Attachment {
    fn create(
        socket: RawFd,
        export: &Export,
        tag: String,
        params: &DeviceParams,
    ) -> Result<Self, DeviceError> {
        let hint = "load the kernel module nbd";
        let mut control = NbdControl::open().map_err(system("opening the NBD netlink socket", hint))?;
        if !params.cleaned {
            clean_up(&mut control, params.label());
        }
        let connect = Connect {
            socket,
            size: export.size,
            block: export.block_min,
            flags: nbd::transmission_flags(export, false),
            identifier: &tag,
        };
        let number = control
            .connect(&connect)
            .map_err(system("connecting an NBD device", "free one, or load nbd with a larger nbds_max"))?;
        let undo = |error, control: &mut NbdControl| {
            if let Err(failure) = control.disconnect(number) {
                tracing::warn!(number, error = %failure, "Cannot disconnect the NBD device.");
            }
            Err(error)
        };
        let dev = match device_number(number) {
            Ok(dev) => dev,
            Err(error) => {
                return undo(
                    system(format!("looking up nbd{number} in /sys"), "mount /sys")(error),
                    &mut control,
                );
            }
        };
        disable_scheduler(dev);
        match Node::create(params, dev) {
            Ok(node) => Ok(Self { number, tag, scratch: params.dev_dir.clone(), node }),
            Err(error) => undo(error, &mut control),
        }
    }

    fn open(&self) -> io::Result<File> {
        let usual = PathBuf::from(format!("/dev/nbd{}", self.number));
        sys::open_block(self.node.dev, &usual, &self.scratch, sys::Access { write: true, exclusive: true })
    }

    fn disconnect(&self) -> io::Result<()> {
        NbdControl::open()?.disconnect(self.number)
    }
}

impl carried::Attachment for Attachment {
    fn node(&self) -> &Node {
        &self.node
    }

    fn is_bound(&self) -> bool {
        // Before Linux 5.14 there is no identifier to tell our connection from another one.
        is_connected(self.number) && backend(self.number).is_none_or(|backend| backend == self.tag)
    }

    fn take_away(&self) -> Result<(), DeviceError> {
        // The kernel disconnects at once, whoever looks on: there is no way back and no need for one.
        self.node.take_away(
            || self.open(),
            |device| {
                self.disconnect()?;
                drop(device);
                Ok(())
            },
            || !self.is_bound(),
            || Err(io::Error::from_raw_os_error(libc::EBUSY)),
        )
    }

    fn abandon(&self) -> Result<(), DeviceError> {
        self.node.remove();
        if !self.is_bound() {
            return Ok(());
        }
        self.disconnect().map_err(system(format!("disconnecting nbd{}", self.number), "use nbd-client -d"))
    }
}

/// Prevents [`NbdFault::Scheduler`]. The kernel first waits for the requests in flight, and the engine may hold a probe of
/// udev's until the device is attached. It is safe to continue then, because new requests wait for the change.
fn disable_scheduler(dev: DevNumber) {
    const TIMEOUT: Duration = Duration::from_millis(500);
    let disable = move || {
        if let Err(error) = sys::disable_scheduler(dev) {
            tracing::warn!(%dev, %error,
                "Cannot disable the I/O scheduler of the NBD device; before Linux 6.14, a writer that receives \
                 signals can break it. Is /sys read-only?");
        }
    };
    let (running, finished) = mpsc::channel::<()>();
    let spawned = std::thread::Builder::new().name("nbd-scheduler".into()).spawn(move || {
        disable();
        drop(running);
    });
    if spawned.is_err() {
        disable();
    }
    let _ = finished.recv_timeout(TIMEOUT);
}

/// The N of each nbdN.
fn numbers() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("nbd")?.parse().ok())
}

fn device_number(number: u32) -> io::Result<DevNumber> {
    let text = fs::read_to_string(format!("/sys/block/nbd{number}/dev"))?;
    DevNumber::parse(&text).ok_or_else(|| io::Error::other("malformed device number"))
}

fn is_connected(number: u32) -> bool {
    Path::new(&format!("/sys/block/nbd{number}/pid")).exists()
}

fn backend(number: u32) -> Option<String> {
    let text = fs::read_to_string(format!("/sys/block/nbd{number}/backend")).ok()?;
    Some(text.trim_end().into())
}

/// Disconnects what a dead engine left with this label.
fn clean_up(control: &mut NbdControl, label: Label) {
    let minor = label.minor;
    for number in numbers() {
        let owner = backend(number).and_then(|backend| owner_of(&backend, label));
        if owner.is_some_and(Owner::is_dead) && is_connected(number) {
            match control.disconnect(number) {
                Ok(()) => {
                    tracing::info!(number, minor, "Disconnected a stale NBD device of a previous engine.");
                    if let Ok(dev) = device_number(number) {
                        warn_of_users(minor, dev);
                    }
                }
                Err(error) => tracing::warn!(number, minor, %error,
                    "Cannot disconnect a stale NBD device of a previous engine."),
            }
        }
    }
}
