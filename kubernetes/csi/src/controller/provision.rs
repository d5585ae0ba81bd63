//! Makes the jobs that create a volume succeed or fail as a whole.
//!
//! The volume gets either its size or the mark that it is discarded, and changing tags is atomic. So even with two
//! controllers, none deletes a volume that the other has returned.

use tonic::{Code, Status};

use super::change;
use crate::catalog::{Catalog, Kind, Owned, tag};
use crate::{Result, manager};

/// What an earlier call has created or begun.
pub fn earlier(catalog: &Catalog, kind: Kind, id: &str) -> Result<Option<Owned>> {
    if let Some(finished) = catalog.find(kind, id)?.filter(Owned::is_finished) {
        return Ok(Some(finished));
    }
    manager::wait_for_jobs(id)?;
    let Some(entry) = catalog.entry(id)? else { return Ok(None) };
    match catalog.own(kind, entry) {
        None => {
            Err(Status::already_exists(format!("'{id}' already exists, and was not created by this driver")))
        }
        Some(old) if old.tag(tag::DISCARDED).is_some() => discard(old).map(|()| None),
        old => Ok(old),
    }
}

/// Runs `jobs`, which returns the size. Kubernetes forgets a volume after a final error, so that leaves nothing behind.
pub fn run(catalog: &Catalog, kind: Kind, id: &str, jobs: impl FnOnce() -> Result<i64>) -> Result<Owned> {
    let raced = || Status::aborted(format!("another call has changed '{id}'"));
    let result = match jobs() {
        Err(why) if matches!(why.code(), Code::Unavailable | Code::Aborted) => return Err(why),
        result => result,
    };
    match (result, catalog.find(kind, id)?) {
        (_, Some(volume)) if volume.is_finished() => Err(raced()),
        (Ok(bytes), Some(mut volume)) if volume.tag(tag::DISCARDED).is_none() => {
            volume.set(tag::BYTES, bytes).map(|()| volume)
        }
        (Ok(_), _) => Err(raced()),
        (Err(why), left) => left.map_or(Ok(()), discard).and(Err(why)),
    }
}

fn discard(mut volume: Owned) -> Result<()> {
    volume.set(tag::DISCARDED, 1)?;
    change::remove(&volume).map_err(|why| {
        Status::unavailable(format!("cannot remove the unfinished '{}': {}", volume.id(), why.message()))
    })
}
