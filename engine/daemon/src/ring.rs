//! A safe wrapper around asynchronous operations: they own their buffers and descriptors until they complete.
//!
//! An [`Op`] is handed in with a token and comes back with it and the result. Because the ring keeps the
//! operation, and with it every byte the kernel reads or writes, nothing can be freed or changed under it.
//! Nothing here knows what the bytes mean.
//!
//! The kernel's io_uring carries operations out ([`uring`]). Where it is switched off, `poll(2)` and threads do
//! ([`plain`]). Calls that wait for several steps run on [`threads`] either way.

#![allow(unsafe_code)]

mod buffer_slots;
mod busy;
mod held_sockets;
mod plain;
pub mod threads;
mod uring;

use bytes::Bytes;
use palisade_export::nbd::InputBuf;
use palisade_export::{AlignedBuf, Pages};
use plain::Plain;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use threads::Threads;
pub use threads::Work;
use uring::Uring;

/// A descriptor shared by whoever uses it and the operations on it; closed with the last of them.
pub type Fd = Rc<OwnedFd>;

/// Chunks of one send; the kernel takes at most 1024 (`UIO_MAXIOV`).
pub const SEND_CHUNKS_MAX: usize = 256;

/// Memory to receive into.
#[derive(Debug)]
pub enum Buf {
    /// Part of an aligned buffer, from `start` on.
    Aligned {
        /// Memory.
        buf: AlignedBuf,
        /// Bytes in front that stay as they are.
        start: usize,
    },
    /// What an NBD session wants filled.
    Nbd(InputBuf),
    /// Plain memory, all of it.
    Plain(Vec<u8>),
}

impl Buf {
    fn space(&mut self) -> &mut [u8] {
        match self {
            Self::Aligned { buf, start } => buf.get_mut(*start..).unwrap_or_default(),
            Self::Nbd(input) => input.as_mut_slice(),
            Self::Plain(memory) => memory,
        }
    }
}

/// Chunks of one send with the structures the kernel reads.
#[derive(Debug)]
pub struct Message {
    /// What is sent, in order.
    pub chunks: Vec<Bytes>,
    /// Created when the ring gets the send.
    for_kernel: Option<(Vec<libc::iovec>, Box<libc::msghdr>)>,
}

impl Message {
    fn vectors(&self) -> impl Iterator<Item = libc::iovec> {
        self.chunks.iter().map(|c| libc::iovec { iov_base: c.as_ptr().cast_mut().cast(), iov_len: c.len() })
    }

    /// The structure for the kernel, which lives as long as the message.
    fn header(&mut self) -> *const libc::msghdr {
        let mut vectors: Vec<_> = self.vectors().collect();
        let header = Box::new(header_of(&mut vectors));
        std::ptr::from_ref(&*self.for_kernel.insert((vectors, header)).1)
    }
}

fn header_of(vectors: &mut [libc::iovec]) -> libc::msghdr {
    // SAFETY: all-zero is a valid msghdr: no name, no vectors, no control data.
    let mut header = unsafe { std::mem::zeroed::<libc::msghdr>() };
    (header.msg_iov, header.msg_iovlen) = (vectors.as_mut_ptr(), vectors.len());
    header
}

/// An address as the kernel wants it.
#[derive(Debug)]
pub struct Address(Box<rustix::net::SocketAddrAny>);

/// One operation.
#[derive(Debug)]
pub enum Op {
    /// Receive from a socket; the result is the number of bytes.
    Recv {
        /// Socket.
        fd: Fd,
        /// Where to.
        buf: Buf,
        /// Only complete when the buffer is full (or the stream ended).
        all: bool,
    },
    /// Send on a socket; the result is the number of bytes.
    Send {
        /// Socket.
        fd: Fd,
        /// What.
        message: Message,
    },
    /// Accept a connection; the new socket is in [`Done::socket`].
    Accept {
        /// Listening socket.
        fd: Fd,
    },
    /// Connect a socket.
    Connect {
        /// Socket.
        fd: Fd,
        /// Where to.
        address: Address,
    },
    /// Wait until a descriptor is readable.
    Poll {
        /// Descriptor.
        fd: Fd,
    },
    /// Read from a file or device.
    Read {
        /// File.
        fd: Fd,
        /// Byte position of the first byte still missing.
        pos: u64,
        /// Memory; everything from `start` on is filled.
        buf: AlignedBuf,
        /// Bytes already there.
        start: usize,
    },
    /// Read from a file or device into memory of whoever waits for that; the result is the number of bytes. Only io_uring
    /// can, and not always: what fails is to be read in another way.
    Fill {
        /// File.
        fd: Fd,
        /// Byte position.
        pos: u64,
        /// Memory, which is filled from its beginning.
        pages: Arc<Pages>,
    },
    /// Write to a file or device.
    Write {
        /// File.
        fd: Fd,
        /// Byte position.
        pos: u64,
        /// What.
        data: Bytes,
        /// Stable when complete.
        dsync: bool,
    },
    /// Make everything written durable.
    Sync {
        /// File.
        fd: Fd,
    },
    /// Cancel another operation, which completes in any case.
    Cancel {
        /// What [`Ring::push`] gave.
        key: Key,
    },
    /// Command the driver behind a file. Only io_uring can: see [`Ring::commands`].
    Command {
        /// File.
        file: Arc<File>,
        /// Which command.
        operation: u32,
        /// Its argument.
        bytes: [u8; 16],
    },
    /// Make a call that waits, on a thread; the result is what it returns.
    Call(Call),
}

