//! `palisade snapshots mount` and `unmount`.
//!
//! The mount goes through a read-only loop device. Even with `-o ro`, a file system writes to a device that allows it, to
//! replay its journal or to free orphaned inodes, and the replicas' snapshots would then differ.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, Result};
use palisade_node::snapshot::Task;
use palisade_remote::nodes::Nodes;
use palisade_remote::operation::Holder;
use palisade_ui::outln;
use palisade_volume::config::load_layout;

use super::Named;

/// Mount a snapshot read-only on this node
///
/// This works on any replica that has the snapshot, also while the volume is in use.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    snapshot: Named,
    /// Empty or new directory
    directory: PathBuf,
}

pub fn mount(args: &Args) -> Result<()> {
    let Named { name, label } = &args.snapshot;
    let at = std::path::absolute(&args.directory).context("invalid directory")?;
    request::<()>(name, Task::Mount { name: name.clone(), label: label.clone(), at: at.clone() })?;
    outln!("{name}: snapshot '{label}' is mounted read-only at {}", at.display());
    Ok(())
}

pub fn unmount(Named { name, label }: &Named) -> Result<()> {
    let mounts: Vec<PathBuf> = request(name, Task::Unmount { name: name.clone(), label: label.clone() })?;
    if mounts.is_empty() {
        outln!("{name}: snapshot '{label}' is not mounted on this node");
    }
    for at in mounts {
        outln!("{name}: unmounted {}", at.display());
    }
    Ok(())
}

/// Runs a task under this node's lock, so that no schedule deletes the snapshot meanwhile.
pub(super) fn request<T: serde::de::DeserializeOwned>(name: &str, task: Task) -> Result<T> {
    load_layout(name)?;
    let host = palisade_os::hostname();
    let nodes = Nodes::connect(
        &BTreeSet::from([host.clone()]),
        &Holder::new(&format!("snapshots {name}")).of(&[name]),
    )?;
    nodes.get(&host)?.request(&task.into())
}
