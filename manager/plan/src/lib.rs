//! Decides what has to change in a cluster. It does no I/O and reads no clock.
//!
//! [`planner::plan`] compares a [`definition`] with what was [`observed`], and returns each [`step`] in order.

pub mod definition;
pub mod observed;
pub mod planner;
pub mod step;
pub mod units;
