//! Operations through io_uring.

use super::buffer_slots::{self, BufferSlots};
use super::busy::Busy;
use super::held_sockets::HeldSockets;
use super::{BELL, Ended, Fd, Op, len32};
use io_uring::{IoUring, opcode, squeue, types};
use palisade_export::{Pages, Target};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

/// A full submission queue is submitted early. Every engine pays for its entries in memory.
const SUBMISSIONS: u32 = 256;

/// The kernel keeps the completions that overflow.
const COMPLETIONS: u32 = 2048;

/// A disk often takes only 128 ordinary pages at once. io_uring would pin more, give up, and start again on a worker thread.
const INLINE_BYTES_MAX: u32 = 512 << 10;

/// The kernel's ring.
pub struct Uring {
    ring: IoUring,
    busy: Busy,
    /// The ring's table of buffers.
    places: BufferSlots,
    sockets: HeldSockets,
}

impl Uring {
    /// A ring that also tells when `bell` is readable.
    ///
    /// # Errors
    /// The kernel has no io_uring or forbids it.
    pub fn new(bell: BorrowedFd<'_>) -> io::Result<Self> {
        let mut plain = IoUring::builder();
        let mut best = plain.setup_cqsize(COMPLETIONS).clone();
        best.setup_single_issuer().setup_coop_taskrun().setup_defer_taskrun().setup_taskrun_flag();
        let ring = best.build(SUBMISSIONS).or_else(|_| plain.build(SUBMISSIONS))?;
        check(ring.params().is_feature_ext_arg())?;
        let mut uring =
            Self { ring, busy: Busy::new(), places: BufferSlots::default(), sockets: HeldSockets::default() };
        uring.listen(bell, &mut VecDeque::new());
        Ok(uring)
    }

    /// Tells once when `bell` is readable.
    pub fn listen(&mut self, bell: BorrowedFd<'_>, ended: &mut VecDeque<Ended>) {
        let poll = opcode::PollAdd::new(types::Fd(bell.as_raw_fd()), libc::POLLIN as u32).build();
        self.push(&[poll.user_data(BELL)], ended);
    }

    /// Queues an operation whose memory stays where it is until it ended.
    pub fn start(&mut self, key: u64, op: &mut Op, ended: &mut VecDeque<Ended>) {
        if let Op::Fill { fd, pos, pages } = op {
            return self.fill(key, fd, *pos, pages, ended);
        }
        if let Some(entry) = prepare(op) {
            self.push(&[entry.user_data(key)], ended);
        }
    }

    /// Reads into the memory of another process.
    fn fill(&mut self, key: u64, fd: &Fd, pos: u64, pages: &Pages, ended: &mut VecDeque<Ended>) {
        let buffer = match pages.target() {
            Target::Ublk(buffer) => buffer,
            Target::Mapped(mapped) if self.sockets.hold(&self.ring, mapped.connection()) => {
                let vectors = mapped.vectors();
                let read =
                    opcode::Readv::new(types::Fd(fd.as_raw_fd()), vectors.as_ptr(), len32(vectors.len()));
                let flags = if pages.bytes() > INLINE_BYTES_MAX {
                    squeue::Flags::ASYNC
                } else {
                    squeue::Flags::empty()
                };
                return self.push(&[read.offset(pos).build().flags(flags).user_data(key)], ended);
            }
            Target::Mapped(_) => return ended.push_back((key, -libc::ENOBUFS)),
        };
        let Some(place) = self.places.take(&self.ring, &buffer.file) else {
            return ended.push_back((key, -libc::ENOBUFS));
        };
        let command = |(operation, argument): (u32, [u8; 16])| {
            opcode::UringCmd16::new(types::Fd(buffer.file.as_raw_fd()), operation).cmd(argument).build()
        };
        // One after the other, whatever becomes of the one before: the place is always emptied. An address is a position
        // in the buffer.
        let read =
            opcode::ReadFixed::new(types::Fd(fd.as_raw_fd()), std::ptr::null_mut(), pages.bytes(), place);
        let linked = squeue::Flags::IO_HARDLINK;
        let entries = [
            command(buffer.register(place))
                .flags(linked | squeue::Flags::SKIP_SUCCESS)
                .user_data(buffer_slots::REGISTERED),
            read.offset(pos).build().flags(linked).user_data(key),
            command(buffer.unregister(place)).user_data(buffer_slots::emptied(place)),
        ];
        self.push(&entries, ended);
    }

    /// Takes note of something that has ended; false if it is for somebody else.
    pub fn sees(&mut self, key: u64) -> bool {
        self.places.see(key)
    }

