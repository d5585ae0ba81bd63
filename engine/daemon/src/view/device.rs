//! Serves one volume of a view as a read-only block device, from a thread of its own.
//!
//! The calls block, each with a timeout. Errors are the text for the administrator.

use super::image::Image;
use super::requests::Requests;
use crate::front::device::wanted;
use crate::sys;
use palisade_export::{
    BackendKind, BufferPool, DeviceEvent, DeviceExport, DeviceParams, check_unused, open_device,
};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long the kernel may take to create or remove the device.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Receives the result of an attach or a detach.
type Waiter = mpsc::Sender<Result<(), String>>;

/// The device. Dropping it begins to remove it by force.
pub(super) struct Device {
    path: PathBuf,
    /// Requests to detach, and whether by force.
    detaches: mpsc::Sender<(bool, Waiter)>,
    bell: Arc<OwnedFd>,
    thread: JoinHandle<()>,
}

/// The thread's side.
struct Worker {
    export: Box<dyn DeviceExport>,
    requests: Requests,
    detaches: mpsc::Receiver<(bool, Waiter)>,
    bell: Arc<OwnedFd>,
    waiter: Waiter,
}

impl Device {
    /// Creates the device with the first backend that works.
    pub(super) fn attach(
        params: &DeviceParams,
        image: &Arc<Image>,
        pool: &BufferPool,
    ) -> Result<Self, String> {
        let mut kind = BackendKind::for_views(wanted().as_deref());
        loop {
            let (waiter, result) = mpsc::channel();
            let device = Self::start(kind, params, image, pool, waiter)
                .map_err(|e| format!("cannot create {}: {e}", params.node().display()))?;
            match device.await_change(&result) {
                Ok(()) => return Ok(device),
                Err(why) => kind = kind.next().ok_or(why)?,
            }
        }
    }

    /// The node, unless the device is gone.
    pub(super) fn path(&self) -> Option<&Path> {
        (!self.thread.is_finished()).then_some(&self.path)
    }

    /// Removes the device. Without `force`, the error names its users.
    pub(super) fn detach(&self, force: bool) -> Result<(), String> {
        self.await_change(&self.begin_detach(force))
    }

    fn start(
        kind: BackendKind,
        params: &DeviceParams,
        image: &Arc<Image>,
        pool: &BufferPool,
        waiter: Waiter,
    ) -> io::Result<Self> {
        let (sender, detaches) = mpsc::channel();
        let bell = Arc::new(sys::bell()?);
        let (export, requests) = (open_device(kind, pool.clone())?, Requests::new(Arc::clone(image))?);
        let worker = Worker { export, requests, detaches, bell: Arc::clone(&bell), waiter };
        let (path, params) = (params.node(), params.clone());
        let thread =
            std::thread::Builder::new().name("view-device".into()).spawn(move || worker.run(params))?;
        Ok(Self { path, detaches: sender, bell, thread })
    }

    fn begin_detach(&self, force: bool) -> mpsc::Receiver<Result<(), String>> {
        let (waiter, result) = mpsc::channel();
        // The thread has exited if the device is gone.
        let _ = self.detaches.send((force, waiter));
        sys::ring_bell(self.bell.as_fd());
        result
    }

    fn await_change(&self, result: &mpsc::Receiver<Result<(), String>>) -> Result<(), String> {
        match result.recv_timeout(CHANGE_TIMEOUT) {
            Ok(result) => result,
            Err(mpsc::RecvTimeoutError::Disconnected) => Ok(()),
            Err(mpsc::RecvTimeoutError::Timeout) => Err(format!(
                "timed out after {} s waiting for the kernel to change {}",
                CHANGE_TIMEOUT.as_secs(),
                self.path.display()
            )),
        }
    }
}

/// Removes the devices of a view. Without `force`, all of them stay if one is in use.
pub(super) fn detach_all(devices: &[Arc<Device>], force: bool) -> Result<(), String> {
    if !force {
        devices
            .iter()
            .filter_map(|device| device.path())
            .try_for_each(check_unused)
            .map_err(|e| e.to_string())?;
    }
    devices.iter().try_for_each(|device| device.detach(force))
}

impl Drop for Device {
    fn drop(&mut self) {
        self.begin_detach(true);
    }
}

impl Worker {
    fn run(mut self, params: DeviceParams) {
        let path = params.node();
        self.export.attach(params);
        if let Err(why) = self.serve() {
            tracing::warn!("view device {}: {why}", path.display());
            let _ = self.waiter.send(Err(why));
        }
    }

    /// Runs until the device is gone.
    fn serve(&mut self) -> Result<(), String> {
        let mut forced = false;
        loop {
            self.requests.wait(&[self.export.event_fd(), self.bell.as_fd()]).map_err(|e| e.to_string())?;
            sys::clear_bell(self.bell.as_fd());
            while let Ok((force, waiter)) = self.detaches.try_recv() {
                (forced, self.waiter) = (forced || force, waiter);
                self.export.detach(force);
            }
            while let Some(event) = self.export.next_event() {
                match event {
                    DeviceEvent::Request(request) => self.requests.start(request),
                    DeviceEvent::Attached(Ok(())) => drop(self.waiter.send(Ok(()))),
                    DeviceEvent::Detached(Ok(())) => return Ok(()),
                    DeviceEvent::Detached(Err(e)) if !forced => drop(self.waiter.send(Err(e.to_string()))),
                    DeviceEvent::Attached(Err(e)) | DeviceEvent::Detached(Err(e)) => {
                        return Err(e.to_string());
                    }
                    DeviceEvent::Lost(why) => return Err(why),
                    DeviceEvent::Used(_) | DeviceEvent::Resized(_) => {}
                }
            }
            self.requests.replies().into_iter().for_each(|(id, reply)| self.export.complete(id, reply));
            self.export.flush();
        }
    }
}
