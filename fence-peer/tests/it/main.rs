//! The handlers as DRBD calls them. `tests/yardstick` is separate, because it must run alone.
#![allow(clippy::disallowed_methods, clippy::panic, clippy::unwrap_used)]

mod as_called;
mod fuzz_entries;
mod handler;
