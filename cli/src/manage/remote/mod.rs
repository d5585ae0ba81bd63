//! Runs tasks on the nodes of a volume.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`nodes`] | the sessions, on the node where the command is typed |
//! | [`message`] | their protocol |
//! | [`node`] | the other end: records each task, then executes it |
//! | [`discover`] | finds all nodes, starting from this one |
//! | [`operation`], [`enrol`] | enter the command in the cluster record, and its nodes in the group |
//! | [`attempt`] | makes the command a job, which the managers resume |
//! | [`catalog`] | the volumes in the record |
//! | [`pending`] | changes that wait for a node that is down |

pub mod attempt;
pub mod catalog;
pub mod discover;
pub mod enrol;
pub mod message;
pub mod node;
pub mod nodes;
pub mod operation;
pub mod pending;

/// The version that nodes must share to create a volume or a cluster together. Release 0.2.0 reports 0.1.0 and refuses any
/// other, so this changes only when such a node can no longer take part.
pub const COMPATIBLE_VERSION: &str = "0.1.0";
