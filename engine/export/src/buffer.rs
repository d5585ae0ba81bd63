//! Page-aligned payload buffers that go back to a pool when the last reference is dropped.
//!
//! Direct I/O wants memory aligned to the disk's block; one alignment of 4096 bytes suits every disk
//! we meet. Buffers are handed round as [`Bytes`], so a payload is placed once and never copied.

#![allow(unsafe_code)]

use crate::huge::{self, HugePage};
use bytes::Bytes;
use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Alignment in bytes of every [`AlignedBuf`].
pub const ALIGN: usize = 4096;

/// Smallest and largest pooled size, as powers of two: 4 KiB to 2 MiB.
const CLASS_MIN_LOG2: u32 = 12;
const CLASS_MAX_LOG2: u32 = 21;
const CLASSES: usize = (CLASS_MAX_LOG2 - CLASS_MIN_LOG2 + 1) as usize;

/// Pooled buffers from this size on lie in huge pages. Smaller ones have few enough ordinary pages for one request of a
/// disk.
const HUGE_MIN: usize = 1 << 20;

/// A pool of aligned buffers, cheap to clone and shared by all front ends of one engine.
///
/// It keeps at most the given number of unused bytes; beyond that, and above 2 MiB per buffer, memory
/// goes back to the allocator. It does not limit what is in use: front ends do that. A huge page of which one half is
/// unused and kept stays whole, so that the process can hold up to twice that memory.
#[derive(Clone)]
pub struct BufferPool {
    shared: Arc<Mutex<Idle>>,
}

struct Idle {
    classes: [Vec<Memory>; CLASSES],
    bytes: usize,
    bytes_max: usize,
}

impl Idle {
    /// Keeps unused memory if there is room for it.
    fn keep(&mut self, memory: Memory) {
        let size = memory.layout.size();
        if self.bytes + size > self.bytes_max {
            return;
        }
        // A class holds exactly its power of two; larger buffers are not kept.
        if let Some(class) = class_of(size).and_then(|class| self.classes.get_mut(class)) {
            class.push(memory);
            self.bytes += size;
        }
    }
}

impl BufferPool {
    /// A pool that keeps at most `idle_bytes_max` unused bytes.
    #[must_use]
    pub fn new(idle_bytes_max: usize) -> Self {
        let classes = std::array::from_fn(|_| Vec::new());
        let idle = Idle { classes, bytes: 0, bytes_max: idle_bytes_max };
        Self { shared: Arc::new(Mutex::new(idle)) }
    }

    /// A buffer of exactly `len` bytes, aligned to [`ALIGN`]. The content is arbitrary (initialised,
    /// but possibly that of an earlier request): the caller fills all of what it passes on.
    #[must_use]
    pub fn alloc(&self, len: usize) -> AlignedBuf {
        let class = class_of(len);
        let reused = class.and_then(|class| {
            let mut idle = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
            let memory = idle.classes.get_mut(class)?.pop()?;
            idle.bytes -= memory.layout.size();
            Some(memory)
        });
        let size = class.map_or(len, |class| 1 << (class as u32 + CLASS_MIN_LOG2));
        let memory = reused.unwrap_or_else(|| self.fresh(size));
        AlignedBuf { memory: Some(memory), len, home: Arc::downgrade(&self.shared) }
    }

    /// Gives all unused memory back to the system. A node can have hundreds of engines, of which few are at work.
    pub fn release(&self) {
        let mut idle = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        let unused: Vec<Memory> = idle.classes.iter_mut().flat_map(std::mem::take).collect();
        idle.bytes = 0;
        drop(idle);
        drop(unused);
    }

    /// New memory. What is left of a huge page waits for the next buffer.
    fn fresh(&self, size: usize) -> Memory {
        let huge = (HUGE_MIN..=huge::LEN).contains(&size).then(HugePage::new).flatten();
        let Some(page) = huge.map(Arc::new) else { return Memory::new(size) };
        let mut idle = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        for start in (size..huge::LEN).step_by(size) {
            idle.keep(Memory::part(&page, start, size));
        }
        Memory::part(&page, 0, size)
    }

