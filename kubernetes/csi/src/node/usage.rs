//! The size and the health of a volume where it is used.

use std::path::Path;

use nix::sys::statvfs::statvfs;
use palisade_control::{DiskState, ResourceStatus};
use tonic::{Code, Status};

use super::{filesystem, mounts};
use crate::catalog::Owned;
use crate::proto::volume_usage::Unit;
use crate::proto::{NodeExpandVolumeRequest, NodeGetVolumeStatsResponse, VolumeCondition, VolumeUsage};
use crate::{Result, engine};

pub fn statistics(volume: &Owned, path: &Path) -> Result<NodeGetVolumeStatsResponse> {
    check_mounted(volume, path)?;
    let has_filesystem = volume.access.has_filesystem();
    let problem = match engine::status(volume.id())? {
        None => Some("its engine is not running"),
        Some(state) if state.force_io_failures => Some("its I/O fails until the pod is replaced"),
        Some(state) if state.suspended() => Some("its I/O is suspended"),
        Some(_) if has_filesystem && filesystem::has_failed(path) => Some("its file system has failed"),
        Some(state) => is_degraded(&state).then_some("a replica or a vote is missing"),
    };
    let usage = match has_filesystem.then(|| statvfs(path)) {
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
    let message = problem
        .map_or_else(|| "ok".to_owned(), |why| format!("{why}; see 'palisade explain {}'", volume.id()));
    Ok(NodeGetVolumeStatsResponse {
        usage,
        volume_condition: Some(VolumeCondition { abnormal: problem.is_some(), message }),
    })
}

/// Returns the size.
pub fn expand(volume: &Owned, request: &NodeExpandVolumeRequest) -> Result<i64> {
    check_mounted(volume, request.volume_path.as_ref())?;
    volume.access.check(request.volume_capability.as_slice(), Code::InvalidArgument)?;
    if request.capacity_range.unwrap_or_default().choose(0, 0)? > volume.bytes() {
        return Err(Status::out_of_range(format!("'{}' has only {} bytes", volume.id(), volume.bytes())));
    }
    // The pod's own mount may be read-only.
    if let Some(staged) = mounts::of(volume)?.first().filter(|_| volume.access.has_filesystem()) {
        filesystem::grow(volume, &staged.mount_point)?;
    }
    Ok(volume.bytes())
}

fn is_degraded(state: &ResourceStatus) -> bool {
    let own = state.devices.iter().map(|device| (device.client, device.disk_state));
    let peers = state.connections.iter().flat_map(|peer| &peer.peer_devices);
    let mut disks = own.chain(peers.map(|device| (device.peer_client, device.peer_disk_state)));
    !state.connections.iter().all(engine::is_connected)
        || disks.any(|(is_client, disk)| !is_client && disk != DiskState::UpToDate)
}

fn check_mounted(volume: &Owned, path: &Path) -> Result<()> {
    let found = mounts::at(path)?.filter(|mount| mounts::is_of(mount, volume));
    found
        .map(drop)
        .ok_or_else(|| Status::not_found(format!("'{}' is not mounted at {}", volume.id(), path.display())))
}

fn usage(unit: Unit, counts: [u64; 3]) -> VolumeUsage {
    let [total, free, available] = counts.map(|count| i64::try_from(count).unwrap_or(i64::MAX));
    VolumeUsage { available, total, used: total - free, unit: unit.into() }
}
