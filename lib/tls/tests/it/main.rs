//! Sessions with this library or GnuTLS at the other end.
#![allow(clippy::disallowed_methods, clippy::panic, clippy::unwrap_used)]

mod gnutls;
mod session;
mod support;
