//! What a disk does not do in one step: writing less than one of its blocks, and zeroing.
//!
//! These calls wait, so they run on threads. The core never has two operations on one range at once. Two writes to
//! different parts of one block can meet, though: whoever merges holds the block meanwhile.

use crate::sys;
use palisade_export::{AlignedBuf, BufferPool};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};

/// Bytes that are read or written at once.
const PIECE: u64 = 1 << 20;

/// How a disk gives space back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unmap {
    /// It does not.
    Never,
    /// By a request to zero, which it carries out completely.
    Zeroes {
        /// Smallest unit that is given back, bytes.
        granularity: u32,
    },
    /// By a discard. It ignores what is not a whole unit, and promises nothing about what is read then. LVM's thin
    /// volumes are of this kind; they do read as zeroes.
    Discard {
        /// Smallest unit that is given back, bytes.
        granularity: u32,
        /// Where the first unit begins.
        offset: u32,
    },
}

impl Unmap {
    /// Smallest unit that is given back, bytes; 0: nothing is.
    pub fn granularity(self) -> u32 {
        match self {
            Self::Never => 0,
            Self::Zeroes { granularity } | Self::Discard { granularity, .. } => granularity,
        }
    }
}

/// A disk as threads use it.
#[derive(Debug)]
pub struct Blocks {
    file: Arc<File>,
    block: u64,
    unmap: Unmap,
    /// The option `discard-zeroes-if-aligned`.
    pub discard_zeroes: AtomicBool,
    /// A discarded range was found to read as something other than zeroes. No option changes that.
    discard_leaves_data: AtomicBool,
    pool: BufferPool,
    /// Blocks that are being merged, by position.
    held: Mutex<BTreeSet<u64>>,
    freed: Condvar,
}

impl Blocks {
    pub fn new(file: Arc<File>, block: u32, unmap: Unmap, pool: BufferPool) -> Self {
        let (held, freed) = (Mutex::default(), Condvar::new());
        Self {
            file,
            block: block.into(),
            unmap,
            discard_zeroes: AtomicBool::new(true),
            discard_leaves_data: AtomicBool::new(false),
            pool,
            held,
            freed,
        }
    }

    /// Whether a range consists of whole blocks.
    pub fn is_whole(&self, pos: u64, len: u64) -> bool {
        pos.is_multiple_of(self.block) && len.is_multiple_of(self.block)
    }

    /// The whole blocks around a range.
    pub fn around(&self, range: Range<u64>) -> Range<u64> {
        range.start / self.block * self.block..range.end.next_multiple_of(self.block)
    }

    /// Reads whole blocks.
    pub fn read(&self, pos: u64, len: usize) -> io::Result<AlignedBuf> {
        let mut buf = self.pool.alloc(len);
        self.file.read_exact_at(&mut buf, pos)?;
        Ok(buf)
    }

    /// See [`sys::seek_allocated`].
    pub fn seek_allocated(&self, pos: u64, allocated: bool) -> io::Result<Option<u64>> {
        sys::seek_allocated(self.file.as_fd(), pos, allocated)
    }

    /// Writes any range: what else is in its first and last block is read first.
    pub fn merge(&self, pos: u64, data: &[u8], dsync: bool) -> io::Result<()> {
        let range = pos..pos + data.len() as u64;
        let whole = self.around(range.clone());
        let mut edges = BTreeSet::new();
        if whole.start != range.start {
            edges.insert(whole.start);
        }
        if whole.end != range.end {
            edges.insert(whole.end - self.block);
        }
        let _held = self.hold(edges.clone());
        let mut buf = self.pool.alloc((whole.end - whole.start) as usize);
        for edge in edges {
            let from = (edge - whole.start) as usize;
            let part = buf.get_mut(from..from + self.block as usize).unwrap_or_default();
            self.file.read_exact_at(part, edge)?;
        }
        let from = (pos - whole.start) as usize;
        if let Some(part) = buf.get_mut(from..from + data.len()) {
            part.copy_from_slice(data);
        }
        sys::write_all_at(self.file.as_fd(), &buf, whole.start, dsync)
    }

    /// Makes all completed writes stable.
    pub fn flush(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn hold(&self, edges: BTreeSet<u64>) -> Held<'_> {
        let mut held = self.held.lock().unwrap_or_else(PoisonError::into_inner);
        while !held.is_disjoint(&edges) {
            held = self.freed.wait(held).unwrap_or_else(PoisonError::into_inner);
        }
        held.extend(&edges);
        Held { blocks: self, edges }
    }

