//! What the read-only FUSE file systems share: those of `palisade client`, and the image of a backup.

use std::time::SystemTime;

use fuser::{FileAttr, FileType, INodeNo};

/// What such a file system says of a file: it belongs to root and has no times.
pub fn attributes(ino: INodeNo, kind: FileType, perm: u16, size: u64) -> FileAttr {
    let began = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino,
        size,
        blocks: 0,
        atime: began,
        mtime: began,
        ctime: began,
        crtime: began,
        kind,
        perm,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}
