//! The program as the engine calls it, with real servers for SMTP and HTTP and real log sockets.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, clippy::panic, clippy::expect_used)]

mod emergency;
mod node;
mod reliability;
mod servers;
mod sinks;
mod snapshot;
mod weaknesses;