    /// Makes a range read as zeroes, and gives its space back where that is wanted and possible.
    pub fn zero(&self, range: Range<u64>, unmap: bool) -> io::Result<()> {
        let fd = self.file.as_fd();
        match self.unmap {
            Unmap::Zeroes { .. } if unmap => {
                let body = inner(&range, self.block, 0);
                self.release(range, body, |body| {
                    sys::punch_hole(fd, body.start, body.end - body.start).is_ok()
                })
            }
            Unmap::Discard { granularity, offset } if unmap && self.may_discard() => {
                let body = inner(&range, granularity.into(), (offset % granularity).into());
                self.release(range, body, |body| {
                    sys::discard(fd, body.start, body.end - body.start).is_ok() && self.reads_as_zeroes(body)
                })
            }
            _ => self.overwrite(range),
        }
    }

    /// Has the disk give back `body`, and clears the rest of the range. `unmap` returns whether the body reads as zeroes then.
    ///
    /// A disk that refuses has not failed: a logical volume does so from its first thick snapshot on, on all replicas at
    /// once. The other replicas may have zeroes by now, so the body is cleared instead.
    fn release(
        &self,
        range: Range<u64>,
        body: Range<u64>,
        unmap: impl FnOnce(&Range<u64>) -> bool,
    ) -> io::Result<()> {
        if body.is_empty() || !unmap(&body) {
            return self.clear(range);
        }
        self.clear(range.start..body.start)?;
        self.clear(body.end..range.end)
    }

    /// Zeroes a range, and keeps or allocates its space.
    fn overwrite(&self, range: Range<u64>) -> io::Result<()> {
        let body = inner(&range, self.block, 0);
        if body.is_empty() {
            return self.write_zeroes(range);
        }
        self.write_zeroes(range.start..body.start)?;
        self.write_zeroes(body.end..range.end)?;
        match sys::zero_range(self.file.as_fd(), body.start, body.end - body.start) {
            Err(e) if matches!(e.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENOSYS | libc::ENODEV)) => {
                self.write_zeroes(body)
            }
            result => result,
        }
    }

    fn may_discard(&self) -> bool {
        self.discard_zeroes.load(Ordering::Relaxed) && !self.discard_leaves_data.load(Ordering::Relaxed)
    }

    /// Whether a discarded range does. Checking both ends costs little and finds disks that return what was there, or
    /// noise.
    fn reads_as_zeroes(&self, body: &Range<u64>) -> bool {
        for at in [body.start, body.end - self.block] {
            if !self.is_zero(at..at + self.block) {
                tracing::warn!(
                    "the backing device does not return zeroes after a discard; writing zeroes from now \
                     on to keep the replicas identical"
                );
                self.discard_leaves_data.store(true, Ordering::Relaxed);
                return false;
            }
        }
        true
    }

    /// Writes zeroes only where something else is: reading allocates nothing on a thin volume, and copies nothing to a
    /// snapshot.
    fn clear(&self, range: Range<u64>) -> io::Result<()> {
        for piece in pieces(range) {
            if !self.is_zero(piece.clone()) {
                self.write_zeroes(piece)?;
            }
        }
        Ok(())
    }

    /// False for a range that cannot be read, which a write may repair.
    fn is_zero(&self, range: Range<u64>) -> bool {
        let whole = self.around(range.clone());
        let Ok(buf) = self.read(whole.start, (whole.end - whole.start) as usize) else { return false };
        let from = (range.start - whole.start) as usize;
        let part = buf.get(from..from + (range.end - range.start) as usize).unwrap_or_default();
        part.iter().fold(0, |all, byte| all | byte) == 0
    }

    fn write_zeroes(&self, range: Range<u64>) -> io::Result<()> {
        for piece in pieces(range) {
            let mut zeroes = self.pool.alloc((piece.end - piece.start) as usize);
            zeroes.fill(0);
            self.merge(piece.start, &zeroes, false)?;
        }
        Ok(())
    }
}

/// Blocks that are held; let go when dropped.
struct Held<'a> {
    blocks: &'a Blocks,
    edges: BTreeSet<u64>,
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.blocks.held.lock().unwrap_or_else(PoisonError::into_inner).retain(|b| !self.edges.contains(b));
        self.blocks.freed.notify_all();
    }
}

