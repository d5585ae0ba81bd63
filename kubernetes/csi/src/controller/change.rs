//! Grows and deletes volumes.

use palisade_api::action::Action;
use palisade_api::text::Text;
use tonic::{Code, Status};

use super::capacity;
use super::status::Report;
use crate::Result;
use crate::catalog::{Catalog, Kind, Owned, tag};
use crate::manager::{self, field};
use crate::proto::CapacityRange;

/// Any volume that the driver did not create counts as absent.
pub fn delete(catalog: &Catalog, kind: Kind, id: &str) -> Result<()> {
    let Some(volume) = catalog.find(kind, id)? else { return Ok(()) };
    match remove(&volume) {
        Err(why) if manager::has_failed(&why) && Report::read()?.is_in_use(id) => {
            Err(Status::failed_precondition(why.message()))
        }
        result => result,
    }
}

pub fn remove(volume: &Owned) -> Result<()> {
    let on = volume.entry.nodes.iter().map(field).collect::<Result<_>>()?;
    manager::run(&Action::DeleteVolume {
        name: field(volume.id())?,
        on,
        id: Some(field(&volume.entry.id)?),
        removed_on: None,
        force: false,
    })
}

pub fn expand(volume: &mut Owned, range: CapacityRange) -> Result<()> {
    let bytes = range.choose(0, 0)?;
    if bytes <= volume.bytes() {
        return Ok(());
    }
    let grown = grow(volume.id(), bytes, volume.is_sparse());
    volume.set(tag::BYTES, grown.map_err(|why| capacity::classify(why, Code::OutOfRange))?)
}

/// Returns the new size.
pub fn grow(id: &str, bytes: i64, sparse: bool) -> Result<i64> {
    match manager::run(&Action::GrowVolume { name: field(id)?, size: size(bytes)?, sparse }) {
        // An administrator may have grown it further. If only the file system has failed, its node reports that.
        Err(why) if manager::has_failed(&why) => {
            Report::read()?.bytes(id).filter(|now| *now >= bytes).ok_or(why)
        }
        result => result.map(|()| bytes),
    }
}

pub fn size(bytes: i64) -> Result<Text> {
    field(format!("{}K", bytes / 1024))
}
