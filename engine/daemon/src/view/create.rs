//! Creates a view: first its stores, then the point in time, then its devices.
//!
//! For the point in time, new writes are paused until those in flight have completed. The disks then have every write
//! that any writer has seen complete on them, and none that depends on one they lack: the core submits an epoch only
//! after the one before it. A power cut could leave the same state.

use super::commands::{check_name, refuse};
use super::device::Device;
use super::gate::{Copier, STALL_TIMEOUT};
use super::image::Image;
use super::nbd::Server;
use super::store::Store;
use super::{View, Volume};
use crate::checkpoint;
use crate::control::ReplyTo;
use crate::core_api::{Core, Time, VolumeNr};
use crate::engine::{Engine, Token};
use crate::front::device::is_unwanted;
use palisade_control::{NewView, Payload, Refusal, Reply};
use palisade_export::DeviceParams;
use palisade_export::nbd::{CONTEXT_DIRTY_BITMAP, Export};
use palisade_metadata::note::state_directory;
use palisade_wire::enums::DiskState;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Views of one resource. Each adds a copy to the first write of a block.
const VIEWS_MAX: usize = 8;
/// How long the directory may take to create the stores.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// A view that waits for its point in time.
pub(super) struct Creation {
    to: ReplyTo,
    request: NewView,
    stores: Vec<(VolumeNr, Store)>,
    /// When to stop waiting, and release the paused writes.
    pub(super) until: Time,
}

impl Engine {
    /// Carries out `snapshots view create`.
    pub(crate) fn create_view(&mut self, to: ReplyTo, request: NewView) -> Result<(), Refusal> {
        self.check_views_idle()?;
        self.check_request(&request).map_err(refuse)?;
        let volumes: Vec<(VolumeNr, u32)> =
            self.local.volumes.iter().map(|(vnr, volume)| (VolumeNr(*vnr), volume.minor)).collect();
        volumes.iter().try_for_each(|(vnr, _)| self.viewable_size(*vnr).map(drop)).map_err(refuse)?;
        self.views.busy = true;
        let (directory, max_size) = (request.directory.clone(), request.max_size);
        self.offload(
            move || create_stores_in_time(directory, max_size, volumes),
            move |engine, stores| match stores {
                Ok(stores) => {
                    let timeouts = stores.iter().map(|(vnr, _)| engine.hold_timeout(*vnr));
                    let until = engine.now() + timeouts.fold(STALL_TIMEOUT, Duration::min);
                    engine.views.creation = Some(Creation { to, request, stores, until });
                }
                Err(why) => engine.finish_view_command(to, Err(format!("{why}; choose another with --dir"))),
            },
        );
        Ok(())
    }

    fn check_request(&self, request: &NewView) -> Result<(), String> {
        check_name("view", &request.name)?;
        request
            .checkpoint
            .iter()
            .chain(&request.since)
            .try_for_each(|name| check_name("checkpoint", name))?;
        if self.views.find(&request.name).is_some() {
            return Err(format!("view '{}' already exists; delete it, or choose another name", request.name));
        }
        if self.views.list.len() >= VIEWS_MAX {
            return Err(format!(
                "the resource has {VIEWS_MAX} views, which is the maximum; delete one first"
            ));
        }
        if self.local.volumes.is_empty() {
            return Err("the resource has no volume".into());
        }
        if let Some(directory) = request.directory.as_ref().filter(|directory| directory.is_relative()) {
            return Err(format!("invalid directory '{}'; use an absolute path", directory.display()));
        }
        request.checkpoint.iter().try_for_each(|name| self.checkpoints.check_new(name))
    }

    /// The size of a volume, if its disk can have a view.
    fn viewable_size(&self, vnr: VolumeNr) -> Result<u64, String> {
        let state = self.core.as_ref().map_or(DiskState::Diskless, |core| core.state().disk(vnr));
        match self.front.sizes.get(&vnr) {
            Some(size) if *size > 0 && state == DiskState::UpToDate => Ok(*size),
            _ => Err(format!(
                "the disk of volume {vnr} is {state:?}, and a view needs an UpToDate disk; wait for the resync, \
                 or use another node"
            )),
        }
    }

