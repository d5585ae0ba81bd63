//! A volume's backing device: opening it exclusively, reading its metadata, and I/O through the ring.
//!
//! Block devices are opened with `O_DIRECT | O_EXCL`, files with a lock, and with `O_DIRECT` where the file
//! system has it. Durability never depends on that: a flush is `fdatasync`, a FUA write carries `RWF_DSYNC`,
//! which are right for buffered files as well.
//!
//! Opening is in [`device`]; what a disk does not do in one step, in [`blocks`].

mod blocks;
mod content;
mod device;
pub mod sealed;
mod stamp;

use crate::core_api::{Backing as CoreBacking, IoError, IoId, Measured};
use crate::ring::{Fd, Op};
pub use blocks::Blocks;
use blocks::Unmap;
#[cfg(test)]
pub use blocks::tests as test_support;
use bytes::Bytes;
pub use device::Identity;
use device::{Claim, DATA, Device, META, refuse};
use palisade_control::{MetaIndex, Refusal, code};
use palisade_core::{ReadGrant, is_as_others};
use palisade_export::{BufferPool, Grant, Pages};
use palisade_metadata::image::{
    BlockIo, Extent, Fill, ImageError, apply_al, move_internal, read_metadata, read_moved, read_superblock,
};
use palisade_metadata::note::{LocationHint, Seen};
use palisade_metadata::{DriverCheck, DriverError, INDEXED_SECTORS, Kind, SECTOR_SIZE, md_offset};
pub use stamp::{Evidence, Idle};
use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Memory alignment that direct I/O needs at most; payloads aligned worse are copied.
const MEMORY_ALIGN: usize = 512;

/// How long the loop waits for the first blocks of a disk at most.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);

/// A volume's backing device and where its metadata is.
#[derive(Debug)]
pub struct Backing {
    data: Device,
    data_fd: Fd,
    blocks: Arc<Blocks>,
    /// None: on the data device.
    meta: Option<(Device, Fd)>,
    kind: Kind,
    /// Data was written since the last flush in front of a metadata write.
    dirty: Cell<bool>,
    /// Flushes in front of metadata writes that have not completed.
    flushing: Cell<u32>,
    /// `md-flushes`.
    pub md_flushes: Cell<bool>,
    /// After a failure: whether it was only full or read-only.
    pub is_intact: Cell<Option<bool>>,
    pool: BufferPool,
}

/// Reads and writes of metadata before the ring serves the device: aligned copies.
struct Direct<'a> {
    device: &'a Device,
    pool: &'a BufferPool,
}

impl BlockIo for Direct<'_> {
    fn read_at(&self, pos: u64, buf: &mut [u8]) -> io::Result<()> {
        let mut copy = self.pool.alloc(buf.len());
        self.device.file.read_exact_at(&mut copy, pos)?;
        buf.copy_from_slice(&copy);
        Ok(())
    }

    fn write_at(&self, pos: u64, buf: &[u8]) -> io::Result<()> {
        self.device.file.write_all_at(&self.pool.copy_from(buf), pos)
    }

    fn flush(&self) -> io::Result<()> {
        self.device.file.sync_data()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.device.bytes.get())
    }
}

impl From<MetaIndexKind> for Kind {
    fn from(k: MetaIndexKind) -> Self {
        match k.0 {
            MetaIndex::Internal => Self::Internal,
            MetaIndex::FlexExternal => Self::FlexExternal,
            MetaIndex::Index(n) => Self::Indexed(n.into()),
        }
    }
}

struct MetaIndexKind(MetaIndex);

/// Applies the activity log of a disk that is about to be attached, as `drbdmeta apply-al` does. If the disk has grown under the
/// previous engine, its metadata is moved first, as by `drbdmeta check-resize`.
///
/// # Errors
/// The metadata cannot be read or written, or is none.
pub fn apply_log(minor: u32, meta_disk: &str, index: MetaIndex) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(meta_disk)?;
    let kind = Kind::from(MetaIndexKind(index));
    let is_own = |seen: &Seen| {
        read_moved(&file, seen.bytes, Extent::Exact).is_ok_and(|found| seen.matches(&found.superblock))
    };
    if kind == Kind::Internal
        && matches!(read_superblock(&file, kind, None), Err(ImageError::NoMetadata(_)))
        && let Some(seen) = LocationHint::of(None, Some(minor)).read().filter(is_own)
    {
        move_internal(&file, seen.bytes, Fill::Zeros).map_err(io::Error::other)?;
    }
    apply_al(&file, kind, None).map(drop).map_err(io::Error::other)
}

