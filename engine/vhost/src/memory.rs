//! Memory that is shared with the hypervisor.

use rustix::fs::{SealFlags, fcntl_get_seals};
use rustix::mm::{Advice, madvise, munlock};
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use vhost::vhost_user::message::VhostUserMemoryRegion;
use vm_memory::{FileOffset, GuestAddress, GuestMemoryMmap, GuestRegionMmap, MmapRegion, VolatileMemory};

/// Bytes for each bit of the log.
const LOG_PAGE: u64 = 4096;

/// Maps a part of a file. An access beyond its end would kill the engine, so it must not be able to shrink.
#[allow(unsafe_code)]
pub(crate) fn map(file: File, offset: u64, len: u64) -> io::Result<MmapRegion> {
    if !fcntl_get_seals(&file).is_ok_and(|seals| seals.contains(SealFlags::SHRINK)) {
        return Err(io::Error::other("its memory is not a sealed memfd; use QEMU's memory-backend-memfd"));
    }
    if offset.saturating_add(len) > file.metadata()?.len() {
        return Err(io::Error::other("a memory region is larger than its file"));
    }
    let region =
        MmapRegion::from_file(FileOffset::new(file, offset), len as usize).map_err(io::Error::other)?;
    // The engine locks its own memory and may dump it, but not the guest's.
    // SAFETY: the range is mapped, and neither call changes its contents.
    unsafe {
        munlock(region.as_ptr().cast(), region.size())?;
        madvise(region.as_ptr().cast(), region.size(), Advice::LinuxDontDump)?;
    }
    Ok(region)
}

/// The guest's memory.
#[derive(Default)]
pub(crate) struct Memory {
    pub guest: GuestMemoryMmap,
    regions: Vec<VhostUserMemoryRegion>,
    /// A bitmap of the pages that a live migration has to copy again.
    pub log: Option<MmapRegion>,
    pub is_logged: bool,
}

impl Memory {
    pub fn set_regions(&mut self, regions: &[VhostUserMemoryRegion], files: Vec<File>) -> io::Result<()> {
        let mut sorted: Vec<_> = regions.iter().zip(files).collect();
        sorted.sort_by_key(|(region, _)| region.guest_phys_addr);
        let mapped = sorted.into_iter().map(|(region, file)| {
            let mapping = map(file, region.mmap_offset, region.memory_size)?;
            GuestRegionMmap::new(mapping, GuestAddress(region.guest_phys_addr))
                .ok_or_else(|| io::Error::other("invalid memory region"))
        });
        self.guest =
            GuestMemoryMmap::from_regions(mapped.collect::<io::Result<_>>()?).map_err(io::Error::other)?;
        self.regions = regions.to_vec();
        Ok(())
    }

    /// Translates an address in the hypervisor's process.
    pub fn translate(&self, address: u64) -> io::Result<GuestAddress> {
        let found = self.regions.iter().find_map(|region| {
            let offset =
                address.checked_sub(region.user_addr).filter(|offset| *offset < region.memory_size)?;
            Some(GuestAddress(region.guest_phys_addr + offset))
        });
        found.ok_or_else(|| io::Error::other("a queue is outside the shared memory"))
    }

    /// Call it after the write: the migration clears a bit before it copies the page.
    pub fn mark_dirty(&self, GuestAddress(start): GuestAddress, len: usize) {
        let Some(log) = self.log.as_ref().filter(|_| self.is_logged) else { return };
        for page in start / LOG_PAGE..start.saturating_add(len as u64).div_ceil(LOG_PAGE) {
            if let Ok(byte) = log.get_atomic_ref::<AtomicU8>((page / 8) as usize) {
                byte.fetch_or(1 << (page % 8), Ordering::SeqCst);
            }
        }
    }
}