    /// A buffer with a copy of `bytes`.
    #[must_use]
    pub fn copy_from(&self, bytes: &[u8]) -> AlignedBuf {
        let mut buf = self.alloc(bytes.len());
        buf.copy_from_slice(bytes);
        buf
    }
}

impl fmt::Debug for BufferPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let idle = self.shared.lock().unwrap_or_else(PoisonError::into_inner);
        f.debug_struct("BufferPool").field("idle_bytes", &idle.bytes).finish_non_exhaustive()
    }
}

/// The pool class for a length, or none when it is too large to keep.
fn class_of(len: usize) -> Option<usize> {
    let log2 = len.max(1).next_power_of_two().trailing_zeros().max(CLASS_MIN_LOG2);
    (log2 <= CLASS_MAX_LOG2).then_some((log2 - CLASS_MIN_LOG2) as usize)
}

/// One exclusively owned buffer, aligned to [`ALIGN`]; returns to its pool when dropped.
pub struct AlignedBuf {
    memory: Option<Memory>,
    len: usize,
    home: Weak<Mutex<Idle>>,
}

impl AlignedBuf {
    /// A zeroed buffer without a pool, which takes memory only where it is written. The allocator would write all of it.
    #[must_use]
    pub fn sparse(len: usize) -> Self {
        let memory = Memory::mapped(len).unwrap_or_else(|| Memory::new(len));
        Self { memory: Some(memory), len, home: Weak::new() }
    }

    /// Shortens the buffer; longer lengths change nothing.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Takes the page faults of new memory now. The content is arbitrary afterwards.
    pub(crate) fn prefault(&mut self) {
        let Some(memory) = self.memory.as_mut().filter(|memory| !memory.is_prefaulted) else { return };
        for offset in (0..memory.layout.size()).step_by(ALIGN) {
            // SAFETY: within the allocation, which `&mut self` borrows exclusively.
            unsafe { memory.ptr.add(offset).write_volatile(0) };
        }
        memory.is_prefaulted = true;
    }

    /// Makes it shared and read-only, without a copy.
    #[must_use]
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Deref for AlignedBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        match &self.memory {
            // SAFETY: the allocation has at least `len` initialised bytes (alloc_zeroed, and only
            // ever written through slices) and lives as long as `self`.
            Some(memory) => unsafe { std::slice::from_raw_parts(memory.ptr.as_ptr(), self.len) },
            None => &[],
        }
    }
}

impl DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        match &mut self.memory {
            // SAFETY: as in `deref`, and `&mut self` makes the access exclusive.
            Some(memory) => unsafe { std::slice::from_raw_parts_mut(memory.ptr.as_ptr(), self.len) },
            None => &mut [],
        }
    }
}

impl AsRef<[u8]> for AlignedBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for AlignedBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AlignedBuf").field("len", &self.len).finish_non_exhaustive()
    }
}

impl Drop for AlignedBuf {
    fn drop(&mut self) {
        let (Some(memory), Some(home)) = (self.memory.take(), self.home.upgrade()) else { return };
        home.lock().unwrap_or_else(PoisonError::into_inner).keep(memory);
    }
}

enum Origin {
    Heap,
    Mapping,
    /// A huge page is freed with its last part.
    Part {
        _page: Arc<HugePage>,
    },
}

/// One allocation or mapping, or part of a huge page.
struct Memory {
    ptr: NonNull<u8>,
    layout: Layout,
    origin: Origin,
    is_prefaulted: bool,
}

// SAFETY: `Memory` owns its allocation, or its part of a page, exclusively; nothing in it is tied to a thread.
unsafe impl Send for Memory {}
// SAFETY: a shared `Memory` gives out only shared slices.
unsafe impl Sync for Memory {}

impl Memory {
    fn new(size: usize) -> Self {
        let layout = layout(size);
        // SAFETY: the size of the layout is not zero.
        let ptr = unsafe { alloc_zeroed(layout) };
        let ptr = NonNull::new(ptr).unwrap_or_else(|| handle_alloc_error(layout));
        Self { ptr, layout, origin: Origin::Heap, is_prefaulted: false }
    }

