//! Decides what has to change in a cluster. It does no I/O and reads no clock.
//!
//! [`planner::plan`] compares a [`definition`] with what was [`observed`], and returns each [`step`] in order.
//! [`placement`] chooses nodes. [`jobs`] and [`repair`] decide what the managers do without being asked. [`health`] judges the copies
//! of a volume.

pub mod definition;
pub mod health;
pub mod jobs;
pub mod observed;
pub mod placement;
pub mod planner;
pub mod repair;
pub mod step;
pub mod units;
