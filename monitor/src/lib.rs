//! The state of all resources of a node, those of the kernel's DRBD too: for people (`palisade top`, `palisade explain`) and for Prometheus
//! (`palisade metrics`).

mod engines;
pub mod explain;
pub mod guarantee;
pub mod metrics;
pub mod requests;
pub mod top;
pub mod trouble;
