//! `/proc/drbd` of a client, with the volumes of resources that programs for DRBD 8 are to find
//! (`drbd8-api-compatibility`). Their state is that of the moment when the file is opened, so this is a file system (FUSE)
//! of one file.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use fuser::{
    FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags, ReplyAttr, ReplyData,
    ReplyEmpty, ReplyOpen, Request,
};
use palisade_conf::{Config, FileSource, default_file};
use palisade_control::{Client, render, running_resources, runtime_dir};
use palisade_volume::fuse::attributes;

use super::VERSION_FILE;
use super::served::{self, Served};

/// The option with which this program serves the file.
pub const SERVE: &str = "--serve-volumes";

/// An engine that takes longer is left out.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the configuration has a resource for programs of DRBD 8.
pub fn are_wanted() -> bool {
    let config = default_file("/etc", &FileSource).and_then(|file| Config::load(&file, &FileSource).ok());
    let Some(config) = config else { return false };
    let common = config.common.iter().map(|common| &common.body);
    let mut bodies = common.chain(config.resources().iter().map(|resource| &resource.body));
    bodies.any(|body| body.options.value("drbd8-api-compatibility").is_some_and(|value| value != "no"))
}

/// Starts who serves the file, and puts it in the place of `/proc/drbd`.
pub fn show() -> io::Result<()> {
    Served::begin(SERVE)?.mount(VERSION_FILE, FileType::RegularFile)
}

/// Serves the file behind standard input until the kernel drops it.
pub fn serve() -> io::Result<()> {
    served::serve(VersionFile::default())
}

/// What the file says at this moment.
pub fn text() -> String {
    let running = running_resources().unwrap_or_default();
    // One that does not answer hides no other.
    let found = running.iter().flat_map(|name| {
        Client::statuses(&runtime_dir(), std::slice::from_ref(name), STATUS_TIMEOUT).unwrap_or_default()
    });
    format!("{}{}", crate::adm::usage::proc_drbd(), render::drbd8_volumes(&found.collect::<Vec<_>>()))
}

#[derive(Default)]
struct VersionFile {
    /// What the file had when it was opened, by handle.
    opened: Mutex<BTreeMap<u64, String>>,
}

impl Filesystem for VersionFile {
    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::ZERO, &attributes(inode, FileType::RegularFile, 0o444, 0));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let text = text();
        let mut opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        let handle = opened.last_key_value().map_or(0, |(last, _)| last + 1);
        opened.insert(handle, text);
        // Without it nothing is read from a file of 0 bytes.
        reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        from: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let opened = self.opened.lock().unwrap_or_else(PoisonError::into_inner);
        reply.data(served::part(opened.get(&handle.into()).map_or("", String::as_str), from, size));
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.opened.lock().unwrap_or_else(PoisonError::into_inner).remove(&handle.into());
        reply.ok();
    }
}
