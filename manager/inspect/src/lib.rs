//! Commands that report state and change nothing. They also cover resources of the kernel's DRBD.
//!
//! | command | module |
//! | --- | --- |
//! | `palisade status` | [`status`] |
//! | `palisade explain` | [`explain`]; the diagnoses are in [`problem`] and [`host`] |
//! | `palisade doctor` | [`doctor`] |
//! | `palisade cluster report` | [`report`] |
//! | `palisade config lint` | [`lint`] |
//! | `palisade cluster fence test` | [`fence`] |
//! | `palisade monitor metrics` | [`metrics`] |
#![allow(missing_docs, reason = "internal to the program palisade")]
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod doctor;
pub mod engines;
pub mod explain;
pub mod fence;
mod guarantee;
pub mod host;
mod interrupted;
pub mod lag;
pub mod lint;
pub mod metrics;
pub mod problem;
pub mod report;
pub mod requests;
pub mod scrub;
pub mod status;
