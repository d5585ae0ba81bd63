//! `/dev/drbdN` through the kernel's NBD client: our own NBD session at one end of a socket pair,
//! the kernel at the other.
//!
//! The kernel never times out a request: a replicated device may have to wait for a quorum. When the engine dies, new requests
//! wait for the socket of the next one. Those in flight are sent again only when their timers fire, so an upgrade answers them
//! first, and passes the socket on through the [guard](crate::guard).

mod netlink;
mod output;
mod pump;

use crate::bypass::Reader;
use crate::carried::{self, Carrier, Work};
use crate::guard::{self, Guard};
use crate::nbd::{self, Export, Limits, Session};
use crate::node::{Node, system, warn_of_users};
use crate::sys::{self, DevNumber};
use crate::{BackendKind, BufferPool, DeviceError, DeviceParams, Reply};
use netlink::{Connect, NbdControl};
use pump::Pump;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

/// Attributes of the device's queue.
const QUEUE: [(&str, &str); 2] = [
    // Milliseconds until a request is sent again after a crash. While I/O is suspended, the kernel logs each request that often.
    ("io_timeout", "5000"),
    // What the engine handles in one piece. The default is 128.
    ("max_sectors_kb", "1024"),
];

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
    guard: Option<Guard>,
    is_drained: bool,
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
        let (tag, hint) = (params.tag()?, "raise the process's resource limits");
        let (guard, mut kept) = Guard::of(params, &tag)?;
        let (ours, kernel_end) = match kept.pop() {
            Some(drained) => (drained, None),
            None => sys::socket_pair()
                .map(|(ours, theirs)| (ours, Some(theirs)))
                .map_err(system("creating a socket pair", hint))?,
        };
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
        Ok(Self { pump, kernel_end, export, tag, guard, is_drained: false })
    }

    fn clean_up(params: &DeviceParams) {
        if !is_loaded() {
            return;
        }
        match NbdControl::open() {
            Ok(mut control) => clean_up(&mut control, params),
            Err(error) => tracing::warn!(%error, "Cannot query the kernel's NBD client for stale devices."),
        }
    }

    fn attach(&self, params: &DeviceParams) -> Work<Attachment> {
        let socket = self.kernel_end.as_ref().map(AsRawFd::as_raw_fd);
        let (export, tag, params) = (self.export.clone(), self.tag.clone(), params.clone());
        let run = move || Attachment::create(socket, &export, tag, &params);
        Work { keep: socket.into_iter().collect(), run: Box::new(run) }
    }

    fn guard(&self) -> Option<&Guard> {
        self.guard.as_ref()
    }

    fn drain(&mut self) -> bool {
        self.pump.drain();
        self.is_drained
    }

    fn drained(&mut self, attachment: &Attachment, socket: OwnedFd) {
        self.guard.iter().for_each(|guard| guard.keep(Self::KIND, attachment.number, &[socket.as_fd()]));
        self.is_drained = true;
    }

    fn attached(&mut self, attachment: &Attachment) {
        self.guard.iter().for_each(|guard| guard.keep(Self::KIND, attachment.number, &[]));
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

    fn flush(&mut self) {
        self.pump.flush();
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
    /// The next device of this engine may get the same number, and has the same tag.
    is_disconnected: Arc<Mutex<bool>>,
}

impl Attachment {
    fn create(
        socket: Option<RawFd>,
        export: &Export,
        tag: String,
        params: &DeviceParams,
    ) -> Result<Self, DeviceError> {
        let hint = "load the kernel module nbd";
        let mut control = NbdControl::open().map_err(system("opening the NBD netlink socket", hint))?;
        if !params.cleaned {
            clean_up(&mut control, params);
        }
        let number = match (&params.orphan, socket) {
            (Some(orphan), _) if is_bound(orphan.number, &tag) => {
                let reconnected =
                    socket.map(|socket| control.reconnect(orphan.number, &tag, socket)).transpose();
                reconnected.map_err(system("reconnecting the NBD device", "see the kernel log"))?;
                orphan.number
            }
            (None, Some(socket)) => {
                let connect = Connect {
                    socket,
                    size: export.size,
                    block: export.block_min,
                    flags: nbd::transmission_flags(export, false),
                    identifier: &tag,
                    // The guard ends the wait, unless it was killed too.
                    reconnect_timeout: params.takeover_timeout.unwrap_or_default() * 2,
                };
                control.connect(&connect).map_err(system(
                    "connecting an NBD device",
                    "free one, or load nbd with a larger nbds_max",
                ))?
            }
            _ => return Err(DeviceError::Gone),
        };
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
        if params.orphan.is_none() {
            set_up_queue(dev);
        }
        match Node::create(params, dev) {
            Ok(node) => Ok(Self {
                number,
                tag,
                scratch: params.dev_dir.clone(),
                node,
                is_disconnected: Arc::default(),
            }),
            Err(error) => undo(error, &mut control),
        }
    }

    fn open(&self) -> io::Result<File> {
        let usual = PathBuf::from(format!("/dev/nbd{}", self.number));
        sys::open_block(self.node.dev, &usual, &self.scratch, sys::Access { write: true, exclusive: true })
    }

    fn disconnect(&self) -> io::Result<()> {
        let mut is_disconnected = self.is_disconnected.lock().unwrap_or_else(PoisonError::into_inner);
        if !*is_disconnected {
            self.node.remove();
            disconnect_if_bound(self.number, &self.tag)?;
            *is_disconnected = true;
        }
        Ok(())
    }
}

impl carried::Attachment for Attachment {
    fn node(&self) -> &Node {
        &self.node
    }

    fn is_bound(&self) -> bool {
        is_bound(self.number, &self.tag)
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
        self.disconnect().map_err(system(format!("disconnecting nbd{}", self.number), "use nbd-client -d"))
    }
}

/// Prevents [`crate::DeviceFault::Scheduler`], and sets [`QUEUE`].
///
/// The kernel first waits for the requests in flight, and the engine may hold a probe of
/// udev's until the device is attached. It is safe to continue then, because new requests wait for the change.
fn set_up_queue(dev: DevNumber) {
    const TIMEOUT: Duration = Duration::from_millis(500);
    let set_up = move || {
        if let Err(error) = sys::disable_scheduler(dev) {
            tracing::warn!(%dev, %error,
                "Cannot disable the I/O scheduler of the NBD device; before Linux 6.14, a writer that receives \
                 signals can break it. Is /sys read-only?");
        }
        for (name, value) in QUEUE {
            if let Err(error) = sys::set_queue(dev, name, value) {
                tracing::warn!(%dev, %error, "Cannot set {name} of the NBD device.");
            }
        }
    };
    let (running, finished) = mpsc::channel::<()>();
    let spawned = std::thread::Builder::new().name("nbd-queue".into()).spawn(move || {
        set_up();
        drop(running);
    });
    if spawned.is_err() {
        set_up();
    }
    let _ = finished.recv_timeout(TIMEOUT);
}

fn device_number(number: u32) -> io::Result<DevNumber> {
    DevNumber::of_disk("nbd", number)
}

fn is_bound(number: u32, tag: &str) -> bool {
    // Before Linux 5.14 there is no identifier to tell our connection from another one.
    is_connected(number) && backend(number).is_none_or(|backend| backend == tag)
}

/// Fails all I/O of a device, unless its number belongs to another one by now.
pub(crate) fn disconnect_if_bound(number: u32, tag: &str) -> io::Result<()> {
    if is_bound(number, tag) { NbdControl::open()?.disconnect(number) } else { Ok(()) }
}

fn is_connected(number: u32) -> bool {
    Path::new(&format!("/sys/block/nbd{number}/pid")).exists()
}

pub(crate) fn backend(number: u32) -> Option<String> {
    let text = fs::read_to_string(format!("/sys/block/nbd{number}/backend")).ok()?;
    Some(text.trim_end().into())
}

/// Disconnects what a dead engine left with this label.
fn clean_up(control: &mut NbdControl, params: &DeviceParams) {
    let minor = params.minor;
    for number in sys::disk_numbers("nbd") {
        if backend(number).is_some_and(|tag| guard::is_stale(params, &tag)) && is_connected(number) {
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
