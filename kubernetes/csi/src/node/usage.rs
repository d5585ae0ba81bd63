//! The size of a volume where it is used.

use std::path::Path;

use nix::sys::statvfs::statvfs;
use palisade_os::mounts::Mount;
use tonic::{Code, Status};

use super::{filesystem, health, mounts};
use crate::Result;
use crate::catalog::Owned;
use crate::proto::volume_usage::Unit;
use crate::proto::{NodeExpandVolumeRequest, NodeGetVolumeStatsResponse, VolumeUsage};

pub fn statistics(volume: &Owned, path: &Path) -> Result<NodeGetVolumeStatsResponse> {
    let volume_condition = Some(health::condition(volume, &find_mount(volume, path)?)?);
    let usage = match volume.access.has_filesystem().then(|| statvfs(path)) {
        Some(Ok(found)) => vec![
            usage(
                Unit::Bytes,
                [found.blocks(), found.blocks_free(), found.blocks_available()]
                    .map(|blocks| blocks.saturating_mul(found.fragment_size())),
            ),
            usage(Unit::Inodes, [found.files(), found.files_free(), found.files_available()]),
        ],
        _ => vec![VolumeUsage { total: volume.bytes(), unit: Unit::Bytes.into(), ..VolumeUsage::default() }],
    };
    Ok(NodeGetVolumeStatsResponse { usage, volume_condition })
}

/// Returns the size.
pub fn expand(volume: &Owned, request: &NodeExpandVolumeRequest) -> Result<i64> {
    find_mount(volume, request.volume_path.as_ref())?;
    volume.access.check(request.volume_capability.as_slice(), Code::InvalidArgument)?;
    if request.capacity_range.unwrap_or_default().choose(0, 0)? > volume.bytes() {
        return Err(Status::out_of_range(format!("'{}' has only {} bytes", volume.id(), volume.bytes())));
    }
    // The pod's own mount may be read-only.
    if volume.access.has_filesystem() {
        let staged = mounts::of(volume)?.into_iter().find(mounts::is_live);
        let staged = staged
            .ok_or_else(|| Status::unavailable(format!("the mount of '{}' has failed", volume.id())))?;
        filesystem::grow(volume, &staged.mount_point)?;
    }
    Ok(volume.bytes())
}

fn find_mount(volume: &Owned, path: &Path) -> Result<Mount> {
    let found = mounts::at(path)?.filter(|mount| mounts::is_of(mount, volume));
    found.ok_or_else(|| Status::not_found(format!("'{}' is not mounted at {}", volume.id(), path.display())))
}

fn usage(unit: Unit, counts: [u64; 3]) -> VolumeUsage {
    let [total, free, available] = counts.map(|count| i64::try_from(count).unwrap_or(i64::MAX));
    VolumeUsage { available, total, used: total - free, unit: unit.into() }
}
