//! Replies on their way to the kernel's NBD client.
//!
//! A large one is spliced: the socket refers to our pages, and the kernel's copy into the reader's memory is the only one.
//! Such a buffer must not be reused until the kernel has read it.

#![allow(unsafe_code)]

use crate::sys;
use bytes::{Buf, Bytes};
use palisade_os::kernel;
use rustix::pipe::{self, IoSliceRaw, PipeFlags, SpliceFlags};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::os::fd::{BorrowedFd, OwnedFd};

/// Below that, a copy is cheaper than the additional system calls.
pub(super) const SPLICE_MIN: usize = 64 << 10;
const PIPE_BYTES: usize = 1 << 20;
const PARTS_MAX: usize = 64;

/// Older kernels pass one page at a time to a socket, which is slower than a copy.
fn splices_quickly() -> bool {
    kernel::version(&kernel::release()) >= [6, 5, 0]
}

#[derive(Default)]
pub(super) struct Output {
    pub queue: VecDeque<Bytes>,
    /// Its two ends, from the first large reply on. `Some(None)`: replies are copied.
    pipe: Option<Option<(OwnedFd, OwnedFd)>>,
    /// Bytes in the pipe, which precede the queue.
    piped: usize,
    /// Bytes that the socket has taken.
    sent: u64,
    /// Spliced buffers, each with its end in the stream.
    lent: VecDeque<(Bytes, u64)>,
}

impl Output {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.piped == 0
    }

    /// Sends as much as the socket takes.
    pub fn send(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        self.reclaim(socket)?;
        while !self.is_empty() {
            match self.send_some(socket) {
                Ok(len) => self.sent += len as u64,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn send_some(&mut self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        if self.piped == 0
            && self.queue.front().is_some_and(|part| part.len() >= SPLICE_MIN)
            && self.fill_pipe().is_none()
        {
            self.pipe = Some(None);
        }
        if let (1.., Some(Some((reader, _)))) = (self.piped, &self.pipe) {
            let len = pipe::splice(reader, None, socket, None, self.piped, SpliceFlags::NONBLOCK)?;
            self.piped -= len;
            return Ok(len);
        }
        let copied =
            self.queue.iter().take_while(|part| part.len() < SPLICE_MIN || matches!(self.pipe, Some(None)));
        let parts: Vec<_> = copied.take(PARTS_MAX).map(|part| IoSlice::new(part)).collect();
        sys::write_all_of(socket, &parts, true).inspect(|len| self.advance(*len))
    }

    fn fill_pipe(&mut self) -> Option<()> {
        let create = || {
            splices_quickly().then_some(())?;
            let ends = pipe::pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).ok()?;
            pipe::fcntl_setpipe_size(&ends.1, PIPE_BYTES).ok().map(|_| ends)
        };
        let ((_, writer), part) = (self.pipe.get_or_insert_with(create).as_ref()?, self.queue.front()?);
        // SAFETY: the memory is only read, and `lent` keeps it unchanged.
        self.piped =
            unsafe { pipe::vmsplice(writer, &[IoSliceRaw::from_slice(part)], SpliceFlags::NONBLOCK) }.ok()?;
        self.lent.push_back((part.clone(), self.sent + self.piped as u64));
        self.advance(self.piped);
        Some(())
    }

    fn advance(&mut self, mut len: usize) {
        while let Some(first) = self.queue.pop_front_if(|first| first.len() <= len) {
            len -= first.len();
        }
        self.queue.front_mut().into_iter().for_each(|first| first.advance(len));
    }

    /// Frees the buffers that the kernel has read.
    pub fn reclaim(&mut self, socket: BorrowedFd<'_>) -> io::Result<()> {
        if !self.lent.is_empty() {
            let mut unread: libc::c_int = 0;
            // SAFETY: it stores one int: the memory of the unread packets, which is at least their length.
            unsafe { sys::ioctl_struct(socket, libc::TIOCOUTQ, &mut unread) }?;
            self.lent.retain(|(_, end)| end + u64::from(unread.unsigned_abs()) > self.sent);
        }
        Ok(())
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // The kernel may still read them.
        self.lent.drain(..).for_each(std::mem::forget);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::BufferPool;
    use std::io::Read;
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_spliced_buffer_is_not_reused_before_it_is_read() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let (pool, mut output) = (BufferPool::new(1 << 20), Output::default());
        let mut received = vec![0; SPLICE_MIN];
        output.queue.push_back(pool.copy_from(&[1; SPLICE_MIN]).freeze());
        for part in received.chunks_mut(SPLICE_MIN / 2 - 1) {
            output.send(ours.as_fd()).unwrap();
            assert_eq!(output.lent.len(), usize::from(splices_quickly()));
            pool.alloc(SPLICE_MIN).fill(2);
            theirs.read_exact(part).unwrap();
        }
        assert!(received.iter().all(|byte| *byte == 1));
        output.send(ours.as_fd()).unwrap();
        assert!(output.lent.is_empty());
    }
}
