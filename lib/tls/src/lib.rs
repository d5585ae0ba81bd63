//! TLS between nodes as the kernel's DRBD 9.2 and its helper `tlshd` speak it (`spec/wire-protocol.md` §2.8): certificates,
//! handshakes, records. Whoever has sockets uses it; nothing here waits.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`paths`] | which files and keys `tlshd` is configured with |
//! | [`identity`] | reads the own certificate and its key |
//! | [`certificate`] | what a certificate says |
//! | [`trust`] | whether a peer's certificate is good |
//! | [`handshake`] | one handshake on one socket |
//! | [`records`] | bytes to records, and back |
//! | `kernel` | has the kernel make the records of a socket |
//! | [`authority`] | makes certificates, for clusters without an authority |
//! | [`keyring`] | keys that the kernel keeps |
//! | [`check`] | what is wrong with the own files, for people |
//!
//! Certificates are read anew for every handshake. So a renewed one counts from the next connection on, and those that
//! run go on.

pub mod authority;
pub mod certificate;
pub mod check;
pub mod handshake;
pub mod identity;
mod kernel;
pub mod keyring;
pub mod paths;
pub mod records;
pub mod trust;

pub use handshake::{Failure, Handshake, Role, Step, provider};
pub use paths::{CertPaths, Keys};
pub use records::{Opener, Sealer, Session};

/// A moment for people: date and time of day in UTC.
#[must_use]
pub fn date(seconds: i64) -> String {
    let moment = jiff::Timestamp::from_second(seconds).unwrap_or_default();
    moment.strftime("%Y-%m-%d %H:%M UTC").to_string()
}

/// Seconds since 1970 by the clock of this node.
#[must_use]
pub fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