/// The whole units within a range; the first unit of all begins at `offset`.
fn inner(range: &Range<u64>, unit: u64, offset: u64) -> Range<u64> {
    let start = range.start.saturating_sub(offset).next_multiple_of(unit) + offset;
    let end = range.end.saturating_sub(offset) / unit * unit + offset;
    if range.end < offset || start >= end { range.start..range.start } else { start..end }
}

/// Splits a range at multiples of [`PIECE`], so that only its two ends can have part of a block or of a snapshot's chunk.
fn pieces(Range { start, end }: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let piece = move |index: u64| (index * PIECE).max(start)..((index + 1) * PIECE).min(end);
    (start / PIECE..end.div_ceil(PIECE)).map(piece).filter(|piece| !piece.is_empty())
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn blocks(block: u32, bytes: usize) -> (Arc<File>, Arc<Blocks>) {
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.write_all_at(&vec![9; bytes], 0).unwrap();
        let blocks = Blocks::new(Arc::clone(&file), block, Unmap::Never, BufferPool::new(1 << 20));
        (file, Arc::new(blocks))
    }

    pub fn content(file: &File, bytes: usize) -> Vec<u8> {
        let mut all = vec![0; bytes];
        file.read_exact_at(&mut all, 0).unwrap();
        all
    }

    #[test]
    fn units_within_a_range() {
        for (range, unit, offset, want) in [
            (0..4096, 4096, 0, 0..4096),
            (512..8192, 4096, 0, 4096..8192),
            (512..4096, 4096, 0, 512..512),
            (0..20, 8, 3, 3..19),
            (0..2, 8, 3, 0..0),
            (4..20, 8, 3, 11..19),
        ] {
            assert_eq!(inner(&range, unit, offset), want, "{range:?} {unit} {offset}");
        }
    }

    #[test]
    fn no_option_makes_a_disk_discard_that_leaves_data() {
        let (_file, blocks) = blocks(4096, 3 * 4096);
        assert!(blocks.may_discard());
        assert!(!blocks.reads_as_zeroes(&(4096..8192)));
        blocks.discard_zeroes.store(true, Ordering::Relaxed);
        assert!(!blocks.may_discard());
    }

    /// A file refuses the discard of a block device, as the origin of a thick snapshot does.
    #[test]
    fn a_refused_discard_zeroes_the_range_and_writes_only_where_data_is() {
        use std::os::unix::fs::MetadataExt;
        const BYTES: u64 = 8 * PIECE;
        let file = Arc::new(tempfile::tempfile().unwrap());
        file.set_len(BYTES).unwrap();
        for at in [0, 3 * PIECE, BYTES - 4096] {
            file.write_all_at(&[9; 4096], at).unwrap();
        }
        let unmap = Unmap::Discard { granularity: 65536, offset: 0 };
        Blocks::new(Arc::clone(&file), 512, unmap, BufferPool::new(1 << 20))
            .zero(512..BYTES - 512, true)
            .unwrap();
        let all = content(&file, BYTES as usize);
        assert!(all == [vec![9; 512], vec![0; BYTES as usize - 1024], vec![9; 512]].concat());
        assert!(file.metadata().unwrap().blocks() * 512 < BYTES / 2);
    }

    #[test]
    fn parts_of_one_block_are_merged_at_once() {
        let (file, blocks) = blocks(4096, 3 * 4096);
        std::thread::scope(|scope| {
            for part in 1..23u64 {
                let blocks = &blocks;
                scope.spawn(move || blocks.merge(part * 512, &[part as u8; 512], false).unwrap());
            }
        });
        let all = content(&file, 3 * 4096);
        for (part, bytes) in all.chunks(512).enumerate() {
            let want = if (1..23).contains(&part) { part as u8 } else { 9 };
            assert!(bytes.iter().all(|b| *b == want), "{part}");
        }
    }

    #[test]
    fn any_range_is_zeroed_and_nothing_else() {
        for unmap in [true, false] {
            let (file, blocks) = blocks(4096, 64 << 10);
            blocks.zero(512..1024, unmap).unwrap();
            blocks.zero(7 * 512..40_960 + 512, unmap).unwrap();
            blocks.clear(50_000 / 512 * 512..52_224).unwrap();
            let all = content(&file, 64 << 10);
            for (at, byte) in all.iter().enumerate() {
                let zero = (512..1024).contains(&at)
                    || (3584..41_472).contains(&at)
                    || (49_664..52_224).contains(&at);
                assert_eq!(*byte, if zero { 0 } else { 9 }, "{at}");
            }
        }
    }
}