/// The devices of a volume, open, and what their metadata says.
#[derive(Debug)]
pub struct Opened {
    data: Device,
    meta: Option<Device>,
    kind: Kind,
    unmap: Unmap,
    evidence: Option<Evidence>,
    core: Box<CoreBacking>,
}

/// Opens the devices of a volume and reads its metadata. Call it on a thread: that takes seconds for a large disk.
///
/// # Errors
/// The refusal for the administrator, naming the device.
pub fn open(
    disk: &str,
    meta_disk: &str,
    index: MetaIndex,
    node_id: u8,
    pool: &BufferPool,
) -> Result<Opened, Refusal> {
    let kind = Kind::from(MetaIndexKind(index));
    let data = Device::open(Path::new(disk), Claim::Whole, &DATA, pool)?;
    let meta = if kind.is_internal() {
        None
    } else {
        let claim = match kind {
            Kind::Indexed(n) => {
                let len = u64::from(INDEXED_SECTORS) * SECTOR_SIZE;
                Claim::Range { start: len * u64::from(n), len }
            }
            Kind::Internal | Kind::FlexExternal => Claim::Whole,
        };
        let path = Path::new(meta_disk);
        if data.identity.is_at(path) {
            let why = format!("{meta_disk} is the backing device itself; use 'internal' instead.");
            return Err(refuse(code::MD_IDX_INVALID, why));
        }
        Some(Device::open(path, claim, &META, pool)?)
    };
    let device = meta.as_ref().unwrap_or(&data);
    if md_offset(kind, device.bytes.get()).is_none() {
        let why = format!("{meta_disk} is too small: only {} bytes.", device.bytes.get());
        return Err(refuse(code::MD_DISK_TOO_SMALL, why));
    }
    let data_sectors = (!kind.is_internal()).then_some(data.bytes.get() / SECTOR_SIZE);
    let read = read_metadata(&Direct { device, pool }, kind, data_sectors, Extent::Exact)
        .map_err(|e| metadata_refusal(&e, meta_disk))?;
    let (superblock, mut bitmap) = (read.superblock, read.bitmap);
    let check = DriverCheck { kind, device_bytes: device.bytes.get(), node_id: Some(node_id) };
    superblock.check_driver(&check).map_err(|e| driver_refusal(&e))?;
    if superblock.effective_size_sectors == 0 {
        // A new disk: the core would set all bits, which takes time, too.
        let resized = bitmap.resize(read.layout.usable_sectors, !is_as_others(&superblock));
        resized.map_err(|e| refuse(code::NO_MEMORY, format!("{disk}: {e}")))?;
    }
    // First, because probing for holes counts as a change of a file.
    let evidence = stamp::take(&data, &Direct { device, pool }, read.layout.md_offset);
    let unmap = data.unmap();
    let core = CoreBacking {
        superblock,
        bitmap,
        layout: read.layout,
        logical_block_size: data.logical,
        physical_block_size: data.physical.max(data.logical),
        discard_granularity: unmap.granularity(),
        discard_zeroes: matches!(unmap, Unmap::Zeroes { .. }),
        newer: None,
    };
    if !data.direct {
        tracing::warn!("{disk} does not support direct I/O; using the page cache and flushing it as needed");
    }
    Ok(Opened { data, meta, kind, unmap, evidence, core: Box::new(core) })
}

impl Opened {
    /// Bytes of the data device.
    pub fn size(&self) -> u64 {
        self.data.bytes.get()
    }

    /// The number that `create-md` gave the metadata.
    pub fn device_uuid(&self) -> u64 {
        self.core.superblock.device_uuid
    }

    /// To be compared with what [`Idle::stamp`] returned; `None` if the disk had no stamp.
    pub fn evidence(&self) -> Option<&Evidence> {
        self.evidence.as_ref()
    }

