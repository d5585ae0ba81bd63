//! Shows an image as the files of [`super::pieces`].
//!
//! After a failure, no read gets an answer until the owner has stopped the reader and drops the mount. restic would skip a
//! file that it cannot read, and save a backup without it.

use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEntry, ReplyOpen, ReplyWrite, Request, Session,
    SessionACL, WriteFlags,
};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use palisade_metadata::scrub::Digest;
use palisade_os::file::failed;
use palisade_volume::fuse::attributes;

use super::pieces::{self, PER_DIRECTORY, Pieces};

/// Nothing but the data ever changes.
const CACHE_TTL: Duration = Duration::from_secs(3600);
const THREADS: usize = 4;

/// The inodes of the directories follow that of the root, and those of the pieces start here.
const FIRST_PIECE: u64 = 1 << 32;

/// The data of the image.
pub trait Data: Send + Sync + 'static {
    fn read(&self, data: &mut [u8], at: u64) -> Result<()>;

    /// Shown as the times of the piece. Equal times then mean equal data, so restic may skip such a piece, whichever
    /// backup it compares with.
    fn digest(&self, _piece: u64) -> Digest {
        Digest::default()
    }

    fn write(&self, _data: &[u8], _at: u64) -> Result<()> {
        bail!("the image is read-only")
    }
}

/// Dropping it unmounts. The threads serve whoever still has a file open.
pub struct Mounted {
    at: PathBuf,
    pub state: Arc<State>,
}

#[derive(Default)]
pub struct State {
    pub bytes_read: AtomicU64,
    /// The end of the furthest read.
    pub position: AtomicU64,
    /// The first error.
    pub failure: OnceLock<String>,
    /// The reads that have failed. Dropping one answers it with an error. `None` answers at once.
    held: Mutex<Option<Vec<ReplyData>>>,
}

impl Mounted {
    /// The caller has a lock for `at`, so a mount that is found there was left by a process that was killed.
    pub fn new(at: &Path, pieces: Pieces, data: impl Data) -> Result<Self> {
        detach(at);
        DirBuilder::new().recursive(true).mode(0o700).create(at).map_err(failed("create", at))?;
        let device = File::options().read(true).write(true).open("/dev/fuse");
        let device = device.context("cannot open /dev/fuse; is the module 'fuse' loaded?")?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC | MsFlags::MS_NOATIME;
        mount(Some("palisade-backup"), at, Some("fuse"), flags, Some(options.as_str()))
            .with_context(|| format!("cannot mount {}", at.display()))?;
        let state = Arc::new(State { held: Mutex::new(Some(Vec::new())), ..State::default() });
        let mounted = Self { at: at.to_owned(), state: Arc::clone(&state) };
        let mut config = Config::default();
        config.n_threads = Some(THREADS);
        let files = Files { pieces, data, state };
        let session = Session::from_fd(files, device.into(), SessionACL::Owner, config);
        let started = session.and_then(|session| std::thread::Builder::new().spawn(move || session.run()));
        started.map(|_| mounted).context("cannot start the FUSE server")
    }
}

