//! Serves a volume to a virtual machine by vhost-user-blk (`docs/guests.md`).
//!
//! The engine's loop takes requests from the guest's memory and completes them there, through a [`Guest`]. Only the
//! hypervisor's control messages have a thread, because the library waits for each.
//!
//! | module | job |
//! | --- | --- |
//! | `control` | the hypervisor's messages |
//! | `device` | the state that both threads share |
//! | `queue` | one virtqueue |
//! | `request` | the formats of virtio-blk |
//! | `inflight` | what the hypervisor keeps for the next engine |
//! | `memory` | the guest's memory, and the log of a live migration |

mod control;
mod device;
mod inflight;
mod memory;
mod queue;
mod request;
#[cfg(test)]
mod tests;

pub use request::Disk;

use device::{Shared, Socket};
use palisade_export::{BlockRequest, BufferPool, Loans, Pages, Reply};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

/// How far a connection is. It never returns to an earlier phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The guest has not used the disk yet. The target of a migration waits here.
    Connected,
    /// The guest's driver has started.
    Running,
    /// What the guest has cached may be older than the data, so all its requests fail.
    Stale,
    /// The hypervisor has disconnected.
    Closed,
}

/// The connection of one virtual machine. Dropping it disconnects.
pub struct Guest {
    shared: Arc<Shared>,
}

impl Guest {
    /// Starts to serve a connection. A guest that already runs is [stale](Phase::Stale) unless its [ID](Self::id) is `expected`.
    ///
    /// # Errors
    /// No descriptor or thread is left.
    pub fn serve(
        socket: UnixStream,
        disk: Disk,
        expected: Option<u64>,
        pool: BufferPool,
    ) -> io::Result<Self> {
        let stream = socket.try_clone()?;
        let shared = Arc::new(Shared::new(Socket(socket), disk, expected, pool)?);
        let device = Arc::clone(&shared);
        stream.set_nonblocking(false)?;
        std::thread::Builder::new().name("vhost".into()).spawn(move || control::serve(&stream, &device))?;
        Ok(Self { shared })
    }

    /// Readable when there may be a request, or another phase or ID, until [`Self::clear_event`].
    #[must_use]
    pub fn event_fd(&self) -> BorrowedFd<'_> {
        self.shared.events.as_fd()
    }

    /// See [`Self::event_fd`].
    pub fn clear_event(&self) {
        self.shared.clear_events();
    }

    /// How far the connection is.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.shared.lock().phase
    }

    /// A random number that the hypervisor shows when it reconnects. Each reset of the device changes it.
    #[must_use]
    pub fn id(&self) -> Option<u64> {
        let device = self.shared.lock();
        device.id.filter(|_| device.phase < Phase::Stale)
    }

    /// Whether the hypervisor has begun the protocol. QEMU 7.2 does not, if it reconnects while its guest is paused.
    #[must_use]
    pub fn has_handshake(&self) -> bool {
        self.shared.lock().has_handshake
    }

    /// Whether the guest is paused, or has no driver at the moment.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.shared.lock().queues.iter().all(|queue| queue.kick.is_none())
    }

    /// Whether the connection is closed, and all its requests are completed.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        let device = self.shared.lock();
        device.phase == Phase::Closed && device.is_idle()
    }

    /// Call it until it returns `None`, after an event and after a completion. It fails the requests of a stale guest.
    #[must_use]
    pub fn next_request(&self) -> Option<BlockRequest> {
        self.shared.lock().next_request()
    }

    /// The guest's memory for a read, which a disk may fill.
    #[must_use]
    pub fn pages(&self, id: u64) -> Option<Arc<Pages>> {
        self.shared.lock().pages(id)
    }

    /// Completes a request. The guest may not notice before [`Self::notify`].
    pub fn complete(&self, id: u64, reply: Reply) {
        let mut device = self.shared.lock();
        device.complete(id, reply);
        if device.is_draining {
            self.shared.drained.notify_all();
        }
    }

    /// Interrupts the guest if it waits for what was completed. Call it also after [`Pages`] were dropped.
    pub fn notify(&self) {
        let mut device = self.shared.lock();
        while let Some((id, reply)) = device.loans.next_due() {
            device.complete(id, reply);
            // That makes room for a request, or ends a drain.
            device.wake();
            self.shared.drained.notify_all();
        }
        device.notify();
    }

    /// Tells the guest the size of its disk, in bytes.
    pub fn set_size(&self, size: u64) {
        let mut device = self.shared.lock();
        if std::mem::replace(&mut device.disk.size, size) != size {
            device.announce_size();
        }
    }

    /// Makes the guest [stale](Phase::Stale), and logs the reason.
    pub fn invalidate(&self, why: &str) {
        self.shared.lock().invalidate(why);
        self.shared.drained.notify_all();
        self.shared.wake();
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        let mut device = self.shared.lock();
        device.close();
        device.loans = Loans::default();
        self.shared.drained.notify_all();
    }
}
