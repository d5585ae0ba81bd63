//! The device node `/dev/drbdN`: one trait, whatever carries it.

use crate::node::system;
use crate::owner::{Label, Owner, tag};
use crate::{BlockRequest, Bypass, Orphan, Pages, Reply};
use std::fmt;
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// What carries a device node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackendKind {
    /// The kernel's ublk driver, fed by the engine's own io_uring.
    Ublk,
    /// The kernel's NBD client, fed through a socket pair.
    KernelNbd,
    /// A one-file FUSE file system under a loop device.
    FuseLoop,
}

impl fmt::Display for BackendKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ublk => "ublk",
            Self::KernelNbd => "the kernel's NBD client",
            Self::FuseLoop => "FUSE and a loop device",
        })
    }
}

/// A command that the engine's io_uring is to carry out for a device: `IORING_OP_URING_CMD` with 16 bytes.
#[derive(Debug)]
pub struct RingCommand {
    /// On which file.
    pub file: Arc<File>,
    /// Which command.
    pub operation: u32,
    /// Its argument.
    pub bytes: [u8; 16],
    /// Goes back with the result to [`DeviceExport::command_ended`].
    pub tag: u16,
}

/// How a device node shall look.
#[derive(Debug, Clone)]
pub struct DeviceParams {
    /// The `N` of `/dev/drbdN`.
    pub minor: u32,
    /// Size in bytes, a multiple of `logical_block`.
    pub size: u64,
    /// Logical block size in bytes: 512, 1024, 2048 or 4096.
    pub logical_block: u32,
    /// Writes are refused.
    pub read_only: bool,
    /// Tell the kernel that space can be given back. False when the engine could only write zeroes:
    /// a `mkfs` that discards the whole device would then write all of it.
    pub discard: bool,
    /// The area that a discard should have at least, in bytes; 0 is a block. Only [`BackendKind::Ublk`] can show it.
    pub discard_granularity: u32,
    /// The largest read or write, in bytes, where the backend can say so; 0 is its own limit.
    pub request_max: u32,
    /// Where the node goes, normally `/dev`.
    pub dev_dir: PathBuf,
    /// Symbolic links to make to the node and to remove with it, such as
    /// `/dev/drbd/by-res/r0/0`; missing parents are created.
    pub links: Vec<PathBuf>,
    /// How long the device waits for another engine when this one dies, if the backend can do that. It takes a guard
    /// process, so `None` is for programs that cannot run [`guard_device`](crate::guard_device).
    pub takeover_timeout: Option<Duration>,
    /// The device of a dead engine to go on with, of the same backend.
    pub orphan: Option<Orphan>,
    /// Dead engines have left nothing for this minor: it need not be looked for among all devices of the system.
    pub cleaned: bool,
    /// The device serves the view of this name instead of the volume. Only root may open its node.
    pub view: Option<String>,
}

impl DeviceParams {
    /// A writable `/dev/drbdN` with 512-byte blocks and no links.
    #[must_use]
    pub fn new(minor: u32, size: u64) -> Self {
        let dev_dir = PathBuf::from("/dev");
        Self {
            minor,
            size,
            logical_block: 512,
            read_only: false,
            discard: true,
            discard_granularity: 0,
            request_max: 0,
            dev_dir,
            links: Vec::new(),
            takeover_timeout: None,
            orphan: None,
            cleaned: false,
            view: None,
        }
    }

    /// Refuses what no block device can be.
    pub(crate) fn check(&self) -> Result<(), DeviceError> {
        let reason = if !matches!(self.logical_block, 512 | 1024 | 2048 | 4096) {
            format!(
                "unsupported logical block size of {} bytes (must be 512, 1024, 2048 or 4096)",
                self.logical_block
            )
        } else if self.size == 0 || !self.size.is_multiple_of(u64::from(self.logical_block)) {
            format!("a size of {} bytes is not a multiple of {} bytes", self.size, self.logical_block)
        } else if self.minor >= 1 << 20 {
            format!("invalid minor number {} (must be 0 to 1048575)", self.minor)
        } else {
            return Ok(());
        };
        Err(DeviceError::Invalid { node: self.node(), reason })
    }

    /// The path of the node.
    #[must_use]
    pub fn node(&self) -> PathBuf {
        match &self.view {
            Some(name) => self.view_dir().join(name),
            None => self.dev_dir.join(format!("drbd{}", self.minor)),
        }
    }

    /// The directory with the nodes of the volume's views.
    pub(crate) fn view_dir(&self) -> PathBuf {
        self.dev_dir.join(format!("drbd/views/{}", self.minor))
    }

    pub(crate) fn waits(&self) -> bool {
        self.takeover_timeout.is_some_and(|timeout| !timeout.is_zero())
    }

