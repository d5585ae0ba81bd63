//! Point-in-time views: all volumes of the resource as they were at one moment, read-only (`docs/views.md`).
//!
//! A view must never return wrong data, and never fail the replication: when in doubt, the view fails. The core knows
//! nothing of views. To it, a write that waits for a copy is a slow write.
//!
//! | module | job | runs on |
//! | --- | --- | --- |
//! | [`create`], [`commands`] | the commands | the loop |
//! | [`gate`] | holds a write back until its old blocks are saved | the loop |
//! | [`image`] | the content of one volume: saved blocks over the live disk | any thread |
//! | [`store`] | the file with the saved blocks | the view's threads |
//! | [`nbd`], [`device`] | the front ends | a thread each |
//! | [`requests`] | serves their requests, with a timeout | the view's threads |
//!
//! Neither the loop nor the threads that the disks need ever touch a store, which may hang.

mod commands;
mod create;
mod device;
pub(crate) mod gate;
mod image;
mod nbd;
mod requests;
mod store;

use crate::core_api::VolumeNr;
use crate::engine::Engine;
use create::Creation;
use device::Device;
use gate::{Copier, Write};
use image::Image;
use palisade_control::{NewView, ViewStatus, ViewVolume};
use std::sync::Arc;

/// The views of the resource.
#[derive(Default)]
pub(crate) struct Views {
    list: Vec<View>,
    /// A command is creating or deleting a view. There is one at a time.
    busy: bool,
    /// The view that waits for the writes in flight to complete.
    creation: Option<Creation>,
    /// The writes that arrived meanwhile.
    paused: Vec<Write>,
}

struct View {
    request: NewView,
    /// Seconds since 1970.
    created: u64,
    volumes: Vec<Volume>,
}

/// One volume of a view.
struct Volume {
    vnr: VolumeNr,
    image: Arc<Image>,
    /// A copy, because the live records describe later data.
    scrub_records: Vec<u64>,
    copier: Copier,
    server: nbd::Server,
    device: Option<Arc<Device>>,
}

impl Views {
    /// Whether the engine may exit: it would leave a half-created device behind otherwise.
    pub(crate) fn is_idle(&self) -> bool {
        !self.busy
    }

    /// Whether a view exists, or is about to.
    pub(crate) fn any(&self) -> bool {
        self.busy || !self.list.is_empty()
    }

    fn find(&self, name: &str) -> Option<&View> {
        self.list.iter().find(|view| view.request.name == name)
    }

    fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.list.iter().flat_map(|view| &view.volumes)
    }

    fn volumes_mut(&mut self) -> impl Iterator<Item = &mut Volume> {
        self.list.iter_mut().flat_map(|view| &mut view.volumes)
    }
}

impl View {
    fn status(&self) -> ViewStatus {
        let status = |volume: &Volume| ViewVolume {
            volume: volume.vnr.0,
            size: volume.image.size(),
            socket: volume.server.path().to_owned(),
            device: volume.device.as_ref().and_then(|device| device.path()).map(Into::into),
            used: volume.image.used(),
            changed: volume.image.changed_bytes(),
            failure: volume.image.failure(),
        };
        ViewStatus {
            name: self.request.name.clone(),
            created: self.created,
            since: self.request.since.clone(),
            max_size: self.request.max_size,
            volumes: self.volumes.iter().map(status).collect(),
        }
    }

    fn devices(&self) -> Vec<Arc<Device>> {
        self.volumes.iter().filter_map(|volume| volume.device.clone()).collect()
    }
}

impl Engine {
    /// Fails the views of a volume whose disk is about to change in a way that the gate does not see.
    pub(crate) fn fail_views(&mut self, vnr: VolumeNr, why: &str) {
        let of_volume = self.views.volumes().filter(|volume| volume.vnr == vnr);
        of_volume.for_each(|volume| volume.image.fail(why));
        self.release_failed();
        self.abort_creation(why);
    }

    /// Fails the views that are larger than their volume is now.
    pub(crate) fn fail_views_beyond(&mut self, vnr: VolumeNr, size: u64) {
        let cut = self.views.volumes().filter(|volume| volume.vnr == vnr && volume.image.size() > size);
        cut.for_each(|volume| volume.image.fail("the volume has shrunk"));
        self.release_failed();
    }

    /// Removes all views before the engine exits, even those in use: a backup must not keep a node from stopping.
    pub(crate) fn close_views(&mut self) {
        for device in std::mem::take(&mut self.views.list).iter().flat_map(View::devices) {
            if let Err(why) = device.detach(true) {
                tracing::warn!("{}: {why}", self.name);
            }
        }
    }

    /// Removes the sockets that the views of a dead engine left.
    pub(crate) fn remove_stale_view_sockets(&self) {
        nbd::remove_stale(&self.view_socket_dir());
    }

    fn view_socket_dir(&self) -> std::path::PathBuf {
        self.runtime.join(format!("{}.views", self.name))
    }
}
