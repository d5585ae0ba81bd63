//! Commands that report state and change nothing. They also cover resources of the kernel's DRBD.
//!
//! | command | module |
//! | --- | --- |
//! | `palisade explain` | [`explain`]; the diagnoses are in [`problem`] |
//! | `palisade doctor` | [`doctor`] |
//! | `palisade lint` | [`lint`] |
//! | `palisade fence test` | [`fence`] |
//! | `palisade top` | [`top`] |
//! | `palisade watch` | [`watch`] |
//! | `palisade metrics` | [`metrics`] |

pub mod doctor;
mod engines;
pub mod explain;
pub mod fence;
mod guarantee;
pub mod lint;
pub mod metrics;
pub mod problem;
mod requests;
pub mod top;
pub mod watch;
