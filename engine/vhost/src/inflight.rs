//! Which requests an engine has taken and not completed. The hypervisor keeps this memory without looking into it, and
//! passes it to the next engine, so later releases must understand the layout.
//!
//! | bytes | content |
//! | --- | --- |
//! | 8 | the ID of the guest |
//! | for each queue: 2 | the index of its used ring after the last completion |
//! | 2 | the head that is being completed, or was last |
//! | 2 × [`SIZE_MAX`] | for each head, 1 while it is in flight |

use crate::memory;
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::rand::{GetRandomFlags, getrandom};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use vm_memory::{MmapRegion, VolatileMemory};

/// Entries of the largest queue.
pub(crate) const SIZE_MAX: u16 = 1024;
const ID_BYTES: usize = 8;
/// Positions in the table of a queue, in words.
const USED: usize = 0;
const LAST: usize = 1;
const HEADS: usize = 2;

/// Where the table of a queue starts.
fn offset_of(queue: usize) -> usize {
    ID_BYTES + queue * 2 * (HEADS + usize::from(SIZE_MAX))
}

/// Returns the file for a guest that starts, and its ID.
pub(crate) fn create(queues: u16) -> io::Result<(File, u64)> {
    let file =
        File::from(memfd_create("palisade-inflight", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
    let mut id = [0; ID_BYTES];
    getrandom(&mut id, GetRandomFlags::empty())?;
    file.set_len(offset_of(queues.into()) as u64)?;
    file.write_all_at(&id, 0)?;
    fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW | SealFlags::SEAL)?;
    Ok((file, u64::from_ne_bytes(id)))
}

/// The tables of all queues.
pub(crate) struct Inflight {
    pub id: u64,
    region: Arc<MmapRegion>,
}

impl Inflight {
    pub fn open(file: File, queues: u16) -> io::Result<Self> {
        let region = memory::map(file, 0, offset_of(queues.into()) as u64)?;
        let id = region.get_ref::<u64>(0).map_err(io::Error::other)?.load();
        Ok(Self { id, region: Arc::new(region) })
    }

    pub fn table(&self, queue: usize) -> Option<Table> {
        let fits = offset_of(queue + 1) <= self.region.size();
        fits.then(|| Table { region: Arc::clone(&self.region), offset: offset_of(queue) })
    }
}

/// The table of one queue. An engine may die between any two stores.
pub(crate) struct Table {
    region: Arc<MmapRegion>,
    offset: usize,
}

impl Table {
    fn word(&self, position: usize) -> Option<&AtomicU16> {
        self.region.get_atomic_ref(self.offset + 2 * position).ok()
    }

    fn get(&self, position: usize) -> u16 {
        self.word(position).map_or(0, |word| word.load(Ordering::Acquire))
    }

    fn set(&self, position: usize, value: u16) {
        self.word(position).inspect(|word| word.store(value, Ordering::Release));
    }

    pub fn contains(&self, head: u16) -> bool {
        self.get(HEADS + usize::from(head)) != 0
    }

    pub fn insert(&self, head: u16) {
        self.set(HEADS + usize::from(head), 1);
    }

    /// The head is about to appear in the used ring.
    pub fn begin_completion(&self, head: u16) {
        self.set(LAST, head);
    }

    /// It has, and the ring's index is `used`.
    pub fn end_completion(&self, used: u16) {
        self.set(HEADS + usize::from(self.get(LAST) % SIZE_MAX), 0);
        self.set(USED, used);
    }

    /// Returns the heads in flight, given the index of the used ring.
    pub fn recover(&self, used: u16) -> Vec<u16> {
        if self.get(USED) != used {
            self.end_completion(used);
        }
        (0..SIZE_MAX).filter(|head| self.contains(*head)).collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_used_ring_decides_an_interrupted_completion() {
        for (used, left) in [(0, vec![3, 5]), (1, vec![3])] {
            let table = Inflight::open(create(2).unwrap().0, 2).unwrap().table(1).unwrap();
            table.insert(3);
            table.insert(5);
            table.begin_completion(5);
            assert_eq!(table.recover(used), left);
        }
    }
}
