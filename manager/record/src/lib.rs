//! The cluster record: what the nodes of a group have agreed on. This crate does no I/O and reads no clock.
//!
//! | module | job |
//! | --- | --- |
//! | [`record`] | versioned objects, and the transactions that change them |
//! | [`merge`] | unites two records that were changed apart |
//! | [`node`], [`token`], [`volume`], [`deletion`], [`operation`], [`change`], [`job`] | the kinds of object, each with its rules |
//! | [`epoch`] | when a node leaves its Raft group for another one, or starts one |
//! | [`voters`] | which nodes vote |

pub mod change;
pub mod deletion;
pub mod epoch;
pub mod job;
pub mod merge;
pub mod node;
pub mod operation;
pub mod record;
pub mod token;
pub mod volume;
pub mod voters;

pub use record::{Draft, Kind, Record, Refusal};
