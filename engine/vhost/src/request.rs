//! The formats of virtio-blk (Virtio 1.2, section 5.2). The guest can change its memory at any time, so everything is read once.

use crate::memory::Memory;
use palisade_export::{BufferPool, Connection, Errno, Mapped, Op, Reply, Settled};
use smallvec::SmallVec;
use std::mem::offset_of;
use std::sync::Arc;
use virtio_bindings::virtio_blk::{self as blk, virtio_blk_config as Config};
use vm_memory::{Bytes, GuestAddress, GuestMemoryBackend};

const SECTOR: u64 = 512;
/// With the header and the status, a request fits into QEMU's default queue.
const SEGMENTS_MAX: u32 = 126;
const SEGMENT_BYTES_MAX: u32 = 256 << 10;
const PAYLOAD_MAX: usize = 32 << 20;
const RANGE_SECTORS_MAX: u32 = 1 << 21;
const HEADER_BYTES: usize = 16;
const RANGE_BYTES: usize = 16;
/// The protocol numbers queues with one byte.
pub(crate) const QUEUES_MAX: u16 = 256;

/// How a volume appears to the guest.
#[derive(Debug, Clone)]
pub struct Disk {
    /// For the log, and the start of it as the serial number.
    pub name: String,
    /// In bytes.
    pub size: u64,
    /// The logical block size in bytes.
    pub block: u32,
    /// Discards are offered.
    pub discard: bool,
}

impl Disk {
    /// They are the same on each node, because a migration cannot change them.
    pub(crate) const FEATURES: u64 = 1 << blk::VIRTIO_BLK_F_SIZE_MAX
        | 1 << blk::VIRTIO_BLK_F_SEG_MAX
        | 1 << blk::VIRTIO_BLK_F_BLK_SIZE
        | 1 << blk::VIRTIO_BLK_F_FLUSH
        | 1 << blk::VIRTIO_BLK_F_MQ
        | 1 << blk::VIRTIO_BLK_F_DISCARD
        | 1 << blk::VIRTIO_BLK_F_WRITE_ZEROES;

    /// The configuration space of the device.
    pub(crate) fn config(&self) -> [u8; size_of::<Config>()] {
        let mut config = [0; size_of::<Config>()];
        let mut put = |at: usize, value: &[u8]| config[at..][..value.len()].copy_from_slice(value);
        put(
            offset_of!(Config, capacity),
            &((self.size - self.size % u64::from(self.block)) / SECTOR).to_le_bytes(),
        );
        put(offset_of!(Config, wce), &[1]);
        put(offset_of!(Config, num_queues), &QUEUES_MAX.to_le_bytes());
        put(offset_of!(Config, write_zeroes_may_unmap), &[1]);
        for (at, value) in [
            (offset_of!(Config, size_max), SEGMENT_BYTES_MAX),
            (offset_of!(Config, seg_max), SEGMENTS_MAX),
            (offset_of!(Config, blk_size), self.block),
            (offset_of!(Config, max_discard_sectors), RANGE_SECTORS_MAX),
            (offset_of!(Config, max_discard_seg), 1),
            (offset_of!(Config, discard_sector_alignment), self.block / SECTOR as u32),
            (offset_of!(Config, max_write_zeroes_sectors), RANGE_SECTORS_MAX),
            (offset_of!(Config, max_write_zeroes_seg), 1),
        ] {
            put(at, &value.to_le_bytes());
        }
        config
    }

    /// The byte offset of a valid range.
    fn offset(&self, sector: u64, len: u64) -> Option<u64> {
        let offset = sector.checked_mul(SECTOR)?;
        (len > 0 && len.is_multiple_of(SECTOR) && offset.checked_add(len)? <= self.size).then_some(offset)
    }
}

/// Ranges of the guest's memory, as one run of bytes.
#[derive(Default)]
pub(crate) struct Buffers(pub SmallVec<(GuestAddress, usize), 3>);

impl Buffers {
    fn len(&self) -> usize {
        self.0.iter().map(|(_, len)| len).sum()
    }

    /// Visits the parts of `len` bytes from `start` on, each with its place among them.
    fn visit(
        &self,
        mut start: usize,
        len: usize,
        mut visit: impl FnMut(GuestAddress, std::ops::Range<usize>) -> Option<()>,
    ) -> Option<()> {
        let mut done = 0;
        for (address, size) in &self.0 {
            let part = size.saturating_sub(start).min(len - done);
            if part > 0 {
                visit(GuestAddress(address.0.checked_add(start as u64)?), done..done + part)?;
            }
            (start, done) = (start.saturating_sub(*size), done + part);
        }
        (done == len).then_some(())
    }

    fn read(&self, memory: &Memory, start: usize, to: &mut [u8]) -> Option<()> {
        self.visit(start, to.len(), |address, part| memory.guest.read_slice(&mut to[part], address).ok())
    }

    fn write(&self, memory: &Memory, start: usize, from: &[u8]) -> Option<()> {
        self.visit(start, from.len(), |address, part| {
            let written = memory.guest.write_slice(&from[part.clone()], address);
            memory.mark_dirty(address, part.len());
            written.ok()
        })
    }
}

/// What a request asks for.
pub(crate) enum Task {
    Io(Op),
    Reply(Reply),
}

/// The buffers of one request.
#[derive(Default)]
pub(crate) struct Request {
    pub readable: Buffers,
    pub writable: Buffers,
}

