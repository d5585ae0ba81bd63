//! What a snapshot holds, by the metadata in it.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::Path;

use anyhow::Result;
use palisade_metadata::{DeviceFlags, Kind, SECTOR_SIZE, image};
use palisade_os::file::failed;
use palisade_volume::config;
use serde::{Deserialize, Serialize};

use crate::{inventory, snapshot as local};

/// What one node's snapshot contains.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Contents {
    pub bytes: u64,
    pub data: Data,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Data {
    /// The time in its tag.
    Tagged(u64),
    /// See [`palisade_volume::storage::snapshots::Snapshot::is_of_earlier_disk`].
    OfEarlierDisk,
    /// It has no tag, and was UpToDate in its own view.
    Generation {
        uuid: u64,
        ancestors: Vec<u64>,
    },
    Outdated,
    Inconsistent,
    /// It has neither a tag nor metadata.
    Unknown,
}

/// Examines a snapshot of this node.
pub fn probe(name: &str, label: &str) -> Result<Contents> {
    let (disk, snapshot) = local::find_valid(name, label)?;
    if let Some(tag) = snapshot.tag {
        let data = if snapshot.is_of_earlier_disk { Data::OfEarlierDisk } else { Data::Tagged(tag.time_ms) };
        return Ok(Contents { bytes: tag.bytes, data });
    }
    let config = config::configuration()?;
    let is_internal =
        config.as_ref().and_then(|config| config.resource(name)).is_some_and(inventory::is_metadata_internal);
    let contents = read_metadata(&disk.open_snapshot(label)?, is_internal);
    disk.close_snapshot(label).and(contents)
}

/// With external metadata, a superblock at the end would be part of the data.
fn read_metadata(path: &Path, is_internal: bool) -> Result<Contents> {
    let mut file = File::open(path).map_err(failed("open", path))?;
    let Some((superblock, ..)) =
        image::read_superblock(&file, Kind::Internal, None).ok().filter(|_| is_internal)
    else {
        let bytes = file.seek(SeekFrom::End(0)).map_err(failed("read", path))?;
        return Ok(Contents { bytes, data: Data::Unknown });
    };
    // The lowest bit of a UUID is the role.
    let generation = |uuid: &u64| uuid & !1;
    let bytes = superblock.effective_size_sectors.saturating_mul(SECTOR_SIZE);
    let data = if bytes == 0 || !superblock.flags.contains(DeviceFlags::CONSISTENT) {
        Data::Inconsistent
    } else if superblock.flags.contains(DeviceFlags::WAS_UP_TO_DATE) {
        let ancestors = superblock.peers.iter().map(|peer| &peer.bitmap_uuid).chain(&superblock.history);
        Data::Generation {
            uuid: generation(&superblock.current_uuid),
            ancestors: ancestors.map(generation).collect(),
        }
    } else {
        Data::Outdated
    };
    Ok(Contents { bytes, data })
}
