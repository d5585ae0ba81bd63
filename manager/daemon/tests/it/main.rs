//! Real managers on loopback. `ocf-tests/tests/cluster/managers.rs` has those with volumes and partitions.

#![allow(clippy::unwrap_used, clippy::panic, clippy::disallowed_methods)]

mod api;
mod episodes;
mod faults;
mod membership;
mod node;