    /// The name of the kernel's object, which an orphan keeps.
    pub(crate) fn tag(&self) -> Result<String, DeviceError> {
        let own = tag(self.label(), Owner::current().map_err(system("reading /proc/self", "mount /proc"))?);
        Ok(self.orphan.as_ref().and_then(|orphan| orphan.tag.clone()).unwrap_or(own))
    }

    pub(crate) fn label(&self) -> Label {
        Label { minor: self.minor, is_view: self.view.is_some() }
    }
}

/// Something a device backend tells the engine.
#[derive(Debug)]
pub enum DeviceEvent {
    /// Answer it with [`DeviceExport::complete`].
    Request(BlockRequest),
    /// [`DeviceExport::attach`] ended; on success the node exists.
    Attached(Result<(), DeviceError>),
    /// [`DeviceExport::resize`] ended.
    Resized(Result<(), DeviceError>),
    /// [`DeviceExport::detach`] ended. [`DeviceError::InUse`] names the users, and the device is
    /// as it was before.
    Detached(Result<(), DeviceError>),
    /// Who uses the device has changed, or [`DeviceExport::look`] is answered.
    Used(Usage),
    /// The kernel's side went away by itself (unmounted or disconnected by an administrator); the
    /// device is detached, its requests are forgotten.
    Lost(String),
}

/// A block device node served by the engine.
///
/// `attach`, `resize` and `detach` only start the work: the kernel may send requests meanwhile which
/// the engine must answer for the call to end. The results come as [`DeviceEvent`]s. One such
/// operation can run at a time; another one in that time reports [`DeviceError::Busy`].
pub trait DeviceExport: Send {
    /// What carries this device.
    fn kind(&self) -> BackendKind;

    /// Readable (poll, io_uring) whenever [`Self::next_event`] has something; it is an eventfd which
    /// `next_event` resets itself.
    fn event_fd(&self) -> BorrowedFd<'_>;

    /// The next event, or none; call until none after [`Self::event_fd`] became readable.
    fn next_event(&mut self) -> Option<DeviceEvent>;

    /// Answers a request. Unknown identifiers (after a forced detach) are ignored.
    fn complete(&mut self, id: u64, reply: Reply);

    /// Sends the replies that [`Self::complete`] has collected. Call it before waiting.
    fn flush(&mut self);

    /// The memory of whoever waits for a read, if a disk can fill it. The request is answered as any other; after a read
    /// that did not fill them, with the data.
    fn pages(&mut self, id: u64) -> Option<Arc<Pages>>;

    /// What lets the backend's thread read the disk itself. Such reads cause no event, so [`Self::look`] revokes it.
    fn bypass(&self) -> &Bypass;

    /// What the engine's ring is to do next for the device; call until none after any other call. Only
    /// [`BackendKind::Ublk`] has such commands.
    fn next_command(&mut self) -> Option<RingCommand>;

    /// A [`RingCommand`] has ended, with the result that the ring gave: perhaps a request came.
    fn command_ended(&mut self, tag: u16, result: i32) -> Option<BlockRequest>;

    /// Begins to create the node; what a dead process left for this minor with the same backend is removed first
    /// ([`DeviceParams::cleaned`]), or taken over ([`DeviceParams::orphan`]).
    fn attach(&mut self, params: DeviceParams);

    /// Begins to remove what a dead process left of the node and its kernel device, whichever backend carried it; ends
    /// as a detach does.
    ///
    /// Its users get I/O errors. That is right where another node was Primary meanwhile: what they have cached may be
    /// older than the data.
    fn clean_up(&mut self, params: DeviceParams);

    /// Begins to change the size, in bytes.
    fn resize(&mut self, size: u64);

    /// Begins to change the logical block size, in bytes, which is refused while somebody uses the device; ends with
    /// [`DeviceEvent::Resized`].
    fn set_block(&mut self, block: u32);

    /// Who uses the device now. Reads `/proc` and `/sys` (some milliseconds), never the device.
    ///
    /// # Errors
    /// When `/proc` cannot be read.
    fn in_use(&self) -> io::Result<Vec<User>>;

    /// Asks who uses the device. A [`DeviceEvent::Used`] answers with this number, or a later one.
    fn look(&mut self) -> u64;

    /// Begins to remove the node. Without `force` it is refused while somebody uses the device.
    /// With `force` every unanswered and every later request fails with an I/O error.
    fn detach(&mut self, force: bool);

    /// Whether the device would wait for another engine.
    fn outlives(&self) -> bool;

    /// Stops taking requests, if that lets the next engine continue sooner. Call it after each event until it returns true.
    fn drain(&mut self) -> bool;

    /// This engine is about to execute the next one, and will not drop the device.
    fn leave(&self);
}

/// Who used a device at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Usage {
    /// Nobody: then all that was written to it has reached the engine, too, and its cache is empty.
    pub users: Vec<User>,
    /// The moment lies after this call of [`DeviceExport::look`].
    pub asked: u64,
}

