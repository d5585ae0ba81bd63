//! `palisade snapshots attach` and `detach`.
//!
//! The device is a loop device that ends where the volume's data does. The snapshot itself is writable in most pools, and has
//! the metadata at its end.

use anyhow::Result;

use super::Named;
use super::mount::request;
use crate::node::snapshot::Task;
use crate::node::snapshot::attach::link_of;

pub fn attach(Named { name, label }: &Named) -> Result<()> {
    request::<()>(name, Task::Attach { name: name.clone(), label: label.clone() })?;
    println!("{}", link_of(name, label).display());
    Ok(())
}

pub fn detach(Named { name, label }: &Named) -> Result<()> {
    request(name, Task::Detach { name: name.clone(), label: label.clone() })
}
