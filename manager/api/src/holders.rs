//! Which volumes the container engines of this node have: they created, looked up or mounted them, and have not removed
//! them. The plug-in deletes a volume only when no node holds it.
//!
//! These are files, so that mounting needs no manager. The manager copies them into the record, where they outlast a
//! restore of this node, and its departure from the volume.

use std::path::{Path, PathBuf};

use palisade_os::file::{self, FileError};

const DIRECTORY: &str = "/var/lib/palisade/container-volumes";
const REMOVING: &str = "removing\n";

fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}

/// Returns the names of the volumes that this node holds.
#[must_use]
pub fn all() -> Vec<String> {
    let files = std::fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().into_string().ok()).collect()
}

/// Whether this node holds a volume.
#[must_use]
pub fn is_held(name: &str) -> bool {
    path(name).exists()
}

/// Notes that this node holds a volume, and whether its engine is removing it. That may outlast the engine's request.
pub fn hold(name: &str, is_removing: bool) -> Result<(), FileError> {
    file::replace(&path(name), if is_removing { REMOVING } else { "" }, file::PRIVATE)
}

/// Whether this node's engine is removing a volume.
#[must_use]
pub fn is_removing(name: &str) -> bool {
    std::fs::read(path(name)).is_ok_and(|text| text == REMOVING.as_bytes())
}

/// Removes this node's file. The record keeps its copy until [`call::release`](crate::call::release).
pub fn release(name: &str) -> Result<(), FileError> {
    file::remove(&path(name))
}
