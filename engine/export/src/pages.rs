//! Zero-copy reads: the disk fills the reader's memory.
#![allow(unsafe_code)]

use crate::{Reply, UblkBuffer};
use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Smaller reads are copied, which costs less than lending their memory.
pub(crate) const BYTES_MIN: usize = 128 << 10;

/// The memory of one read. The request is not answered while this is shared, because a disk may still write there.
#[derive(Debug)]
pub struct Pages {
    target: Target,
    bytes: u32,
    filled: AtomicBool,
}

/// Where [`Pages`] are.
#[derive(Debug)]
pub enum Target {
    /// In a request of the ublk driver.
    Ublk(UblkBuffer),
    /// In a client's memory that this process has mapped.
    Mapped(Mapped),
}

/// A client's connection. It shuts down with its last reference.
pub type Connection = Arc<dyn AsFd + Send + Sync>;

/// Ranges of a client's memory.
pub struct Mapped {
    vectors: Vec<libc::iovec>,
    connection: Connection,
    _mapping: Box<dyn Send + Sync>,
}

// SAFETY: the vectors are only given to the kernel, and point into a mapping that any thread may use.
unsafe impl Send for Mapped {}
// SAFETY: as above.
unsafe impl Sync for Mapped {}

impl Mapped {
    /// Takes the address and the length of each range.
    ///
    /// # Safety
    /// The ranges stay mapped until `mapping` is dropped, and no Rust reference points into them.
    pub unsafe fn new(
        ranges: &[(*mut u8, usize)],
        mapping: Box<dyn Send + Sync>,
        connection: Connection,
    ) -> Self {
        let vectors = ranges.iter().map(|&(base, iov_len)| libc::iovec { iov_base: base.cast(), iov_len });
        Self { vectors: vectors.collect(), connection, _mapping: mapping }
    }

    /// The argument for `readv(2)`.
    #[must_use]
    pub fn vectors(&self) -> &[libc::iovec] {
        &self.vectors
    }

    /// It must stay open until the read ends, even if this process dies. Otherwise the next engine would answer the
    /// request, and the disk would overwrite memory that the client has reused.
    #[must_use]
    pub fn connection(&self) -> &Connection {
        &self.connection
    }
}

impl fmt::Debug for Mapped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mapped").field("vectors", &self.vectors.len()).finish_non_exhaustive()
    }
}

impl Pages {
    /// `bytes` is the size of `target`.
    #[must_use]
    pub fn new(target: Target, bytes: u32) -> Self {
        Self { target, bytes, filled: AtomicBool::new(false) }
    }

    /// Where they are.
    #[must_use]
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Bytes, all of which have to be filled.
    #[must_use]
    pub fn bytes(&self) -> u32 {
        self.bytes
    }

    /// Every byte has been read into them: [`Reply::Data`] brings none.
    pub fn set_filled(&self) {
        self.filled.store(true, Ordering::Release);
    }
}

/// The [`Pages`] that a front end has lent to a disk, by request.
#[derive(Debug, Default)]
pub struct Loans {
    lent: BTreeMap<u64, Arc<Pages>>,
    /// Replies that came before the disk was done with the pages.
    deferred: BTreeMap<u64, Reply>,
}

/// The reply to a request whose pages no disk has any more.
#[derive(Debug, PartialEq, Eq)]
pub enum Settled {
    /// The data is in the pages.
    Filled,
    /// Any other outcome.
    Reply(Reply),
}

impl Loans {
    /// Lends the pages of a large read, unless a disk has them already.
    pub fn lend(
        &mut self,
        id: u64,
        bytes: usize,
        target: impl FnOnce() -> Option<Target>,
    ) -> Option<Arc<Pages>> {
        if bytes < BYTES_MIN || self.is_lent(id) {
            return None;
        }
        let pages = Arc::new(Pages::new(target()?, bytes.try_into().ok()?));
        self.lent.insert(id, Arc::clone(&pages));
        Some(pages)
    }

    fn is_lent(&self, id: u64) -> bool {
        self.lent.get(&id).is_some_and(|pages| Arc::strong_count(pages) > 1)
    }

    /// Ends the loan of a request, if it has one. Returns `None` and keeps the reply while a disk has the pages.
    pub fn settle(&mut self, id: u64, reply: Reply) -> Option<Settled> {
        if self.is_lent(id) {
            self.deferred.insert(id, reply);
            return None;
        }
        let is_filled = self.lent.remove(&id).is_some_and(|pages| pages.filled.load(Ordering::Acquire));
        Some(match reply {
            Reply::Data(data) if data.is_empty() && is_filled => Settled::Filled,
            reply => Settled::Reply(reply),
        })
    }

    /// Returns a deferred reply that can now be settled.
    pub fn next_due(&mut self) -> Option<(u64, Reply)> {
        let id = *self.deferred.keys().find(|id| !self.is_lent(**id))?;
        self.deferred.remove_entry(&id)
    }
}