    /// Takes the point in time if no write is in flight. Called once per turn, when the core has handled every completion.
    pub(crate) fn continue_view_creation(&mut self) {
        let is_write = |token: &Token| matches!(token, Token::Disk(job) if job.writes_data());
        let Some(creation) = self.views.creation.take_if(|_| !self.ring.tokens().any(is_write)) else {
            return;
        };
        let Creation { to, request, stores, .. } = creation;
        let untracked = |since: &&String| stores.iter().any(|(vnr, _)| !self.checkpoints.has(*vnr, since));
        let warnings = Vec::from_iter(request.since.as_ref().filter(untracked).map(|since| {
            format!("this node has no checkpoint '{since}', so the view reports everything as changed")
        }));
        let name = request.name.clone();
        let added = self.add_view(request, stores);
        self.resume_writes();
        match added {
            Ok(()) => self.attach_view_devices(to, name, warnings),
            Err(why) => self.finish_view_command(to, Err(why)),
        }
    }

    /// Refuses the view that waits for its point in time, if there is one.
    pub(super) fn abort_creation(&mut self, why: &str) {
        if let Some(Creation { to, .. }) = self.views.creation.take() {
            self.resume_writes();
            self.finish_view_command(to, Err(why.to_owned()));
        }
    }

    fn resume_writes(&mut self) {
        std::mem::take(&mut self.views.paused).into_iter().for_each(|write| self.write_data(write));
    }

    /// Adds a view of the disks as they are now, with its checkpoint; or neither.
    fn add_view(&mut self, request: NewView, stores: Vec<(VolumeNr, Store)>) -> Result<(), String> {
        if self.core.as_ref().is_some_and(Core::writes_out_of_order) {
            return Err("a peer has just disconnected, and its last writes are not on disk yet; retry".into());
        }
        let created = palisade_os::clock::unix_seconds();
        let volumes = stores.into_iter().map(|(vnr, store)| self.view_volume(&request, vnr, store));
        let volumes = volumes.collect::<Result<Vec<Volume>, String>>()?;
        if let Some(name) = &request.checkpoint {
            let sizes = volumes.iter().map(|volume| (volume.vnr, volume.image.size()));
            self.checkpoints.add(name, created, sizes)?;
        }
        self.views.list.push(View { request, created, volumes });
        Ok(())
    }

    fn view_volume(&mut self, request: &NewView, vnr: VolumeNr, store: Store) -> Result<Volume, String> {
        let size = self.viewable_size(vnr)?;
        let disk = self.backings.get(&vnr).map_or_default(|backing| backing.blocks());
        let changed = request.since.as_ref().map(|since| self.checkpoints.changed_since(vnr, since, size));
        let label = format!("{}/{vnr}: view '{}'", self.name, request.name);
        let image = Arc::new(Image::new(label, size, disk, store, changed.transpose()?)?);
        let export = Export {
            name: format!("{}/{vnr}@{}", self.name, request.name),
            description: format!("view {} of volume {vnr} of resource {}", request.name, self.name),
            size,
            block_min: 512,
            block_preferred: checkpoint::GRANULARITY,
            read_only: true,
            discard: false,
            rotational: false,
            bitmap: request.since.as_ref().map(|since| format!("{CONTEXT_DIRTY_BITMAP}{since}")),
        };
        let socket = self.view_socket_dir().join(format!("{}.{vnr}.nbd", request.name));
        let server = Server::start(&socket, export, Arc::clone(&image), self.pool.clone())
            .map_err(|e| format!("cannot listen on {}: {e}; choose another name", socket.display()))?;
        let copier = Copier::new(self.id()).map_err(|e| format!("cannot create an event descriptor: {e}"))?;
        let scrub_records = self.core.as_ref().map_or_default(|core| core.scrub_records(vnr).to_vec());
        Ok(Volume { vnr, image, scrub_records, copier, server, device: None })
    }

