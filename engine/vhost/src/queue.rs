//! One split virtqueue. An error here means that the guest has corrupted it.

use crate::inflight::{SIZE_MAX, Table};
use crate::memory::Memory;
use crate::request::Request;
use std::fs::File;
use std::io::{self, Write};
use std::sync::atomic::Ordering;
use virtio_queue::desc::split::Descriptor;
use virtio_queue::{Error, QueueOwnedT, QueueT};
use vm_memory::{Address, Bytes, GuestAddress};

const DESCRIPTOR_BYTES: u32 = 16;

pub(crate) struct Queue {
    pub ring: virtio_queue::Queue,
    /// The guest signals requests there.
    pub kick: Option<File>,
    /// These interrupt the guest, and report a corrupt queue to the hypervisor.
    pub call: Option<File>,
    pub error: Option<File>,
    pub is_enabled: bool,
    /// The guest address of the used ring in the log, if the hypervisor has given one.
    pub log_address: Option<GuestAddress>,
    table: Option<Table>,
    /// Heads that the previous engine had in flight.
    inherited: Vec<u16>,
    has_completed: bool,
}

impl Queue {
    pub fn new() -> Result<Self, Error> {
        Ok(Self {
            ring: virtio_queue::Queue::new(SIZE_MAX)?,
            kick: None,
            call: None,
            error: None,
            // QEMU before 7.2 never enables a disk's queues.
            is_enabled: true,
            log_address: None,
            table: None,
            inherited: Vec::new(),
            has_completed: false,
        })
    }

    /// The position follows from the used ring and the table. After a crash, the hypervisor does not know it.
    pub fn start(&mut self, memory: &Memory, table: Table) -> Result<(), Error> {
        let used = self.ring.used_idx(&memory.guest, Ordering::Acquire)?.0;
        self.inherited = table.recover(used);
        self.table = Some(table);
        self.ring.set_next_used(used);
        self.ring.set_next_avail(used.wrapping_add(self.inherited.len() as u16));
        self.ring.set_ready(true);
        // The table does not migrate. If the source's engine has died, it is unknown which requests it had taken.
        if self.ring.event_idx_enabled()
            && used != 0
            && !self.has_inherited()
            && self.event_index(memory)? != used
        {
            return Err(Error::InvalidAvailRingIndex);
        }
        self.publish_position(memory)?;
        // The previous engine may have died between a completion and its interrupt.
        signal(self.call.as_ref());
        Ok(())
    }

    /// Asks for a kick at the next request.
    fn publish_position(&mut self, memory: &Memory) -> Result<(), Error> {
        self.ring.enable_notification(&memory.guest).map(|_| self.mark_used_ring(memory))
    }

    /// What [`Self::publish_position`] has stored last.
    fn event_index(&self, memory: &Memory) -> Result<u16, Error> {
        let address = self.ring.used_ring().saturating_add(self.used_ring_bytes() as u64 - 2);
        memory
            .guest
            .load(GuestAddress(address), Ordering::Acquire)
            .map(u16::from_le)
            .map_err(Error::GuestMemory)
    }

    pub fn has_inherited(&self) -> bool {
        !self.inherited.is_empty()
    }

    /// Takes no more requests until the guest resets the device.
    pub fn fail(&mut self) {
        self.ring.set_ready(false);
        self.inherited.clear();
        signal(self.error.as_ref());
    }

    /// Takes the next request and its head. A stopped queue still returns the inherited ones, which count as taken.
    pub fn pop(&mut self, memory: &Memory, takes_new: bool) -> Result<Option<(u16, Request)>, Error> {
        let head = match self.inherited.pop() {
            None if takes_new && self.is_enabled && self.ring.ready() => self.next_head(memory)?,
            head => head,
        };
        head.map(|head| Ok((head, self.walk(memory, head).ok_or(Error::InvalidChain)?))).transpose()
    }

    fn next_head(&mut self, memory: &Memory) -> Result<Option<u16>, Error> {
        let chain = self.ring.iter(&memory.guest)?.next();
        let (Some(head), Some(table)) = (chain.map(|chain| chain.head_index()), &self.table) else {
            return Ok(None);
        };
        if head >= self.ring.size() || table.contains(head) {
            return Err(Error::InvalidDescriptorIndex);
        }
        table.insert(head);
        self.publish_position(memory)?;
        Ok(Some(head))
    }

    /// The library's iterator cannot start at an inherited head, and takes an invalid chain for a shorter one.
    fn walk(&self, memory: &Memory, head: u16) -> Option<Request> {
        let (mut table, mut size) = (GuestAddress(self.ring.desc_table()), u32::from(self.ring.size()));
        let (mut index, mut is_indirect, mut request) = (u32::from(head), false, Request::default());
        for _ in 0..=SIZE_MAX {
            let address = table.checked_add(u64::from(index * DESCRIPTOR_BYTES)).filter(|_| index < size)?;
            let descriptor: Descriptor = memory.guest.read_obj(address).ok()?;
            if descriptor.refers_to_indirect_table() {
                if std::mem::replace(&mut is_indirect, true) {
                    return None;
                }
                (table, size, index) = (descriptor.addr(), descriptor.len() / DESCRIPTOR_BYTES, 0);
                continue;
            }
            let buffers =
                if descriptor.is_write_only() { &mut request.writable } else { &mut request.readable };
            buffers.0.push((descriptor.addr(), descriptor.len() as usize));
            if !descriptor.has_next() {
                return Some(request);
            }
            index = descriptor.next().into();
        }
        None
    }

    /// Returns a head to the guest, with the bytes that were written to its buffers.
    pub fn push(&mut self, memory: &Memory, head: u16, len: u32) -> Result<(), Error> {
        let table = self.table.as_ref().ok_or(Error::QueueNotReady)?;
        table.begin_completion(head);
        self.ring.add_used(&memory.guest, head, len)?;
        table.end_completion(self.ring.next_used());
        self.mark_used_ring(memory);
        self.has_completed = true;
        Ok(())
    }

    /// Flags, index, entries and event index.
    fn used_ring_bytes(&self) -> usize {
        2 + 2 + 8 * usize::from(self.ring.size()) + 2
    }

    fn mark_used_ring(&self, memory: &Memory) {
        memory.mark_dirty(
            self.log_address.unwrap_or(GuestAddress(self.ring.used_ring())),
            self.used_ring_bytes(),
        );
    }

    pub fn notify(&mut self, memory: &Memory) {
        if std::mem::take(&mut self.has_completed)
            && self.ring.needs_notification(&memory.guest).unwrap_or(true)
        {
            signal(self.call.as_ref());
        }
    }
}

/// Prepares a descriptor for [`signal`], which must not make the engine wait.
pub(crate) fn nonblocking(file: Option<File>) -> io::Result<Option<File>> {
    file.as_ref().map(|file| rustix::io::ioctl_fionbio(file, true)).transpose()?;
    Ok(file)
}

pub(crate) fn signal(event: Option<&File>) {
    if let Some(mut event) = event {
        // A full counter is signalled already.
        let _ = event.write(&1_u64.to_ne_bytes());
    }
}
