//! `palisade snapshots attach` and `detach`.
//!
//! The device is a loop device that ends where the volume's data does. The snapshot itself is writable in most pools, and has
//! the metadata at its end.

use anyhow::Result;
use palisade_node::snapshot::Task;
use palisade_node::snapshot::attach::link_of;
use palisade_ui::outln;

use super::Named;
use super::mount::request;

pub fn attach(Named { name, label }: &Named) -> Result<()> {
    request::<()>(name, Task::Attach { name: name.clone(), label: label.clone() })?;
    outln!("{}", link_of(name, label).display());
    Ok(())
}

pub fn detach(Named { name, label }: &Named) -> Result<()> {
    request(name, Task::Detach { name: name.clone(), label: label.clone() })
}
