//! Operations where io_uring is switched off: sockets through `poll(2)`, files on threads.

use super::threads::{Threads, Work};
use super::{BELL, Ended, Op, Slot, len32, slot_of};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::time::Duration;

/// An operation on a descriptor that may have to wait for it.
#[derive(Debug)]
struct Waiting {
    key: u64,
    fd: RawFd,
    events: i16,
    /// Bytes received so far, if the receive has to fill its buffer.
    got: usize,
    /// A connect that was begun.
    begun: bool,
}

/// What waits for descriptors.
#[derive(Debug, Default)]
pub struct Plain {
    waiting: Vec<Waiting>,
}

/// What one attempt led to.
enum Attempt {
    /// It ended, with this number or error.
    Ended(i32),
    /// The descriptor is not ready.
    Later,
}

impl Plain {
    /// Starts an operation whose memory stays where it is until it ended.
    pub fn start(&mut self, key: u64, op: &mut Op, threads: &Threads, ended: &mut VecDeque<Ended>) {
        let events = match op {
            Op::Recv { .. } | Op::Accept { .. } | Op::Poll { .. } => libc::POLLIN,
            Op::Send { .. } | Op::Connect { .. } => libc::POLLOUT,
            Op::Cancel { key: of } => {
                let of = of.user_data();
                let found = self.waiting.iter().position(|w| w.key == of);
                if let Some(at) = found {
                    self.waiting.swap_remove(at);
                    ended.push_back((of, -libc::ECANCELED));
                }
                ended.push_back((key, if found.is_some() { 0 } else { -libc::ENOENT }));
                return;
            }
            Op::Command { .. } | Op::Fill { .. } => {
                ended.push_back((key, -libc::EOPNOTSUPP));
                return;
            }
            _ => {
                if let Some(work) = blocking(op) {
                    threads.start(key, work);
                }
                return;
            }
        };
        let fd = match op {
            Op::Recv { fd, .. }
            | Op::Accept { fd }
            | Op::Poll { fd }
            | Op::Send { fd, .. }
            | Op::Connect { fd, .. } => fd.as_raw_fd(),
            _ => return,
        };
        let mut waiting = Waiting { key, fd, events, got: 0, begun: false };
        // There is nearly always room to send, and a connect has to be begun.
        if events == libc::POLLOUT
            && let Attempt::Ended(result) = waiting.attempt(op)
        {
            ended.push_back((key, result));
            return;
        }
        self.waiting.push(waiting);
    }

    /// Waits until something ended or the time is over.
    ///
    /// # Errors
    /// The kernel cannot poll.
    pub fn wait<T>(
        &mut self,
        limit: Option<Duration>,
        bell: BorrowedFd<'_>,
        slots: &mut [Slot<T>],
        ended: &mut VecDeque<Ended>,
    ) -> io::Result<()> {
        let polled = |fd, events| libc::pollfd { fd, events, revents: 0 };
        let mut fds: Vec<libc::pollfd> = self.waiting.iter().map(|w| polled(w.fd, w.events)).collect();
        fds.push(polled(bell.as_raw_fd(), libc::POLLIN));
        let time = limit.map(|limit| libc::timespec {
            tv_sec: libc::time_t::try_from(limit.as_secs()).unwrap_or(libc::time_t::MAX),
            tv_nsec: limit.subsec_nanos().into(),
        });
        let time = time.as_ref().map_or(std::ptr::null(), std::ptr::from_ref);
        // SAFETY: the list is valid for its length, the time is null or valid.
        let count =
            unsafe { libc::ppoll(fds.as_mut_ptr(), fds.len() as libc::nfds_t, time, std::ptr::null()) };
        if count < 0 {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::Interrupted { Ok(()) } else { Err(error) };
        }
        if fds.pop().is_some_and(|bell| bell.revents != 0) {
            ended.push_back((BELL, 0));
        }
        let mut ready = fds.iter().map(|fd| fd.revents != 0);
        self.waiting.retain_mut(|waiting| {
            if !ready.next().unwrap_or(false) {
                return true;
            }
            let job = slots.get_mut(slot_of(waiting.key)).and_then(|slot| slot.job.as_mut());
            match job.map_or(Attempt::Ended(-libc::ECANCELED), |(_, op)| waiting.attempt(op)) {
                Attempt::Ended(result) => {
                    ended.push_back((waiting.key, result));
                    false
                }
                Attempt::Later => true,
            }
        });
        Ok(())
    }
}

