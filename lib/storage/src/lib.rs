//! Backing storage: the one place that runs the LVM and ZFS tools and parses their output.
//!
//! | module | job |
//! | --- | --- |
//! | [`lvm`] | logical volumes and their snapshots, without ever scanning a DRBD device |
//! | [`zfs`] | zvols and their snapshots |
//! | [`files`] | sparse files and their copies |
//!
//! Policy stays with the caller: names, tags, snapshot sizes, and the proof that something may be removed. Every function
//! that can fail returns a [`StorageError`].
#![forbid(unsafe_code)]

mod error;
pub mod files;
pub mod lvm;
mod tool;
pub mod zfs;

pub use error::{Result, StorageError};

/// The space of a pool, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Available for new volumes.
    pub free: u64,
    /// Free and used.
    pub total: u64,
    /// How full the metadata of an LVM thin pool is. The pool fails when either part is full.
    pub metadata_percent: Option<u8>,
    /// It is an LVM thin pool that hands out chunks with their old data (`--zero n`).
    pub skips_zeroing: bool,
}
