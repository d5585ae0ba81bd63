//! Serves `/sys/block` and `/sys/dev/block` of a client, as [`super::sysfs_tree`] describes them. LINSTOR reads the size
//! of a volume there, and runs `lsblk` and `udevadm`.
//!
//! Devices come and go while the client runs, so these are file systems (FUSE).

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, Request,
};
use palisade_volume::fuse::attributes;

use super::served::{self, Served};
use super::sysfs_tree::{self as tree, BY_NAME, BY_NUMBER, Entry};

/// Nothing is kept by the kernel: the next look finds what is there.
const CACHE_TTL: Duration = Duration::ZERO;

/// The size that sysfs reports for every attribute.
const ATTRIBUTE_BYTES: u64 = 4096;

/// Starts the servers, which [`mount`] makes visible.
pub fn begin() -> io::Result<[Served; 2]> {
    let begin = |root| Served::begin(&format!("--serve-sysfs={root}"));
    Ok([begin(BY_NAME)?, begin(BY_NUMBER)?])
}

/// Puts them in the place of the kernel's directories, for this mount namespace.
pub fn mount([by_name, by_number]: [Served; 2]) -> io::Result<()> {
    by_name.mount(BY_NAME, FileType::Directory)?;
    by_number.mount(BY_NUMBER, FileType::Directory)
}

/// Whether this process sees such a file system already.
pub fn is_seen() -> bool {
    nix::sys::statfs::statfs(BY_NAME)
        .is_ok_and(|found| found.filesystem_type() == nix::sys::statfs::FUSE_SUPER_MAGIC)
}

/// Serves the tree at `root` behind standard input until the kernel drops it.
pub fn serve(root: &Path) -> io::Result<()> {
    served::serve(Sysfs {
        paths: Mutex::new(vec![(root.to_owned(), FileType::Directory)]),
        listings: Mutex::default(),
    })
}

type Listing = Vec<(INodeNo, FileType, OsString)>;

struct Sysfs {
    /// Every path that was ever found. The one at 0 is the root, with inode 1. A promotion turns a directory into a
    /// link, and the kernel wants another inode for that.
    paths: Mutex<Vec<(PathBuf, FileType)>>,
    /// What a directory had when it was opened, by handle.
    listings: Mutex<BTreeMap<u64, Listing>>,
}

impl Sysfs {
    fn inode(&self, path: &Path, kind: FileType) -> INodeNo {
        let mut paths = self.paths.lock().unwrap_or_else(PoisonError::into_inner);
        let known = paths.iter().position(|known| known.0 == path && known.1 == kind);
        let at = known.unwrap_or_else(|| {
            paths.push((path.to_owned(), kind));
            paths.len() - 1
        });
        INodeNo(at as u64 + 1)
    }

    fn path(&self, inode: INodeNo) -> Option<PathBuf> {
        let at = usize::try_from(u64::from(inode).checked_sub(1)?).ok()?;
        self.paths.lock().unwrap_or_else(PoisonError::into_inner).get(at).map(|(path, _)| path.clone())
    }

    fn attributes(&self, path: &Path) -> Option<FileAttr> {
        let (kind, perm, size) = match tree::lookup(path)? {
            Entry::Link(target) => (FileType::Symlink, 0o777, target.as_os_str().len() as u64),
            Entry::Directory => (FileType::Directory, 0o755, 0),
            Entry::File => (FileType::RegularFile, 0o444, ATTRIBUTE_BYTES),
        };
        Some(attributes(self.inode(path, kind), kind, perm, size))
    }
}

impl Filesystem for Sysfs {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match self.path(parent).and_then(|parent| self.attributes(&parent.join(name))) {
            Some(attributes) => reply.entry(&CACHE_TTL, &attributes, Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.path(inode).and_then(|path| self.attributes(&path)).filter(|found| found.ino == inode) {
            Some(attributes) => reply.attr(&CACHE_TTL, &attributes),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        match self.path(inode).and_then(|path| tree::lookup(&path)) {
            Some(Entry::Link(target)) => reply.data(target.as_os_str().as_bytes()),
            _ => reply.error(Errno::ENOENT),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // The contents are shorter than the size.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        from: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.path(inode).and_then(|path| tree::read(&path)) {
            Some(text) => reply.data(served::part(&text, from, size)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn opendir(&self, _: &Request, inode: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let Some(path) = self.path(inode) else { return reply.error(Errno::ENOENT) };
        let dots = [".", ".."].map(|name| (inode, FileType::Directory, name.into()));
        let children = tree::candidates(&path).into_iter().filter_map(|name| {
            let attributes = self.attributes(&path.join(&name))?;
            Some((attributes.ino, attributes.kind, name))
        });
        let listing = dots.into_iter().chain(children).collect();
        let mut listings = self.listings.lock().unwrap_or_else(PoisonError::into_inner);
        let handle = listings.last_key_value().map_or(0, |(last, _)| last + 1);
        listings.insert(handle, listing);
        reply.opened(FileHandle(handle), FopenFlags::empty());
    }

    fn readdir(&self, _: &Request, _: INodeNo, handle: FileHandle, from: u64, mut reply: ReplyDirectory) {
        let listings = self.listings.lock().unwrap_or_else(PoisonError::into_inner);
        let entries = listings.get(&handle.into()).into_iter().flatten();
        for ((inode, kind, name), next) in entries.zip(1..).skip(usize::try_from(from).unwrap_or(usize::MAX))
        {
            if reply.add(*inode, next, *kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn releasedir(&self, _: &Request, _: INodeNo, handle: FileHandle, _: OpenFlags, reply: ReplyEmpty) {
        self.listings.lock().unwrap_or_else(PoisonError::into_inner).remove(&handle.into());
        reply.ok();
    }
}