    fn mapped(size: usize) -> Option<Self> {
        let layout = layout(size);
        Some(Self { ptr: huge::map(layout.size())?, layout, origin: Origin::Mapping, is_prefaulted: false })
    }

    /// The part of a huge page that begins at `start`. It lies within the page, and no other part overlaps it.
    fn part(page: &Arc<HugePage>, start: usize, size: usize) -> Self {
        debug_assert!(start + size <= huge::LEN);
        // SAFETY: within the page.
        let ptr = unsafe { page.start().add(start) };
        Self {
            ptr,
            layout: layout(size),
            origin: Origin::Part { _page: Arc::clone(page) },
            is_prefaulted: false,
        }
    }
}

fn layout(size: usize) -> Layout {
    // A length close to isize::MAX cannot be reached: front ends limit payloads to 32 MiB.
    Layout::from_size_align(size.max(ALIGN), ALIGN)
        .unwrap_or_else(|_| handle_alloc_error(Layout::new::<[u8; ALIGN]>()))
}

impl Drop for Memory {
    fn drop(&mut self) {
        match self.origin {
            // SAFETY: allocated with this layout in `new` and freed only here.
            Origin::Heap => unsafe { dealloc(self.ptr.as_ptr(), self.layout) },
            Origin::Mapping => {
                // SAFETY: mapped with this size in `mapped` and unmapped only here.
                unsafe { libc::munmap(self.ptr.as_ptr().cast(), self.layout.size()) };
            }
            Origin::Part { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_aligned_and_come_back() {
        let pool = BufferPool::new(1 << 20);
        let buf = pool.copy_from(&[7; 5000]);
        let address = buf.as_ptr();
        assert_eq!(address as usize % ALIGN, 0);
        let bytes = buf.freeze();
        assert_eq!(bytes.as_ptr(), address, "freezing copies nothing");
        assert_eq!(bytes.len(), 5000);
        let part = bytes.slice(100..);
        drop(bytes);
        assert_ne!(pool.alloc(8192).as_ptr(), address, "still referenced");
        drop(part);
        assert_eq!(pool.alloc(8000).as_ptr(), address, "reused");
    }

    #[test]
    fn a_sparse_buffer_takes_only_the_written_pages() {
        let mut buf = AlignedBuf::sparse(32 * ALIGN);
        buf[0] = 1;
        let mut pages = [0_u8; 32];
        // SAFETY: `pages` has an entry for each page of the buffer.
        assert_eq!(unsafe { libc::mincore(buf.as_mut_ptr().cast(), buf.len(), pages.as_mut_ptr()) }, 0);
        assert_eq!(pages.iter().map(|page| page & 1).sum::<u8>(), 1);
    }

    #[test]
    fn large_buffers_share_a_huge_page() {
        let pool = BufferPool::new(4 << 20);
        let (mut first, mut second) = (pool.alloc(1 << 20), pool.alloc(1 << 20));
        assert_eq!(first.as_ptr() as usize % huge::LEN, 0);
        assert_eq!(second.as_ptr() as usize, first.as_ptr() as usize + (1 << 20));
        first.fill(1);
        second.fill(2);
        assert!(first.iter().all(|byte| *byte == 1));
        // The page stays for as long as a part of it is in use.
        drop((pool, first));
        assert!(second.iter().all(|byte| *byte == 2));
    }

    #[test]
    fn unused_memory_is_given_back() {
        let pool = BufferPool::new(4 << 20);
        let used = pool.alloc(1 << 20);
        drop(pool.alloc(4096));
        let idle = || pool.shared.lock().unwrap().bytes;
        assert_eq!(idle(), (1 << 20) + 4096);
        pool.release();
        assert_eq!(idle(), 0);
        drop(used);
        assert_eq!(idle(), 1 << 20);
    }

    #[test]
    fn idle_memory_is_bounded() {
        let pool = BufferPool::new(10_000);
        drop([pool.alloc(4096), pool.alloc(4096), pool.alloc(4096), pool.alloc(3 << 20)]);
        let idle = pool.shared.lock().unwrap_or_else(PoisonError::into_inner);
        assert_eq!(idle.bytes, 8192);
    }
}
