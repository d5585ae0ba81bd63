//! Binds a staged volume to the path of a pod.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use palisade_os::file::failed;
use tonic::Status;

use super::{mounts, stage};
use crate::calls::internal;
use crate::catalog::{Catalog, Owned};
use crate::proto::volume_capability::access_mode::Mode;
use crate::proto::{NodePublishVolumeRequest, VolumeCapability};
use crate::request::{self, check_complete, path};
use crate::{Result, engine};

pub struct Publication {
    staging: PathBuf,
    target: PathBuf,
    capability: VolumeCapability,
    is_read_only: bool,
}

impl Publication {
    pub fn of(request: NodePublishVolumeRequest) -> Result<Self> {
        let target = path("target_path", &request.target_path)?;
        check_complete(request.volume_capability.as_slice())?;
        if request.staging_target_path.is_empty() {
            return Err(Status::failed_precondition("staging_target_path is missing"));
        }
        let capability = request.volume_capability.unwrap_or_default();
        let is_read_only = request.readonly
            || request::mode(&capability) == Mode::SingleNodeReaderOnly
            || mounts::flags(&capability).contains(&"ro");
        Ok(Self {
            staging: path("staging_target_path", &request.staging_target_path)?,
            target,
            capability,
            is_read_only,
        })
    }

    pub fn publish(&self, volume: &Owned) -> Result<()> {
        let Self { staging, target, capability, is_read_only } = self;
        let (capabilities, is_block) = (std::slice::from_ref(capability), !volume.access.has_filesystem());
        if mounts::own_at(volume, target)?.is_some() {
            let was_read_only = statvfs(target).map_err(internal)?.flags().contains(FsFlags::ST_RDONLY);
            let is_same = was_read_only == *is_read_only && volume.access.allows(capabilities);
            return is_same.then_some(()).ok_or_else(|| {
                Status::already_exists(format!("{} is published with other options", target.display()))
            });
        }
        volume.access.check(capabilities, tonic::Code::FailedPrecondition)?;
        // A read-only mount of a device node does not prevent writes.
        if is_block && *is_read_only {
            return Err(Status::failed_precondition("a block volume cannot be published read-only"));
        }
        // The kubelet does not stage a volume again if its next pod follows at once, even if the mount has failed.
        stage::stage(volume, staging, capability)?;
        if fs::symlink_metadata(target).is_err() {
            let created =
                if is_block { fs::File::create_new(target).map(drop) } else { fs::create_dir(target) };
            created.map_err(failed("create", target)).map_err(internal)?;
        }
        mounts::check_empty(target)?;
        let mut flags = mounts::flags(capability);
        flags.extend(["bind", if *is_read_only { "ro" } else { "rw" }]);
        let source = if is_block { &engine::device(volume.id()) } else { staging };
        mounts::mount("none", &flags, source, target)
    }
}

pub fn unpublish(catalog: &Catalog, id: &str, target: &Path) -> Result<()> {
    stage::releasable(catalog, id)?;
    if !mounts::release(id, target)? || mounts::check_empty(target).is_err() {
        return Ok(());
    }
    let removed = if target.is_dir() { fs::remove_dir(target) } else { fs::remove_file(target) };
    removed.map_err(failed("remove", target)).map_err(internal)
}