/// A call that waits, until a thread takes it.
pub struct Call(Option<Work>);

impl std::fmt::Debug for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Call")
    }
}

impl Op {
    /// A send of the given chunks, at most [`SEND_CHUNKS_MAX`] of them.
    #[must_use]
    pub fn send(fd: Fd, chunks: Vec<Bytes>) -> Self {
        Self::Send { fd, message: Message { chunks, for_kernel: None } }
    }

    /// Carries out a send at once, as far as the socket takes it without waiting; the result is that of a completion.
    /// `None`: it takes nothing now, or this is no send.
    ///
    /// A completion costs another turn of the loop, and most sends have nothing to wait for.
    pub fn send_now(&mut self) -> Option<io::Result<u32>> {
        let Self::Send { fd, message } = self else { return None };
        let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
        let mut vectors: SmallVec<_, 16> = message.vectors().collect();
        // SAFETY: the header is valid, and its vectors point to memory that the message owns.
        let sent = unsafe { libc::sendmsg(fd.as_raw_fd(), &header_of(&mut vectors), flags) };
        match u32::try_from(sent) {
            Ok(count) => Some(Ok(count)),
            Err(_) => Some(Err(io::Error::last_os_error()))
                .filter(|e| e.as_ref().is_err_and(|e| e.kind() != io::ErrorKind::WouldBlock)),
        }
    }

    /// A call that waits.
    #[must_use]
    pub fn call(work: impl FnOnce() -> io::Result<u32> + Send + 'static) -> Self {
        Self::Call(Call(Some(Box::new(work))))
    }

    /// A connect to `to`.
    #[must_use]
    pub fn connect(fd: Fd, to: SocketAddr) -> Self {
        Self::Connect { fd, address: Address(Box::new(to.into())) }
    }
}

/// Names an operation in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Key {
    slot: u32,
    serial: u32,
}

impl Key {
    fn user_data(self) -> u64 {
        u64::from(self.serial) << 32 | u64::from(self.slot)
    }
}

/// A completed operation.
#[derive(Debug)]
pub struct Done<T> {
    /// As handed in.
    pub token: T,
    /// As handed in; buffers are filled or written.
    pub op: Op,
    /// Not negative, or the error.
    pub result: io::Result<u32>,
    /// The new connection of a successful accept.
    pub socket: Option<Fd>,
}

/// The key that tells of calls which ended on threads.
const BELL: u64 = u64::MAX;

/// How an operation ended, by its key: a number that is not negative, or a negated error.
type Ended = (u64, i32);

struct Slot<T> {
    serial: u32,
    job: Option<(T, Op)>,
}

/// What carries operations out.
enum Way {
    Uring(Box<Uring>),
    Plain(Plain),
}

/// The ring. `T` says what a completion is about.
pub struct Ring<T> {
    way: Way,
    threads: Threads,
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
    /// Taken from the kernel or from threads, not yet given out.
    ended: VecDeque<Ended>,
}

impl<T> Ring<T> {
    /// A new ring.
    ///
    /// # Errors
    /// No descriptor or memory is left.
    pub fn new() -> io::Result<Self> {
        let threads = Threads::new()?;
        let way = match Uring::new(threads.bell()) {
            Ok(uring) => Way::Uring(Box::new(uring)),
            Err(e) if e.kind() == io::ErrorKind::Unsupported => {
                tracing::info!("not using io_uring ({e}); falling back to I/O threads, which is slower");
                Way::Plain(Plain::default())
            }
            Err(e) => {
                tracing::info!(
                    "io_uring is not available ({e}; check the sysctl kernel.io_uring_disabled or the \
                     container's seccomp profile); falling back to I/O threads, which is slower"
                );
                Way::Plain(Plain::default())
            }
        };
        Ok(Self::with(way, threads))
    }

