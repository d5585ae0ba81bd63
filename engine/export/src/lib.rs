//! Block front ends of the engine: how a machine or a client sees a replicated volume.
//!
//! Every front end delivers the same [`BlockRequest`]s and takes the same [`Reply`]s, so the engine's
//! loop treats them alike:
//!
//! - [`nbd::Session`]: the NBD server protocol without I/O; the caller moves the bytes.
//! - [`DeviceExport`]: `/dev/drbdN`, through the kernel's ublk driver, through its NBD client, or through a
//!   FUSE file under a loop device; [`open_device`] makes one, [`BackendKind::choose`] tells which.
//!
//! The engine is one thread. Nothing here blocks it: device backends do their blocking work on their
//! own threads and report through one event file descriptor ([`DeviceExport::event_fd`]). The requests of ublk come
//! through the engine's own ring ([`RingCommand`]). While it has a grant, a backend's thread reads the disk itself ([`Bypass`]).
//!
//! Ordering contract towards the engine: a front end never reorders or merges; a `Flush` covers the
//! writes whose replies were given before the flush was received, whichever front end or connection
//! they came through; `fua` makes that one request durable before its reply.

mod block;
mod buffer;
mod bypass;
mod carried;
mod channel;
mod choice;
mod device;
mod fuse;
mod guard;
mod health;
mod huge;
mod kernel_nbd;
pub mod nbd;
mod node;
mod orphan;
mod owner;
mod pages;
mod reserved;
mod stale_views;
mod sys;
mod targets;
mod thread;
mod ublk;
mod users;
mod watch;

pub use block::{BlockRequest, Errno, Extent, Op, Reply};
pub use buffer::{ALIGN, AlignedBuf, BufferPool};
pub use bypass::{Bypass, Grant, Ticket};
pub use carried::open_device;
pub use device::{
    BackendKind, DeviceError, DeviceEvent, DeviceExport, DeviceParams, NodeOwner, RingCommand, Usage, User,
};
pub use guard::{GUARD_DEVICE, guard_device};
pub use health::{DeviceFault, device_faults, users_of_dead};
pub use node::{check_unused, link_node};
pub use orphan::{Orphan, takeover_timeout};
pub use owner::is_stopped;
pub use pages::{Connection, Loans, Mapped, Pages, Settled, Target};
pub use reserved::{is_node_free, reserve_node, unreserve_node};
pub use stale_views::remove_stale_views;
pub use sys::{MODPROBE_TIMEOUT, keep_in_all_threads, load_modules_with, modprobe, set_io_flusher};
pub use ublk::UblkBuffer;
pub use users::{GUARD_NAME, LAUNCHER_NAME};