impl State {
    /// From now on, a read that fails gets its error.
    pub fn release_reads(&self) {
        *self.held.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn fail(&self, why: &anyhow::Error) {
        self.failure.get_or_init(|| format!("{why:#}"));
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.state.release_reads();
        detach(&self.at);
    }
}

/// Removes a mount and its directory. Its users keep what they have open.
pub fn detach(at: &Path) {
    while umount2(at, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
    let _ = std::fs::remove_dir(at);
}

struct Files<D> {
    pieces: Pieces,
    data: D,
    state: Arc<State>,
}

#[derive(Clone, Copy)]
enum Node {
    Root,
    Directory(u64),
    Piece(u64),
}

impl Node {
    fn of(inode: INodeNo) -> Self {
        match u64::from(inode) {
            0 | 1 => Self::Root,
            inode @ ..FIRST_PIECE => Self::Directory(inode - 2),
            inode => Self::Piece(inode - FIRST_PIECE),
        }
    }

    fn name(self) -> String {
        match self {
            Self::Root => String::new(),
            Self::Directory(directory) => pieces::directory_name(directory),
            Self::Piece(piece) => pieces::file_name(piece),
        }
    }
}

impl<D: Data> Files<D> {
    /// The numbers of a directory's entries, and what they are.
    fn children(&self, parent: INodeNo) -> (Range<u64>, fn(u64) -> Node) {
        let count = self.pieces.count();
        match Node::of(parent) {
            Node::Root => (0..count.div_ceil(PER_DIRECTORY), Node::Directory),
            Node::Directory(n) => (n * PER_DIRECTORY..count.min((n + 1) * PER_DIRECTORY), Node::Piece),
            Node::Piece(_) => (0..0, Node::Piece),
        }
    }

    fn attributes(&self, node: Node) -> FileAttr {
        let directory = |inode| attributes(INodeNo(inode), FileType::Directory, 0o700, 0);
        match node {
            Node::Root => directory(1),
            Node::Directory(n) => directory(n + 2),
            Node::Piece(n) => {
                let Range { start, end } = self.pieces.range(n);
                // 60 bits each. That is a date before 2007, and so never one of an earlier release, which used the clock.
                let [mtime, ctime] =
                    self.data.digest(n).map(|half| SystemTime::UNIX_EPOCH + Duration::from_nanos(half >> 4));
                let file = attributes(INodeNo(FIRST_PIECE + n), FileType::RegularFile, 0o600, end - start);
                FileAttr { atime: mtime, mtime, ctime, ..file }
            }
        }
    }

    /// The bytes of the image that a request for a part of a file means.
    fn range(&self, inode: INodeNo, offset: u64, len: usize) -> Range<u64> {
        let Node::Piece(piece) = Node::of(inode) else { return 0..0 };
        let Range { start, end } = self.pieces.range(piece);
        let start = end.min(start.saturating_add(offset));
        start..end.min(start + len as u64)
    }
}

impl<D: Data> Filesystem for Files<D> {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (numbers, node) = self.children(parent);
        let number = name.to_str().and_then(|name| name.parse().ok()).filter(|n| numbers.contains(n));
        match number.map(node).filter(|node| *name == *node.name()) {
            Some(node) => reply.entry(&CACHE_TTL, &self.attributes(node), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&CACHE_TTL, &self.attributes(Node::of(inode)));
    }

    fn readdir(&self, _: &Request, inode: INodeNo, _: FileHandle, from: u64, mut reply: ReplyDirectory) {
        let (numbers, node) = self.children(inode);
        for (node, next) in numbers.map(node).zip(1..).skip(from as usize) {
            let FileAttr { ino, kind, .. } = self.attributes(node);
            if reply.add(ino, next, kind, node.name()) {
                break;
            }
        }
        reply.ok();
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // A backup must not push the data of other programs out of the page cache.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let Range { start, end } = self.range(inode, offset, len as usize);
        let mut data = vec![0; (end - start) as usize];
        if !data.is_empty()
            && let Err(why) = self.data.read(&mut data, start)
        {
            self.state.fail(&why);
            return match &mut *self.state.held.lock().unwrap_or_else(PoisonError::into_inner) {
                Some(held) => held.push(reply),
                None => reply.error(Errno::EIO),
            };
        }
        self.state.bytes_read.fetch_add(end - start, Relaxed);
        self.state.position.fetch_max(end, Relaxed);
        reply.data(&data);
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let Range { start, end } = self.range(inode, offset, data.len());
        match self.data.write(&data[..(end - start) as usize], start) {
            Ok(()) => reply.written((end - start) as u32),
            Err(why) => {
                self.state.fail(&why);
                reply.error(Errno::EIO);
            }
        }
    }
}
