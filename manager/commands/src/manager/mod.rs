//! Changes the group of managers, and follows their jobs (`docs/manager.md`).

pub mod job;
pub mod join;
pub mod recover;
pub mod resolve;
