//! The tests of cores that talk to each other.

#![allow(clippy::unwrap_used, clippy::panic, clippy::expect_used)]

mod cluster;
mod conflicts;
mod disk_timeout;
mod drbd84;
mod epochs;
mod events;
mod harness;
mod options;
mod reads;
mod recorded84;
mod regressions;
mod resize;
mod restarts;
mod rules;
mod tracking;
mod verify;
mod volumes;
