//! Real engine processes, with their sockets and disks.
#![allow(clippy::disallowed_methods, clippy::panic, clippy::unwrap_used)]
#![allow(clippy::needless_range_loop, reason = "the indices are node IDs")]

mod at_rest;
mod balance;
mod bitmap_blocks;
mod blocks;
mod bypass;
mod changes;
mod checkpoints;
mod fencing;
mod guest_reads;
mod guests;
mod history;
mod large;
mod no_uring;
mod opening;
mod pair;
mod quorum;
mod readers;
mod refusals;
mod rename;
mod resize;
mod resync_after;
mod roster;
mod sandbox;
mod scrub;
mod support;
mod takeover;
mod tls;
mod verify;
mod views;
