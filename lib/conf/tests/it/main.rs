//! The parser, its messages and the lint rules. `tests/fuzz_entries.rs` is separate, because it measures its process.
#![allow(clippy::panic, clippy::unwrap_used)]

mod golden;
mod lint;
mod messages;
mod properties;
mod views;
