//! The memory of one request, which this process cannot see.

use super::proto::{IoCommand, REGISTER_BUFFER, UNREGISTER_BUFFER};
use std::fs::File;
use std::sync::Arc;

/// An `io_uring` that has a table of buffers takes it in by one command and lets go of it by another.
#[derive(Debug)]
pub struct UblkBuffer {
    /// The device of the request's queue, on which the two commands are carried out.
    pub file: Arc<File>,
    /// The request.
    pub tag: u16,
}

impl UblkBuffer {
    /// The command, and its argument, that puts the pages into a place of the ring's table.
    #[must_use]
    pub fn register(&self, place: u16) -> (u32, [u8; 16]) {
        (REGISTER_BUFFER, self.argument(place))
    }

    /// The command, and its argument, that empties the place again.
    #[must_use]
    pub fn unregister(&self, place: u16) -> (u32, [u8; 16]) {
        (UNREGISTER_BUFFER, self.argument(place))
    }

    fn argument(&self, place: u16) -> [u8; 16] {
        IoCommand { queue: 0, tag: self.tag, result: 0, address: place.into() }.bytes()
    }
}