    /// A ring that does without io_uring.
    #[cfg(test)]
    pub fn plain() -> io::Result<Self> {
        Ok(Self::with(Way::Plain(Plain::default()), Threads::new()?))
    }

    /// Whether it carries out [`Op::Command`].
    pub fn commands(&self) -> bool {
        matches!(self.way, Way::Uring(_))
    }

    fn with(way: Way, threads: Threads) -> Self {
        Self { way, threads, slots: Vec::new(), free: Vec::new(), ended: VecDeque::new() }
    }

    /// Queues an operation; it starts with the next [`Self::wait`] at the latest.
    pub fn push(&mut self, token: T, op: Op) -> Key {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { serial: 0, job: None });
            u32::try_from(self.slots.len() - 1).unwrap_or(u32::MAX)
        });
        let entry = &mut self.slots[slot as usize];
        entry.serial = entry.serial.wrapping_add(1);
        let key = Key { slot, serial: entry.serial };
        let (_, op) = entry.job.insert((token, op));
        match (op, &mut self.way) {
            (Op::Call(call), _) => {
                if let Some(work) = call.0.take() {
                    self.threads.start(key.user_data(), work);
                }
            }
            (op, Way::Uring(uring)) => uring.start(key.user_data(), op, &mut self.ended),
            (op, Way::Plain(plain)) => plain.start(key.user_data(), op, &self.threads, &mut self.ended),
        }
        key
    }

    /// The tokens of the operations that [`Self::next`] has not returned yet.
    pub fn tokens(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|slot| Some(&slot.job.as_ref()?.0))
    }

    /// Submits what is queued and waits until something completed or the time is over.
    ///
    /// # Errors
    /// The ring is broken.
    pub fn wait(&mut self, limit: Option<Duration>) -> io::Result<()> {
        let limit = if self.ended.is_empty() { limit } else { Some(Duration::ZERO) };
        match &mut self.way {
            Way::Uring(uring) => uring.wait(limit),
            Way::Plain(plain) => plain.wait(limit, self.threads.bell(), &mut self.slots, &mut self.ended),
        }?;
        Ok(())
    }

    /// How the next operation ended.
    fn next_ended(&mut self) -> Option<Ended> {
        loop {
            let ended = self.ended.pop_front().or_else(|| match &mut self.way {
                Way::Uring(uring) => uring.next(),
                Way::Plain(_) => None,
            })?;
            if ended.0 != BELL {
                let own = match &mut self.way {
                    Way::Uring(uring) => uring.sees(ended.0),
                    Way::Plain(_) => false,
                };
                if own {
                    continue;
                }
                return Some(ended);
            }
            let raw = |result: io::Result<u32>| match result {
                Ok(count) => i32::try_from(count).unwrap_or(i32::MAX),
                Err(e) => -e.raw_os_error().unwrap_or(libc::EIO),
            };
            self.ended.extend(self.threads.ended().into_iter().map(|(key, result)| (key, raw(result))));
            if let Way::Uring(uring) = &mut self.way {
                uring.listen(self.threads.bell(), &mut self.ended);
            }
        }
    }

    /// The next completion that arrived.
    pub fn next(&mut self) -> Option<Done<T>> {
        loop {
            let (key, result) = self.next_ended()?;
            let serial = (key >> 32) as u32;
            let Some(entry) = self.slots.get_mut(slot_of(key)) else { continue };
            if entry.serial != serial {
                continue;
            }
            let Some((token, op)) = entry.job.take() else { continue };
            self.free.push(slot_of(key) as u32);
            let socket = match op {
                Op::Accept { .. } if result >= 0 => {
                    // SAFETY: a successful accept gives a new descriptor that nobody else owns, and each
                    // completion is taken out once.
                    Some(Rc::new(unsafe { OwnedFd::from_raw_fd(result) }))
                }
                _ => None,
            };
            let result = u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
            return Some(Done { token, op, result, socket });
        }
    }
}

/// The place of an operation in the list of slots.
fn slot_of(key: u64) -> usize {
    (key & u64::from(u32::MAX)) as usize
}

impl<T> Drop for Ring<T> {
    fn drop(&mut self) {
        // The kernel and threads may still use the memory of what is in flight: it must outlive the ring.
        for slot in self.slots.drain(..) {
            std::mem::forget(slot.job);
        }
    }
}

/// What of `chunks` remains after `count` bytes were sent.
#[must_use]
pub fn unsent(chunks: Vec<Bytes>, mut count: usize) -> Vec<Bytes> {
    let mut rest = Vec::new();
    for mut chunk in chunks {
        let done = count.min(chunk.len());
        count -= done;
        if done < chunk.len() {
            let _ = chunk.split_to(done);
            rest.push(chunk);
        }
    }
    rest
}

