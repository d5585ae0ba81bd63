//! The state of one connection, which the engine's loop and the control thread share.

use crate::Phase;
use crate::inflight::Inflight;
use crate::memory::Memory;
use crate::queue::{Queue, signal};
use crate::request::{Disk, Request, Task};
use foldhash::HashMap;
use palisade_export::{
    BlockRequest, BufferPool, Connection, Errno, Loans, Op, Pages, Reply, Settled, Target,
};
use rustix::event::{EventfdFlags, Timespec, epoll, eventfd};
use rustix::net::SendFlags;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use vhost::vhost_user::message::BackendReq;

/// More requests stay in the guest's queues.
const REQUESTS_MAX: usize = 256;
const BYTES_MAX: usize = 64 << 20;

/// Dropping it disconnects the hypervisor, although the control thread has a descriptor too.
pub(crate) struct Socket(pub UnixStream);

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

pub(crate) struct Shared {
    device: Mutex<Device>,
    /// Notified when [`Device::is_drained`] may have changed.
    pub drained: Condvar,
    /// An epoll instance with all kicks, and [`Device::bell`].
    pub events: OwnedFd,
}

impl Shared {
    pub fn new(socket: Socket, disk: Disk, id: Option<u64>, pool: BufferPool) -> io::Result<Self> {
        let device = Device {
            disk,
            id,
            pool,
            bell: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?.into(),
            phase: Phase::Connected,
            has_handshake: false,
            features: 0,
            memory: Memory::default(),
            queues: Vec::new(),
            inflight: None,
            hypervisor: None,
            is_draining: false,
            is_dirty: false,
            connection: Some(Arc::new(socket)),
            loans: Loans::default(),
            pending: HashMap::default(),
            pending_bytes: 0,
            last_request: 0,
            next_queue: 0,
        };
        let events = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let shared = Self { device: Mutex::new(device), drained: Condvar::new(), events };
        shared.watch(&shared.lock().bell)?;
        Ok(shared)
    }

    pub fn lock(&self) -> MutexGuard<'_, Device> {
        self.device.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Edge-triggered, so that no counter has to be read.
    pub fn watch(&self, event: &File) -> io::Result<()> {
        Ok(epoll::add(
            &self.events,
            event,
            epoll::EventData::new_u64(0),
            epoll::EventFlags::IN | epoll::EventFlags::ET,
        )?)
    }

    /// Closing it is not enough while the hypervisor has it open.
    pub fn unwatch(&self, event: Option<File>) -> io::Result<()> {
        Ok(event.map_or(Ok(()), |event| epoll::delete(&self.events, event))?)
    }

    pub fn clear_events(&self) {
        let _ = epoll::wait(&self.events, &mut [MaybeUninit::uninit(); 64], Some(&Timespec::default()));
    }

    pub fn wake(&self) {
        self.lock().wake();
    }
}

/// A request that the engine has.
enum Pending {
    Guest {
        queue: usize,
        head: u16,
        request: Request,
        bytes: usize,
    },
    /// The flush that ends a drain.
    Drain,
}

pub(crate) struct Device {
    pub disk: Disk,
    pub phase: Phase,
    pub id: Option<u64>,
    /// The hypervisor has negotiated the protocol's features.
    pub has_handshake: bool,
    /// What the guest has accepted.
    pub features: u64,
    pub memory: Memory,
    pub queues: Vec<Queue>,
    pub inflight: Option<Inflight>,
    /// The socket for messages to the hypervisor.
    pub hypervisor: Option<OwnedFd>,
    /// The control thread waits for [`Self::is_drained`].
    pub is_draining: bool,
    pub loans: Loans,
    /// Lent pages share it.
    connection: Option<Connection>,
    /// There was a request since the last drain.
    is_dirty: bool,
    /// Wakes the engine's loop.
    bell: File,
    pool: BufferPool,
    pending: HashMap<u64, Pending>,
    pending_bytes: usize,
    last_request: u64,
    next_queue: usize,
}

impl Device {
    pub fn wake(&self) {
        signal(Some(&self.bell));
    }

    /// Disconnects as soon as no disk has pages of the guest.
    pub fn close(&mut self) {
        (self.phase, self.connection) = (Phase::Closed, None);
    }

    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether the guest may continue on another node: a flush there would not cover what it has written here.
    pub fn is_drained(&self) -> bool {
        match self.phase {
            Phase::Closed => true,
            Phase::Stale => self.is_idle(),
            _ => self.is_idle() && !self.is_dirty && !self.queues.iter().any(Queue::has_inherited),
        }
    }

