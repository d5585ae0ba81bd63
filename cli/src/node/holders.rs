//! Which volumes the container engines of this node have: they created, looked up or mounted them, and have not removed
//! them. The plug-in deletes a volume only when no node holds it.

use std::path::{Path, PathBuf};

use anyhow::Result;
use palisade_os::file;

fn path(name: &str) -> PathBuf {
    Path::new("/var/lib/palisade/container-volumes").join(name)
}

pub fn is_held(name: &str) -> bool {
    path(name).exists()
}

pub fn hold(name: &str) -> Result<()> {
    if is_held(name) { Ok(()) } else { Ok(file::replace(&path(name), "", file::PRIVATE)?) }
}

pub fn release(name: &str) -> Result<()> {
    Ok(file::remove(&path(name))?)
}