    /// Makes the devices ready for I/O.
    ///
    /// # Errors
    /// No descriptor is left.
    pub fn serve(self, pool: BufferPool) -> io::Result<(Rc<Backing>, Box<CoreBacking>)> {
        let Self { data, meta, kind, unmap, core, .. } = self;
        let shared = |device: &Device| device.file.try_clone().map(|file| Rc::new(OwnedFd::from(file)));
        let data_fd = shared(&data)?;
        let meta = meta.map(|meta| shared(&meta).map(|fd| (meta, fd))).transpose()?;
        let backing = Backing {
            blocks: Arc::new(Blocks::new(Arc::clone(&data.file), data.logical, unmap, pool.clone())),
            data,
            data_fd,
            meta,
            kind,
            dirty: Cell::new(true),
            flushing: Cell::new(0),
            is_intact: Cell::new(None),
            md_flushes: Cell::new(true),
            pool,
        };
        Ok((Rc::new(backing), core))
    }
}

fn metadata_refusal(error: &ImageError, device: &str) -> Refusal {
    let code = match error {
        ImageError::Io { .. } => code::IO_MD_DISK,
        ImageError::NoRoom(_) => code::MD_DISK_TOO_SMALL,
        _ => code::MD_INVALID,
    };
    refuse(code, format!("{device}: {error}"))
}

fn driver_refusal(error: &DriverError) -> Refusal {
    let code = i32::try_from(error.code()).unwrap_or(code::MD_INVALID);
    refuse(code, error.to_string())
}

/// One operation of the core on its way.
#[derive(Debug)]
pub struct Job {
    id: IoId,
    backing: Rc<Backing>,
    kind: JobKind,
}

#[derive(Debug)]
enum JobKind {
    /// Bytes in front of what was asked for, and how much that was: a disk reads whole blocks.
    Read {
        skip: usize,
        len: usize,
    },
    /// The same into the memory of whoever waits for it.
    Fill {
        sector: u64,
    },
    Write {
        fua: bool,
    },
    Flush,
    /// The flush in front of a metadata write.
    MetaFlush {
        pos: u64,
        data: Bytes,
    },
    MetaWrite,
    /// A call on a thread, which is named in the log if it fails.
    Call(String),
}

/// What a completion leads to.
#[derive(Debug)]
pub enum Outcome {
    /// Submit this.
    More(Job, Op),
    /// Tell the core.
    Done(IoId, Result<Bytes, IoError>),
}

impl Backing {
    fn meta(&self) -> (&Device, &Fd) {
        self.meta.as_ref().map_or((&self.data, &self.data_fd), |(device, fd)| (device, fd))
    }

    /// The data device for other threads, for as long as it is attached.
    pub fn blocks(&self) -> Weak<Blocks> {
        Arc::downgrade(&self.blocks)
    }

    /// Whether the metadata is on the data device.
    pub fn has_internal_metadata(&self) -> bool {
        self.kind.is_internal()
    }

    /// Of the data device, and then of an external metadata device.
    pub fn identities(&self) -> impl Iterator<Item = Identity> {
        std::iter::once(&self.data)
            .chain(self.meta.as_ref().map(|(meta, _)| meta))
            .map(|device| device.identity)
    }

    /// The devices, unless an operation on them is still in flight.
    pub fn into_idle(self: Rc<Self>) -> Option<Idle> {
        let Self { data, meta, kind, pool, .. } = Rc::into_inner(self)?;
        Some(Idle { data, meta: meta.map(|(device, _)| device), kind, pool })
    }

    /// `discard-zeroes-if-aligned`.
    pub fn set_discard_zeroes(&self, yes: bool) {
        self.blocks.discard_zeroes.store(yes, Ordering::Relaxed);
    }

    /// The block size that the content of the disk was made for. `None` if the content does not tell, or if the disk
    /// takes longer than [`PROBE_TIMEOUT`], for which the loop waits.
    pub fn made_for(&self) -> Option<u32> {
        let (blocks, (found, wanted)) = (Arc::clone(&self.blocks), std::sync::mpsc::channel());
        let look = move || drop(found.send(blocks.read(0, content::START)));
        std::thread::Builder::new().name("content".into()).spawn(look).ok()?;
        content::block_of(&wanted.recv_timeout(PROBE_TIMEOUT).ok()?.ok()?)
    }