    pub fn invalidate(&mut self, why: &str) {
        if self.phase < Phase::Stale {
            self.phase = Phase::Stale;
            tracing::error!(
                "{}: the guest's I/O fails until its hypervisor is restarted: {why}",
                self.disk.name
            );
        }
    }

    pub fn next_request(&mut self) -> Option<BlockRequest> {
        for _ in 0..REQUESTS_MAX {
            let Some((queue, head, request)) = self.pop() else {
                let flushes = self.is_draining && self.phase == Phase::Running && self.is_idle();
                return (flushes && std::mem::take(&mut self.is_dirty))
                    .then(|| self.issue(Pending::Drain, Op::Flush));
            };
            let task = match self.phase {
                Phase::Running => request.parse(&self.memory, &self.disk, self.features, &self.pool),
                _ => None,
            };
            self.is_dirty = true;
            match task.unwrap_or(Task::Reply(Reply::Error(Errno::Io))) {
                Task::Io(op) => {
                    return Some(
                        self.issue(Pending::Guest { queue, head, request, bytes: op.payload_len() }, op),
                    );
                }
                Task::Reply(reply) => self.answer(queue, head, &request, &Settled::Reply(reply)),
            }
        }
        // A guest that repeats invalid requests must not keep the loop here.
        self.wake();
        None
    }

    /// Takes a request from each queue in turn.
    fn pop(&mut self) -> Option<(usize, u16, Request)> {
        if self.pending.len() >= REQUESTS_MAX || self.pending_bytes >= BYTES_MAX {
            return None;
        }
        for _ in 0..self.queues.len() {
            let index = self.next_queue % self.queues.len();
            self.next_queue = index + 1;
            match self.queues[index].pop(&self.memory, !self.is_draining) {
                Ok(Some((head, request))) => return Some((index, head, request)),
                Ok(None) => {}
                Err(error) => self.fail_queue(index, &error),
            }
        }
        None
    }

    fn issue(&mut self, pending: Pending, op: Op) -> BlockRequest {
        self.last_request += 1;
        self.pending_bytes += op.payload_len();
        self.pending.insert(self.last_request, pending);
        BlockRequest { id: self.last_request, op }
    }

    pub fn pages(&mut self, id: u64) -> Option<Arc<Pages>> {
        let Pending::Guest { request, bytes, .. } = self.pending.get(&id)? else { return None };
        let connection = self.connection.as_ref()?;
        self.loans.lend(id, *bytes, || request.lend(&self.memory, connection).map(Target::Mapped))
    }

    pub fn complete(&mut self, id: u64, reply: Reply) {
        let Some(reply) = self.loans.settle(id, reply) else { return };
        match self.pending.remove(&id) {
            Some(Pending::Guest { queue, head, request, bytes }) => {
                self.pending_bytes -= bytes;
                self.answer(queue, head, &request, &reply);
            }
            Some(Pending::Drain) if reply != Settled::Reply(Reply::Done) => {
                self.invalidate("cannot flush its writes");
            }
            _ => {}
        }
    }

    fn answer(&mut self, index: usize, head: u16, request: &Request, reply: &Settled) {
        let Some(queue) = self.queues.get_mut(index) else { return };
        // Without a status, the guest could take a completion for a success.
        let len = request.answer(&self.memory, reply).ok_or(virtio_queue::Error::InvalidChain);
        if let Err(error) = len.and_then(|len| queue.push(&self.memory, head, len)) {
            self.fail_queue(index, &error);
        }
    }

    fn fail_queue(&mut self, index: usize, error: &virtio_queue::Error) {
        tracing::error!(
            "{}: stopped queue {index} of the guest until it resets the disk: {error}",
            self.disk.name
        );
        self.queues[index].fail();
        // A drain may have waited for this queue.
        self.is_dirty = true;
    }

    pub fn notify(&mut self) {
        self.queues.iter_mut().for_each(|queue| queue.notify(&self.memory));
    }

    /// Makes the hypervisor read the configuration space again. The library has no call for that.
    pub fn announce_size(&self) {
        let (version, payload_bytes) = (1, 0);
        let header = [BackendReq::CONFIG_CHANGE_MSG.into(), version, payload_bytes].map(u32::to_ne_bytes);
        if let Some(socket) = &self.hypervisor {
            // A full socket has this message already.
            let _ =
                rustix::net::send(socket, header.as_flattened(), SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        }
    }
}