    /// Creates the devices of a new view, and replies. If that fails, the view and its checkpoint are removed.
    fn attach_view_devices(&mut self, to: ReplyTo, name: String, warnings: Vec<String>) {
        let view = self.views.find(&name).filter(|view| view.request.device && !is_unwanted());
        let volumes = view.iter().flat_map(|view| &view.volumes);
        let wanted: Vec<_> = volumes
            .filter_map(|v| Some((self.view_device_params(&name, v)?, Arc::clone(&v.image))))
            .collect();
        let pool = self.pool.clone();
        self.offload(
            move || wanted.iter().map(|(params, image)| Device::attach(params, image, &pool)).collect(),
            move |engine, devices| {
                let result = engine.view_devices_attached(&name, devices);
                engine.finish_view_command(to, result.map(|payload| Reply::Ok { payload, warnings }));
            },
        );
    }

    fn view_device_params(&self, name: &str, volume: &Volume) -> Option<DeviceParams> {
        let (minor, offer) = (self.local.volumes.get(&volume.vnr.0)?.minor, self.offer(volume.vnr));
        Some(DeviceParams {
            logical_block: offer.block,
            read_only: true,
            discard: false,
            view: Some(name.to_owned()),
            takeover_timeout: Some(std::time::Duration::ZERO),
            ..DeviceParams::new(minor, offer.whole(volume.image.size()))
        })
    }

    fn view_devices_attached(
        &mut self,
        name: &str,
        devices: Result<Vec<Device>, String>,
    ) -> Result<Payload, String> {
        let view =
            self.views.list.iter_mut().find(|view| view.request.name == name).ok_or("the view is gone")?;
        match devices {
            Ok(devices) => {
                for (volume, device) in view.volumes.iter_mut().zip(devices) {
                    volume.device = Some(Arc::new(device));
                }
                tracing::info!("{}: created view '{name}'", self.name);
                Ok(Payload::View(view.status()))
            }
            Err(why) => {
                if let Some(checkpoint) = &view.request.checkpoint {
                    self.checkpoints.remove(checkpoint);
                }
                self.remove_view(name);
                Err(format!("{why}; with --no-device, the view is served over NBD only"))
            }
        }
    }
}

/// Creates a store for each volume, which is given with its minor. Blocks for at most [`STORE_TIMEOUT`].
fn create_stores_in_time(
    directory: Option<PathBuf>,
    max_size: u64,
    volumes: Vec<(VolumeNr, u32)>,
) -> Result<Vec<(VolumeNr, Store)>, String> {
    let is_default = directory.is_none();
    let directory = directory.unwrap_or_else(|| state_directory(None));
    let timed_out =
        format!("directory {} did not respond within {} s", directory.display(), STORE_TIMEOUT.as_secs());
    let (sender, receiver) = mpsc::channel();
    let create = move || {
        if is_default {
            // If that fails, so does the store, with a message.
            let _ = palisade_os::file::create_dirs(&directory);
        }
        drop(sender.send(create_stores(&directory, max_size, &volumes)));
    };
    let thread = std::thread::Builder::new().name("view-create".into()).spawn(create);
    thread.map_err(|e| format!("cannot start a thread: {e}"))?;
    receiver.recv_timeout(STORE_TIMEOUT).unwrap_or(Err(timed_out))
}

fn create_stores(
    directory: &Path,
    max_size: u64,
    volumes: &[(VolumeNr, u32)],
) -> Result<Vec<(VolumeNr, Store)>, String> {
    let file_system = directory.metadata().map(|found| found.dev()).ok();
    let create = |&(vnr, minor): &(VolumeNr, u32)| {
        // Saving a block there would be a write that has to wait for a block to be saved.
        if DeviceParams::new(minor, 0).node().metadata().is_ok_and(|node| Some(node.rdev()) == file_system) {
            return Err(format!("directory {} is on volume {vnr} itself", directory.display()));
        }
        Ok((vnr, Store::create(directory, max_size)?))
    };
    volumes.iter().map(create).collect()
}
