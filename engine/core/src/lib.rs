//! The replicated state machine of one resource on one node: resources, connections, volumes, requests,
//! generation identifiers, two-phase commit, quorum, resync.
//!
//! It is a deterministic library. It never opens a socket or a file, reads no clock, starts no thread and has no
//! randomness of its own: time and seed are arguments. [`Core::handle`] takes what happened, [`Core::poll_output`]
//! hands out what is to be done, [`Core::next_timeout`] says when to come back. [`io`] is the whole contract, with the
//! ordering rules a caller must keep. Two types matter: [`Core`] and [`io::Input`].
//!
//! The rules are those of `spec/state-machine.md` and `spec/wire-protocol.md`; decision tables live in
//! [`tables`], each as data or one `match`.
#![forbid(unsafe_code)]

mod admin;
mod allowed;
pub mod auth;
mod awaited;
mod compare;
pub mod config;
mod conflict;
mod congestion;
mod connection;
mod core;
mod device;
mod disk;
mod disk_event;
mod disk_timeout;
mod dispatch;
mod drbd84;
mod effects;
mod facts;
mod fencing;
mod greeting;
mod handshake;
mod inference;
mod intervals;
pub mod io;
mod ldev;
mod link;
mod meta;
mod params;
mod quiesce;
mod read;
mod read_grant;
mod regime;
mod replica;
mod report;
mod resize;
mod restart;
mod resync;
mod roster;
mod rule;
mod sanitize;
pub mod scrub;
pub mod state;
pub mod status;
pub mod tables;
mod tracking;
mod twopc;
pub mod types;
mod verify;

mod write;

pub use crate::core::{AdminError, Core};
pub use config::FEATURES;
pub use disk::UNVERIFIED;
pub use disk::is_as_others;
pub use link::{APV_MAX, APV_MIN};
pub use palisade_roster::{Ledger, Roster, Term, Voter};
pub use params::DeviceLimits;
pub use read_grant::ReadGrant;
pub use resync::exchange::WHOLE_DISK;
pub use roster::tenure::Tenure;
pub use roster::{DISSOLVED, RESTORED, STORE_RETRY};
pub use rule::{Rule, RuleSet};
