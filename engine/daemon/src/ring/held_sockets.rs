//! The ring's table of files, which keeps [a client's connection](palisade_export::Mapped::connection) open.
//!
//! A killed process exits without waiting for its reads. The kernel frees the ring, and this table, only after them.

use io_uring::IoUring;
use palisade_export::Connection;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Weak};

/// Each volume has at most one guest. When all slots are taken, reads fall back to copying.
const COUNT: usize = 64;

#[derive(Debug, Default)]
pub struct HeldSockets {
    /// `None` until the table is first needed.
    has_table: Option<bool>,
    /// A connection that has shut down stays in its slot until the next one replaces it.
    slots: Vec<Weak<dyn AsFd + Send + Sync>>,
}

impl HeldSockets {
    /// Enters a connection into the table, and returns whether it is there.
    pub fn hold(&mut self, ring: &IoUring, connection: &Connection) -> bool {
        let held = Arc::downgrade(connection);
        if self.slots.iter().any(|slot| slot.ptr_eq(&held)) {
            return true;
        }
        // Before Linux 5.13, a registration waits for all pending operations.
        let create = || {
            ring.params().is_feature_resource_tagging()
                && ring.submitter().register_files(&[-1; COUNT]).is_ok()
        };
        let slot = self.slots.iter().position(|slot| slot.strong_count() == 0).unwrap_or(self.slots.len());
        let is_held = *self.has_table.get_or_insert_with(create)
            && ring.submitter().register_files_update(slot as u32, &[connection.as_fd().as_raw_fd()]).is_ok();
        match self.slots.get_mut(slot) {
            _ if !is_held => {}
            Some(old) => *old = held,
            None => self.slots.push(held),
        }
        is_held
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_slot_is_reused_only_after_its_connection() {
        let (ring, mut sockets) = (IoUring::new(2).unwrap(), HeldSockets::default());
        let connect = || Arc::new(UnixStream::pair().unwrap().0) as Connection;
        let mut connections: Vec<_> = (0..COUNT).map(|_| connect()).collect();
        for _ in 0..2 {
            assert!(connections.iter().all(|connection| sockets.hold(&ring, connection)));
            assert!(!sockets.hold(&ring, &connect()));
        }
        connections[7] = connect();
        assert!(sockets.hold(&ring, &connections[7]));
    }
}
