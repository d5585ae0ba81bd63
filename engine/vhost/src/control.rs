//! The thread that answers the hypervisor's messages. Any error closes the connection.

use crate::Phase;
use crate::device::{Device, Shared};
use crate::inflight::{self, Inflight};
use crate::memory;
use crate::queue::{Queue, nonblocking, signal};
use crate::request::{Disk, QUEUES_MAX};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::mem::{MaybeUninit, take};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, PoisonError};
use vhost::vhost_user::message::{
    FrontendReq, VhostTransferStateDirection, VhostTransferStatePhase, VhostUserConfigFlags,
    VhostUserInflight, VhostUserLog, VhostUserMemoryRegion, VhostUserShMemConfig, VhostUserSharedMsg,
    VhostUserSingleMemoryRegion, VhostUserVringAddrFlags, VhostUserVringState,
};
use vhost::vhost_user::{
    BackendReqHandler, Error, GpuBackend, Result, VhostUserBackendReqHandlerMut,
    VhostUserProtocolFeatures as Protocol, VhostUserVirtioFeatures as Vhost,
};
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VIRTIO_RING_F_INDIRECT_DESC};
use virtio_queue::QueueT;
use vm_memory::GuestAddress;

const UNSUPPORTED: Error = Error::InvalidOperation("the feature was not offered");

pub(crate) fn serve(socket: &UnixStream, shared: &Arc<Shared>) {
    let Err(error) = answer_messages(socket, shared);
    let mut device = shared.lock();
    match error {
        Error::Disconnected | Error::SocketBroken(_) => {
            tracing::info!("{}: the guest has disconnected", device.disk.name);
        }
        Error::InactiveOperation(_) => {
            tracing::error!(
                "{}: an old QEMU has reconnected without a handshake; restart it",
                device.disk.name
            );
        }
        Error::ReqHandlerError(error) => {
            tracing::error!("{}: disconnected the guest: {error}", device.disk.name);
        }
        error => tracing::error!("{}: disconnected the guest: {error}", device.disk.name),
    }
    device.close();
    device.queues.clear();
    device.wake();
    // Freeing the memory of a large guest takes too long for the lock.
    let _memory = take(&mut device.memory);
    drop(device);
}

fn answer_messages(socket: &UnixStream, shared: &Arc<Shared>) -> Result<std::convert::Infallible> {
    let control = Control { shared: Arc::clone(shared) };
    let mut handler =
        BackendReqHandler::from_stream(socket.try_clone().map_err(failed)?, Arc::new(Mutex::new(control)));
    loop {
        if let Some(channel) = peek_channel(socket) {
            shared.lock().hypervisor = Some(channel);
        }
        handler.handle_request()?;
        shared.wake();
    }
}

/// Waits for a message, and returns the socket for [`Device::announce_size`] if it has one. The library would hide it.
fn peek_channel(socket: &UnixStream) -> Option<OwnedFd> {
    let (mut code, mut space) = ([0; 4], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut code)],
        &mut ancillary,
        RecvFlags::PEEK | RecvFlags::CMSG_CLOEXEC,
    )
    .ok()?;
    let RecvAncillaryMessage::ScmRights(mut descriptors) = ancillary.drain().next()? else { return None };
    descriptors.next().filter(|_| u32::from_ne_bytes(code) == u32::from(FrontendReq::SET_BACKEND_REQ_FD))
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::ReqHandlerError(io::Error::other(error))
}

/// A queue, which is created when it is first named.
fn queue(queues: &mut Vec<Queue>, index: impl Into<u32>) -> Result<&mut Queue> {
    let index = index.into() as usize;
    while index < usize::from(QUEUES_MAX) && queues.len() <= index {
        queues.push(Queue::new().map_err(failed)?);
    }
    queues.get_mut(index).ok_or(Error::InvalidParam)
}

struct Control {
    shared: Arc<Shared>,
}

impl VhostUserBackendReqHandlerMut for Control {
    fn set_owner(&mut self) -> Result<()> {
        Ok(())
    }

