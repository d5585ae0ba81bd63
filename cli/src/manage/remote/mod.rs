//! Runs tasks on the nodes of a volume, without a daemon or a database.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`nodes`] | the sessions, on the node where the command is typed |
//! | [`message`] | their protocol |
//! | [`node`] | the other end: records each task, then executes it |
//! | [`discover`] | finds all nodes, starting from this one |
//! | [`pending`] | changes that wait for a node that is down |

pub mod discover;
pub mod message;
pub mod node;
pub mod nodes;
pub mod pending;
