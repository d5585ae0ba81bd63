//! The tiebreaker process, with real engines and a recorded kernel as its peers.
#![allow(clippy::disallowed_methods, clippy::panic, clippy::unwrap_used)]

mod check;
#[path = "../../../wire/tests/it/common/mod.rs"]
#[allow(dead_code)]
mod common;
mod kernel;
#[path = "../../../daemon/tests/it/support/mod.rs"]
mod support;
mod votes;