/// Somebody who uses a device.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum User {
    /// A file system is mounted from it.
    Mount {
        /// Mount point as seen by that process.
        path: PathBuf,
        /// A process in whose mount namespace it is.
        pid: u32,
        /// That process's name.
        process: String,
        /// The file system was mounted to be written.
        writes: bool,
    },
    /// It is swap space.
    Swap,
    /// Another block device is built on it.
    Holder {
        /// Its kernel name, such as `dm-3`.
        device: String,
    },
    /// LIO or nvmet exports it, or a device on top of it.
    Target {
        /// The backstore or namespace in configfs.
        object: PathBuf,
    },
    /// A process has it open.
    Open {
        /// Process identifier.
        pid: u32,
        /// Process name.
        process: String,
        /// The name under which it opened the device.
        path: PathBuf,
        /// It may write.
        writes: bool,
    },
    /// The kernel has it open while mount(8) runs. A mount is listed only when it is complete.
    Mounting {
        /// The process identifier of mount(8).
        pid: u32,
    },
    /// The kernel says it is open, but not by whom (another PID namespace, or the kernel itself).
    Unknown,
}

impl User {
    /// Whether it has the device open to write. Of a target, or a device on top of this one, that shows only when it writes.
    #[must_use]
    pub fn writes(&self) -> bool {
        match self {
            Self::Mount { writes, .. } | Self::Open { writes, .. } => *writes,
            Self::Swap => true,
            Self::Holder { .. } | Self::Target { .. } | Self::Mounting { .. } | Self::Unknown => false,
        }
    }

    /// Whether it opened the device read-only under another name than `node`, as udev, LVM and `blkid` do with every device.
    #[must_use]
    pub fn is_probe(&self, node: &Path) -> bool {
        matches!(self, Self::Open { path, writes: false, .. } if path != node)
    }

    /// Whether the kernel is mounting the device. An open by mount(8) itself proves nothing: it may be searching for a label.
    #[must_use]
    pub fn is_mounting(&self) -> bool {
        matches!(self, Self::Mounting { .. })
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mount { path, pid, process, .. } => {
                write!(f, "mounted on {} (seen by {process}, PID {pid})", path.display())
            }
            Self::Swap => f.write_str("used as swap space"),
            Self::Holder { device } => write!(f, "held by block device {device}"),
            Self::Target { object } => write!(f, "exported by {}", object.display()),
            Self::Open { pid, process, .. } => write!(f, "held open by {process} (PID {pid})"),
            Self::Mounting { pid } => write!(f, "being mounted (PID {pid})"),
            Self::Unknown => f.write_str("held open by the kernel, or by a process in another container"),
        }
    }
}

/// Why an operation on a device node failed.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    /// Somebody uses it.
    #[error("{node} is in use: {}; release it first", list(.users))]
    InUse {
        /// The node.
        node: PathBuf,
        /// At least one user.
        users: Vec<User>,
    },
    /// The node or the kernel device belongs to somebody else.
    #[error("cannot create {node}: {owner}; remove it or choose another minor")]
    Foreign {
        /// The node.
        node: PathBuf,
        /// What is in the way.
        owner: NodeOwner,
    },
    /// Parameters make no sense.
    #[error("cannot create {node}: {reason}")]
    Invalid {
        /// The node.
        node: PathBuf,
        /// Which and why.
        reason: String,
    },
    /// It cannot change while it exists.
    #[error(
        "this kernel's ublk driver cannot change the {what} of {node} online; the device must be \
         recreated once it is no longer in use"
    )]
    Fixed {
        /// The node.
        node: PathBuf,
        /// What it keeps.
        what: &'static str,
    },
    /// Attach, resize or detach while another of them runs, or in the wrong state.
    #[error("cannot change the device now: {0}; retry later")]
    Busy(&'static str),
    /// An orphan no longer exists.
    #[error("the device was removed in the meantime")]
    Gone,
    /// The operating system refused.
    #[error("{what} failed: {source}; {hint}")]
    System {
        /// What was tried, on what.
        what: String,
        /// The error of the system call.
        source: io::Error,
        /// What the user can do.
        hint: &'static str,
    },
}

/// What occupies the path of a device node and must not be replaced.
#[derive(Debug, thiserror::Error)]
pub enum NodeOwner {
    /// A symbolic link.
    #[error("a symbolic link with that name exists")]
    Symlink,
    /// Any other file that is not a block device.
    #[error("a file with that name exists and is not a block device")]
    File,
    /// A device of kernel DRBD.
    #[error("it belongs to the DRBD kernel module")]
    KernelDrbd,
    /// A device with the major number that ublk shares with partitions and other drivers.
    #[error("it is a block device of another driver")]
    SharedMajor,
    /// A device with this major number.
    #[error("it is a block device of another driver (major {0})")]
    OtherDriver(u32),
    /// The device of a running engine with this PID.
    #[error("it is served by the engine with PID {0}")]
    Engine(u32),
}

fn list(users: &[User]) -> String {
    users.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}