    /// The protocol says to ignore it.
    fn reset_owner(&mut self) -> Result<()> {
        Ok(())
    }

    fn get_features(&mut self) -> Result<u64> {
        let virtio =
            1 << VIRTIO_F_VERSION_1 | 1 << VIRTIO_RING_F_EVENT_IDX | 1 << VIRTIO_RING_F_INDIRECT_DESC;
        Ok(Disk::FEATURES | virtio | (Vhost::PROTOCOL_FEATURES | Vhost::LOG_ALL).bits())
    }

    fn set_features(&mut self, features: u64) -> Result<()> {
        let mut device = self.shared.lock();
        device.features = features;
        device.memory.is_logged = features & Vhost::LOG_ALL.bits() != 0;
        Ok(())
    }

    fn get_protocol_features(&mut self) -> Result<Protocol> {
        Ok(Protocol::MQ
            | Protocol::CONFIG
            | Protocol::BACKEND_REQ
            | Protocol::LOG_SHMFD
            | Protocol::INFLIGHT_SHMFD)
    }

    fn set_protocol_features(&mut self, features: u64) -> Result<()> {
        self.shared.lock().has_handshake = true;
        let has_inflight = features & Protocol::INFLIGHT_SHMFD.bits() != 0;
        has_inflight.then_some(()).ok_or_else(|| failed("its hypervisor does not track requests in flight"))
    }

    fn get_queue_num(&mut self) -> Result<u64> {
        Ok(QUEUES_MAX.into())
    }

    fn get_config(&mut self, offset: u32, size: u32, _: VhostUserConfigFlags) -> Result<Vec<u8>> {
        let config = self.shared.lock().disk.config().into_iter().chain(std::iter::repeat(0));
        Ok(config.skip(offset as usize).take(size as usize).collect())
    }

    fn set_mem_table(
        &mut self,
        regions: &[VhostUserMemoryRegion],
        files: Vec<File>,
        _: Option<bool>,
    ) -> Result<Option<Vec<u64>>> {
        self.shared.lock().memory.set_regions(regions, files).map(|()| None).map_err(failed)
    }

    fn set_log_base(&mut self, log: &VhostUserLog, file: File) -> Result<()> {
        self.shared.lock().memory.log =
            Some(memory::map(file, log.mmap_offset, log.mmap_size).map_err(failed)?);
        Ok(())
    }

    fn get_inflight_fd(&mut self, wanted: &VhostUserInflight) -> Result<(VhostUserInflight, File)> {
        let (file, id) = inflight::create(wanted.num_queues).map_err(failed)?;
        self.shared.lock().id = Some(id);
        let len = file.metadata().map_err(failed)?.len();
        Ok((VhostUserInflight::new(len, 0, wanted.num_queues, wanted.queue_size), file))
    }

    fn set_inflight_fd(&mut self, given: &VhostUserInflight, file: File) -> Result<()> {
        let inflight = Inflight::open(file, given.num_queues).map_err(failed)?;
        let mut device = self.shared.lock();
        if device.id != Some(inflight.id) {
            device.invalidate("the volume may have changed while it was disconnected");
        }
        device.inflight = Some(inflight);
        device.phase = device.phase.max(Phase::Running);
        // QEMU ignores that while the guest is paused.
        device.announce_size();
        Ok(())
    }

    fn set_vring_num(&mut self, index: u32, size: u32) -> Result<()> {
        queue(&mut self.shared.lock().queues, index)?
            .ring
            .try_set_size(size.try_into().map_err(failed)?)
            .map_err(failed)
    }

    fn set_vring_addr(
        &mut self,
        index: u32,
        flags: VhostUserVringAddrFlags,
        descriptors: u64,
        used: u64,
        available: u64,
        log: u64,
    ) -> Result<()> {
        let Device { memory, queues, .. } = &mut *self.shared.lock();
        let (queue, at) = (queue(queues, index)?, |address| memory.translate(address).map_err(failed));
        queue.log_address =
            flags.contains(VhostUserVringAddrFlags::VHOST_VRING_F_LOG).then_some(GuestAddress(log));
        queue.ring.try_set_desc_table_address(at(descriptors)?).map_err(failed)?;
        queue.ring.try_set_avail_ring_address(at(available)?).map_err(failed)?;
        queue.ring.try_set_used_ring_address(at(used)?).map_err(failed)
    }

