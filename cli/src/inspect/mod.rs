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
//! | `palisade monitor top` | [`top`] |
//! | `palisade monitor watch` | [`watch`] |
//! | `palisade monitor metrics` | [`metrics`] |

pub mod doctor;
pub mod engines;
pub mod explain;
pub mod fence;
mod guarantee;
pub mod host;
pub mod interrupted;
pub mod lag;
pub mod lint;
pub mod metrics;
pub mod problem;
pub mod report;
mod requests;
pub mod scrub;
pub mod status;
pub mod top;
pub mod watch;
