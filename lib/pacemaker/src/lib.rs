//! Pacemaker as seen from outside: what a program that Pacemaker or the replication engine runs (an OCF agent, a
//! handler) needs to know about its caller and may ask of the cluster.
//!
//! | module | what it holds |
//! | --- | --- |
//! | [`environment`] | the variables of the caller |
//! | [`ocf`] | exit codes, what Pacemaker says in the environment, the exit reason |
//! | [`notify`] | the clone notification lists |
//! | [`handler`] | what the replication engine says in the environment |
//! | [`log`] | the log of resource agents |
//! | [`cib`] | the cluster information base: read, compared, changed against its version |
//! | `quorum` | the membership layer's word on quorum |
//! | [`pacemaker`] | promotion score, location of promoted instances |
//! | [`status`] | what runs where |
//!
//! Nothing here goes through a shell or waits without a limit. Source of the rules: `spec/ocf-agents.md` §1.

pub mod cib;
pub mod environment;
pub mod handler;
pub mod log;
pub mod notify;
pub mod ocf;
pub mod pacemaker;
mod parse;
pub mod quorum;
pub mod status;

pub use environment::Environment;
pub use notify::{Notification, NotifyOperation, NotifyPhase};
pub use ocf::ExitCode;
pub use pacemaker::{Pacemaker, PacemakerError};
pub use parse::ParseError;
