//! Runs tasks on the nodes of a volume, without a daemon or a database.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`nodes`] | the sessions, on the node where the command is typed |
//! | [`message`] | their protocol |
//! | [`node`] | the other end: records each task, then executes it |

pub mod message;
pub mod node;
pub mod nodes;
