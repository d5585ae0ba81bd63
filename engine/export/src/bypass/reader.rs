//! How the thread of a front end handles a request: it reads the disk itself if it may, and passes everything else on.

#![allow(unsafe_code)]

use super::{Bypass, Ticket};
use crate::carried::Notification;
use crate::channel::Sender;
use crate::{AlignedBuf, BlockRequest, BufferPool, Op, sys};
use bytes::Bytes;
use io_uring::{IoUring, opcode, types};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::sync::Arc;
use std::time::Instant;

/// A read that the kernel has, or is about to get.
struct Read {
    /// `None` once it has timed out and gone to the engine.
    request: Option<BlockRequest>,
    ticket: Ticket,
    buf: AlignedBuf,
    deadline: Instant,
}

/// See the head of this file.
pub(crate) struct Reader<A> {
    engine: Sender<Notification<A>>,
    bypass: Arc<Bypass>,
    pool: BufferPool,
    /// Created for the first read. `Some(None)`: there is no io_uring, and nothing bypasses the engine.
    ring: Option<Option<IoUring>>,
    /// By the key of their operation, so the oldest comes first.
    reads: BTreeMap<u64, Read>,
    next_key: u64,
}

impl<A> Reader<A> {
    pub fn new(engine: Sender<Notification<A>>, bypass: Arc<Bypass>, pool: BufferPool) -> Self {
        Self { engine, bypass, pool, ring: None, reads: BTreeMap::new(), next_key: 0 }
    }

    pub fn notify(&self, note: Notification<A>) {
        self.engine.send(note);
    }

    /// Takes requests. Either [`Self::next`] returns the data of one, or the engine replies.
    pub fn take(&mut self, requests: impl IntoIterator<Item = BlockRequest>) {
        let engine = self.engine.clone();
        engine.send_all(
            requests.into_iter().filter(|request| self.start(request).is_none()).map(Notification::Request),
        );
    }

    fn start(&mut self, request: &BlockRequest) -> Option<()> {
        let Op::Read { offset, len } = request.op else { return None };
        let ticket =
            self.bypass.start(offset, len).filter(|_| self.reads.len() < Bypass::READS_MAX as usize)?;
        let ring = self.ring.get_or_insert_with(|| IoUring::new(Bypass::READS_MAX).ok()).as_mut()?;
        let mut buf = self.pool.alloc(len as usize);
        self.next_key += 1;
        let read =
            opcode::Read::new(types::Fd(ticket.disk.as_raw_fd()), buf.as_mut_ptr(), len).offset(offset);
        // SAFETY: `reads` keeps the memory and the descriptor until the operation has ended.
        unsafe { ring.submission().push(&read.build().user_data(self.next_key)) }.ok()?;
        let deadline = Instant::now() + Bypass::TIMEOUT;
        self.reads.insert(self.next_key, Read { request: Some(request.clone()), ticket, buf, deadline });
        Some(())
    }

    /// Submits the new reads, then waits as [`sys::poll`] does, but only until a read has ended.
    pub fn poll(&mut self, [a, b]: [(BorrowedFd<'_>, i16); 2]) -> io::Result<[i16; 2]> {
        let Some(ring) = self.ring.as_mut().and_then(Option::as_mut).filter(|_| !self.reads.is_empty())
        else {
            return sys::poll([a, b], None);
        };
        if !ring.submission().is_empty() {
            // What the kernel does not take now stays queued, and times out.
            let _ = ring.submit();
        }
        let now = Instant::now();
        for read in self.reads.values_mut().take_while(|read| read.deadline <= now) {
            if let Some(request) = read.request.take() {
                self.engine.send(Notification::Request(request));
            }
        }
        // SAFETY: the ring is open during the call.
        let ring = unsafe { BorrowedFd::borrow_raw(ring.as_raw_fd()) };
        let [a, b, _] = sys::poll([a, b, (ring, libc::POLLIN)], Some(Bypass::TIMEOUT / 4))?;
        Ok([a, b])
    }

    /// The ID and the data of the next read that has succeeded.
    pub fn next(&mut self) -> Option<(u64, Bytes)> {
        loop {
            let done = self.ring.as_mut()?.as_mut()?.completion().next()?;
            let Some(Read { request: Some(request), ticket, buf, .. }) = self.reads.remove(&done.user_data())
            else {
                continue;
            };
            if u32::try_from(done.result()) == Ok(ticket.len) && self.bypass.finish(&ticket) {
                return Some((request.id, buf.freeze()));
            }
            self.notify(Notification::Request(request));
        }
    }
}

impl<A> Drop for Reader<A> {
    fn drop(&mut self) {
        // The disk may still write there.
        std::mem::take(&mut self.reads).into_values().for_each(|read| std::mem::forget(read.buf));
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::tests::grant;
    use super::*;
    use crate::channel::{Receiver, channel};
    use std::fs::File;
    use std::io::Write;

    const READ: BlockRequest = BlockRequest { id: 7, op: Op::Read { offset: 0, len: 4096 } };

    fn reader(disk: File) -> (Reader<()>, Arc<Bypass>, Receiver<Notification<()>>) {
        let (bypass, (sender, engine)) = (Arc::new(Bypass::default()), channel().unwrap());
        bypass.grant(grant(disk));
        (Reader::new(sender, Arc::clone(&bypass), BufferPool::new(0)), bypass, engine)
    }

    fn file(bytes: usize) -> File {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&vec![9; bytes]).unwrap();
        file
    }

    /// The data of a read, or the request that the engine gets.
    fn outcome(reader: &mut Reader<()>, engine: &Receiver<Notification<()>>) -> Result<Bytes, BlockRequest> {
        loop {
            if let Some((7, data)) = reader.next() {
                return Ok(data);
            }
            if let Some(Notification::Request(request)) = engine.next() {
                return Err(request);
            }
            reader.poll([(engine.event_fd(), libc::POLLIN); 2]).unwrap();
        }
    }

    #[test]
    fn only_a_complete_read_under_one_grant_bypasses_the_engine() {
        let (mut granted, bypass, engine) = reader(file(4096));
        granted.take([READ]);
        assert_eq!(outcome(&mut granted, &engine), Ok(vec![9; 4096].into()));
        let flush = BlockRequest { id: 8, op: Op::Flush };
        granted.take([flush.clone()]);
        assert_eq!(outcome(&mut granted, &engine), Err(flush));
        granted.take([READ]);
        bypass.revoke();
        assert_eq!(outcome(&mut granted, &engine), Err(READ));

        let (mut short, _, engine) = reader(file(512));
        short.take([READ]);
        assert_eq!(outcome(&mut short, &engine), Err(READ));
    }

    #[test]
    fn a_read_that_hangs_goes_to_the_engine_and_is_not_answered_twice() {
        let (silent, other) = sys::pipe().unwrap();
        let (mut reader, _, engine) = reader(silent.into());
        reader.take([READ]);
        assert_eq!(outcome(&mut reader, &engine), Err(READ));
        File::from(other).write_all(&[9; 4096]).unwrap();
        while !reader.reads.is_empty() {
            reader.poll([(engine.event_fd(), libc::POLLIN); 2]).unwrap();
            assert!(reader.next().is_none() && engine.next().is_none());
        }
    }
}
