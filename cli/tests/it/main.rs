//! The programs as their users call them. The replays of recorded kernels are in `tests/kernel`.
#![allow(clippy::disallowed_methods, clippy::panic, clippy::unwrap_used)]

mod cli;
mod devices;
mod example;
mod fence;
mod forms;
mod golden;
mod help;
mod lint;
mod meta;
mod output;
mod satellite;
mod scrub;
#[path = "../../../engine/daemon/tests/it/support/mod.rs"]
mod support;
mod units;