impl Request {
    /// Returns `None` for an invalid request. `features` are those that the guest has accepted.
    pub fn parse(&self, memory: &Memory, disk: &Disk, features: u64, pool: &BufferPool) -> Option<Task> {
        let mut header = [0; HEADER_BYTES];
        self.readable.read(memory, 0, &mut header)?;
        let (kind, sector) =
            (u32::from_le_bytes(*header.first_chunk()?), u64::from_le_bytes(*header.last_chunk()?));
        let (given, wanted) = (self.readable.len() - HEADER_BYTES, self.writable.len().checked_sub(1)?);
        // A driver that cannot flush expects every write to be durable.
        let fua = features & 1 << blk::VIRTIO_BLK_F_FLUSH == 0;
        Some(Task::Io(match kind {
            _ if given.max(wanted) > PAYLOAD_MAX => return None,
            blk::VIRTIO_BLK_T_IN => {
                Op::Read { offset: disk.offset(sector, wanted as u64)?, len: wanted as u32 }
            }
            blk::VIRTIO_BLK_T_OUT => {
                let (offset, mut data) = (disk.offset(sector, given as u64)?, pool.alloc(given));
                self.readable.read(memory, HEADER_BYTES, &mut data)?;
                Op::Write { offset, data: data.freeze(), fua }
            }
            blk::VIRTIO_BLK_T_FLUSH => Op::Flush,
            blk::VIRTIO_BLK_T_DISCARD | blk::VIRTIO_BLK_T_WRITE_ZEROES if given == RANGE_BYTES => {
                return self.parse_range(memory, disk, kind == blk::VIRTIO_BLK_T_DISCARD, fua);
            }
            blk::VIRTIO_BLK_T_GET_ID => {
                // udev would make a directory of the slash.
                let mut serial = disk.name.replace('/', ".").into_bytes();
                serial.resize(wanted.min(blk::VIRTIO_BLK_ID_BYTES as usize), 0);
                return Some(Task::Reply(Reply::Data(serial.into())));
            }
            _ => return Some(Task::Reply(Reply::Error(Errno::NotSupported))),
        }))
    }

    fn parse_range(&self, memory: &Memory, disk: &Disk, is_discard: bool, fua: bool) -> Option<Task> {
        let mut range = [0; RANGE_BYTES];
        self.readable.read(memory, HEADER_BYTES, &mut range)?;
        let (sector, rest) = range.split_first_chunk()?;
        let (sectors, flags) =
            (u32::from_le_bytes(*rest.first_chunk()?), u32::from_le_bytes(*rest.last_chunk()?));
        let len = u64::from(sectors) * SECTOR;
        let offset = disk.offset(u64::from_le_bytes(*sector), len)?;
        Some(match (is_discard, flags) {
            (true, 0) if disk.discard => Task::Io(Op::Discard { offset, len, fua }),
            (true, 0) => Task::Reply(Reply::Done),
            (false, 0 | blk::VIRTIO_BLK_WRITE_ZEROES_FLAG_UNMAP) => {
                Task::Io(Op::WriteZeroes { offset, len, may_unmap: flags != 0, fua, fast: false })
            }
            _ => Task::Reply(Reply::Error(Errno::NotSupported)),
        })
    }

    /// The memory for the data of a read, if direct I/O can use it.
    #[allow(unsafe_code)]
    pub fn lend(&self, memory: &Memory, connection: &Connection) -> Option<Mapped> {
        (self.readable.len() == HEADER_BYTES).then_some(())?;
        let mut ranges = Vec::with_capacity(self.writable.0.len());
        self.writable.visit(0, self.data_len(), |address, part| {
            let start = memory.guest.get_slice(address, part.len()).ok()?.ptr_guard_mut().as_ptr();
            ranges.push((start, part.len()));
            (start.addr() | part.len()).is_multiple_of(SECTOR as usize).then_some(())
        })?;
        // SAFETY: the clone shares the mappings of the ranges, and all access to them is volatile.
        Some(unsafe { Mapped::new(&ranges, Box::new(memory.guest.clone()), Arc::clone(connection)) })
    }

    /// The last writable byte is the status.
    fn data_len(&self) -> usize {
        self.writable.len().saturating_sub(1)
    }

    /// Stores the data and the status, and returns their bytes. `None`: the status has no valid place.
    pub fn answer(&self, memory: &Memory, reply: &Settled) -> Option<u32> {
        let (status, len) = match reply {
            Settled::Filled => {
                self.writable.visit(0, self.data_len(), |address, part| {
                    memory.mark_dirty(address, part.len());
                    Some(())
                })?;
                (blk::VIRTIO_BLK_S_OK, self.data_len())
            }
            Settled::Reply(Reply::Done) => (blk::VIRTIO_BLK_S_OK, 0),
            Settled::Reply(Reply::Data(data))
                if !data.is_empty() && self.writable.write(memory, 0, data).is_some() =>
            {
                (blk::VIRTIO_BLK_S_OK, data.len())
            }
            Settled::Reply(Reply::Error(Errno::NotSupported)) => (blk::VIRTIO_BLK_S_UNSUPP, 0),
            _ => (blk::VIRTIO_BLK_S_IOERR, 0),
        };
        self.writable.write(memory, self.writable.len().checked_sub(1)?, &[status as u8])?;
        Some(len as u32 + 1)
    }
}
