//! The ring's table of buffers: for a read, the memory of another process takes a place in it.

use io_uring::IoUring;
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

/// Number of slots, 8 bytes each. When all are taken, reads fall back to copying.
const COUNT: u16 = 1024;

/// In the lower half of a key: no slot of the ring has such numbers.
const EMPTIED: u64 = u32::MAX as u64;
/// The key for memory that has taken its place, of which only a failure is told. The read behind it fails as well.
pub const REGISTERED: u64 = EMPTIED - 1;

/// The key that tells of a place that is free again.
pub fn emptied(place: u16) -> u64 {
    u64::from(place) << 32 | EMPTIED
}

/// Tracks the free slots of the ring's registered buffer table.
#[derive(Debug, Default)]
pub struct BufferSlots {
    /// None: nobody has needed the table yet.
    free: Option<Vec<u16>>,
    /// The files of the commands that empty the others. The kernel looks for them when it begins with the command.
    taken: BTreeMap<u16, Arc<File>>,
}

impl BufferSlots {
    /// A free place; none if all are taken, or the kernel has no such table. `file` is kept open until it is empty again.
    pub fn take(&mut self, ring: &IoUring, file: &Arc<File>) -> Option<u16> {
        let make = || match ring.submitter().register_buffers_sparse(COUNT.into()) {
            Ok(()) => (0..COUNT).rev().collect(),
            Err(error) => {
                tracing::info!("zero-copy reads are disabled: cannot register io_uring buffers: {error}");
                Vec::new()
            }
        };
        let place = self.free.get_or_insert_with(make).pop()?;
        self.taken.insert(place, Arc::clone(file));
        Some(place)
    }

    /// Takes note of something that has ended, by its key; false if it is about something else.
    pub fn see(&mut self, key: u64) -> bool {
        if key & EMPTIED == EMPTIED {
            let place = (key >> 32) as u16;
            self.taken.remove(&place);
            self.free.get_or_insert_default().push(place);
        }
        key & EMPTIED >= REGISTERED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_taken_once_until_it_is_empty() {
        let (ring, mut places) = (IoUring::new(2).unwrap(), BufferSlots::default());
        let file = Arc::new(tempfile::tempfile().unwrap());
        let mut taken: Vec<u16> = std::iter::from_fn(|| places.take(&ring, &file)).collect();
        assert!(places.see(REGISTERED) && places.take(&ring, &file).is_none());
        assert_eq!(Arc::strong_count(&file), 1 + taken.len());
        assert!(places.see(emptied(7)));
        assert_eq!(Arc::strong_count(&file), taken.len());
        assert_eq!((places.take(&ring, &file), places.take(&ring, &file)), (Some(7), None));
        taken.sort_unstable();
        assert!(taken.into_iter().eq(0..COUNT));
        assert!(!places.see(3 << 32 | 7));
    }
}
