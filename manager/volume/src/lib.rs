//! The parts of a volume on this node. The DRBD tools and the tasks of commands both build on them.
//!
//! | module | job |
//! | --- | --- |
//! | [`config`] | reads a volume from its resource file, and edits that text |
//! | [`storage`] | pools, backing disks and their snapshots |
//! | [`engines`] | finds, starts and asks the engines |
//! | [`guard`] | keeps a half-restored or half-merged volume out of service |
//! | [`store`] | records below `/var/lib/palisade` |
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod config;
pub mod engines;
pub mod fuse;
pub mod guard;
pub mod storage;
pub mod store;
