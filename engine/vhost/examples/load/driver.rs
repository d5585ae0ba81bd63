//! A minimal virtio-blk driver, which the engine's tests use too.
//!
//! It shares a queue with a vhost-user server and signals by eventfds, as a guest does under KVM.

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use std::error::Error;
use std::fs::File;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{Ordering, fence};
use vhost::vhost_user::message::VhostUserInflight;
use vhost::vhost_user::{Frontend, VhostUserFrontend, VhostUserProtocolFeatures, VhostUserVirtioFeatures};
use vhost::{VhostBackend, VhostUserMemoryRegionInfo, VringConfigData};
use virtio_bindings::virtio_blk::{VIRTIO_BLK_F_FLUSH, VIRTIO_BLK_T_IN};
use virtio_bindings::virtio_config::VIRTIO_F_VERSION_1;
use virtio_bindings::virtio_ring::{VIRTIO_RING_F_EVENT_IDX, VRING_DESC_F_NEXT, VRING_DESC_F_WRITE};
use virtio_queue::desc::split::Descriptor;
use vm_memory::{ByteValued, Bytes, FileOffset, GuestAddress, GuestMemoryMmap};
use vmm_sys_util::eventfd::{EFD_NONBLOCK, EventFd};
use vmm_sys_util::poll::PollContext;

/// Each request has three descriptors.
pub const QUEUE_SIZE: u16 = 128;
/// Addresses in the shared memory. The descriptors are at 0.
const AVAILABLE: u64 = 0x1000;
const USED: u64 = 0x2000;
const HEADERS: u64 = 0x3000;
const STATUSES: u64 = 0x4000;
pub const DATA: u64 = 0x5000;
const USED_EVENT: u64 = AVAILABLE + 4 + 2 * QUEUE_SIZE as u64;
const AVAILABLE_EVENT: u64 = USED + 4 + 8 * QUEUE_SIZE as u64;

pub type Result<T> = std::result::Result<T, Box<dyn Error>>;

pub struct Driver {
    connection: Frontend,
    pub memory: GuestMemoryMmap,
    kick: EventFd,
    call: EventFd,
    interrupts: PollContext<u32>,
    /// Positions in the two rings.
    offered: u16,
    completed: u16,
}

impl AsRawFd for Driver {
    /// The socket to the server.
    fn as_raw_fd(&self) -> RawFd {
        self.connection.as_raw_fd()
    }
}

impl Driver {
    pub fn connect(socket: &str, data_bytes: u64) -> Result<Self> {
        let (file, bytes) =
            (File::from(memfd_create("guest", MemfdFlags::ALLOW_SEALING)?), DATA + data_bytes);
        file.set_len(bytes)?;
        fcntl_add_seals(&file, SealFlags::SHRINK)?;
        let mut front = Frontend::connect(socket, 1)?;
        front.set_owner()?;
        let features = 1 << VIRTIO_F_VERSION_1 | 1 << VIRTIO_RING_F_EVENT_IDX | 1 << VIRTIO_BLK_F_FLUSH;
        front.set_features(
            front.get_features()? & (features | VhostUserVirtioFeatures::PROTOCOL_FEATURES.bits()),
        )?;
        let protocol = front.get_protocol_features()? & VhostUserProtocolFeatures::INFLIGHT_SHMFD;
        front.set_protocol_features(protocol)?;
        if !protocol.is_empty() {
            let (inflight, file) = front.get_inflight_fd(&VhostUserInflight::new(0, 0, 1, QUEUE_SIZE))?;
            front.set_inflight_fd(&inflight, file.as_raw_fd())?;
        }
        let mmap_handle = file.as_raw_fd();
        front.set_mem_table(&[VhostUserMemoryRegionInfo {
            memory_size: bytes,
            mmap_handle,
            ..Default::default()
        }])?;
        front.set_vring_num(0, QUEUE_SIZE)?;
        front.set_vring_base(0, 0)?;
        let rings =
            VringConfigData { avail_ring_addr: AVAILABLE, used_ring_addr: USED, ..Default::default() };
        front.set_vring_addr(0, &rings)?;
        let (kick, call) = (EventFd::new(EFD_NONBLOCK)?, EventFd::new(EFD_NONBLOCK)?);
        let interrupts = PollContext::new()?;
        interrupts.add(&call, 0)?;
        front.set_vring_call(0, &call)?;
        front.set_vring_kick(0, &kick)?;
        front.set_vring_enable(0, true)?;
        let region = (GuestAddress(0), bytes as usize, Some(FileOffset::new(file, 0)));
        let memory = GuestMemoryMmap::from_ranges_with_files([region])?;
        // A server might treat zeros specially.
        memory.write_slice(&vec![0x5a; data_bytes as usize], GuestAddress(DATA))?;
        Ok(Self { connection: front, memory, kick, call, interrupts, offered: 0, completed: 0 })
    }

    fn put(&self, address: u64, value: impl ByteValued) -> Result<()> {
        Ok(self.memory.write_obj(value, GuestAddress(address))?)
    }

    fn index(&self, address: u64) -> Result<u16> {
        Ok(self.memory.load(GuestAddress(address), Ordering::Acquire)?)
    }

    pub fn submit(&mut self, slot: u16, kind: u32, offset: u64, len: u32) -> Result<()> {
        let (number, head) = (u64::from(slot), 3 * slot);
        let (next, writable) = (VRING_DESC_F_NEXT as u16, VRING_DESC_F_WRITE as u16);
        let data_flags = if kind == VIRTIO_BLK_T_IN { next | writable } else { next };
        self.put(HEADERS + 16 * number, [kind.into(), offset / 512])?;
        self.put(48 * number, Descriptor::new(HEADERS + 16 * number, 16, next, head + 1))?;
        self.put(
            48 * number + 16,
            Descriptor::new(DATA + number * u64::from(len), len, data_flags, head + 2),
        )?;
        self.put(48 * number + 32, Descriptor::new(STATUSES + number, 1, writable, 0))?;
        self.put(STATUSES + number, u8::MAX)?;
        self.put(AVAILABLE + 4 + 2 * u64::from(self.offered % QUEUE_SIZE), head)?;
        let position = self.offered;
        self.offered = position.wrapping_add(1);
        self.memory.store(self.offered, GuestAddress(AVAILABLE + 2), Ordering::Release)?;
        fence(Ordering::SeqCst);
        if self.index(AVAILABLE_EVENT)? == position {
            self.kick.write(1)?;
        }
        Ok(())
    }

    /// Waits for a request, and returns its slot.
    pub fn complete(&mut self) -> Result<u16> {
        while self.index(USED + 2)? == self.completed {
            self.put(USED_EVENT, self.completed)?;
            fence(Ordering::SeqCst);
            if self.index(USED + 2)? == self.completed {
                self.interrupts.wait()?;
                self.call.read()?;
            }
        }
        let slot = self.index(USED + 4 + 8 * u64::from(self.completed % QUEUE_SIZE))? / 3;
        self.completed = self.completed.wrapping_add(1);
        match self.memory.read_obj::<u8>(GuestAddress(STATUSES + u64::from(slot)))? {
            0 => Ok(slot),
            status => Err(format!("a request has failed with status {status}").into()),
        }
    }
}
