//! The client against sockets, recorded output and random input.
#![allow(clippy::panic, clippy::unwrap_used)]

mod client;
mod fuzz_entries;
mod recorded;
