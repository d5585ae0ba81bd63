//! The manager's HTTP API: its [requests](call), their [bodies](types), and a [client] for the local socket.
//!
//! Each change of a volume, a service or a node is an [action], which becomes a [job] that reports through a [journal].

pub mod action;
pub mod call;
pub mod client;
mod error;
pub mod holders;
pub mod job;
pub mod journal;
pub mod text;
pub mod types;

use std::path::{Path, PathBuf};

use palisade_record::job::Status;

pub use error::{Code, Error};

/// The TCP port of every manager. It is below the range from which volumes get theirs.
pub const PORT: u16 = 7787;
/// The systemd unit.
pub const UNIT: &str = "palisade-manager.service";
/// The start of the line on standard error with which a session says why it falls back to ssh.
pub const FALLBACK_PREFIX: &str = "palisade-manager: ";

/// Returns the directory of this node's manager. It exists once a command has needed the manager.
///
/// It is named after the host, so that a renamed clone of a server does not take the place of the original.
#[must_use]
pub fn directory() -> PathBuf {
    Path::new("/var/lib/palisade/manager").join(palisade_os::hostname().to_lowercase().replace('/', "_"))
}

/// Returns the path of the socket, which only root can reach.
#[must_use]
pub fn socket() -> PathBuf {
    palisade_control::runtime_dir().join("manager/api.sock")
}

/// Returns the status of a new job, with an ID that is short enough to type.
pub fn new_job(node: &str, user: &str) -> std::io::Result<Status> {
    let (id, time) =
        (palisade_os::random_hex()?.chars().take(12).collect(), palisade_os::clock::unix_seconds());
    Ok(Status { id, time, node: node.to_owned(), user: user.to_owned(), ..Status::default() })
}
