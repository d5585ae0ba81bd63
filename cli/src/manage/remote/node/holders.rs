//! Which volumes the container engines of this node have: they created, looked up or mounted them, and have not removed
//! them. The plug-in deletes a volume only when no node holds it.

use std::path::{Path, PathBuf};

use crate::manage::durable;

fn path(name: &str) -> PathBuf {
    Path::new("/var/lib/palisade/container-volumes").join(name)
}

pub fn is_held(name: &str) -> bool {
    path(name).exists()
}

pub fn hold(name: &str) -> Result<(), String> {
    if is_held(name) { Ok(()) } else { durable::write(&path(name), "", durable::PRIVATE) }
}

pub fn release(name: &str) -> Result<(), String> {
    durable::remove(&path(name))
}