fn len32(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(1 << 30)
}

#[cfg(test)]
mod tests {
    use super::*;
    use palisade_export::BufferPool;
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::net::UnixStream;

    fn done(ring: &mut Ring<u8>) -> Done<u8> {
        loop {
            if let Some(done) = ring.next() {
                return done;
            }
            ring.wait(Some(Duration::from_secs(10))).unwrap();
        }
    }

    /// The same with io_uring and without.
    fn each(check: impl Fn(&mut Ring<u8>)) {
        check(&mut Ring::new().unwrap());
        check(&mut Ring::plain().unwrap());
    }

    #[test]
    fn files_are_written_read_and_flushed() {
        each(|ring| {
            let file = tempfile::tempfile().unwrap();
            let fd: Fd = Rc::new(file.into());
            let data = Bytes::from(vec![7; 8192]);
            ring.push(1, Op::Write { fd: Rc::clone(&fd), pos: 4096, data, dsync: true });
            assert_eq!(done(ring).result.unwrap(), 8192);
            ring.push(2, Op::Sync { fd: Rc::clone(&fd) });
            assert_eq!(done(ring).result.unwrap(), 0);
            let buf = BufferPool::new(0).alloc(4096);
            ring.push(3, Op::Read { fd: Rc::clone(&fd), pos: 4096, buf, start: 0 });
            let read = done(ring);
            assert_eq!((read.token, read.result.unwrap()), (3, 4096));
            assert!(matches!(read.op, Op::Read { buf, .. } if buf.iter().all(|b| *b == 7)));
            let bad: Fd = Rc::new(File::open("/dev/null").unwrap().into());
            ring.push(4, Op::Write { fd: bad, pos: 0, data: Bytes::from_static(b"x"), dsync: false });
            assert_eq!(done(ring).result.unwrap_err().raw_os_error(), Some(libc::EBADF));
        });
    }

    #[test]
    fn sockets_connect_send_and_receive() {
        each(|ring| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let to = listener.local_addr().unwrap();
            let listener: Fd = Rc::new(listener.into());
            ring.push(1, Op::Accept { fd: Rc::clone(&listener) });
            let socket: Fd = Rc::new(crate::sys::tcp_socket(to).unwrap());
            ring.push(2, Op::connect(Rc::clone(&socket), to));
            let mut accepted = None;
            for _ in 0..2 {
                let done = done(ring);
                done.result.unwrap();
                accepted = done.socket.or(accepted);
            }
            let buf = Buf::Plain(vec![0; 6]);
            ring.push(3, Op::Recv { fd: accepted.unwrap(), buf, all: true });
            for part in ["abc", "def"] {
                ring.push(4, Op::send(Rc::clone(&socket), vec![Bytes::from(part)]));
                let sent = done(ring);
                assert_eq!((sent.token, sent.result.unwrap()), (4, 3));
            }
            let received = done(ring);
            assert!(matches!(received.op, Op::Recv { buf: Buf::Plain(b), .. } if b == b"abcdef"));
            let refused: Fd = Rc::new(crate::sys::tcp_socket(to).unwrap());
            drop(listener);
            let nobody = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            ring.push(5, Op::connect(refused, nobody));
            assert_eq!(done(ring).result.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
            drop(TcpStream::connect(to));
        });
    }

    #[test]
    fn what_waits_is_cancelled_and_calls_come_back() {
        each(|ring| {
            let (end, other) = UnixStream::pair().unwrap();
            let key = ring.push(1, Op::Poll { fd: Rc::new(end.into()) });
            ring.wait(Some(Duration::ZERO)).unwrap();
            assert!(ring.next().is_none());
            ring.push(2, Op::Cancel { key });
            let mut ended =
                [done(ring), done(ring)].map(|d| (d.token, d.result.map_err(|e| e.raw_os_error())));
            ended.sort_by_key(|e| e.0);
            assert_eq!(ended, [(1, Err(Some(libc::ECANCELED))), (2, Ok(0))]);
            drop(other);
            // More than there are threads, and more than the submission queue has entries.
            for n in 0..3000 {
                ring.push(3, Op::call(move || Ok(n)));
            }
            let sum: u32 = (0..3000).map(|_| done(ring).result.unwrap()).sum();
            assert_eq!(sum, 2999 * 1500);
        });
    }

    #[test]
    fn a_full_queue_takes_more() {
        each(|ring| {
            let fd: Fd = Rc::new(tempfile::tempfile().unwrap().into());
            for _ in 0..8000 {
                ring.push(1, Op::Sync { fd: Rc::clone(&fd) });
            }
            assert!((0..8000).all(|_| done(ring).result.is_ok()));
        });
    }
}