    /// How large the devices are now.
    pub fn measure(&self) -> io::Result<Measured> {
        let data = self.data.measure()?;
        match &self.meta {
            None => Ok(Measured { meta_bytes: data, data_sectors: None }),
            Some((meta, _)) => {
                Ok(Measured { meta_bytes: meta.measure()?, data_sectors: Some(data / SECTOR_SIZE) })
            }
        }
    }

    /// What the core is told for a volume without device.
    pub fn missing(id: IoId) -> Outcome {
        Outcome::Done(id, Err(IoError))
    }

    /// A read of `len` bytes. Into `pages` it goes if the disk can do that, and then brings nothing.
    pub fn read(self: &Rc<Self>, id: IoId, sector: u64, len: u32, pages: Option<Arc<Pages>>) -> (Job, Op) {
        let pos = sector * SECTOR_SIZE;
        if let Some(pages) = pages.filter(|p| p.bytes() == len && self.blocks.is_whole(pos, len.into())) {
            let op = Op::Fill { fd: Rc::clone(&self.data_fd), pos, pages };
            return (self.job(id, JobKind::Fill { sector }), op);
        }
        let whole = self.blocks.around(pos..pos + u64::from(len));
        let buf = self.pool.alloc((whole.end - whole.start) as usize);
        let op = Op::Read { fd: Rc::clone(&self.data_fd), pos: whole.start, buf, start: 0 };
        (self.job(id, JobKind::Read { skip: (pos - whole.start) as usize, len: len as usize }), op)
    }

    /// What lets a front end read the data device, `len_max` bytes at a time.
    pub fn grant(&self, ReadGrant { size, until }: ReadGrant, len_max: u64) -> Grant {
        let (disk, block) = (Arc::clone(&self.data.file), self.data.logical.into());
        Grant { disk, size, block, len_max, until: Duration::from_nanos(until.0) }
    }

    /// A write.
    pub fn write(self: &Rc<Self>, id: IoId, sector: u64, data: Bytes, fua: bool) -> (Job, Op) {
        self.touched();
        let (pos, len) = (sector * SECTOR_SIZE, data.len() as u64);
        if !self.blocks.is_whole(pos, len) {
            let blocks = Arc::clone(&self.blocks);
            let what = format!("write of {len} bytes at byte {pos}");
            return self.call(id, what, move || blocks.merge(pos, &data, fua));
        }
        let op = self.write_op((&self.data, &self.data_fd), pos, data, fua);
        (self.job(id, JobKind::Write { fua }), op)
    }