    /// See [`Queue::start`].
    fn set_vring_base(&mut self, _: u32, _: u32) -> Result<()> {
        Ok(())
    }

    /// Starts a queue.
    fn set_vring_kick(&mut self, index: u8, kick: Option<File>) -> Result<()> {
        let mut device = self.shared.lock();
        let Device { memory, queues, inflight, features, .. } = &mut *device;
        let (queue, kick) = (queue(queues, index)?, kick.ok_or(UNSUPPORTED)?);
        self.shared.watch(&kick).map_err(failed)?;
        if let old @ Some(_) = queue.kick.replace(kick) {
            return self.shared.unwatch(old).map_err(failed);
        }
        let table = inflight.as_ref().and_then(|inflight| inflight.table(index.into()));
        queue.ring.set_event_idx(*features & 1 << VIRTIO_RING_F_EVENT_IDX != 0);
        if queue.start(memory, table.ok_or(Error::InvalidParam)?).is_err() {
            queue.fail();
            device.invalidate("its queue is invalid, or was migrated with requests in flight");
        }
        Ok(())
    }

    /// Stops a queue: the guest is paused, reset or migrated.
    fn get_vring_base(&mut self, index: u32) -> Result<VhostUserVringState> {
        let mut device = self.shared.lock();
        device.is_draining = true;
        device.wake();
        let drained = self.shared.drained.wait_while(device, |device| !device.is_drained());
        let mut device = drained.unwrap_or_else(PoisonError::into_inner);
        device.is_draining = false;
        device.notify();
        let queue = queue(&mut device.queues, index)?;
        queue.ring.set_ready(false);
        self.shared.unwatch(queue.kick.take()).map_err(failed)?;
        Ok(VhostUserVringState::new(index, queue.ring.next_avail().into()))
    }

    fn set_vring_call(&mut self, index: u8, call: Option<File>) -> Result<()> {
        let mut device = self.shared.lock();
        let queue = queue(&mut device.queues, index)?;
        queue.call = nonblocking(call).map_err(failed)?;
        // The last interrupt may have gone to the old descriptor.
        signal(queue.call.as_ref().filter(|_| queue.ring.ready()));
        Ok(())
    }

    fn set_vring_err(&mut self, index: u8, error: Option<File>) -> Result<()> {
        queue(&mut self.shared.lock().queues, index)?.error = nonblocking(error).map_err(failed)?;
        Ok(())
    }

    fn set_vring_enable(&mut self, index: u32, is_enabled: bool) -> Result<()> {
        queue(&mut self.shared.lock().queues, index)?.is_enabled = is_enabled;
        Ok(())
    }

    fn reset_device(&mut self) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn set_config(&mut self, _: u32, _: &[u8], _: VhostUserConfigFlags) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn set_gpu_socket(&mut self, _: GpuBackend) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn get_shared_object(&mut self, _: VhostUserSharedMsg) -> Result<File> {
        Err(UNSUPPORTED)
    }

    fn get_max_mem_slots(&mut self) -> Result<u64> {
        Err(UNSUPPORTED)
    }

    fn add_mem_region(
        &mut self,
        _: &VhostUserSingleMemoryRegion,
        _: File,
        _: Option<bool>,
    ) -> Result<Option<u64>> {
        Err(UNSUPPORTED)
    }

    fn remove_mem_region(&mut self, _: &VhostUserSingleMemoryRegion) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn set_device_state_fd(
        &mut self,
        _: VhostTransferStateDirection,
        _: VhostTransferStatePhase,
        _: File,
    ) -> Result<Option<File>> {
        Err(UNSUPPORTED)
    }

    fn check_device_state(&mut self) -> Result<()> {
        Err(UNSUPPORTED)
    }

    fn get_shmem_config(&mut self) -> Result<VhostUserShMemConfig> {
        Err(UNSUPPORTED)
    }
}
