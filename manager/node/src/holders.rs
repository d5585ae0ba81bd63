//! Which volumes the container engines of this node have: they created, looked up or mounted them, and have not removed
//! them. The plug-in deletes a volume only when no node holds it.

use std::path::{Path, PathBuf};

use anyhow::Result;
use palisade_os::file;

const REMOVING: &str = "removing\n";

fn path(name: &str) -> PathBuf {
    Path::new("/var/lib/palisade/container-volumes").join(name)
}

pub fn is_held(name: &str) -> bool {
    path(name).exists()
}

pub fn hold(name: &str) -> Result<()> {
    if is_held(name) { Ok(()) } else { Ok(file::replace(&path(name), "", file::PRIVATE)?) }
}

/// Notes whether this node's engine is removing a volume that it holds. That may outlast the engine's request.
pub fn set_removing(name: &str, is_removing: bool) -> Result<()> {
    Ok(file::replace(&path(name), if is_removing { REMOVING } else { "" }, file::PRIVATE)?)
}

pub fn is_removing(name: &str) -> bool {
    std::fs::read(path(name)).is_ok_and(|text| text == REMOVING.as_bytes())
}

pub fn release(name: &str) -> Result<()> {
    Ok(file::remove(&path(name))?)
}