    /// Queues operations that follow each other.
    fn push(&mut self, entries: &[squeue::Entry], ended: &mut VecDeque<Ended>) {
        // SAFETY: everything the entries point to is owned by a slot of the ring (heap memory that does not move) and
        // stays there until the completion is taken out.
        while unsafe { self.ring.submission().push_multiple(entries) }.is_err() {
            // Full: hand over what is there. Older kernels take nothing while completions that overflowed wait.
            if self.ring.submit().is_err() {
                ended.extend(self.ring.completion().map(|cqe| (cqe.user_data(), cqe.result())));
            }
        }
    }

    /// Submits what is queued and waits until something completed or the time is over.
    ///
    /// # Errors
    /// The ring is broken.
    pub fn wait(&mut self, limit: Option<Duration>) -> io::Result<()> {
        let begun = self.busy.is_enabled().then(Instant::now);
        if let Some(until) = begun.and_then(|begun| self.busy.until(begun, limit)) {
            self.look(until)?;
        }
        let result = match limit {
            None => self.ring.submit_and_wait(1),
            Some(limit) => {
                let time = types::Timespec::from(limit);
                let args = types::SubmitArgs::new().timespec(&time);
                self.ring.submitter().submit_with_args(1, &args)
            }
        };
        if let Some(begun) = begun {
            self.busy.waited(begun);
        }
        go_on(result)
    }

    /// Submits what is queued, and looks until something has completed or the time is over.
    fn look(&mut self, until: Instant) -> io::Result<()> {
        if !self.ring.submission().is_empty() {
            go_on(self.ring.submit())?;
        }
        // The kernel sets the flag when a completion waits for the next call.
        while !self.ring.submission().taskrun() && self.ring.completion().is_empty() && Instant::now() < until
        {
            std::thread::yield_now();
        }
        Ok(())
    }

    /// The next completion that arrived.
    pub fn next(&mut self) -> Option<Ended> {
        self.ring.completion().next().map(|cqe| (cqe.user_data(), cqe.result()))
    }
}

/// Refuses the io_uring of Linux 5.6 to 5.10, which cannot wait with a limit: its first wait would end the engine.
fn check(limits_waits: bool) -> io::Result<()> {
    let too_old = "waiting with a timeout requires Linux 5.11 or later";
    if limits_waits { Ok(()) } else { Err(io::Error::new(io::ErrorKind::Unsupported, too_old)) }
}

/// A call that was interrupted or ran out of time is made again.
fn go_on(result: io::Result<usize>) -> io::Result<()> {
    match result {
        Err(e)
            if !matches!(e.raw_os_error(), Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN)) =>
        {
            Err(e)
        }
        _ => Ok(()),
    }
}

/// The submission entry of an operation whose memory is at its final place.
fn prepare(op: &mut Op) -> Option<squeue::Entry> {
    let raw = |fd: &super::Fd| types::Fd(fd.as_raw_fd());
    Some(match op {
        Op::Recv { fd, buf, all } => {
            let space = buf.space();
            let flags = if *all { libc::MSG_WAITALL } else { 0 };
            opcode::Recv::new(raw(fd), space.as_mut_ptr(), len32(space.len())).flags(flags).build()
        }
        Op::Send { fd, message } => {
            let flags = libc::MSG_NOSIGNAL as u32;
            opcode::SendMsg::new(raw(fd), message.header()).flags(flags).build()
        }
        Op::Accept { fd } => opcode::Accept::new(raw(fd), std::ptr::null_mut(), std::ptr::null_mut())
            .flags(libc::SOCK_CLOEXEC)
            .build(),
        Op::Connect { fd, address } => {
            let at = address.0.as_ptr().cast::<libc::sockaddr>();
            opcode::Connect::new(raw(fd), at, address.0.addr_len()).build()
        }
        Op::Poll { fd } => opcode::PollAdd::new(raw(fd), libc::POLLIN as u32).build(),
        Op::Read { fd, pos, buf, start } => {
            let space = buf.get_mut(*start..).unwrap_or_default();
            opcode::Read::new(raw(fd), space.as_mut_ptr(), len32(space.len())).offset(*pos).build()
        }
        Op::Write { fd, pos, data, dsync } => {
            let flags = if *dsync { libc::RWF_DSYNC } else { 0 };
            opcode::Write::new(raw(fd), data.as_ptr(), len32(data.len())).offset(*pos).rw_flags(flags).build()
        }
        Op::Sync { fd } => opcode::Fsync::new(raw(fd)).flags(types::FsyncFlags::DATASYNC).build(),
        Op::Cancel { key } => opcode::AsyncCancel::new(key.user_data()).build(),
        Op::Command { file, operation, bytes } => {
            opcode::UringCmd16::new(types::Fd(file.as_raw_fd()), *operation).cmd(*bytes).build()
        }
        Op::Call(_) | Op::Fill { .. } => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_io_uring_is_left_alone() {
        assert!(check(true).is_ok());
        assert_eq!(check(false).unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
