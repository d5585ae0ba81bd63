//! `/dev/drbdN` where the kernel has neither NBD nor ublk: a FUSE file system of one file, and a
//! loop device over that file.
//!
//! The file system is mounted nowhere: the loop device alone keeps it. When the engine dies, the
//! [guard](crate::guard) keeps the connection, and the kernel sends the unanswered requests to the next engine. Otherwise all
//! I/O fails, and nothing but the loop device is left, which the next attach of the minor releases.

mod loopdev;
mod proto;
mod server;

use crate::bypass::Reader;
use crate::carried::{self, Carrier, Work};
use crate::guard::Guard;
use crate::node::{Node, system};
use crate::thread::DeviceThread;
use crate::{BackendKind, BufferPool, DeviceError, DeviceParams, Reply, sys};
use loopdev::Loop;
pub(crate) use loopdev::backing_name;
use server::{Connection, FileParams};
use std::ffi::CString;
use std::fs::OpenOptions;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;

type Notification = carried::Notification<Attachment>;

/// The file system and the thread that serves it.
#[derive(Debug)]
pub(crate) struct Fuse {
    connection: Arc<Connection>,
    thread: DeviceThread,
    /// Root of the file system; also keeps it while the loop device does not.
    mount: OwnedFd,
    file_name: String,
    file: CString,
    guard: Option<Guard>,
}

impl Fuse {
    /// Gives the guard the connection, or dismisses it if the kernel is too old.
    fn entrust(&mut self, number: u32) {
        match self.guard.as_ref().and_then(|guard| Some((guard, self.connection.share()?))) {
            Some((guard, fuse)) => guard.keep(Self::KIND, number, &[fuse, self.mount.as_fd()]),
            None => self.guard = None,
        }
    }
}

impl Carrier for Fuse {
    const KIND: BackendKind = BackendKind::FuseLoop;
    type Attachment = Attachment;

    fn start(
        params: &DeviceParams,
        pool: &BufferPool,
        reader: Reader<Attachment>,
    ) -> Result<Self, DeviceError> {
        let hint = "grant the engine access to /dev/fuse (module fuse) and permission to mount";
        let file_name = params.tag()?;
        let needs_guard = params.waits() || params.orphan.is_some();
        let (guard, kept) =
            needs_guard.then(|| Guard::of(params, &file_name)).transpose()?.unwrap_or_default();
        let mut kept = kept.into_iter();
        let open = || OpenOptions::new().read(true).write(true).open("/dev/fuse").map(OwnedFd::from);
        let fuse = kept.next().map_or_else(open, Ok).map_err(system("opening /dev/fuse", hint))?;
        let file = CString::new(file_name.as_str())
            .map_err(|error| system("building the FUSE file name", "choose another minor")(error.into()))?;
        let file_params = FileParams {
            name: file_name.clone().into_bytes(),
            block: params.logical_block,
            read_only: params.read_only,
            discard: params.discard,
        };
        let connection =
            Connection::new(fuse, file_params, params.size).map_err(system("preparing /dev/fuse", hint))?;
        let mount = match kept.next() {
            Some(mount) => {
                connection.resend().map(|()| mount).map_err(system("resuming the FUSE connection", hint))?
            }
            None => connection.mount().map_err(system("mounting the FUSE file system", hint))?,
        };
        let connection = Arc::new(connection);
        let thread = server::spawn(&connection, pool.clone(), reader)
            .map_err(system("starting the FUSE thread", "raise the process's resource limits"))?;
        let mut started = Self { connection, thread, mount, file_name, file, guard };
        params.orphan.iter().for_each(|orphan| started.entrust(orphan.number));
        Ok(started)
    }

    fn attached(&mut self, attachment: &Attachment) {
        self.entrust(attachment.device.number);
    }

    fn guard(&self) -> Option<&Guard> {
        self.guard.as_ref()
    }

    fn clean_up(params: &DeviceParams) {
        loopdev::clean_up(params);
    }

    fn attach(&self, params: &DeviceParams) -> Work<Attachment> {
        let mount = self.mount.as_raw_fd();
        let (file, name, params) = (self.file.clone(), self.file_name.clone(), params.clone());
        let run = move || Attachment::create(mount, &file, name, &params);
        Work { keep: vec![mount], run: Box::new(run) }
    }

    fn resize(&self, attachment: &Attachment, size: u64) -> Work<()> {
        self.connection.set_size(size);
        let (mount, file, device) = (self.mount.as_raw_fd(), self.file.clone(), attachment.device.clone());
        let run = move || {
            let result = device.update_size(size, || sys::refresh_attributes(mount, &file).map(drop));
            result.map_err(system("resizing the device", "see the kernel log"))
        };
        Work { keep: vec![mount], run: Box::new(run) }
    }

    fn set_block(&self, attachment: &Attachment, _size: u64, block: u32) -> Work<()> {
        let attachment = attachment.clone();
        let run = move || {
            let device = attachment.node.claim(|| attachment.device.open(true))?;
            let result = attachment.device.set_block(&device, block);
            result.map_err(system("changing the block size of the device", "see the kernel log"))
        };
        Work { keep: Vec::new(), run: Box::new(run) }
    }

    fn complete(&mut self, id: u64, reply: Reply) {
        self.connection.complete(id, reply);
    }

    fn stop(self) -> Option<Self> {
        let Self { connection, thread, mount, guard, .. } = self;
        drop(guard);
        connection.kill();
        thread.wait();
        // First the connection, so that nothing about the mount can wait for an answer.
        drop(connection);
        drop(mount);
        None
    }
}

/// The loop device with our node on it.
#[derive(Debug, Clone)]
pub(crate) struct Attachment {
    device: Loop,
    file_name: String,
    node: Node,
}

impl Attachment {
    /// Binds a loop device to the file below `mount` and makes the node.
    fn create(
        mount: RawFd,
        file: &CString,
        name: String,
        params: &DeviceParams,
    ) -> Result<Self, DeviceError> {
        let scratch = &params.dev_dir;
        if !params.cleaned {
            loopdev::clean_up(params);
        }
        let device = if let Some(orphan) = &params.orphan {
            let found = Loop::find(orphan.number, scratch).ok().filter(|device| device.serves(&name));
            found.ok_or(DeviceError::Gone)?
        } else {
            let open =
                sys::open_at(mount, file).map_err(system("opening the FUSE file", "see the kernel log"))?;
            Loop::bind(&open, &name, params.logical_block, params.read_only, scratch)?
        };
        match Node::create(params, device.dev) {
            Ok(node) => Ok(Self { device, file_name: name, node }),
            Err(error) => {
                device.release_or_warn();
                Err(error)
            }
        }
    }
}

impl carried::Attachment for Attachment {
    fn node(&self) -> &Node {
        &self.node
    }

    fn is_bound(&self) -> bool {
        self.device.serves(&self.file_name)
    }

    fn take_away(&self) -> Result<(), DeviceError> {
        if self.node.take_unused(|| self.device.open(true), |device| self.device.release_unused(device)) {
            return Ok(());
        }
        self.node.take_away(
            || self.device.open(true),
            |device| self.device.release(&device),
            || !self.is_bound(),
            || self.device.keep(),
        )
    }

    fn abandon(&self) -> Result<(), DeviceError> {
        self.node.remove();
        if !self.is_bound() {
            return Ok(());
        }
        // One that is still open goes when its last user closes it.
        let released = self.device.open(false).and_then(|device| self.device.release(&device));
        released.map_err(system(format!("releasing loop{}", self.device.number), "use losetup -d"))
    }
}
