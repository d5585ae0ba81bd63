//! `palisade snapshots view`: point-in-time views and checkpoints on this node. The engine does the work (`engine/daemon/src/view`).

use anyhow::{Context, Result, bail};
use palisade_control::{
    CheckpointStatus, ClientError, Command as Request, NewView, Payload, ViewList, ViewStatus,
    running_resources,
};
use palisade_volume::engines::reply::{call, payload};
use palisade_volume::{engines, guard};
use serde::Serialize;

/// A view or a checkpoint, with its resource.
#[derive(Debug, Serialize)]
pub struct Entry<T> {
    pub resource: String,
    #[serde(flatten)]
    pub status: T,
}

#[derive(Debug, Default, Serialize)]
pub struct Listing {
    pub views: Vec<Entry<ViewStatus>>,
    pub checkpoints: Vec<Entry<CheckpointStatus>>,
}

pub fn create(resource: &str, request: NewView) -> Result<Entry<ViewStatus>> {
    guard::check_finished(resource)?;
    let Payload::View(status) = call(resource, Request::CreateView(request))? else {
        bail!("{resource}: unexpected reply from the engine");
    };
    Ok(Entry { resource: resource.to_owned(), status })
}

pub fn delete(resource: &str, name: &str, force: bool) -> Result<()> {
    call(resource, Request::DeleteView { name: name.to_owned(), force }).map(drop)
}

pub fn forget(resource: &str, checkpoint: &str) -> Result<()> {
    call(resource, Request::DeleteCheckpoint { name: checkpoint.to_owned() }).map(drop)
}

pub fn list(wanted: Option<&str>) -> Result<Listing> {
    let resources = match wanted {
        Some(resource) => vec![resource.to_owned()],
        None => running_resources().context("cannot list the running engines")?,
    };
    let mut listing = Listing::default();
    for resource in resources {
        let reply = match engines::call(&resource, Request::ListViews) {
            // An engine that is dead, or older than this command, has no views.
            Err(ClientError::NotRunning { .. } | ClientError::Closed { .. }) if wanted.is_none() => {
                continue;
            }
            reply => reply,
        };
        if let Payload::Views(ViewList { views, checkpoints }) = payload("snapshots view", &resource, reply)?
        {
            listing.views.extend(entries(&resource, views));
            listing.checkpoints.extend(entries(&resource, checkpoints));
        }
    }
    Ok(listing)
}

fn entries<T>(resource: &str, all: Vec<T>) -> impl Iterator<Item = Entry<T>> {
    all.into_iter().map(|status| Entry { resource: resource.to_owned(), status })
}
