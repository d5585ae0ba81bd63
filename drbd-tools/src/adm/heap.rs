//! Prepares the allocator for a large configuration.
#![allow(unsafe_code)]

use nix::libc;

/// Lets the heap grow in huge pages. A large configuration takes some megabytes at once, and page faults are a third of
/// the time that reading it takes. Where the kernel has no huge pages, nothing changes.
pub fn expect_large() {
    const EXPECTED: usize = 8 << 20;
    const PAGE: usize = 4096;
    const FROM_HEAP_BELOW: libc::c_int = 32 << 20;
    // SAFETY: both calls set numbers of the allocator and touch no memory of this program.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, FROM_HEAP_BELOW);
        libc::mallopt(libc::M_TRIM_THRESHOLD, FROM_HEAP_BELOW);
    }
    let mut room: Vec<u8> = Vec::with_capacity(EXPECTED);
    let skip = room.as_ptr().align_offset(PAGE);
    if skip < PAGE {
        // SAFETY: the advised range is whole pages inside of the allocation, which lives until the end of this
        // function, and the advice does not change what memory holds. It stays with the heap afterwards.
        unsafe {
            let start = room.as_mut_ptr().add(skip);
            libc::madvise(start.cast(), EXPECTED - PAGE, libc::MADV_HUGEPAGE);
        }
    }
}