    fn call(
        self: &Rc<Self>,
        id: IoId,
        what: String,
        work: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> (Job, Op) {
        (self.job(id, JobKind::Call(what)), Op::call(move || work().map(|()| 0)))
    }

    /// The data device, if it is a file, of which the file system knows what is allocated.
    pub fn file(&self) -> Option<&File> {
        (!self.data.is_block).then_some(&*self.data.file)
    }

    /// A flush of the data device.
    pub fn flush(self: &Rc<Self>, id: IoId) -> (Job, Op) {
        (self.job(id, JobKind::Flush), Op::Sync { fd: Rc::clone(&self.data_fd) })
    }

    /// A durable write of metadata, behind a flush of the *data* device if something was written there: an extent that
    /// leaves the activity log must not have writes in a volatile cache.
    pub fn write_meta(self: &Rc<Self>, id: IoId, pos: u64, data: Bytes) -> (Job, Op) {
        // A flush on its way counts for this write only when it has completed.
        if self.md_flushes.get() && (self.dirty.replace(false) || self.flushing.get() > 0) {
            self.flushing.set(self.flushing.get() + 1);
            let op = Op::Sync { fd: Rc::clone(&self.data_fd) };
            return (self.job(id, JobKind::MetaFlush { pos, data }), op);
        }
        let op = self.write_op(self.meta(), pos, data, true);
        (self.job(id, JobKind::MetaWrite), op)
    }

    /// Zeroes a range, and gives its space back if `unmap`.
    pub fn zero(self: &Rc<Self>, id: IoId, sector: u64, len: u32, unmap: bool) -> (Job, Op) {
        self.touched();
        let range = sector * SECTOR_SIZE..sector * SECTOR_SIZE + u64::from(len);
        let what = format!("zeroing of {len} bytes at byte {}", range.start);
        let blocks = Arc::clone(&self.blocks);
        self.call(id, what, move || blocks.zero(range, unmap))
    }

    fn job(self: &Rc<Self>, id: IoId, kind: JobKind) -> Job {
        Job { id, backing: Rc::clone(self), kind }
    }

    fn flushed(&self) {
        self.flushing.set(self.flushing.get().saturating_sub(1));
    }

    fn touched(&self) {
        self.dirty.set(true);
    }

    fn write_op(&self, (device, fd): (&Device, &Fd), pos: u64, data: Bytes, dsync: bool) -> Op {
        let aligned = !device.direct || (data.as_ptr() as usize).is_multiple_of(MEMORY_ALIGN);
        let data = if aligned { data } else { self.pool.copy_from(&data).freeze() };
        Op::Write { fd: Rc::clone(fd), pos, data, dsync }
    }
}

impl Job {
    /// Whether it runs on this disk.
    pub fn is_on(&self, backing: &Rc<Backing>) -> bool {
        Rc::ptr_eq(&self.backing, backing)
    }

    /// Whether it changes the data area.
    pub fn writes_data(&self) -> bool {
        matches!(self.kind, JobKind::Write { .. } | JobKind::Call(_))
    }

    /// An operation of this job completed.
    pub fn completed(self, op: Op, result: io::Result<u32>) -> Outcome {
        let Self { id, backing, kind } = self;
        if let (JobKind::Fill { sector }, Op::Fill { pages, .. }) = (&kind, &op) {
            return filled(id, &backing, *sector, pages, result);
        }
        let count = match result {
            Ok(count) => count as usize,
            Err(e) if matches!(e.raw_os_error(), Some(libc::EINTR | libc::EAGAIN)) => {
                return Outcome::More(Self { id, backing, kind }, op);
            }
            Err(e) => return failed(id, &backing, kind, &op, &e),
        };
        match (kind, op) {
            (kind @ JobKind::Read { .. }, op @ Op::Read { .. }) => read_more(id, backing, kind, op, count),
            (JobKind::Write { fua }, Op::Write { fd, pos, data, dsync }) => match rest(&data, count) {
                Remainder::None => {
                    backing.touched();
                    Outcome::Done(id, Ok(Bytes::new()))
                }
                Remainder::Stuck => Outcome::Done(id, Err(IoError)),
                Remainder::Some(left) => {
                    let op = Op::Write { fd, pos: pos + count as u64, data: left, dsync };
                    Outcome::More(Self { id, backing, kind: JobKind::Write { fua } }, op)
                }
            },
            (JobKind::MetaWrite, Op::Write { fd, pos, data, dsync }) => match rest(&data, count) {
                Remainder::None => Outcome::Done(id, Ok(Bytes::new())),
                Remainder::Stuck => Outcome::Done(id, Err(IoError)),
                Remainder::Some(left) => {
                    let op = Op::Write { fd, pos: pos + count as u64, data: left, dsync };
                    Outcome::More(Self { id, backing, kind: JobKind::MetaWrite }, op)
                }
            },
            (JobKind::MetaFlush { pos, data }, _) => {
                backing.flushed();
                let op = backing.write_op(backing.meta(), pos, data, true);
                Outcome::More(Self { id, backing, kind: JobKind::MetaWrite }, op)
            }
            (JobKind::Call(_), _) => {
                backing.touched();
                Outcome::Done(id, Ok(Bytes::new()))
            }
            (JobKind::Flush, _) => Outcome::Done(id, Ok(Bytes::new())),
            _ => Outcome::Done(id, Err(IoError)),
        }
    }
}

fn failed(id: IoId, backing: &Rc<Backing>, kind: JobKind, op: &Op, error: &io::Error) -> Outcome {
    if matches!(kind, JobKind::MetaFlush { .. }) {
        backing.flushed();
    }
    let is_refusal =
        matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT | libc::EROFS | libc::EPERM));
    backing.is_intact.set(Some(is_refusal && backing.is_intact.get() != Some(false)));
    // What was written may still be volatile.
    backing.touched();
    let what = match (kind, op) {
        (JobKind::Call(what), _) => what,
        (_, Op::Read { pos, .. }) => format!("read at byte {pos}"),
        (_, Op::Write { pos, data, .. }) => format!("write of {} bytes at byte {pos}", data.len()),
        _ => "flush".to_owned(),
    };
    tracing::error!("{what} failed on the backing device: {error}");
    Outcome::Done(id, Err(IoError))
}

