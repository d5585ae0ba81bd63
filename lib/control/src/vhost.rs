//! Where a virtual machine connects to a volume, and which user besides root may do that.

use std::io;
use std::path::{Path, PathBuf};

/// The vhost-user socket of a volume.
#[must_use]
pub fn socket_in(runtime: &Path, resource: &str, volume: u16) -> PathBuf {
    runtime.join(format!("{resource}.{volume}.vhost"))
}

/// The file with the numeric IDs of the users who may connect to the volumes of a resource, one on a line.
#[must_use]
pub fn user_file(resource: &str) -> PathBuf {
    format!("/etc/palisade/guests/{resource}.uid").into()
}

/// Checks a user against [`user_file`].
///
/// # Errors
/// The file does not name the user, or cannot be read.
pub fn check_user(resource: &str, user: u32) -> io::Result<()> {
    let path = user_file(resource);
    let users = match crate::text::read(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|e| {
            io::Error::other(format!("user {user} has no access: cannot read {}: {e}", path.display()))
        })?,
    };
    if users.lines().any(|line| line.trim().parse() == Ok(user)) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "user {user} has no access; to allow it, create {} with that number",
        path.display()
    )))
}
