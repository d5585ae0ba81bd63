//! Describes and lists volumes and snapshots.

use tonic::Status;

use super::status::Report;
use crate::catalog::{Catalog, Kind, Owned, tag};
use crate::proto::volume_content_source::{SnapshotSource, Type, VolumeSource};
use crate::proto::*;
use crate::{Result, topology};

pub fn volume(volume: &Owned) -> Volume {
    let of_volume =
        volume.tag(tag::FROM_VOLUME).map(|id| Type::Volume(VolumeSource { volume_id: id.into() }));
    let of_snapshot =
        volume.tag(tag::FROM_SNAPSHOT).map(|id| Type::Snapshot(SnapshotSource { snapshot_id: id.into() }));
    Volume {
        capacity_bytes: volume.bytes(),
        volume_id: volume.id().to_owned(),
        content_source: of_volume.or(of_snapshot).map(|source| VolumeContentSource { r#type: Some(source) }),
        accessible_topology: vec![topology::of_volumes()],
        ..Volume::default()
    }
}

pub fn snapshot(snapshot: &Owned) -> Snapshot {
    Snapshot {
        size_bytes: snapshot.bytes(),
        snapshot_id: snapshot.id().to_owned(),
        source_volume_id: snapshot.tag(tag::FROM_VOLUME).unwrap_or_default().to_owned(),
        creation_time: Some(prost_types::Timestamp { seconds: snapshot.number(tag::TIME), nanos: 0 }),
        ready_to_use: true,
    }
}

pub fn one_volume(catalog: &Catalog, id: &str) -> Result<ControllerGetVolumeResponse> {
    let volume = Some(volume(&catalog.get(Kind::Volume, id)?));
    let volume_condition = Some(Report::read()?.condition(id));
    let status =
        Some(controller_get_volume_response::VolumeStatus { volume_condition, ..Default::default() });
    Ok(ControllerGetVolumeResponse { volume, status })
}

pub fn volumes(catalog: &Catalog, request: &ListVolumesRequest) -> Result<ListVolumesResponse> {
    let mut all = catalog.list(Kind::Volume)?;
    let next_token = keep_page(catalog, &mut all, &request.starting_token, request.max_entries)?;
    if all.is_empty() {
        return Ok(ListVolumesResponse::default());
    }
    let report = Report::read()?;
    let entry = |one: &Owned| {
        let volume_condition = Some(report.condition(one.id()));
        let status = Some(list_volumes_response::VolumeStatus { volume_condition, ..Default::default() });
        list_volumes_response::Entry { volume: Some(volume(one)), status }
    };
    Ok(ListVolumesResponse { entries: all.iter().map(entry).collect(), next_token })
}

pub fn snapshots(catalog: &Catalog, request: &ListSnapshotsRequest) -> Result<ListSnapshotsResponse> {
    let (mut all, id, source) =
        (catalog.list(Kind::Snapshot)?, &request.snapshot_id, &request.source_volume_id);
    all.retain(|one| id.is_empty() || one.id() == id);
    all.retain(|one| source.is_empty() || one.tag(tag::FROM_VOLUME) == Some(source));
    let next_token = keep_page(catalog, &mut all, &request.starting_token, request.max_entries)?;
    let entries = all.iter().map(|one| list_snapshots_response::Entry { snapshot: Some(snapshot(one)) });
    Ok(ListSnapshotsResponse { entries: entries.collect(), next_token })
}

/// Returns the token of the next page. That is its first ID, so it stays valid whatever is created or deleted.
fn keep_page(catalog: &Catalog, all: &mut Vec<Owned>, token: &str, entries_max: i32) -> Result<String> {
    let count =
        usize::try_from(entries_max).map_err(|_| Status::invalid_argument("max_entries is negative"))?;
    if !token.is_empty() && !catalog.is_id(token) {
        return Err(Status::aborted("invalid starting_token"));
    }
    all.retain(|one| one.id() >= token);
    let count = if count == 0 { all.len() } else { count.min(all.len()) };
    Ok(all.split_off(count).first().map_or_default(|next| next.id().to_owned()))
}