/// What was not read at once is read into this process' memory, where an error is one of the disk.
fn filled(id: IoId, backing: &Rc<Backing>, sector: u64, pages: &Pages, result: io::Result<u32>) -> Outcome {
    if result.is_ok_and(|count| count == pages.bytes()) {
        pages.set_filled();
        return Outcome::Done(id, Ok(Bytes::new()));
    }
    let (job, op) = backing.read(id, sector, pages.bytes(), None);
    Outcome::More(job, op)
}

enum Remainder {
    None,
    Some(Bytes),
    Stuck,
}

/// What of `data` remains after `count` bytes. Direct I/O continues on block borders only.
fn rest(data: &Bytes, count: usize) -> Remainder {
    match count {
        n if n >= data.len() => Remainder::None,
        n if n == 0 || !n.is_multiple_of(512) => Remainder::Stuck,
        n => Remainder::Some(data.slice(n..)),
    }
}

fn read_more(id: IoId, backing: Rc<Backing>, kind: JobKind, op: Op, count: usize) -> Outcome {
    let (JobKind::Read { skip, len }, Op::Read { fd, pos, buf, start }) = (&kind, op) else {
        return Outcome::Done(id, Err(IoError));
    };
    let reached = start + count;
    if reached >= buf.len() {
        return Outcome::Done(id, Ok(buf.freeze().slice(*skip..skip + len)));
    }
    if count == 0 || !count.is_multiple_of(512) {
        tracing::error!("short read at byte {pos} of the backing device; has the device shrunk?");
        return Outcome::Done(id, Err(IoError));
    }
    let op = Op::Read { fd, pos: pos + count as u64, buf, start: reached };
    Outcome::More(Job { id, backing, kind }, op)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Ring;
    use palisade_metadata::image::create_md;
    use palisade_metadata::{Geometry, Layout, Superblock, Version};

    const BYTES: u64 = 16 << 20;

    fn image(dir: &Path, clean: bool) -> String {
        let path = dir.join("disk");
        let file = File::options().read(true).write(true).create(true).truncate(true).open(&path).unwrap();
        file.set_len(BYTES).unwrap();
        let layout = Layout::compute(Kind::Internal, BYTES, None, Geometry::new(1)).unwrap();
        let mut sb = Superblock::fresh(Version::V09, &layout);
        if !clean {
            sb.mark_in_use();
        }
        create_md(&file, &layout, &sb).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn run(ring: &mut Ring<Job>, job: (Job, Op)) -> Result<Bytes, IoError> {
        ring.push(job.0, job.1);
        loop {
            ring.wait(None).unwrap();
            while let Some(done) = ring.next() {
                match done.token.completed(done.op, done.result) {
                    Outcome::Done(_, result) => return result,
                    Outcome::More(job, op) => drop(ring.push(job, op)),
                }
            }
        }
    }

    #[test]
    fn metadata_follow_a_flush_of_the_data_unless_the_disk_needs_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = image(dir.path(), true);
        let pool = BufferPool::new(1 << 20);
        let (backing, _) =
            open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap().serve(pool.clone()).unwrap();
        let (mut ring, block) = (Ring::new().unwrap(), Bytes::from(vec![3; 4096]));
        for md_flushes in [true, false] {
            backing.md_flushes.set(md_flushes);
            assert!(run(&mut ring, backing.write(IoId(1), 0, block.clone(), false)).is_ok());
            let job = backing.write_meta(IoId(2), BYTES - 4096, block.clone());
            assert_eq!(matches!(job.1, Op::Sync { .. }), md_flushes);
            assert!(run(&mut ring, job).is_ok());
        }
    }

    #[test]
    fn everything_written_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = image(dir.path(), true);
        let pool = BufferPool::new(1 << 20);
        let opened = open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap();
        let (backing, core) = opened.serve(pool).unwrap();
        assert!(core.layout.usable_sectors > 30_000);
        let mut ring = Ring::new().unwrap();
        let data = Bytes::from(vec![7; 8192 + 1]).slice(1..);
        let id = IoId(1);
        assert_eq!(run(&mut ring, backing.write(id, 9, data.clone(), true)), Ok(Bytes::new()));
        assert_eq!(run(&mut ring, backing.read(id, 9, 8192, None)), Ok(data));
        assert_eq!(run(&mut ring, backing.flush(id)), Ok(Bytes::new()));
        for unmap in [true, false] {
            let full = Bytes::from(vec![9; 65536]);
            assert!(run(&mut ring, backing.write(id, 8, full, false)).is_ok());
            let job = backing.zero(id, 16, 8192, unmap);
            assert_eq!(run(&mut ring, job), Ok(Bytes::new()), "{unmap}");
            let back = run(&mut ring, backing.read(id, 8, 65536, None)).unwrap();
            let zeroes = back.iter().filter(|b| **b == 0).count();
            assert_eq!((zeroes, back[4095], back[4096]), (8192, 9, 0));
        }
        let block = Bytes::from(vec![3; 4096]);
        assert!(run(&mut ring, backing.write_meta(id, BYTES - 4096, block.clone())).is_ok());
        let mut end = vec![0; 4096];
        File::open(&path).unwrap().read_exact_at(&mut end, BYTES - 4096).unwrap();
        assert_eq!(end, block);
        assert_eq!(run(&mut ring, backing.read(id, BYTES / 512, 512, None)), Err(IoError));
    }

    #[test]
    fn what_cannot_go_straight_to_its_reader_is_read_all_the_same() {
        let dir = tempfile::tempdir().unwrap();
        let path = image(dir.path(), true);
        let pool = BufferPool::new(1 << 20);
        let (backing, _) = open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap().serve(pool).unwrap();
        let data = Bytes::from(vec![7; 65536]);
        let id = IoId(1);
        for mut ring in [Ring::new().unwrap(), Ring::plain().unwrap()] {
            run(&mut ring, backing.write(id, 0, data.clone(), false)).unwrap();
            // A file knows none of the driver's commands.
            let buffer =
                palisade_export::UblkBuffer { file: Arc::new(tempfile::tempfile().unwrap()), tag: 0 };
            let pages = Arc::new(Pages::new(palisade_export::Target::Ublk(buffer), 65536));
            for _ in 0..2 {
                let job = backing.read(id, 0, 65536, Some(Arc::clone(&pages)));
                assert!(matches!(job.1, Op::Fill { .. }));
                assert_eq!(run(&mut ring, job), Ok(data.clone()));
                assert_eq!(Arc::strong_count(&pages), 1, "nobody writes there any more");
            }
            let job = backing.read(id, 0, 4096, Some(pages));
            assert!(matches!(job.1, Op::Read { .. }), "of another request");
        }
    }

    #[test]
    fn devices_in_use_and_bad_metadata_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = image(dir.path(), true);
        let pool = BufferPool::new(1 << 20);
        let held = open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap();
        let error = open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap_err();
        assert_eq!(error.code, code::DISK_CLAIMED, "{error:?}");
        drop(held);
        let path = image(dir.path(), false);
        let error = open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap_err();
        assert_eq!(error.code, code::MD_UNCLEAN);
        std::fs::write(&path, vec![0; BYTES as usize]).unwrap();
        let error = open(&path, &path, MetaIndex::Internal, 0, &pool).unwrap_err();
        assert_eq!(error.code, code::MD_INVALID);
        let error = open("/dev/null", "/dev/null", MetaIndex::Internal, 0, &pool).unwrap_err();
        assert_eq!(error.code, code::DISK_NOT_BDEV);
    }
}