impl Waiting {
    /// Tries to carry the operation out without waiting.
    fn attempt(&mut self, op: &mut Op) -> Attempt {
        let fd = self.fd;
        let result = match op {
            Op::Recv { buf, all, .. } => {
                let space = buf.space().get_mut(self.got..).unwrap_or_default();
                // SAFETY: the buffer is valid for its length.
                let got =
                    unsafe { libc::recv(fd, space.as_mut_ptr().cast(), space.len(), libc::MSG_DONTWAIT) };
                let Ok(count) = usize::try_from(got) else { return failed(self.got) };
                self.got += count;
                if *all && count > 0 && count < space.len() {
                    return Attempt::Later;
                }
                self.got as i64
            }
            Op::Send { message, .. } => {
                let flags = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;
                // SAFETY: the message owns its chunks and their list.
                unsafe { libc::sendmsg(fd, message.header(), flags) as i64 }
            }
            Op::Accept { .. } => {
                if !unblocked(fd) {
                    return failed(0);
                }
                let none = std::ptr::null_mut();
                // SAFETY: the address of the other side is not asked for.
                i64::from(unsafe { libc::accept4(fd, none, none.cast(), libc::SOCK_CLOEXEC) })
            }
            Op::Connect { address, .. } => {
                if !std::mem::replace(&mut self.begun, true) && !unblocked(fd) {
                    return failed(0);
                }
                let at = address.0.as_ptr().cast::<libc::sockaddr>();
                // SAFETY: the address is valid for its length.
                match unsafe { libc::connect(fd, at, address.0.addr_len()) } {
                    0 => 0,
                    _ => match io::Error::last_os_error().raw_os_error() {
                        Some(libc::EINPROGRESS | libc::EALREADY) => return Attempt::Later,
                        Some(libc::EISCONN) => 0,
                        error => return Attempt::Ended(-error.unwrap_or(libc::EIO)),
                    },
                }
            }
            _ => i64::from(libc::POLLIN),
        };
        if result < 0 { failed(0) } else { Attempt::Ended(i32::try_from(result).unwrap_or(i32::MAX)) }
    }
}

/// After a failed call: an error, what came before it, or a reason to wait.
fn failed(got: usize) -> Attempt {
    match io::Error::last_os_error().raw_os_error() {
        Some(libc::EAGAIN | libc::EINTR) => Attempt::Later,
        _ if got > 0 => Attempt::Ended(i32::try_from(got).unwrap_or(i32::MAX)),
        error => Attempt::Ended(-error.unwrap_or(libc::EIO)),
    }
}

/// Makes calls on a descriptor return at once.
fn unblocked(fd: RawFd) -> bool {
    // SAFETY: no pointers.
    unsafe {
        let flags = libc::fcntl(fd, libc::F_GETFL);
        flags >= 0 && libc::fcntl(fd, libc::F_SETFL, flags | libc::O_NONBLOCK) == 0
    }
}

/// Memory of a slot that a thread uses until the operation ended.
struct Memory {
    at: *mut u8,
    len: usize,
}

// SAFETY: the slot keeps the memory, and nobody else uses it before the operation ended.
unsafe impl Send for Memory {}

/// The call that carries out an operation on a file. What it uses stays in the operation's slot until it ended.
fn blocking(op: &mut Op) -> Option<Work> {
    let at = |pos: u64| libc::off64_t::try_from(pos).unwrap_or(libc::off64_t::MAX);
    Some(match op {
        Op::Read { fd, pos, buf, start } => {
            let space = buf.get_mut(*start..).unwrap_or_default();
            let (fd, pos) = (fd.as_raw_fd(), at(*pos));
            let memory = Memory { at: space.as_mut_ptr(), len: len32(space.len()) as usize };
            Box::new(move || {
                let memory = memory;
                // SAFETY: see `Memory`.
                counted(unsafe { libc::pread64(fd, memory.at.cast(), memory.len, pos) })
            })
        }
        Op::Write { fd, pos, data, dsync } => {
            let (fd, pos) = (fd.as_raw_fd(), at(*pos));
            let flags = if *dsync { libc::RWF_DSYNC } else { 0 };
            let memory = Memory { at: data.as_ptr().cast_mut(), len: len32(data.len()) as usize };
            Box::new(move || {
                let memory = memory;
                let part = libc::iovec { iov_base: memory.at.cast(), iov_len: memory.len };
                // SAFETY: see `Memory`; it is only read.
                counted(unsafe { libc::pwritev2(fd, &raw const part, 1, pos, flags) })
            })
        }
        Op::Sync { fd } => {
            let fd = fd.as_raw_fd();
            // SAFETY: no pointers.
            Box::new(move || counted(unsafe { libc::fdatasync(fd) } as isize))
        }
        _ => return None,
    })
}

fn counted(result: isize) -> io::Result<u32> {
    u32::try_from(result).map_err(|_| io::Error::last_os_error())
}
