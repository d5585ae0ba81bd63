//! The smallest ublk server: it passes each request to a block device, without a copy and without any bookkeeping.
//!
//! `bench/kernel` runs it on top of kernel DRBD to show what the crossing into userspace costs by itself.
//!
//! usage: `passthrough DEVICE`. Prints the path of the new device, and removes it when standard input ends. Needs Linux 6.16.

#![allow(unsafe_code)]

#[expect(dead_code, reason = "shared with the library")]
#[path = "../src/ublk/control.rs"]
mod control;
#[path = "../src/ublk/memory.rs"]
mod memory;
#[expect(dead_code, reason = "shared with the library")]
#[path = "../src/ublk/proto.rs"]
mod proto;

use control::ControlHandle;
use io_uring::{IoUring, opcode, squeue, types};
use memory::Descriptions;
use proto::{Info, IoCommand, IoDescription, Params};
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::ptr::null_mut;

const DEPTH: u16 = 128;
const IO_BYTES_MAX: u32 = 1 << 20;
/// The pages of each request are in the ring's table of buffers from its fetch to its commit.
const F_AUTO_BUF_REG: u64 = 1 << 11;
/// Set in the key of an operation on the disk. The rest of a key is the tag.
const ON_DISK: u64 = 1 << 16;

fn main() -> io::Result<()> {
    let path = std::env::args_os().nth(1).ok_or_else(|| io::Error::other("usage: passthrough DEVICE"))?;
    let mut disk = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path)?;
    let mut control = ControlHandle::open()?;
    if control.features()? & F_AUTO_BUF_REG == 0 {
        return Err(io::Error::other("the ublk driver cannot register buffers; use Linux 6.16 or later"));
    }
    let flags = proto::F_CMD_IOCTL_ENCODE | F_AUTO_BUF_REG;
    let info = Info { queues: 1, depth: DEPTH, io_bytes_max: IO_BYTES_MAX, flags, ..Info::default() };
    let device = control.add(info)?.device;
    control.set_params(device, params(disk.seek(SeekFrom::End(0))?))?;
    let queue = File::options().read(true).write(true).open(format!("/dev/ublkc{device}"))?;
    std::thread::spawn(move || serve(&queue, &disk));
    control.start(device)?;
    std::fs::write(format!("/sys/block/ublkb{device}/queue/scheduler"), "none")?;
    println!("/dev/ublkb{device}");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    control.stop(device)?;
    control.delete(device)
}

fn params(bytes: u64) -> Params {
    Params {
        kinds: proto::PARAM_BASIC,
        attributes: proto::ATTR_VOLATILE_CACHE | proto::ATTR_FUA,
        logical_block_log2: 9,
        physical_block_log2: 9,
        io_opt_log2: 9,
        io_min_log2: 9,
        sectors_max: IO_BYTES_MAX / 512,
        sectors: bytes / 512,
        ..Params::default()
    }
}

/// Serves requests until the device is stopped.
fn serve(queue: &File, disk: &File) -> io::Result<()> {
    let descriptions = Descriptions::map(queue, DEPTH)?;
    let mut ring: IoUring =
        IoUring::builder().setup_single_issuer().setup_defer_taskrun().build(DEPTH.into())?;
    ring.submitter().register_buffers_sparse(DEPTH.into())?;
    // The kernel puts the pages of a request into the buffer slot that the address names.
    let command = |operation, tag: u16, result| {
        opcode::UringCmd16::new(types::Fd(queue.as_raw_fd()), operation)
            .cmd(IoCommand { queue: 0, tag, result, address: 0 }.bytes())
            .addr(Some(tag.into()))
            .build()
            .user_data(tag.into())
    };
    let mut entries: Vec<_> = (0..DEPTH).map(|tag| command(proto::FETCH, tag, 0)).collect();
    let mut tags = DEPTH;
    while tags > 0 {
        // SAFETY: no entry points to memory of this process.
        unsafe { ring.submission().push_multiple(&entries) }.map_err(io::Error::other)?;
        entries.clear();
        match ring.submit_and_wait(1) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
        for done in ring.completion() {
            let tag = done.user_data() as u16;
            if done.user_data() & ON_DISK != 0 {
                entries.push(command(proto::COMMIT_AND_FETCH, tag, done.result()));
            } else if let (0, Some(request)) = (done.result(), descriptions.get(tag)) {
                entries.push(operation(disk, tag, request).user_data(ON_DISK | u64::from(tag)));
            } else {
                tags -= 1;
            }
        }
    }
    Ok(())
}

/// The device announces only reads, writes and flushes.
fn operation(disk: &File, tag: u16, request: IoDescription) -> squeue::Entry {
    let (fd, offset, len) = (types::Fd(disk.as_raw_fd()), request.start * 512, request.sectors * 512);
    let durable = if request.op_flags & proto::IO_FUA == 0 { 0 } else { libc::RWF_DSYNC };
    match request.op_flags as u8 {
        proto::OP_READ => opcode::ReadFixed::new(fd, null_mut(), len, tag).offset(offset).build(),
        proto::OP_WRITE => {
            opcode::WriteFixed::new(fd, null_mut(), len, tag).offset(offset).rw_flags(durable).build()
        }
        _ => opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build(),
    }
}
