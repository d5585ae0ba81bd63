//! Memory in huge pages, where the kernel has them.
//!
//! A disk takes a limited number of pieces of memory in one request, often 128. A payload of 1 MiB in ordinary pages has
//! up to 256 pieces. The kernel cuts such a request, and io_uring leaves that to a thread. A huge page is one piece.

#![allow(unsafe_code)]

use std::ptr::NonNull;

/// Bytes of a huge page on the usual machines. Elsewhere the memory is as good as any other.
pub const LEN: usize = 2 << 20;

/// Maps zeroed memory, which the caller has to unmap.
pub fn map(len: usize) -> Option<NonNull<u8>> {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: a new mapping, at an address that the kernel chooses.
    let start = unsafe { libc::mmap(std::ptr::null_mut(), len, access, kind, -1, 0) };
    NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED)
}

/// Zeroed memory of [`LEN`] bytes, aligned to its length.
pub struct HugePage {
    ptr: NonNull<u8>,
}

// SAFETY: `HugePage` owns its mapping exclusively; nothing in it is tied to a thread.
unsafe impl Send for HugePage {}
// SAFETY: a shared `HugePage` gives out only its address.
unsafe impl Sync for HugePage {}

impl HugePage {
    /// `None`: the process gets no more memory of this kind.
    pub fn new() -> Option<Self> {
        let start = map(2 * LEN)?.as_ptr();
        // Twice the length holds an aligned part. What is around it goes back.
        let before = (start as usize).next_multiple_of(LEN) - start as usize;
        // SAFETY: all three ranges lie in the new mapping, which nobody else knows. An empty range is refused, which
        // changes nothing.
        unsafe {
            let page = start.add(before);
            libc::munmap(start.cast(), before);
            libc::munmap(page.add(LEN).cast(), LEN - before);
            // A kernel without huge pages refuses. The memory is good all the same.
            libc::madvise(page.cast(), LEN, libc::MADV_HUGEPAGE);
            NonNull::new(page).map(|ptr| Self { ptr })
        }
    }

    /// The first byte.
    pub fn start(&self) -> NonNull<u8> {
        self.ptr
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        // SAFETY: mapped in `new` and unmapped only here.
        unsafe { libc::munmap(self.ptr.as_ptr().cast(), LEN) };
    }
}
