//! Attaches, promotes and mounts a volume, and undoes that.

use std::path::Path;

use palisade_api::action::Action;
use palisade_api::call;
use tonic::{Code, Status};
use tracing::{info, warn};

use super::{filesystem, health, mounts};
use crate::catalog::{Catalog, Kind, Owned, not_found};
use crate::manager::{self, field};
use crate::proto::VolumeCapability;
use crate::{Result, engine};

/// Also replaces a mount that has failed, once no pod has it.
pub fn stage(volume: &Owned, path: &Path, capability: &VolumeCapability) -> Result<()> {
    let (id, staged) = (volume.id(), mounts::own_at(volume, path)?);
    let code = if staged.is_some() { Code::AlreadyExists } else { Code::FailedPrecondition };
    volume.access.check(std::slice::from_ref(capability), code)?;
    let state = engine::status(id)?;
    if let Some(staged) = staged {
        if state.as_ref().is_some_and(|state| !health::has_failed(volume, &staged, state)) {
            return Ok(());
        }
        if mounts::of(volume)?.len() > 1 {
            return Err(Status::unavailable(format!(
                "the file system of '{id}' has failed, and other pods still have it mounted"
            )));
        }
        mounts::unmount(path)?;
    }
    if volume.access.has_filesystem() {
        mounts::check_empty(path)?;
    }
    let node = palisade_os::hostname();
    if state.is_none() || !volume.entry.nodes.contains(&node) {
        let network = volume.entry.policy.as_ref().and_then(|policy| policy.network.as_ref());
        manager::run(&Action::AttachVolume {
            name: field(id)?,
            node: field(node)?,
            network: network.map(field).transpose()?,
        })?;
    }
    engine::promote(id)?;
    if volume.access.has_filesystem() {
        // After a final error, the kubelet does not unstage.
        filesystem::mount(volume, path, mounts::flags(capability))
            .or_else(|why| engine::demote(id, false).and(Err(why)))?;
    }
    info!("staged '{id}'");
    Ok(())
}

pub fn unstage(catalog: &Catalog, id: &str, path: &Path) -> Result<()> {
    let volume = releasable(catalog, id)?;
    // It may be staged at another path.
    if let Some(volume) = volume.as_ref().filter(|volume| volume.access.has_filesystem()) {
        let own = mounts::at(path)?.filter(|mount| mounts::is_of(mount, volume));
        if own.is_none() && mounts::of(volume)?.iter().any(mounts::is_live) {
            return Ok(());
        }
    }
    let state = engine::status(id)?;
    // Without quorum, unmounting would wait. What was not flushed is lost, as in a power cut.
    if state.as_ref().is_some_and(engine::is_stuck) {
        warn!("'{id}' has no quorum or no data; discarding the writes that were not flushed");
        engine::demote(id, true)?;
    }
    mounts::release(id, path)?;
    if state.is_some() {
        engine::demote(id, false)?;
    }
    info!("unstaged '{id}'");
    let node = palisade_os::hostname();
    // While a replica is down, the volume may need this node's vote. The cleanup retries.
    if volume.is_some_and(|volume| volume.entry.clients.contains(&node))
        && let Err(why) = detach(id, &node)
    {
        warn!("'{id}' stays attached: {}", why.message());
    }
    Ok(())
}

/// The volume, or `None` if it was deleted. Fails for one that the driver did not create.
pub fn releasable(catalog: &Catalog, id: &str) -> Result<Option<Owned>> {
    match manager::send(&call::volumes())?.into_iter().find(|entry| entry.name == id) {
        None if catalog.is_id(id) => Ok(None),
        entry => entry
            .and_then(|entry| catalog.own(Kind::Volume, entry))
            .map(Some)
            .ok_or_else(|| not_found(Kind::Volume, id)),
    }
}

pub fn detach(id: &str, node: &str) -> Result<()> {
    manager::run(&Action::DetachVolume { name: field(id)?, node: field(node)? })
}
